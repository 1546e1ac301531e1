// Serializes the wrapper of a named object, with placeholders for all that belongs to one driver.
// The placeholder classes are part of the stored format (StoredObject.scala): do not rename or change them.
package spark.jobserver.runtime

import java.io.{ByteArrayInputStream, ByteArrayOutputStream}
import org.apache.spark.{Partitioner, SparkContext}
import org.apache.spark.api.java.JavaSparkContext
import org.apache.spark.broadcast.Broadcast
import org.apache.spark.rdd.RDD
import org.apache.spark.sql.{Dataset, Encoder, Row, SparkSession}
import scala.collection.mutable
import scala.reflect.ClassTag
import spark.jobserver.NamedObject

private[runtime] sealed trait Placeholder extends Serializable

@SerialVersionUID(1L)
private[runtime] final case class RddPart(index: Int, tag: ClassTag[_], partitioner: Option[Partitioner])
    extends Placeholder

/** `encoder` is empty for a DataFrame. */
@SerialVersionUID(1L)
private[runtime] final case class DatasetPart(index: Int, encoder: Option[Encoder[_]]) extends Placeholder

@SerialVersionUID(1L)
private[runtime] final case class BroadcastPart(index: Int, value: Any) extends Placeholder

/** An object that is not serializable. A wrapper that has one stays in memory. */
@SerialVersionUID(1L)
private[runtime] final case class MemoryPart(index: Int) extends Placeholder

/** `kind` is the simple name of SparkContext, JavaSparkContext or SparkSession. */
@SerialVersionUID(1L)
private[runtime] final case class ContextPart(kind: String) extends Placeholder

/** A wrapper as bytes. `parts` are the objects that were replaced, at the indexes of their placeholders. */
private[runtime] final case class Serialized(bytes: Array[Byte], parts: IndexedSeq[AnyRef], shapes: Set[ClassShape]) {
  def unserializable: IndexedSeq[AnyRef] = parts.filterNot(_.isInstanceOf[java.io.Serializable])
}

private[runtime] object Wrappers {

  /** Touches no data. Throws what the `writeObject` of a class throws. */
  def serialize(wrapper: NamedObject): Serialized = {
    val bytes = new ByteArrayOutputStream
    val parts = mutable.ArrayBuffer.empty[AnyRef]
    def indexOf(part: AnyRef): Int = (parts += part).size - 1
    val out = new RecordingOutput(bytes) {
      enableReplaceObject(true)

      override protected def replaceObject(part: AnyRef): AnyRef = part match {
        case rdd: RDD[_] => RddPart(indexOf(rdd), rdd.toJavaRDD().classTag, rdd.partitioner)
        case rows: Dataset[_] =>
          DatasetPart(indexOf(rows), Some(rows.encoder).filter(_.clsTag.runtimeClass != classOf[Row]))
        case broadcast: Broadcast[_] => BroadcastPart(indexOf(broadcast), broadcast.value)
        case _: SparkContext         => ContextPart("SparkContext")
        case _: JavaSparkContext     => ContextPart("JavaSparkContext")
        case _: SparkSession         => ContextPart("SparkSession")
        case _: java.io.Serializable => part
        case _                       => MemoryPart(indexOf(part))
      }
    }
    Resources.using(out)(_.writeObject(wrapper))
    Serialized(bytes.toByteArray, parts.toIndexedSeq, out.shapes)
  }

  /** Reads a wrapper with the classes of `loader`. `resolve` returns the object for a placeholder. */
  def deserialize(bytes: Array[Byte], loader: ClassLoader)(resolve: Placeholder => AnyRef): NamedObject = {
    val in = new CheckedInput(new ByteArrayInputStream(bytes), loader) {
      enableResolveObject(true)

      override protected def resolveObject(part: AnyRef): AnyRef = part match {
        case placeholder: Placeholder => resolve(placeholder)
        case _                        => part
      }
    }
    in.readObject().asInstanceOf[NamedObject]
  }
}
