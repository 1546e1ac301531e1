// Compiled against Named.scala, and uploaded without it.
package reader

import com.typesafe.config.Config
import org.apache.spark.SparkContext
import spark.jobserver._

object Reader extends SparkJob with NamedRddSupport {
  def validate(sc: SparkContext, config: Config): SparkJobValidation = SparkJobValid

  def runJob(sc: SparkContext, config: Config): Any = {
    val own = sc.parallelize(1 to 2).map(Some(_)).map(Local(_)).cache()
    own.count()
    val items = namedRdds.get[(Int, named.Item)](config.getString("name")).get
    items.map(_._2.id).sum() + own.map(_.value.get).sum()
  }
}

case class Local(value: Option[Int])
