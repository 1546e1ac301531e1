// Uses classes of its own jar in every way that Spark serializes them. `main` does the same under plain spark-submit.
package own

import com.esotericsoftware.kryo.Kryo
import org.apache.spark.serializer.KryoRegistrator
import org.apache.spark.sql.{Encoders, SparkSession}
import org.apache.spark.sql.functions.udf
import org.apache.spark.storage.StorageLevel._
import org.apache.spark.util.AccumulatorV2
import scala.concurrent.{Await, ExecutionContext, Future}
import scala.concurrent.duration.Duration

case class Box(n: Int)

class Opaque(val n: Int) extends Serializable

class Refusal(val code: Int) extends RuntimeException("refused")

class Registrator extends KryoRegistrator {
  def registerClasses(kryo: Kryo): Unit = kryo.register(classOf[Box])
}

class BoxSum(var value: Box = Box(0)) extends AccumulatorV2[Box, Box] {
  def isZero: Boolean = value.n == 0
  def copy(): BoxSum = new BoxSum(value)
  def reset(): Unit = value = Box(0)
  def add(box: Box): Unit = value = Box(value.n + box.n)
  def merge(other: AccumulatorV2[Box, Box]): Unit = add(other.value)
}

object OwnClasses {
  def version: Int = 1 // VERSION

  def runJob(session: SparkSession, config: java.util.Map[String, Object]): Map[String, String] = {
    import session.implicits._
    val sc = session.sparkContext
    def boxes = sc.parallelize(1 to 4, 2).map(n => Box(n * version))
    val levels = Seq(MEMORY_ONLY, MEMORY_ONLY_SER, MEMORY_AND_DISK_SER_2, DISK_ONLY).map { level =>
      level.description -> { () =>
        val cached = boxes.persist(level)
        try cached.count() -> cached.collect().toList
        finally cached.unpersist()
      }
    }
    val ways = levels ++ Seq[(String, () => Any)](
      "parallelize" -> (() => sc.parallelize(List(Box(4), Box(6)), 2).map(_.n).reduce(_ + _)),
      "collect" -> (() => boxes.collect().toList),
      "large result" -> (() => sc.parallelize(1 to 200000, 1).map(Box(_)).collect().map(_.n.toLong).sum),
      "shuffle" -> (() => boxes.map((_, 1)).join(boxes.map((_, 2))).sortBy(_._1.n).collect().toList),
      "broadcast" -> { () =>
        val box = sc.broadcast(Box(5))
        boxes.map(_.n + box.value.n).collect().toList
      },
      "accumulator" -> { () =>
        val (sum, all) = (new BoxSum, sc.collectionAccumulator[Box])
        sc.register(sum)
        val pause = session.conf.get("spark.test.pause", "0").toLong // so that heartbeats carry the accumulators
        boxes.foreach { box => sum.add(box); all.add(box); Thread.sleep(pause) }
        (sum.value, all.value.size)
      },
      "exception" -> (() => scala.util.Try(boxes.foreach(_ => throw new Refusal(7))).failed.get.getCause.getClass),
      "dataset" -> (() => boxes.toDS().repartition(2).map(box => Box(-box.n)).cache().collect().sortBy(_.n).toList),
      "kryo encoder" -> (() =>
        boxes.toDS().map(box => new Opaque(box.n))(Encoders.kryo[Opaque]).collect().map(_.n).toList
      ),
      "udf" -> (() =>
        session.range(2).select(udf((id: Long) => Box(id.toInt + version)).apply($"id")).collect().toList
      ),
      "new session" -> (() => session.newSession().range(2).map(id => Box(id.toInt * version)).collect().toList),
      "future" -> (() => Await.result(Future(boxes.collect().toList)(ExecutionContext.global), Duration.Inf)),
      "file" -> { () =>
        val file = java.nio.file.Files.createTempFile("added", ".txt")
        sc.addFile(java.nio.file.Files.writeString(file, "text").toString)
        val name = file.getFileName.toString
        def text = java.nio.file.Files.readString(new java.io.File(org.apache.spark.SparkFiles.get(name)).toPath)
        text :: boxes.map(_ => text).take(1).toList
      },
      "resource" -> (() => boxes.map(_ => classOf[Box].getResource("Box.class") != null).first())
    )
    ways.map { case (name, way) => name -> way().toString }.toMap
  }

  def main(args: Array[String]): Unit = {
    val session = SparkSession.builder().getOrCreate()
    for ((name, result) <- runJob(session, null)) println(s"way\t$name\t$result")
    session.stop()
  }
}

object FirstBox {
  def runJob(session: SparkSession, config: java.util.Map[String, Object]): String =
    session.sparkContext.parallelize(Seq(1)).map(_ => Box(OwnClasses.version)).first().toString
}
