package org.apache.spark.sql.jobserver

import java.util.concurrent.{ConcurrentHashMap, ConcurrentLinkedQueue, Future, ScheduledExecutorService, TimeUnit}
import java.util.concurrent.atomic.AtomicBoolean

import _root_.jobserver.SparkInternals
import scala.collection.JavaConverters._
import scala.util.control.NonFatal

import org.apache.spark.SparkContext
import org.apache.spark.internal.Logging
import org.apache.spark.sql.{DataFrame, SparkSession}
import org.apache.spark.sql.catalyst.expressions.{AttributeSet, EqualTo, Literal}
import org.apache.spark.sql.catalyst.plans.logical._
import org.apache.spark.sql.execution.CachedData
import org.apache.spark.sql.execution.columnar.InMemoryRelation
import org.apache.spark.sql.execution.datasources.v2.{DataSourceV2Relation, DataSourceV2ScanRelation}
import org.apache.spark.sql.types.{AtomicType, BinaryType, StringType, StructType}
import org.apache.spark.util.ThreadUtils

/**
 * The registered versions and their copies in DuckDB.
 *
 * One background thread starts the engine and makes new copies. Another extends and drops existing copies, so that a long load
 * does not hold up the appends to other tables.
 */
final class Tables(context: SparkContext, memory: Long, start: () => Engine) extends Logging {
  import Tables._

  private val versions = new ConcurrentHashMap[String, Version]

  /** The lineages of each table that have a registered version, oldest first. */
  private val lineages = new ConcurrentHashMap[Any, Vector[Lineage]]
  private val loader = backgroundThread("accelerator-loader")
  private val extender = backgroundThread("accelerator-extender")
  private val released = new ConcurrentLinkedQueue[Lineage]

  /** Held while a copy that queries can see is extended or dropped. Never acquired under the monitor of a lineage. */
  private val changing = new Object
  private var databases = 0
  @volatile private var loading = false
  @volatile private var started: Option[Engine] = None
  @volatile private var startFailure: Option[String] = None
  private val restarting = new AtomicBoolean
  @volatile private var restarts = Vector.empty[Long]

  /** The memory of all loaded tables. */
  @volatile var bytes = 0L

  def engine: Option[Engine] = started

  /** Why nothing is accelerated until the engine has restarted. The delay doubles with each restart in the last hour. */
  def failure: Option[String] = {
    val reason = engineFailure
    if (reason.isDefined && restarting.compareAndSet(false, true)) {
      restarts = restarts.filter(System.nanoTime - _ < TimeUnit.HOURS.toNanos(1)) :+ System.nanoTime
      later(loader, 1000L << restarts.length.min(MaxDoublings))(restart())
    }
    reason
  }

  /** Whether at least some columns of a lake table with so many bytes of files may fit. */
  def mayFit(size: Long): Boolean = size * LeastShare <= memory

  def loaded: Seq[Lineage] = lineages.values.asScala.flatten.filter(_.copy.isDefined).toSeq

  /** `ancestors` are the IDs of versions whose rows are a prefix of this one's. `parts` are its segments, if any. */
  def register(
      name: String,
      serial: Long,
      frame: DataFrame,
      id: String,
      ancestors: Set[String],
      parts: Seq[(DataFrame, Option[Long])]
  ): Unit = synchronized {
    val plan = frame.queryExecution.analyzed
    val known = find(plan).filter(version => version.stored && !isReplaced(version.lineage))
    known.foreach(_.serials += serial)
    for (key <- keyOf(plan) if known.isEmpty) {
      val stored = plan.isInstanceOf[DataSourceV2Relation]
      val segments = (if (parts.isEmpty) Seq(frame -> None) else parts).map { case (part, rows) =>
        Segment(keyOf(part.queryExecution.analyzed).get, part, rows)
      }
      val others = lineages.getOrDefault(name, Vector.empty)
      val continued = others.find(other => stored && ancestors(other.lastId) && other.versions.forall(_.stored))
      val version = add(new Version(serial, frame, stored, segments, continued.getOrElse(new Lineage(name, name))))
      version.lineage.lastId = id
      Option(versions.put(key, version)).foreach(remove)
    }
  }

  def register(table: LakeTable, snapshot: Snapshot, frame: DataFrame): Version = synchronized {
    val lineage = new Lineage(table.name, table.id, Some(snapshot))
    add(new Version(0, frame, stored = true, Seq(Segment("", frame, None)), lineage))
  }

  /** A version that replaces one in use is loaded at once, with the same columns. */
  private def add(version: Version): Version = {
    val (lineage, schema) = (version.lineage, version.frame.schema)
    val others = lineages.getOrDefault(lineage.tableId, Vector.empty).filter(_ ne lineage)
    for (old <- others.lastOption if lineage.versions.isEmpty; names = old.versions.last.frame.schema.fieldNames) {
      lineage.demands = old.recent.map { case (columns, time) =>
        storable(schema).filter(at => columns.exists(names(_) == schema(at).name)) -> time
      }
    }
    lineage.versions :+= version
    lineages.put(lineage.tableId, others :+ lineage)
    if (lineage.versions.length == 1 && version.stored && lineage.missing.nonEmpty) loadSoon(lineage)
    if (!isIdle(lineage)) extendSoon(lineage)
    version
  }

  def release(version: Version): Unit = synchronized(remove(version))

  def release(serial: Long, frame: DataFrame): Unit = synchronized {
    for (key <- keyOf(frame.queryExecution.analyzed); version <- Option(versions.get(key))) {
      if (version.serials == Set(serial)) remove(versions.remove(key)) else version.serials -= serial
    }
  }

  /** Loads the columns of a registered version that pass `test`, waits for that, and returns why it has no table. */
  def preload(frame: DataFrame, test: String => Boolean): Option[String] = find(frame.queryExecution.analyzed) match {
    case Some(version) =>
      val (lineage, columns) = (version.lineage, storable(frame.schema).filter(at => test(frame.schema(at).name)))
      def copy = lineage.copy.filter(_.has(columns))
      lineage.usedAt = System.nanoTime
      lineage.demand(columns)
      // A standby preloads every appended version. A refusal keeps it from repeating a failed load each time.
      if (copy.isEmpty) later(loader)(while (needsLoad(lineage)) load(lineage)).get()
      later(extender)(extend(lineage)).get()
      if (copy.flatMap(_.tableOf(version)).isDefined) None
      else failure.orElse(lineage.refusalOf(columns)).orElse(Some(replaced(lineage)))
    case None => Some("the version is not registered")
  }

  /** Starts to load a named DataFrame that queries are expected to read. Until they do, it gives way to other tables. */
  def expect(name: String): Unit =
    for (
      lineage <- lineages.values.asScala.map(_.last) if lineage.snapshot.isEmpty && lineage.name.equalsIgnoreCase(name)
    ) {
      if (lineage.demands.isEmpty) lineage.usedAt = System.nanoTime - Retry
      lineage.demand(Set.empty)
      if (lineage.copy.isEmpty && lineage.versions.forall(_.stored)) loadSoon(lineage)
    }

  /** The names of the loaded columns of each named DataFrame. */
  def loadedColumns: Seq[(String, Seq[String])] =
    for (lineage <- loaded if lineage.snapshot.isEmpty && !isReplaced(lineage); copy <- lineage.copy.toSeq)
      yield lineage.name -> copy.columnNames

  /** The version that a leaf of a plan reads. */
  def find(leaf: LogicalPlan): Option[Version] = leaf match {
    case scan: LakeScan => Some(scan.read.version)
    case _              => keyOf(leaf).flatMap(key => Option(versions.get(key)))
  }

  /** The table of the version that a leaf reads, or why there is none. Starts a load if one of the `needed` columns is missing. */
  def use(version: Version, leaf: LogicalPlan, needed: AttributeSet): Either[String, Table] =
    version.lineage.synchronized {
      val lineage = version.lineage
      val cache = Some(leaf).collect { case cached: InMemoryRelation => cached.cacheBuilder }
      val read = leaf.output.zip(positions(leaf)).collect { case (column, at) if needed.contains(column) => at }
      val columns = storable(version.frame.schema).intersect(read.toSet)
      lineage.usedAt = System.nanoTime
      lineage.demand(columns)
      extendSoon(lineage)
      lineage.await(version)
      val copy = lineage.copy.filter(_.has(columns)).filter(it => version.stored || cache.exists(it.isFrom))
      copy.flatMap(_.tableOf(version)) match {
        case Some(table) if columns.forall(table.domains.contains) => Right(table)
        case Some(_) => Left(s"it reads a column of ${version.name} with text that is not valid UTF-8")
        case None if isReplaced(lineage) || copy.isDefined && lineage.waitUntil.isEmpty => Left(replaced(lineage))
        case None if copy.isDefined => Left(s"the new rows of ${version.name} are not loaded yet")
        case None =>
          Left(lineage.refusalOf(columns).getOrElse {
            if (version.stored || cache.exists(_.isCachedColumnBuffersLoaded)) loadSoon(lineage)
            else s"${version.name} is neither checkpointed nor fully cached"
          })
      }
    }

  private def backgroundThread(name: String): ScheduledExecutorService = {
    val thread = ThreadUtils.newDaemonSingleThreadScheduledExecutor(name)
    // Starts the thread now: it would inherit the properties and the class loader of a job.
    later(thread)(context.setLocalProperty("spark.scheduler.pool", Accelerator.Background))
    thread
  }

  private def later(thread: ScheduledExecutorService, millis: Long = 0)(work: => Unit): Future[_] =
    thread.schedule(new Runnable { def run(): Unit = work }, millis, TimeUnit.MILLISECONDS)

  private def remove(version: Version): Unit = {
    val lineage = version.lineage
    lineage.versions = lineage.versions.filter(_ ne version)
    if (lineage.versions.isEmpty) {
      val others = lineages.get(lineage.tableId).filter(_ ne lineage)
      if (others.isEmpty) lineages.remove(lineage.tableId) else lineages.put(lineage.tableId, others)
      // A load that is running drops it, too, so that it does not count against that load.
      released.add(lineage)
      later(extender)(dropReleased())
    }
  }

  private def isReplaced(lineage: Lineage) =
    !lineages.getOrDefault(lineage.tableId, Vector.empty).lastOption.contains(lineage)

  private def isIdle(lineage: Lineage) = System.nanoTime - lineage.usedAt > Retry

  private def needsLoad(lineage: Lineage) = lineage.missing.nonEmpty && !isReplaced(lineage) && failure.isEmpty

  private def loadSoon(lineage: Lineage): String = lineage.synchronized {
    if (!lineage.loading) {
      lineage.loading = true
      val seen = lineage.copy
      later(loader) {
        // A preload may have come first.
        try if (lineage.copy == seen) load(lineage)
        finally lineage.loading = false
        if (needsLoad(lineage)) loadSoon(lineage)
      }
    }
    s"the accelerator's copy of ${lineage.name} is not loaded yet"
  }

  /** Makes a new copy with the columns that queries want. The old copy serves queries until then. */
  private def load(lineage: Lineage): Unit = {
    val (alone, old) = (bytes == 0, lineage.copy)
    var (wanted, missing) = (lineage.wanted, lineage.missing)
    loading = true
    try {
      val frame = newest(lineage).frame
      def cachedSize = frame.queryExecution.withCachedData.collectLeaves().map(_.stats.sizeInBytes).sum.toDouble
      val size = lineage.snapshot.fold(cachedSize)(_.bytes.toDouble)
      // While memory is plentiful, a named DataFrame gets all columns, so that the next query need not wait for a load.
      if (old.isEmpty && lineage.snapshot.isEmpty && bytes + size <= memory * SpareShare) {
        lineage.demand(storable(frame.schema))
        wanted = lineage.wanted
        missing = wanted
      }
      val columns = wanted.flatten.toSet
      val limit = if (lineage.snapshot.isDefined) memory else memory * MaxCompression
      if (size * shareOf(columns, frame.schema) > limit) throw FarTooLarge
      if (wanted.nonEmpty) install(lineage, newCopy(lineage, frame, columns))
    } catch {
      // DuckDB may run out of memory before `makeRoom` is called. The next attempt has more.
      case NonFatal(error) if isTooLarge(error) && error != FarTooLarge && obstaclesOf(lineage).nonEmpty =>
        obstaclesOf(lineage).foreach(drop)
      case NonFatal(error) =>
        val suspects = if (missing.nonEmpty) missing else wanted
        failed(lineage, error, suspects, if (alone && wanted.length == 1) Forever else Retry)
    } finally loading = false
  }

  /** The lineage's own old copy, and those that give way to it. */
  private def obstaclesOf(lineage: Lineage): Seq[Lineage] =
    loaded.filter(other => (other eq lineage) || other.snapshot.isDefined && lineage.snapshot.isEmpty)

  private def install(lineage: Lineage, copy: Copy): Unit = {
    val old = changing.synchronized {
      val old = lineage.copy
      lineage.copy = Some(copy)
      old
    }
    // The lineage may have been released or appended to in the meantime.
    if (lineage.versions.isEmpty) drop(lineage) else extendSoon(lineage)
    for (replaced <- old) {
      Thread.sleep(GraceMillis)
      detach(replaced)
    }
  }

  private def newCopy(lineage: Lineage, frame: DataFrame, columns: Set[Int]): Copy = {
    databases += 1
    val copy = new Copy(running(), s"t$databases", frame.schema, columns)
    try {
      copy.create()
      catchUp(lineage, copy) { () =>
        if (isReplaced(lineage)) throw Replaced
        makeRoom(lineage)
      }
      if (lineage.snapshot.exists(!_.isIntact())) throw Unsupported("its files changed during the load")
      copy
    } catch {
      case NonFatal(error) =>
        detach(copy)
        throw error
    }
  }

  private def extendSoon(lineage: Lineage): Unit = lineage.synchronized {
    val behind = lineage.copy.exists(copy => lineage.versions.lastOption.exists(!copy.contents.hasSegmentsOf(_)))
    if (behind && lineage.waitUntil.isEmpty && !isReplaced(lineage)) {
      lineage.waitUntil = Some(System.nanoTime + MaxWait)
      later(extender) {
        try extend(lineage)
        finally
          lineage.synchronized {
            lineage.waitUntil = None
            lineage.notifyAll()
          }
        extendSoon(lineage) // a version may have arrived in the meantime
      }
    }
  }

  private def extend(lineage: Lineage): Unit = changing.synchronized {
    // While a new copy is made, the memory may be exceeded because of that copy, which is then the one to give way.
    try lineage.copy.foreach(catchUp(lineage, _)(() => if (!loading) makeRoom(lineage)))
    catch {
      case Replaced => // the copy is intact, and a job may still read it
      case NonFatal(error) =>
        failed(lineage, error, lineage.wanted, Retry)
        drop(lineage)
    }
  }

  /**
   * Adds the segments that the copy lacks. Each step reads the version that is newest by then, because the files of a compacted
   * segment get deleted. The number of steps is limited, so that constant appends do not keep the thread forever.
   */
  private def catchUp(lineage: Lineage, copy: Copy)(check: () => Unit): Unit = {
    for (_ <- newest(lineage).segments; (segment, present) <- copy.contents.nextSegmentOf(newest(lineage))) {
      copy.add(segment, present, check)
      lineage.synchronized(lineage.notifyAll())
    }
    copy.retain(lineage.versions.flatMap(_.segments.map(_.key)).toSet)
  }

  private def newest(lineage: Lineage): Version =
    lineage.versions.lastOption.filterNot(_ => isReplaced(lineage)).getOrElse(throw Replaced)

  /** Records why a load failed. A lack of memory stands for `nanos`, and only for the largest of the `suspects`. */
  private def failed(lineage: Lineage, error: Throwable, suspects: Seq[Set[Int]], nanos: Long): Unit =
    for (version <- lineage.versions.lastOption if error != Replaced && !isReplaced(lineage)) {
      if (isTooLarge(error)) {
        val largest = suspects.sortBy(columns => (widthOf(columns, version.frame.schema), columns.size)).lastOption
        lineage.refuse(largest.getOrElse(Set.empty), doesNotFit(lineage.name), nanos)
      } else {
        logWarning(s"the accelerator failed to load ${lineage.name}: $error")
        lineage.refuse(Set.empty, s"${lineage.name} could not be loaded; the driver's log has the cause", Retry)
      }
    }

  private def engineFailure: Option[String] = startFailure.orElse {
    started.flatMap(_.exitCode).map(code => s"the accelerator's process exited with code $code")
  }

  /** Forgets the copies, and loads those in use into a new engine. */
  private def restart(): Unit = changing.synchronized {
    if (engineFailure.isDefined) {
      val all = lineages.values.asScala.flatten.toSeq
      for (lineage <- all ++ released.asScala) {
        lineage.copy = None
        lineage.refusals = Map.empty
      }
      bytes = 0
      started = None
      startFailure = None
      all.filter(lineage => lineage.versions.forall(_.stored) && needsLoad(lineage)).foreach(loadSoon)
    }
    restarting.set(false)
  }

  private def running(): Engine = started.getOrElse {
    try started = Some(start())
    catch { case NonFatal(error) => startFailure = Some(s"the accelerator failed to start: ${error.getMessage}") }
    started.getOrElse(throw Unsupported(startFailure.get))
  }

  /**
   * Drops replaced and idle tables. Those in use stay, or two tables could displace each other forever. The exception is
   * that named DataFrames take precedence over lake tables, whether in use or not.
   */
  private def makeRoom(growing: Lineage): Unit = changing.synchronized {
    dropReleased()
    measure()
    while (bytes > memory * TableShare) {
      def givesWay(other: Lineage) =
        if (other.snapshot.isDefined == growing.snapshot.isDefined) isIdle(other) else other.snapshot.isDefined
      val unused = loaded.filter(other => (other ne growing) && (isReplaced(other) || givesWay(other)))
      if (unused.isEmpty) throw TooLarge else drop(unused.minBy(_.usedAt))
    }
  }

  private def dropReleased(): Unit = changing.synchronized(while (!released.isEmpty) drop(released.poll()))

  /** A query that still reads the table either finishes, or fails and runs on Spark. */
  private def drop(lineage: Lineage): Unit = changing.synchronized {
    for (copy <- lineage.copy) {
      lineage.copy = None
      detach(copy)
    }
  }

  private def detach(copy: Copy): Unit = changing.synchronized {
    copy.drop()
    measure()
  }

  private def measure(): Unit = {
    val sql = "SELECT sum(memory_usage_bytes) FROM duckdb_memory() WHERE tag LIKE '%TABLE' AND tag <> 'HASH_TABLE'"
    bytes = Engine.integer(started.get.execute(sql).head(0)).toLong
  }
}

object Tables {

  /** How long a replaced copy remains for the queries that were just translated. */
  private val GraceMillis = 200L
  private val MaxDoublings = 8

  /** How long queries wait for appended rows before they run on Spark. */
  private val MaxWait = TimeUnit.SECONDS.toNanos(1)
  val Retry: Long = TimeUnit.MINUTES.toNanos(5)
  private val Forever = Long.MaxValue / 2

  /** The rest of the memory is for queries. */
  private val TableShare = 0.75

  /** Columns that no query has needed yet are loaded up to this share of the memory. */
  private val SpareShare = 0.25

  /** No load is tried if a named DataFrame's columns are so many times larger than the memory, in files or in Spark's cache. */
  private val MaxCompression = 8

  /** Any scan is assumed to read at least this share of a table's bytes. */
  private val LeastShare = 1.0 / 64
  private val TooLarge = Unsupported("the table is too large")
  private val FarTooLarge = Unsupported("the table is too large to try")
  private val Replaced = Unsupported("the version was replaced")

  def doesNotFit(name: String): String = s"$name does not fit into accelerator-memory"

  private def isTooLarge(error: Throwable) = error match {
    case own: EngineError => own.kind == "OutOfMemoryException"
    case _                => error == TooLarge || error == FarTooLarge
  }

  private def storable(schema: StructType): Set[Int] =
    schema.indices.filter(at => Value.storedType(schema(at).dataType).isDefined).toSet

  private def widthOf(columns: Set[Int], schema: StructType) = columns.toSeq.map(schema(_).dataType.defaultSize).sum

  /** A low estimate of the columns' share of a table's bytes. The other columns may hold long texts or arrays. */
  private def shareOf(columns: Set[Int], schema: StructType): Double = {
    val others = schema.indices.filterNot(columns).map(schema(_).dataType).map {
      case _: StringType | BinaryType => 200
      case fixed: AtomicType          => fixed.defaultSize
      case _                          => 200
    }
    val width = widthOf(columns, schema)
    (width.toDouble / (width + others.sum).max(1)).max(LeastShare)
  }

  def leavesOf(plan: LogicalPlan): Seq[LogicalPlan] = plan.collectWithSubqueries { case leaf: LeafNode => leaf }

  /** The columns that a query computes with or returns. */
  def columnsOf(root: LogicalPlan): AttributeSet = {
    val inner = root.collectWithSubqueries {
      case union: Union => union.children.flatMap(_.output)
      case node         => node.references.toSeq ++ node.subqueries.flatMap(_.output)
    }
    AttributeSet(root.output ++ inner.flatten)
  }

  private def replaced(lineage: Lineage) = s"this version of ${lineage.name} has been replaced"

  /** The URL of a version's files (`StoredRows.java`), or the version in the filter that `frames.py` adds to its plan. */
  private def keyOf(plan: LogicalPlan): Option[String] = plan match {
    case cached: InMemoryRelation       => planOf(cached).flatMap(keyOf)
    case scan: DataSourceV2ScanRelation => keyOf(scan.relation)
    case read: DataSourceV2Relation if read.table.getClass.getName == "jobserver.StoredRows$Rows" =>
      Some(read.table.toString)
    case Filter(EqualTo(Literal(one, _), Literal(other, _)), _) if one == other => Some(s"$one")
    case _                                                                      => None
  }

  /** The plan whose rows are cached. In Spark 3.5, only the cache manager's private list has it. */
  private def planOf(cached: InMemoryRelation): Option[LogicalPlan] = SparkSession.getActiveSession.flatMap { session =>
    val entries = SparkInternals.CACHED_DATA.get(session.sharedState.cacheManager).asInstanceOf[Seq[CachedData]]
    entries.find(_.cachedRepresentation.cacheBuilder eq cached.cacheBuilder).map(_.plan)
  }

  /** The position in the version of each column of a leaf. */
  def positions(leaf: LogicalPlan): Seq[Int] = leaf match {
    case scan: DataSourceV2ScanRelation => scan.output.map(column => scan.relation.table.schema.fieldIndex(column.name))
    case _                              => leaf.output.indices
  }
}
