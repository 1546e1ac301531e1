// Updates named objects again and again within one job, and reports what remains of the old versions.
package looping

import com.typesafe.config.Config
import java.io.File
import java.util.concurrent.{CountDownLatch, LinkedBlockingQueue}
import org.apache.spark.SparkContext
import org.apache.spark.sql.{DataFrame, SparkSession}
import org.apache.spark.storage.StorageLevel
import scala.concurrent.duration._
import spark.jobserver._

case class Tick() extends NamedObject

object Updates extends SparkJob with NamedRddSupport {
  private implicit val timeout: FiniteDuration = 1.minute
  private implicit val frames: NamedObjectPersister[NamedDataFrame] = new DataFramePersister
  private implicit val ticks: NamedObjectPersister[Tick] = new NamedObjectPersister[Tick] {
    def persist(tick: Tick, name: String): Unit = ()
    def refresh(tick: Tick): Tick = tick
    def unpersist(tick: Tick): Unit = ()
  }

  def validate(sc: SparkContext, config: Config): SparkJobValidation = SparkJobValid

  def runJob(sc: SparkContext, config: Config): Any = {
    val spark = SparkSession.active
    val cachedBefore = sc.getPersistentRDDs.keySet.toSet
    def caches = (sc.getPersistentRDDs.keySet.toSet -- cachedBefore).size
    def folders(name: String) = new File(config.getString("objects"), name).list().length
    def update(value: Int): DataFrame = {
      def rows = spark.range(0, 1, 1, 1).selectExpr("id", s"$value as answer")
      namedObjects.update("looped_frame", NamedDataFrame(rows, true, StorageLevel.MEMORY_ONLY)).df
    }

    val derived = namedRdds.update("looped_rdd", sc.parallelize(1 to 5, 1)).map(_ * 2)
    val answers = new LinkedBlockingQueue[Int]
    // The stream waits in its first batch until the caches are freed. A batch that is planned before its cache is freed builds
    // that cache again, and Spark's stream thread keeps the plans of its first batches until the stream ends.
    val freed = new CountDownLatch(1)
    val collect: (DataFrame, Long) => Unit = { (batch, _) =>
      batch.collect().foreach(row => answers.put(row.getInt(0)))
      freed.await()
    }
    val source = spark.readStream.format("rate-micro-batch").option("rowsPerBatch", 1).option("numPartitions", 1).load()
    val query = source
      .crossJoin(update(42))
      .select("answer")
      .writeStream
      .trigger(org.apache.spark.sql.streaming.Trigger.ProcessingTime(2000))
      .foreachBatch(collect)
      .start()
    try {
      val before = answers.poll(1, MINUTES)
      for (round <- 1 to 3) {
        namedRdds.update("looped_rdd", sc.parallelize(Seq(round), 1))
        update(round)
      }
      val deadline = 2.minutes.fromNow
      while (caches > 2 && deadline.hasTimeLeft()) Thread.sleep(20) // the driver frees them in the background
      freed.countDown()
      // Cheap commits move the old versions out of the retained manifests, and trigger cleanups.
      while (folders("looped_rdd") + folders("looped_frame") > 4 && deadline.hasTimeLeft()) {
        namedObjects.update("tick", Tick())
      }
      answers.clear()
      val joined = before +: Seq.fill(2)(answers.poll(1, MINUTES))
      Map(
        "folders" -> Seq(folders("looped_rdd"), folders("looped_frame")),
        "caches" -> caches,
        "derived" -> derived.sum().toInt,
        "joined" -> joined
      )
    } finally query.stop()
  }
}
