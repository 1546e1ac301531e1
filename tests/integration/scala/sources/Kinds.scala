// One job of each kind that the API has.
package kinds

import com.typesafe.config.Config
import org.apache.spark.SparkContext
import org.apache.spark.rdd.RDD
import org.apache.spark.sql.{DataFrame, SQLContext, SparkSession}
import org.apache.spark.sql.execution.streaming.{Offset, Source}
import org.apache.spark.sql.hive.HiveContext
import org.apache.spark.sql.sources.StreamSourceProvider
import org.apache.spark.sql.streaming.{StreamingQuery, Trigger}
import org.apache.spark.sql.types.StructType
import org.apache.spark.storage.StorageLevel
import org.apache.spark.streaming.{StreamingContext, Time}
import org.apache.spark.streaming.dstream.InputDStream
import org.apache.spark.streaming.receiver.Receiver
import org.apache.spark.streaming.scheduler.StreamInputInfo
import org.scalactic._
import scala.collection.mutable
import scala.concurrent.{Await, Promise}
import scala.concurrent.duration._
import spark.jobserver.{api, SparkHiveJob, SparkJob, SparkJobValid, SparkSessionJob, SparkSqlJob, SparkStreamingJob}
import spark.jobserver.api.{DataFileCache, JobEnvironment, SingleProblem, ValidationProblem}

class Typed extends api.SparkJob {
  type JobData = Int
  type JobOutput = Map[String, Any]

  def validate(sc: SparkContext, runtime: JobEnvironment, config: Config): Int Or Every[ValidationProblem] =
    if (config.hasPath("n")) Good(config.getInt("n")) else Bad(Many(SingleProblem("no n"), SingleProblem("really")))

  def runJob(sc: SparkContext, runtime: JobEnvironment, n: Int): JobOutput =
    Map("sum" -> sc.parallelize(1 to n).sum(), "id" -> runtime.jobId, "team" -> runtime.contextConfig.getString("team"))
}

object Settings extends SparkJob {
  def validate(sc: SparkContext, config: Config) = SparkJobValid

  def runJob(sc: SparkContext, config: Config): Any =
    Seq("team", "spark.master", "version", "a.b").map(config.getString) :+ config.getDuration("wait").toMillis
}

object Sql extends SparkSessionJob {
  type JobData = String
  type JobOutput = Any

  def validate(session: SparkSession, runtime: JobEnvironment, config: Config) = Good(config.getString("query"))

  def runJob(session: SparkSession, runtime: JobEnvironment, query: String): Any = session.sql(query).collect()
}

object OldSql extends SparkSqlJob {
  def validate(sql: SQLContext, config: Config) = SparkJobValid

  def runJob(sql: SQLContext, config: Config): Any = sql.sql(config.getString("query")).collect()
}

object Hive extends SparkHiveJob {
  def validate(hive: HiveContext, config: Config) = SparkJobValid

  def runJob(hive: HiveContext, config: Config): Any = hive.sql(config.getString("query")).collect()
}

/** The shape of `SparkHiveJob` in Spark Job Server 0.7. */
object OwnContextType extends api.SparkJobBase {
  type C = HiveContext
  type JobData = String
  type JobOutput = Any

  def validate(hive: HiveContext, runtime: JobEnvironment, config: Config) = Good(config.getString("query"))

  def runJob(hive: HiveContext, runtime: JobEnvironment, query: String): Any = hive.sql(query).collect()
}

object DataFile extends api.SparkJob {
  type JobData = String
  type JobOutput = String

  def validate(sc: SparkContext, runtime: JobEnvironment, config: Config) = Good(config.getString("file"))

  def runJob(sc: SparkContext, runtime: JobEnvironment, file: String): String =
    new String(java.nio.file.Files.readAllBytes(runtime.asInstanceOf[DataFileCache].getDataFile(file).toPath))
}

case class Word(text: String)

object Streams extends SparkStreamingJob {
  def validate(ssc: StreamingContext, config: Config) = SparkJobValid

  def runJob(ssc: StreamingContext, config: Config): Any = {
    val first = Promise[Seq[(String, Long)]]()
    val words = ssc.queueStream(mutable.Queue(ssc.sparkContext.makeRDD(Seq("a", "b", "a")))).map(Word(_))
    words.print() // an output operation without a frame of the job's code
    words.countByValue().foreachRDD(rdd => first.trySuccess(rdd.collect().map(p => (p._1.text, p._2)).sorted.toSeq))
    ssc.start()
    if (config.hasPath("forever")) ssc.awaitTermination()
    try Await.result(first.future, 60.seconds)
    finally ssc.stop(stopSparkContext = true)
  }
}

/** Reports one record per millisecond to Spark's private tracker, as Kafka's input reports its records. */
class TickInput(streams: StreamingContext) extends InputDStream[Int](streams) {
  def start(): Unit = ()

  def stop(): Unit = ()

  def compute(time: Time): Option[RDD[Int]] = {
    val scheduler = classOf[StreamingContext].getMethod("scheduler").invoke(context)
    val tracker = scheduler.getClass.getMethod("inputInfoTracker").invoke(scheduler)
    val report = tracker.getClass.getMethod("reportInfo", classOf[Time], classOf[StreamInputInfo])
    report.invoke(tracker, time, StreamInputInfo(id, slideDuration.milliseconds))
    Some(context.sparkContext.emptyRDD[Int])
  }
}

/** Returns while its DStream runs. Batches wait while the file `hold` exists, and fail while the file `fail` exists. */
object Ticks extends SparkStreamingJob {
  def validate(ssc: StreamingContext, config: Config) = SparkJobValid

  def runJob(ssc: StreamingContext, config: Config): Any = {
    val folder = config.getString("folder")
    new TickInput(ssc).foreachRDD { (_: RDD[Int]) =>
      while (new java.io.File(folder, "hold").exists) Thread.sleep(10)
      require(!new java.io.File(folder, "fail").exists, "bad tick")
    }
    ssc.start()
    "started"
  }
}

class WordReceiver extends Receiver[Word](StorageLevel.MEMORY_ONLY_SER) {
  def onStart(): Unit = store(mutable.ArrayBuffer(Word("received")))

  def onStop(): Unit = ()
}

/** Returns the first word of its own receiver, and the batch interval. */
object Receives extends SparkStreamingJob {
  def validate(ssc: StreamingContext, config: Config) = SparkJobValid

  def runJob(ssc: StreamingContext, config: Config): Any = {
    val first = Promise[String]()
    val words = ssc.receiverStream(new WordReceiver)
    words.foreachRDD(rdd => rdd.collect().foreach(word => first.trySuccess(word.text)))
    ssc.start()
    try Seq(Await.result(first.future, 30.seconds), words.slideDuration.milliseconds)
    finally ssc.stop()
  }
}

/** A source without rows. If it has the option `slow`, it stops only when `SlowToStop.released` is true. */
class SlowSource extends StreamSourceProvider {
  private type Options = Map[String, String]
  private val columns = new StructType().add("id", "long")

  def sourceSchema(sql: SQLContext, chosen: Option[StructType], name: String, options: Options) = (name, columns)

  def createSource(sql: SQLContext, path: String, chosen: Option[StructType], name: String, options: Options): Source =
    new Source {
      def schema: StructType = columns
      def getOffset: Option[Offset] = None
      def getBatch(start: Option[Offset], end: Offset): DataFrame = throw new IllegalStateException("no rows")
      def stop(): Unit = while (options("slow").toBoolean && !SlowToStop.released) Thread.`yield`()
    }
}

/** Streams into `slow`. The first run fails, and its query is still stopping when the second run starts that query again. */
object SlowToStop extends SparkSessionJob {
  type JobData = Boolean
  type JobOutput = Boolean
  @volatile private var second: Thread = _
  @volatile private var over = false

  def released: Boolean = over || (second != null && second.getStackTrace.exists(_.getMethodName == "stop"))

  def validate(spark: SparkSession, runtime: JobEnvironment, config: Config) = Good(config.getBoolean("first"))

  def runJob(spark: SparkSession, runtime: JobEnvironment, first: Boolean): Boolean = {
    if (!first) second = Thread.currentThread
    val writer = spark.readStream.format("kinds.SlowSource").option("slow", first).load().writeStream
    val query =
      try writer.toTable("slow")
      finally over = !first
    query.processAllAvailable()
    require(!first, "the first run fails")
    try query.isActive
    finally query.stop()
  }
}

object Program {
  def main(args: Array[String]): Unit = {
    val session = SparkSession.builder().getOrCreate()
    println(session.sparkContext.parallelize(args.toSeq).map(Word(_)).collect().mkString("words: ", "|", ""))
    session.stop()
    System.exit(if (args.contains("fail")) 3 else 0)
  }
}

class NoJob

object NeedsLibrary extends SparkJob {
  def validate(sc: SparkContext, config: Config) = SparkJobValid

  def runJob(sc: SparkContext, config: Config): Any = own.Box(1).n
}

object Stops extends SparkJob {
  def validate(sc: SparkContext, config: Config) = SparkJobValid

  def runJob(sc: SparkContext, config: Config): Any = {
    val before = sc.hadoopConfiguration.get("left.over", "unset")
    sc.hadoopConfiguration.set("left.over", "yes")
    SparkSession.builder().getOrCreate().close()
    sc.stop()
    Seq(before, sc.hadoopConfiguration.get("left.over"), sc.parallelize(1 to 3).count())
  }
}

/** Reads one file per batch. The second batch fails until the job is restarted. Returns the batches of its last attempt. */
object Ingests extends SparkSessionJob {
  type JobData = String
  type JobOutput = Seq[Long]

  def validate(spark: SparkSession, runtime: JobEnvironment, config: Config) = Good(config.getString("folder"))

  def runJob(spark: SparkSession, runtime: JobEnvironment, folder: String): Seq[Long] = {
    val batches = mutable.Buffer.empty[Long]
    val write: (DataFrame, Long) => Unit = { (_, number) =>
      batches += number
      if (batches == Seq(0L, 1L)) throw new java.io.IOException("the sink is down")
    }
    runtime.runStream("ingest") { location =>
      val writer = spark.readStream.option("maxFilesPerTrigger", 1).text(folder).writeStream.foreachBatch(write)
      writer.option("checkpointLocation", location).trigger(Trigger.AvailableNow()).start()
    }
    batches.toList
  }
}

/** Starts a query and then returns or fails. A later job can `await` the end of that query, or `stop` it if it is active. */
object LeavesQuery extends SparkSessionJob {
  type JobData = Config
  type JobOutput = Boolean
  private var query: StreamingQuery = _

  def validate(spark: SparkSession, runtime: JobEnvironment, config: Config) = Good(config)

  def runJob(spark: SparkSession, runtime: JobEnvironment, config: Config): Boolean = config.getString("then") match {
    case "await" => query.awaitTermination(60000)
    case "stop" =>
      try query.isActive
      finally query.stop()
    case other =>
      query = spark.readStream.text(config.getString("folder")).writeStream.queryName("left").format("noop").start()
      require(other == "return")
      true
  }
}
