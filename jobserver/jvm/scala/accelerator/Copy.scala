package org.apache.spark.sql.jobserver

import scala.collection.mutable

import org.apache.spark.SparkEnv
import org.apache.spark.rdd.RDD
import org.apache.spark.sql.DataFrame
import org.apache.spark.sql.execution.SQLExecution
import org.apache.spark.sql.execution.columnar.InMemoryRelation
import org.apache.spark.sql.functions.{col, lit, spark_partition_id}
import org.apache.spark.sql.types._
import org.apache.spark.storage.{RDDBlockId, StorageLevel}

/**
 * The rows of a lineage in DuckDB: the table `data` of the in-memory database `name`. Rows are only ever added, in stored
 * order, so a row's `rowid` is its position. One thread at a time may change a copy, and must drop it after any error.
 *
 * It has the columns at `positions`, and never gets more: two scans of a lake table may return its rows in different orders.
 */
final class Copy(engine: Engine, val name: String, schema: StructType, val positions: Set[Int]) {
  import Copy._

  private val columns = positions.toVector.sorted.map(at => schema(at).dataType -> at)

  /** Columns with text that is not valid UTF-8, which DuckDB cannot store. They get nulls from then on, and are never read. */
  @volatile private var invalid = Set.empty[Int]
  private var uncompressedBytes = 0L

  @volatile var contents: Contents = Contents(0, Map.empty, Map.empty)

  /** Spark's cache from which the last rows came, if any. */
  @volatile private var cache: Option[AnyRef] = None

  def isFrom(other: AnyRef): Boolean = cache.exists(_ eq other)

  def create(): Unit = {
    engine.execute(s"ATTACH ':memory:' AS $name (COMPRESS, BLOCK_SIZE $BlockSize)")
    // The constant keeps the number of rows if no column has a supported type.
    val definitions = columns.map { case (dataType, at) => s"c$at ${Value.storedType(dataType).get}" }
    engine.execute(("present BOOLEAN" +: definitions).mkString(s"CREATE TABLE $name.data (", ", ", ")"))
  }

  def columnNames: Seq[String] = columns.map(column => schema(column._2).name)

  def has(wanted: Set[Int]): Boolean = wanted.subsetOf(positions)

  def drop(): Unit = engine.execute(s"DETACH DATABASE IF EXISTS $name")

  /** The version's table, if all of its rows are loaded. */
  def tableOf(version: Version): Option[Table] = {
    val now = contents
    val domains = columns.map { case (dataType, at) => at -> now.domains.getOrElse(at, Value.nullOf(dataType).domain) }
    // How Spark partitions a lake table depends on the query's filters.
    val partitionEnds = now.partitionEndsOf(version).filter(_ => version.lineage.snapshot.isEmpty)
    now.prefixOf(version).map(Table(name, _, domains.toMap -- invalid, partitionEnds))
  }

  /** Adds a segment's rows, except for the first `present`. `check` is called as the copy grows, and may throw. */
  def add(segment: Segment, present: Long, check: () => Unit): Unit = {
    val before = contents
    val counts =
      if (segment.rows.exists(_ <= present)) partitionsOf(segment)
      else withSettingsOf(segment.frame)(insert(segment, present, check))
    if (segment.rows.exists(_ != counts.sum)) {
      throw new IllegalStateException(s"a segment has ${counts.sum} rows instead of ${segment.rows.get}")
    }
    val added = (counts.sum - present).max(0)
    val found = if (added > 0) domainsFrom(before.rows) else Map.empty[Int, Domain]
    val widened = found.map { case (at, domain) => at -> before.domains.get(at).fold(domain)(Value.union(_, domain)) }
    contents = Contents(before.rows + added, before.domains ++ widened, before.partitions + (segment.key -> counts))
  }

  /** Forgets the partitions of all other segments. */
  def retain(keys: Set[String]): Unit =
    contents = contents.copy(partitions = contents.partitions.filter(entry => keys(entry._1)))

  /** After a compaction, the rows are the same, but Spark divides them differently. This reads no column. */
  private def partitionsOf(segment: Segment): Seq[Long] = {
    val rows = segment.frame.select(spark_partition_id().as("part"))
    if (rows.queryExecution.toRdd.getNumPartitions <= 1) segment.rows.toSeq
    else rows.groupBy("part").count().collect().sortBy(_.getInt(0)).map(_.getLong(1)).toSeq
  }

  /** Readers take some settings from the active session, and others from the properties of their task. */
  private def withSettingsOf[T](frame: DataFrame)(work: => T): T = {
    val session = frame.queryExecution.sparkSession
    session.withActive(SQLExecution.withSQLConfPropagated(session)(work))
  }

  /** Returns the number of rows in each partition, including the skipped rows. */
  private def insert(segment: Segment, skipped: Long, check: () => Unit): Seq[Long] = {
    def insertPartitions(count: Int)(read: Int => (Batches => Long) => Long) =
      (0 until count).foldLeft(Vector.empty[Long]) { (counts, index) =>
        counts :+ read(index)(insertBatches(_, skipped - counts.sum, check))
      }
    SmallSegment.of(segment, columns.map(_._2)) match {
      case Some(small) => insertPartitions(small.partitionCount)(small.read[Long])
      case None =>
        val batches = batchesOf(segment.frame).persist(StorageLevel.DISK_ONLY)
        try insertPartitions(batches.getNumPartitions)(readWithTask(batches))
        finally batches.unpersist(blocking = false)
    }
  }

  private def batchesOf(frame: DataFrame): RDD[Array[Byte]] = {
    if (frame.sparkSession.conf.get("spark.sql.execution.arrow.useLargeVarTypes", "false").toBoolean) {
      throw Unsupported("spark.sql.execution.arrow.useLargeVarTypes is set")
    }
    val numbered = frame.toDF(frame.schema.indices.map(at => s"c$at"): _*)
    val selected = numbered.select(lit(true) +: columns.map(column => col(s"c${column._2}")): _*)
    // The class that has this method is in another package since Spark 4.
    val batches = selected.getClass.getMethod("toArrowBatchRdd").invoke(selected).asInstanceOf[RDD[Array[Byte]]]
    cache = selected.queryExecution.optimizedPlan.collectFirst { case cached: InMemoryRelation => cached.cacheBuilder }
    batches
  }

  /**
   * One task at a time, so that jobs keep the other cores. The task writes to disk, and the driver streams the block,
   * because a partition may not fit into its heap.
   */
  private def readWithTask(batches: RDD[Array[Byte]])(index: Int)(consume: Batches => Long): Long = {
    // An empty set is a filter that lets nothing pass. Executors could not load a function of ours.
    batches.filter(new mutable.HashSet[Array[Byte]]).toJavaRDD().collectPartitions(Array(index))
    val block = SparkEnv.get.blockManager.get[Array[Byte]](RDDBlockId(batches.id, index))
    val stream =
      block.getOrElse(throw new IllegalStateException("an executor was lost")).data.map(_.asInstanceOf[Array[Byte]])
    try consume(stream)
    finally stream.size // the end of the stream releases the block
  }

  /** Returns the number of rows, including the skipped rows. */
  private def insertBatches(stream: Batches, skipped: Long, check: () => Unit): Long = {
    var rows = 0L
    while (stream.hasNext) {
      val chunk = mutable.ArrayBuffer(stream.next())
      while (stream.hasNext && chunk.map(_.length.toLong).sum < ChunkBytes) chunk += stream.next()
      rows += insertChunk(chunk.toSeq, skipped - rows)
      check()
    }
    rows
  }

  private def insertChunk(chunk: Seq[Array[Byte]], skipped: Long): Long = {
    def count(sql: String): Long = {
      val types = "bool" +: columns.map { case (dataType, at) => if (invalid(at)) "invalid" else arrowType(dataType) }
      try Engine.integer(engine.execute(sql, types, chunk).head(0)).toLong
      catch {
        case error: EngineError if error.kind == "InvalidText" =>
          invalid += columns(error.getMessage.toInt - 1)._2
          count(sql)
      }
    }
    val inserted = count(s"INSERT INTO $name.data FROM input${if (skipped > 0) s" OFFSET $skipped" else ""}")
    uncompressedBytes += chunk.map(_.length.toLong).sum
    if (contents.rows == 0 || uncompressedBytes >= CompressBytes) {
      engine.execute(s"CHECKPOINT $name")
      uncompressedBytes = 0
    }
    if (skipped > 0) count("SELECT count(*) FROM input") else inserted
  }

  /** The domains of the rows from position `first` on. Omits the columns that are null in all of these rows. */
  private def domainsFrom(first: Long): Map[Int, Domain] = {
    val items = columns.map { case (dataType, at) => s"count(c$at)" +: statistics(dataType, s"c$at") }
    val sql = s"SELECT ${("count(*)" +: items.flatten).mkString(", ")} FROM $name.data WHERE rowid >= $first"
    val values = engine.execute(sql).head
    columns
      .zip(items.scanLeft(1)(_ + _.length))
      .collect {
        case ((dataType, at), start) if Engine.integer(values(start)) > 0 =>
          at -> domain(dataType, values.drop(start + 1))
      }
      .toMap
  }
}

object Copy {
  private type Batches = Iterator[Array[Byte]]

  private val BlockSize = 65536
  private val ChunkBytes = 8 << 20

  /** A CHECKPOINT compresses the whole last row group again, so appended rows wait until there are so many bytes. */
  private val CompressBytes = 1 << 20

  /** The aggregates from which `domain` derives the domain of a column. */
  private def statistics(dataType: DataType, column: String): Seq[String] = dataType match {
    case BooleanType => Nil
    case StringType  => Seq(s"bool_or(strlen($column) <> length($column))", s"max(strlen($column))")
    case FloatType | DoubleType =>
      val number = s"$column::DOUBLE"
      val zeros = Seq(s"bool_or($number = 0)", s"bool_or($number = 0 AND signbit($number))")
      val least = s"coalesce(min(abs($number)) FILTER (WHERE $number <> 0), 1)"
      Seq(s"bool_or(NOT isfinite($number))", s"min($number)", s"max($number)", least) ++ zeros
    case _ => Seq(s"min($column)", s"max($column)", s"bool_or($column = 0)")
  }

  private def domain(dataType: DataType, found: Array[Any]): Domain = dataType match {
    case BooleanType => Truth
    case StringType  => Text(ascii = found(0) == false, Engine.integer(found(1)))
    case FloatType | DoubleType =>
      found match {
        case Array(false, min: Double, max: Double, least: Double, zero: Boolean, minusZero: Boolean, _*) =>
          Real(min, max, least, zero, minusZero)
        case _ => Irregular
      }
    case _ => Whole(Engine.integer(found(0)), Engine.integer(found(1)), nonZero = found(2) == false)
  }

  /** The engine reads Spark's batches with these types, which turns dates, timestamps and decimals into integers. */
  private def arrowType(dataType: DataType): String = dataType match {
    case BooleanType    => "bool"
    case StringType     => "string"
    case FloatType      => "float32"
    case DoubleType     => "float64"
    case _: DecimalType => "int128"
    case _              => s"int${8 * dataType.defaultSize}"
  }
}
