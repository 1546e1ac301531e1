package org.apache.spark.sql.jobserver

import org.apache.spark.sql.DataFrame

/** Consecutive rows of a version. The same `key` always means the same rows. Only a sole segment may lack `rows`. */
final case class Segment(key: String, frame: DataFrame, rows: Option[Long])

/** A version of a named DataFrame or lake table. `stored`: it reads fixed files. Otherwise only Spark's cache fixes its rows. */
final class Version(
    serial: Long,
    val frame: DataFrame,
    val stored: Boolean,
    val segments: Seq[Segment],
    val lineage: Lineage
) {

  /** The driver's IDs for this version. There are two if a standby was still restoring it when it was activated. */
  @volatile var serials: Set[Long] = Set(serial)

  def name: String = lineage.name
}

/**
 * Versions of which each is a prefix of the next, and which therefore share one copy in DuckDB. Appends and compactions
 * continue a lineage. Any other change starts a new one. Its monitor signals the progress of the copy.
 *
 * A lineage replaces the earlier ones with the same `tableId`. That of a lake table has a `snapshot`, and only one version.
 */
final class Lineage(val name: String, val tableId: Any, val snapshot: Option[Snapshot] = None) {

  /** The registered versions, oldest first. */
  @volatile var versions: Vector[Version] = Vector.empty

  /** The ID of the last version that joined. Only its descendants may join, even after it is released. */
  @volatile var lastId: String = ""

  /** Set when the first load is complete. */
  @volatile var copy: Option[Copy] = None
  @volatile var usedAt: Long = System.nanoTime

  /** The sets of columns that queries have needed, and when each was last needed. */
  @volatile var demands: Map[Set[Int], Long] = Map.empty

  /** Why a set of columns, or any larger set, is not loaded, and the time until which that stands. */
  @volatile var refusals: Map[Set[Int], (String, Long)] = Map.empty

  /** Whether a load is waiting or running. */
  @volatile var loading = false

  /** While the copy is being extended: the time until which queries wait for that. */
  @volatile var waitUntil: Option[Long] = None

  def demand(columns: Set[Int]): Unit = synchronized {
    demands = (if (demands.contains(columns)) demands else recent) + (columns -> System.nanoTime)
  }

  def refuse(columns: Set[Int], reason: String, nanos: Long): Unit =
    synchronized(refusals += columns -> (reason -> (System.nanoTime + nanos)))

  def refusalOf(columns: Set[Int]): Option[String] = refusals.collectFirst {
    case (refused, (reason, until)) if refused.subsetOf(columns) && until - System.nanoTime > 0 => reason
  }

  def recent: Map[Set[Int], Long] = demands.filter(demand => System.nanoTime - demand._2 < Tables.Retry)

  /** The sets of columns that a new copy should have. */
  def wanted: Seq[Set[Int]] = recent.keys.filter(refusalOf(_).isEmpty).toSeq

  def missing: Seq[Set[Int]] = wanted.filterNot(columns => copy.exists(_.has(columns)))

  /** Waits until the copy has all of the version's segments, unless it is not being extended or takes too long. */
  def await(version: Version): Unit = synchronized {
    for (deadline <- waitUntil) {
      def isPending = waitUntil.isDefined && copy.exists(!_.contents.hasSegmentsOf(version))
      while (isPending && deadline - System.nanoTime > 0) wait((deadline - System.nanoTime) / 1000000 + 1)
    }
  }
}

/**
 * What a query reads of a version: the first `rows` rows of the table `data` in the in-memory database `name`.
 *
 * Columns are named by position, and `domains` has those that were loaded. `partitionEnds` has the row number at which each
 * of Spark's partitions ends, if that is known.
 */
final case class Table(name: String, rows: Long, domains: Map[Int, Domain], partitionEnds: Option[Seq[Long]])

/**
 * The state of a copy. `domains` covers all `rows`, and so every prefix of them; it omits columns that hold only nulls.
 * `partitions` has the number of rows in each of Spark's partitions, by the key of a segment.
 */
final case class Contents(rows: Long, domains: Map[Int, Domain], partitions: Map[String, Seq[Long]]) {
  def hasSegmentsOf(version: Version): Boolean = version.segments.forall(each => partitions.contains(each.key))

  def rowsOf(segment: Segment): Option[Long] = segment.rows.orElse(partitions.get(segment.key).map(_.sum))

  /** The number of the version's rows, if the copy has all of them. */
  def prefixOf(version: Version): Option[Long] =
    Some(version.segments.map(rowsOf)).filter(_.forall(_.isDefined)).map(_.flatten.sum).filter(_ <= rows)

  def partitionEndsOf(version: Version): Option[Seq[Long]] =
    if (!hasSegmentsOf(version)) None
    else Some(version.segments.flatMap(each => partitions(each.key)).filter(_ > 0).scanLeft(0L)(_ + _).tail)

  /** The version's first segment that has not been read, and how many of its rows the copy already has. */
  def nextSegmentOf(version: Version): Option[(Segment, Long)] = {
    val (known, rest) = version.segments.span(each => partitions.contains(each.key))
    rest.headOption.map(_ -> (rows - known.flatMap(rowsOf).sum))
  }
}
