// Scala jobs that are compiled once, against the API of the previous release.
import com.typesafe.config.Config
import org.apache.spark.{HashPartitioner, SparkContext}
import org.apache.spark.rdd.RDD
import org.apache.spark.sql.SparkSession
import org.apache.spark.storage.StorageLevel
import org.scalactic.{Every, Good, Or}
import scala.util.Random
import spark.jobserver._
import spark.jobserver.api.{JobEnvironment, ValidationProblem}

case class Article(id: Int, count: Long, weight: Double)

case class Shelf(label: String, items: RDD[Article]) extends NamedObject

class ShelfPersister extends NamedObjectPersister[Shelf] {
  def persist(shelf: Shelf, name: String): Unit = ()
  def refresh(shelf: Shelf): Shelf = shelf
  def unpersist(shelf: Shelf): Unit = ()
}

trait StockJob extends SparkSessionJob {
  type JobData = String
  type JobOutput = Any

  def validate(spark: SparkSession, runtime: JobEnvironment, config: Config): String Or Every[ValidationProblem] =
    Good(config.getString("prefix"))
}

/** Stores an RDD, a broadcast, a DataFrame and a wrapper of its own, each with random content. */
object StoreStock extends StockJob {
  def runJob(spark: SparkSession, runtime: JobEnvironment, prefix: String): Any = {
    val (sc, objects, level) = (spark.sparkContext, runtime.namedObjects, StorageLevel.MEMORY_ONLY)
    val timeout = objects.defaultTimeout
    val items = sc.parallelize(0 until 1000, 2).map(id => Article(id, id * 10L, Random.nextDouble()))
    val stock = items.keyBy(_.id).partitionBy(new HashPartitioner(2))
    val prices = sc.broadcast(Map("EUR" -> Random.nextDouble()))
    val bins = spark.range(100).selectExpr("id", "rand() as load")
    objects.update(prefix + "stock", NamedRDD(stock, true, level))(timeout, new RDDPersister[(Int, Article)])
    objects.update(prefix + "prices", NamedBroadcast(prices))(timeout, new BroadcastPersister[Map[String, Double]])
    objects.update(prefix + "bins", NamedDataFrame(bins, true, level))(timeout, new DataFramePersister)
    objects.update(prefix + "shelf", Shelf(Random.nextLong().toString, items))(timeout, new ShelfPersister).label
  }
}

object ReadStock extends StockJob {
  def runJob(spark: SparkSession, runtime: JobEnvironment, prefix: String): Any = {
    def get[O <: NamedObject](name: String): O = runtime.namedObjects.get[O](prefix + name).get
    val (stock, shelf) = (get[NamedRDD[(Int, Article)]]("stock").rdd, get[Shelf]("shelf"))
    Map(
      "stock" -> Seq(stock.partitioner.get.numPartitions, stock.count(), stock.collect().toSeq.hashCode),
      "prices" -> get[NamedBroadcast[Map[String, Double]]]("prices").broadcast.value,
      "bins" -> get[NamedDataFrame]("bins").df.collect().map(_.getDouble(1)).toSeq.hashCode,
      "shelf" -> Seq(shelf.label, shelf.items.collect().toSeq.hashCode)
    )
  }
}

/** Uses the older job API. */
object CountArticle extends SparkJob with NamedRddSupport {
  def validate(sc: SparkContext, config: Config): SparkJobValidation = SparkJobValid

  def runJob(sc: SparkContext, config: Config): Any =
    namedRdds.get[(Int, Article)]("stock").get.lookup(config.getInt("id")).map(_.count).sum
}
