package org.apache.spark.sql.jobserver

import java.io.File
import java.util.concurrent.atomic.AtomicLong

import scala.util.control.NonFatal

import org.apache.spark.sql.types.StructType

/**
 * The rows of a lineage in the accelerator: Parquet files, and for a small table also DuckDB's own format in memory.
 *
 * Statements read the first n rows through the table macro `name(n)`, in which `rowid` is a row's position. Rows are only ever
 * added, so a statement stays valid when the macro moves to other files or into memory. All files begin with `name`, which lets
 * the engine tell whether a running statement may need them. Changes are made under the copy's monitor.
 */
final class Copy(val name: String, schema: StructType, folder: File, engine: () => Engine) {
  import Copy._

  private val columns = schema.indices.flatMap(at => Value.columnType(schema(at).dataType).map(at -> _))
  private val fileNumbers = new AtomicLong

  @volatile private var segments = Vector.empty[(String, LocalSegment)]

  /** The rows in each of Spark's partitions, by the key of a segment. Older versions can have other segments. */
  @volatile private var partitions = Map.empty[String, Seq[Long]]

  /** The rows that the macro offers, or -1 while the engine has no macro. */
  @volatile private var offered = -1L
  @volatile private var inMemory = false
  @volatile private var dropped = false
  private var uncompressedRows = 0L

  /** Files from other copies, which the first `update` need not download. */
  @volatile var inherited = Seq.empty[LocalFile]

  val domains = new Domains(schema, engine, first => synchronized(rows -> rowsFrom(first)), range)

  def bytes: Long = (files ++ inherited).map(_.bytes).sum

  /** The bytes that a version shares with the copy. */
  def bytesOf(version: Version): Long =
    segments.filter(own => version.segments.exists(_.key == own._1)).flatMap(_._2.files).map(_.bytes).sum

  def isInMemory: Boolean = inMemory

  def isFrom(cache: AnyRef): Boolean = segments.exists(_._2.cache.exists(_ eq cache))

  def has(segment: Segment): Boolean = segments.exists(_._1 == segment.key)

  def measureAll(): Unit = domains.prefetch(schema.indices.toSet, offered, all = true)

  def newFile(): File = new File(folder, s"$name${fileNumbers.incrementAndGet()}.parquet")

  /** The version's table, if all of its rows are here. */
  def tableOf(version: Version): Option[Table] = {
    val (available, known, stored) = (offered, partitions, files)
    val counts = version.segments.map(each => each.rows.orElse(known.get(each.key).map(_.sum)))
    // How Spark partitions a lake table depends on the query's filters.
    val ends = Some(version.segments.map(each => known.get(each.key)))
      .filter(_.forall(_.isDefined) && version.lineage.snapshot.isEmpty)
      .map(_.flatten.flatten.filter(_ > 0).scanLeft(0L)(_ + _).tail)
    Some(counts.flatten.sum).filter(_ <= available && counts.forall(_.isDefined) && !dropped).map { count =>
      def extremes(at: Int) = if (stored.map(_.rows).sum == count) rangeIn(stored, at) else None
      Table(s"$name($count)", count, ends, domains(_, count), at => stored.forall(_.complete(at)), extremes)
    }
  }

  /** A result of `tableOf` without its rows before `first`. Its statements fail once a compaction has replaced their files. */
  def after(table: Table, first: Long): Table = synchronized {
    require(first <= table.rows && table.rows <= offered)
    val relation = s"(FROM ${rowsFrom(first)} WHERE rowid < ${table.rows})"
    table.copy(relation = relation, rows = table.rows - first, partitionEnds = None, extremes = _ => None)
  }

  /** The version's files in the order of their rows, unless a compaction has replaced some. */
  def filesOf(version: Version): Option[Seq[LocalFile]] =
    Some(segments.take(version.segments.length))
      .filter(_.map(_._1) == version.segments.map(_.key))
      .map(_.flatMap(_._2.files))

  def isCurrent(version: Version): Boolean = offered >= 0 && version.segments.forall(it => partitions.contains(it.key))

  /** Switches to the segments of the lineage's newest version. Returns the files that are no longer part of the copy. */
  def update(version: Version, fetched: Map[String, LocalSegment]): Seq[LocalFile] = synchronized {
    val (all, before) = (segments.toMap ++ fetched, rows)
    val next = version.segments.toVector.map(each => each.key -> all(each.key))
    val used = fetched.values.flatMap(_.files.map(_.name)).toSet
    val unused = inherited.filterNot(file => used(file.name))
    if (!dropped && next.flatMap(_._2.files).map(_.rows).sum >= before) {
      segments = next
      if (inMemory) extend(before) else publish()
    }
    val keys = version.lineage.versions.flatMap(_.segments.map(_.key)).toSet
    partitions = (partitions ++ all.map(it => it._1 -> it._2.partitions)).filter(it => keys(it._1))
    if (!dropped) offered = rows
    inherited = Nil
    unused ++ (all -- segments.map(_._1)).values.flatMap(_.files)
  }

  /** Loads the rows into memory. Meanwhile, queries read the files and appends continue. One thread at a time may call it. */
  def moveIntoMemory(): Unit =
    try {
      val (count, from) = synchronized(rows -> fileRows(0))
      engine().execute(s"ATTACH ':memory:' AS ${name}db (COMPRESS, BLOCK_SIZE $BlockSize)")
      // The constant keeps the number of rows if no column has a supported type.
      val definitions = "present BOOLEAN" +: columns.map { case (at, stored) => s"c$at $stored" }
      engine().execute(definitions.mkString(s"CREATE TABLE ${name}db.data (", ", ", ")"))
      from.foreach(insert)
      engine().execute(s"CHECKPOINT ${name}db")
      synchronized {
        if (dropped) throw Unsupported("the copy was dropped")
        fileRows(count).foreach(insert)
        define(s"SELECT rowid, * EXCLUDE (present) FROM ${name}db.data WHERE rowid < n")
        inMemory = true
      }
    } finally if (!inMemory) detach()

  def leaveMemory(): Unit = synchronized {
    if (inMemory) {
      inMemory = false
      publish()
      detach()
    }
  }

  /** After a restart of the engine. The files remain. */
  def forgetEngine(): Unit = synchronized {
    inMemory = false
    offered = -1
  }

  /** Returns the files to delete. A later statement fails, and its query runs on Spark. */
  def drop(): Seq[LocalFile] = synchronized {
    val (old, known) = (files ++ inherited, offered >= 0)
    inherited = Nil
    dropped = true
    segments = Vector.empty
    forgetEngine()
    try
      if (known) {
        engine().execute(s"DROP MACRO TABLE IF EXISTS $name")
        detach()
      }
    catch { case NonFatal(_) => } // the engine has exited
    old
  }

  private def files: Seq[LocalFile] = segments.flatMap(_._2.files)

  private def range(position: Int): Option[Domain] = if (inMemory) None else rangeIn(files, position)

  private def rangeIn(stored: Seq[LocalFile], position: Int): Option[Domain] = {
    val ranges = stored.filter(_.rows > 0).map(_.ranges.get(position))
    if (ranges.contains(None)) None else ranges.flatten.reduceOption[Domain](Value.union)
  }

  private def rows: Long = files.map(_.rows).sum

  private def detach(): Unit = engine().execute(s"DETACH DATABASE IF EXISTS ${name}db")

  private def define(select: String): Unit = engine().execute(s"CREATE OR REPLACE MACRO $name(n) AS TABLE $select")

  /** DuckDB removes the condition if a statement reads all rows, and then computes no positions. */
  private def publish(): Unit = define(s"FROM ${rowsFrom(0)} WHERE n >= $rows OR rowid < n")

  private def insert(select: String): Unit =
    engine().execute(s"INSERT INTO ${name}db.data SELECT ${("true" +: columns.map("c" + _._1)).mkString(", ")} $select")

  private def extend(first: Long): Unit =
    try {
      fileRows(first).foreach(insert)
      uncompressedRows += rows - first
      if (uncompressedRows >= CompressRows) {
        engine().execute(s"CHECKPOINT ${name}db")
        uncompressedRows = 0
      }
    } catch { case _: EngineError => leaveMemory() } // such as invalid UTF-8, which then concerns only its column

  private def rowsFrom(first: Long): String =
    if (inMemory) s"(FROM $name($rows) WHERE rowid >= $first)"
    else {
      val nothing = ("0::BIGINT AS rowid" +: columns.map { case (at, stored) => s"NULL::$stored AS c$at" })
      val parts = Some(fileRows(first)).filter(_.nonEmpty).getOrElse(Seq(s"SELECT ${nothing.mkString(", ")} LIMIT 0"))
      parts.mkString("((", ") UNION ALL (", "))")
    }

  /** Statements for the rows from position `first` on: one for each run of files that store their columns alike. */
  private def fileRows(first: Long): Seq[String] = {
    val placed = files.zip(files.scanLeft(0L)(_ + _.rows)).filter { case (file, at) => file.rows > (first - at).max(0) }
    val runs = placed.foldLeft(Vector.empty[Seq[(LocalFile, Long)]]) { (runs, next) =>
      if (runs.lastOption.exists(_.head._1.types == next._1.types)) runs.init :+ (runs.last :+ next)
      else runs :+ Seq(next)
    }
    runs.map { run =>
      val values = columns.map { case (at, stored) =>
        if (run.head._1.int96(at)) s"epoch_us(c$at) AS c$at"
        else s"${run.head._1.missing.getOrElse(at, s"c$at")}::$stored AS c$at"
      }
      val position = s"[${run.map(_._2).mkString(", ")}][file_index::BIGINT + 1] + file_row_number AS rowid"
      val names = run.map(_._1.name).mkString("['", "', '", "']")
      val select =
        if (columns.isEmpty) s"SELECT range AS rowid FROM range(${run.head._2}, ${run.last._2 + run.last._1.rows})"
        else s"SELECT ${(position +: values).mkString(", ")} FROM read_parquet($names, hive_partitioning = false)"
      s"FROM ($select)${if (run.head._2 < first) s" WHERE rowid >= $first" else ""}"
    }
  }
}

object Copy {
  private val BlockSize = 65536

  /** A CHECKPOINT compresses the whole last row group again, so appended rows wait until there are so many. */
  private val CompressRows = 20000
}
