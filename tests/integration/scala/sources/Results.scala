// Jobs that return data, print and log.
package results

import com.typesafe.config.Config
import java.util.concurrent.{CyclicBarrier, TimeUnit}
import org.apache.spark.sql.{SQLContext, SparkSession}
import spark.jobserver._

case class Total(region: String, `net amount`: Double, note: Option[String])
case object Done

abstract class Job extends SparkSqlJob {
  def validate(sql: SQLContext, config: Config): SparkJobValidation = SparkJobValid
  def runJob(sql: SQLContext, config: Config): Any = run(sql.sparkSession, config)
  def run(spark: SparkSession, config: Config): Any
}

/** Its rows need the job's classes and its session's temporary view when they are fetched. */
object Typed extends Job {
  def run(spark: SparkSession, config: Config): Any = {
    import spark.implicits._
    spark.range(0, config.getLong("rows"), 1, 2).createTempView("numbers")
    spark.table("numbers").as[Long].map(n => Total(s"=$n", 3.0 / (2 - n), None))
  }
}

object Values extends Job {
  def run(spark: SparkSession, config: Config): Any = Map(
    "rows" -> spark.sql("select 1 as n, named_struct('a', 'x') as s").collect(),
    "totals" -> List(Total("north", 1.5, Some("ok"))),
    "others" -> ((1, None, Done))
  )
}

/** Two runs meet before and after they write, so their output overlaps in time. */
object Prints extends Job {
  private val meeting = new CyclicBarrier(2)

  def run(spark: SparkSession, config: Config): Any = {
    val name = config.getString("name")
    meeting.await(60, TimeUnit.SECONDS)
    println(s"out $name")
    System.err.println(s"err $name")
    val log = org.slf4j.LoggerFactory.getLogger("com.example.Prints")
    log.debug(s"debug $name")
    log.info("info {}", name)
    log.warn(s"warn $name")
    val thread = new Thread(() => println(s"thread $name"))
    thread.start()
    thread.join()
    spark.sparkContext.parallelize(Seq(name), 1).foreach(one => println(s"task $one"))
    meeting.await(60, TimeUnit.SECONDS)
    name
  }
}

object LogsMuch extends Job {
  private val meeting = new CyclicBarrier(2)

  def run(spark: SparkSession, config: Config): Any = {
    val (log, name) = (org.slf4j.LoggerFactory.getLogger("com.example.LogsMuch"), config.getString("name"))
    meeting.await(60, TimeUnit.SECONDS)
    (1 to 10000).foreach(_ => log.warn(name))
  }
}

object Waits extends Job {
  def run(spark: SparkSession, config: Config): Any = {
    println("waiting")
    try Thread.sleep(Long.MaxValue)
    finally println("interrupted")
  }
}

object ReadsJdbc extends Job {
  def run(spark: SparkSession, config: Config): Any = {
    val reader = spark.read.format("jdbc").option("url", "jdbc:unknown:shop").option("dbtable", "orders")
    (if (config.hasPath("class")) reader.option("driver", config.getString("class")) else reader).load()
  }
}
