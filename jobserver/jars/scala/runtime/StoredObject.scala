// The files of one version of a named object. Format 1:
//
//   object.json    the Header below
//   wrapper.bin    the wrapper in Java serialization, with placeholders (Wrappers.scala)
//   rdd-N-*        the partitions of the RDD with index N (StoredRdd.scala)
//   dataset-N/     the Parquet files of the Dataset with index N
//   classes.jar    the classes from the creator's jars that the object needs, if there are any
//
// The driver's Python process seals them with their digests, and checks those before anything here reads them.
package spark.jobserver.runtime

import java.io.{File, InputStream, OutputStream}
import java.net.URLClassLoader
import java.nio.file.{Files, StandardCopyOption}
import org.apache.hadoop.fs.Path
import org.apache.spark.SparkContext
import org.apache.spark.broadcast.Broadcast
import org.apache.spark.rdd.RDD
import org.apache.spark.sql.{AnalysisException, DataFrame, Dataset, SparkSession}
import org.apache.spark.sql.types.{DataType, StructType}
import org.apache.spark.storage.StorageLevel
import org.apache.spark.util.SerializableConfiguration
import scala.reflect.ClassTag
import spark.jobserver.runtime.DriverClient.{Json, elements}

/** An RDD, with the file of each partition, or a Dataset, with its folder and its schema as JSON. */
private[runtime] final case class DataPart(index: Int, files: IndexedSeq[String], schema: String, level: StorageLevel)

private[runtime] final case class Header(shapes: Set[ClassShape], parts: Seq[DataPart])

/** Why an object stays in memory only. */
private[runtime] final class NotDurable(reason: String) extends Exception(reason)

private[runtime] final class StoredObject(url: String, sc: SparkContext, hadoop: Broadcast[SerializableConfiguration]) {
  import StoredObject._

  private val files = new Path(url).getFileSystem(hadoop.value.value)

  /** Writes the RDDs and Datasets of a wrapper. Returns the header, and the rows of its RDDs. Throws NotDurable. */
  def writeData(wrapper: Serialized): (Header, Long) = {
    val written = wrapper.parts.zipWithIndex.collect {
      case (rdd: RDD[_], index) =>
        val partitions = StoredRdd.write(rdd, url, s"rdd-$index", hadoop)
        partitions.flatMap(_.problem).headOption.foreach(problem => throw new NotDurable(problem))
        (DataPart(index, partitions.map(_.name).toIndexedSeq, "", rdd.getStorageLevel), partitions)
      case (rows: Dataset[_], index) =>
        try rows.write.mode("overwrite").parquet(s"$url/dataset-$index")
        catch { case error: AnalysisException => throw new NotDurable(error.getSimpleMessage) }
        (DataPart(index, IndexedSeq(s"dataset-$index"), rows.schema.json, rows.storageLevel), Nil)
    }
    val partitions = written.flatMap(_._2)
    (Header(wrapper.shapes ++ partitions.flatMap(_.shapes), written.map(_._1)), partitions.map(_.rows).sum)
  }

  /** Writes all other files. Returns the names of all files and folders that belong to the object. */
  def finish(header: Header, wrapper: Array[Byte], ownClasses: Set[String], scope: URLClassLoader): Seq[String] = {
    create(WrapperFile)(_.write(wrapper))
    create(HeaderFile)(_.write(Json.writeValueAsBytes(toJson(header))))
    if (ownClasses.nonEmpty) create(ClassesFile)(ClassJar.write(ownClasses, scope, _))
    Seq(WrapperFile, HeaderFile, ClassesFile) ++ header.parts.flatMap(_.files)
  }

  def readWrapper(): Array[Byte] = open(WrapperFile)(_.readAllBytes())

  def readHeader(): Header = {
    val json = Json.readTree(open(HeaderFile)(_.readAllBytes()))
    val shapes = elements(json.get("classes")).map { one =>
      ClassShape(one.get("name").asText, one.get("uid").asLong, one.get("parent").asText, one.get("fields").asText)
    }
    val parts = elements(json.get("parts")).map { one =>
      val level = StorageLevel(one.get("level").get(0).asInt, one.get("level").get(1).asInt)
      DataPart(one.get("index").asInt, elements(one.get("files")).map(_.asText), one.get("schema").asText, level)
    }
    Header(shapes.toSet, parts)
  }

  /** Calls `use` with a temporary copy of the creator's classes, if the object has any. */
  def withClasses(use: File => Unit): Unit = if (files.exists(new Path(url, ClassesFile))) {
    val copy = Files.createTempFile("classes", ".jar")
    try {
      open(ClassesFile)(Files.copy(_, copy, StandardCopyOption.REPLACE_EXISTING))
      use(copy.toFile)
    } finally Files.delete(copy)
  }

  def rdd(placeholder: RddPart, part: DataPart): RDD[Any] =
    new StoredRdd[Any](sc, part.files.map(name => s"$url/$name"), placeholder.partitioner, hadoop)(
      placeholder.tag.asInstanceOf[ClassTag[Any]]
    )

  def rows(part: DataPart, session: SparkSession): DataFrame =
    session.read.schema(DataType.fromJson(part.schema).asInstanceOf[StructType]).parquet(s"$url/${part.files.head}")

  private def create(name: String)(write: OutputStream => Unit): Unit =
    Resources.using(files.create(new Path(url, name), true))(write)

  private def open[A](name: String)(read: InputStream => A): A = Resources.using(files.open(new Path(url, name)))(read)
}

private object StoredObject {
  private val HeaderFile = "object.json"
  private val WrapperFile = "wrapper.bin"
  private val ClassesFile = "classes.jar"

  private def toJson(header: Header): Map[String, Any] = Map(
    "classes" -> header.shapes.toSeq.sortBy(_.name).map { one =>
      Map("name" -> one.name, "uid" -> one.uid, "parent" -> one.parent, "fields" -> one.fields)
    },
    "parts" -> header.parts.map { one =>
      val level = Seq(one.level.toInt, one.level.replication)
      Map("index" -> one.index, "files" -> one.files, "schema" -> one.schema, "level" -> level)
    }
  )
}
