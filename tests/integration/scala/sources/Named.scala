// Creates and reads named objects. Tests compile it in several versions, by replacing the lines with a mark.
package named

import com.typesafe.config.Config
import java.util.concurrent.{CountDownLatch, TimeUnit}
import org.apache.spark.{Partitioner, SparkContext}
import org.apache.spark.broadcast.Broadcast
import org.apache.spark.rdd.RDD
import org.apache.spark.sql.{Dataset, SparkSession}
import org.apache.spark.storage.StorageLevel
import org.scalactic.Good
import scala.concurrent.{Await, ExecutionContext, Future}
import scala.concurrent.duration._
import spark.jobserver._
import spark.jobserver.api.JobEnvironment

case class Item(id: Int, noise: Double) // ITEM

class Backwards extends Partitioner {
  def numPartitions: Int = 3
  def getPartition(key: Any): Int = 2 - key.asInstanceOf[Int] % 3
}

class Node(val parent: Node) extends Serializable {
  val child: Node = if (parent == null) new Node(this) else null
}

/** Like Spark's `ALSModel`. */
class Factors(@transient val rows: Dataset[java.lang.Long]) extends NamedObject with Serializable

case class Routes(graph: org.apache.spark.graphx.Graph[Int, Int]) extends NamedObject

class Connection(val id: Int)

/** Its deserialization blocks while the file `gate` exists. */
case class Gated(id: Int, gate: String) {
  private def readObject(in: java.io.ObjectInputStream): Unit = {
    in.defaultReadObject()
    while (new java.io.File(gate).exists) Thread.sleep(50)
  }
}

case class Model(
    label: String,
    items: RDD[Item],
    typed: Dataset[Item],
    weights: Broadcast[Map[String, Item]],
    sc: SparkContext
) extends NamedObject

case class Pool(connection: Connection) extends NamedObject

case class Lock(monitor: AnyRef) extends NamedObject

class Quiet[O <: NamedObject] extends NamedObjectPersister[O] {
  def persist(it: O, name: String): Unit = ()
  def refresh(it: O): O = it
  def unpersist(it: O): Unit = Counters.unpersisted += 1
}

object Counters {
  @volatile var builds = 0
  @volatile var unpersisted = 0
  val building = new CountDownLatch(1)
  val finish = new CountDownLatch(1)
  val holding = new CountDownLatch(1)
  val released = new CountDownLatch(1)
  val first = new CountDownLatch(1)
  lazy val pool: ExecutionContext =
    ExecutionContext.fromExecutor(java.util.concurrent.Executors.newSingleThreadExecutor())

  /** Called by tasks, which share this object with the driver under a local master. */
  def hold(seconds: Long): Unit =
    if (seconds == 0) first.countDown()
    else { holding.countDown(); released.await(seconds, TimeUnit.SECONDS) }
}

object Rdds extends SparkJob with NamedRddSupport {
  def validate(sc: SparkContext, config: Config): SparkJobValidation = SparkJobValid

  def runJob(sc: SparkContext, config: Config): Any = {
    val name = config.getString("name")
    def items = sc.parallelize(1 to 12, 4).map(id => (id, Item(id, math.random()))).partitionBy(new Backwards) // MAKE
    def stored = namedRdds.get[(Int, Item)](name).get
    config.getString("do") match {
      case "update"   => describe(namedRdds.update(name, items, storageLevel = StorageLevel.MEMORY_AND_DISK))
      case "read"     => describe(stored)
      case "future"   => Await.result(Future(describe(stored))(ExecutionContext.global), 1.minute)
      case "identity" => Seq(stored.id, System.identityHashCode(stored))
      case "cached"   => stored.map(pair => System.identityHashCode(pair._2)).collect()
      case "lookup"   => stored.lookup(5).map(_.id)
      case "numbers"  => namedRdds.getOrElseCreate(name, sc.parallelize(1 to 5)).id
      case "double"   => namedRdds.update(name, namedRdds.get[Int](name).get.map(_ * 2)).collect()
      case "filters" =>
        def numbers = sc.parallelize((1 to 50).map(n => if (n % 10 == 0) null else Integer.valueOf(n)), 3)
        Seq(namedRdds.update(name, numbers), numbers.cache()).map(filtered)
      case "connections" =>
        namedRdds.getOrElseCreate(name, sc.parallelize(1 to 3).map(new Connection(_))).map(_.id).sum()
      case "gated" =>
        val gate = config.getString("gate")
        namedRdds.getOrElseCreate(name, sc.parallelize(1 to 4, 1).map(Gated(_, gate))).map(_.id).collect()
      case "slow" =>
        implicit val timeout: FiniteDuration = config.getDouble("timeout").seconds
        namedRdds.getOrElseCreate(name, slowly(sc)).sum()
      case "await"   => Counters.building.await(1, TimeUnit.MINUTES)
      case "finish"  => Counters.finish.countDown()
      case "builds"  => Counters.builds
      case "fail"    => namedRdds.update[Int](name, throw new ArithmeticException("no data")).count()
      case "destroy" => namedRdds.destroy(name)
      case "sorted" =>
        implicit val order: Ordering[Item] = Ordering.by((item: Item) => item.id) // ORDER
        val sorted =
          namedRdds.getOrElseCreate(name, sc.parallelize(1 to 40, 4).map(id => (Item(id, 0), id)).sortByKey())
        Seq(sorted.lookup(Item(7, 0)), sorted.partitioner.get.numPartitions)
      case "days" =>
        def days = sc.parallelize(1 to 14).map(day => (java.time.DayOfWeek.of(1 + day % 7), 1)).reduceByKey(_ + _, 5)
        val counts = namedRdds.getOrElseCreate(name, days)
        java.time.DayOfWeek.values.map(counts.lookup(_).sum)
      case "cycles" =>
        namedRdds
          .update(name, sc.parallelize(1 to 2).map(_ => new Node(null)))
          .map(node => node.child.parent eq node)
          .collect()
      case "pooled" =>
        val pause = config.getLong("pause")
        def action = sc.parallelize(1 to 1).map { n => Counters.hold(pause); n }.count()
        val count = Await.result(Future(action)(Counters.pool), 1.minute)
        if (pause == 0) Thread.sleep(600000)
        count
      case "first"     => Counters.first.await(1, TimeUnit.MINUTES)
      case "held"      => Counters.holding.await(1, TimeUnit.MINUTES)
      case "release"   => Counters.released.countDown()
      case "names"     => namedRdds.getNames().toList
      case "persisted" => sc.getPersistentRDDs.values.count(_.name == name)
    }
  }

  /** For each predicate and partition: the matches, and the input records that Spark has counted. */
  private def filtered(rdd: RDD[Integer]): Any = {
    rdd.count()
    Seq[Integer => Boolean](_ => true, _ => false, _ == null, n => n != null && n % 7 == 0).map { matches =>
      val found = rdd.filter(matches)
      val counted =
        found.glom().map(part => (part, org.apache.spark.TaskContext.get.taskMetrics.inputMetrics.recordsRead))
      val scanned =
        rdd.glom().map(part => (part, org.apache.spark.TaskContext.get.taskMetrics.inputMetrics.recordsRead))
      (found.take(2), counted.collect(), scanned.collect(), found.cartesian(rdd).count())
    }
  }

  private def slowly(sc: SparkContext): RDD[Int] = {
    Counters.builds += 1
    Counters.building.countDown()
    Counters.finish.await()
    sc.parallelize(1 to 4)
  }

  private def describe(rdd: RDD[(Int, Item)]): Any = Map(
    "partitions" -> rdd.glom().collect().map(_.map(pair => (pair._2.id, pair._2.noise))),
    "partitioner" -> rdd.partitioner.map(_.getClass.getName).orNull,
    "level" -> rdd.getStorageLevel.description
  )
}

object Objects extends SparkSessionJob {
  type JobData = Config
  type JobOutput = Any

  implicit val frames: NamedObjectPersister[NamedDataFrame] = new DataFramePersister
  implicit def broadcasts[T]: NamedObjectPersister[NamedBroadcast[T]] = new BroadcastPersister[T]
  implicit val pools: NamedObjectPersister[Pool] = new Quiet
  implicit val factors: NamedObjectPersister[Factors] = new Quiet
  implicit val routes: NamedObjectPersister[Routes] = new Quiet
  implicit val locks: NamedObjectPersister[Lock] = new Quiet
  implicit val models: NamedObjectPersister[Model] = new Quiet[Model] {
    override def persist(it: Model, name: String): Unit = { it.items.persist(StorageLevel.DISK_ONLY); it.typed.cache() }
  }

  def validate(session: SparkSession, runtime: JobEnvironment, config: Config) = Good(config)

  def runJob(session: SparkSession, runtime: JobEnvironment, config: Config): Any = {
    import session.implicits._
    val (sc, objects, name) = (session.sparkContext, runtime.namedObjects, config.getString("name"))
    def items = sc.parallelize(1 to 3, 1).map(id => Item(id, math.random())) // MAKE
    config.getString("do") match {
      case "model" =>
        val model =
          objects.getOrElseCreate(name, Model("m", items, items.toDS(), sc.broadcast(Map("w" -> items.first())), sc))
        val weights = model.weights
        model.typed.createOrReplaceTempView("typed")
        Map(
          "items" -> model.items.map(item => (item.noise, weights.value("w").noise)).collect(),
          "typed" -> model.typed.map(_.noise).collect(),
          "view" -> session.sql("select count(*) from typed").first().getLong(0),
          "levels" -> Seq(model.items.getStorageLevel.useDisk, model.typed.storageLevel.useMemory, model.sc eq sc)
        )
      case "broadcast" =>
        val shared = objects.getOrElseCreate(name, NamedBroadcast(sc.broadcast(items.first()))).broadcast
        sc.parallelize(1 to 2).map(_ => shared.value.noise).collect()
      case "factors" => objects.getOrElseCreate(name, new Factors(session.range(0, 11, 1, 2))).rows.collect()
      case "graph" =>
        def graph = org.apache.spark.graphx.Graph.fromEdgeTuples(sc.parallelize(Seq((1L, 2L))), 0)
        objects.getOrElseCreate(name, Routes(graph)).graph.vertices.count()
      case "pool" => objects.getOrElseCreate(name, Pool(new Connection(7))).connection.id
      case "lock" => System.identityHashCode(objects.getOrElseCreate(name, Lock(new Object)).monitor)
      case "unpool" =>
        objects.destroy(Pool(null), name)
        Counters.unpersisted
      case "frame" =>
        val rows = sc.parallelize(1 to config.getInt("rows")).map(id => Item(id, 0.5)).toDF() // MAKE
        objects.update(name, NamedDataFrame(rows, true, StorageLevel.MEMORY_AND_DISK))
        session.table(name).count()
      case "append" =>
        objects.append(name, sc.parallelize(Seq(9)).map(id => Item(id, 0.5)).toDS())
        session.table(name).count()
      case "rows" =>
        val frame = objects.get[NamedDataFrame](name).get
        Seq(frame.df.count(), frame.df.storageLevel.useMemory, objects.get[NamedDataFrame](name).contains(frame))
    }
  }
}
