package org.apache.spark.sql.jobserver

import java.io.{ByteArrayInputStream, ByteArrayOutputStream, DataOutput, File, RandomAccessFile}
import java.util.Locale

import scala.collection.JavaConverters._

import org.apache.parquet.format.{ConvertedType => Annotation, Type => Physical}
import org.apache.parquet.format.{ColumnMetaData, FieldRepetitionType, FileMetaData, RowGroup, SchemaElement, Util}
import org.apache.parquet.format.CompressionCodec._
import org.apache.spark.sql.catalyst.util.ResolveDefaultColumns
import org.apache.spark.sql.types._
import org.apache.spark.unsafe.types.UTF8String
import org.apache.spark.util.Utils

/**
 * What DuckDB must know about a local Parquet file. `groups` has the middle offset and the rows of each row group; Spark gives a
 * row group to the task whose split contains that offset. `types` describes how the columns are stored, and `int96` lists
 * the timestamp columns that are not stored as microseconds. From the statistics come the scalar columns that are `complete`
 * (without nulls), and the `ranges` of integers. `missing` has the SQL value of each column that was added after the file was written.
 */
final case class LocalFile(
    name: String,
    bytes: Long,
    groups: Seq[(Long, Long)],
    types: String,
    int96: Set[Int],
    complete: Set[Int],
    ranges: Map[Int, Whole],
    missing: Map[Int, String],
    source: Option[FileSource] = None
) {
  val rows: Long = groups.map(_._2).sum
}

/**
 * Rewrites the footer of the accelerator's copy of a Parquet file, so that DuckDB reads the pages as `Value.columnType` requires:
 * fields are named by position, times and decimals are integers, and maps are lists. Other columns are left out. Only integers
 * keep their statistics, because those of strings can be truncated, and those of floating-point numbers omit NaN.
 */
object ParquetFooter {

  /** Spark does more than decode this file, so its rows must be read by Spark. */
  val Incompatible: Unsupported = Unsupported("a file needs Spark's reader")
  val Magic = 0x50415231
  private val Codecs = Set(UNCOMPRESSED, SNAPPY, GZIP, ZSTD, LZ4_RAW)

  /** `leaf` is the number of a primitive field's column in each row group. */
  private final case class Node(element: SchemaElement, children: Seq[Node], leaf: Int) {
    def all: Seq[Node] = this +: children.flatMap(_.all)
    def is(annotation: Annotation): Boolean = element.getConverted_type == annotation
    def isPlain: Boolean = !element.isSetConverted_type && !element.isSetLogicalType
    def isRepeated: Boolean = element.getRepetition_type == FieldRepetitionType.REPEATED
  }

  /** `converted`: the accelerator has written the file, so its dates are in the right calendar. Throws Incompatible. */
  def rewrite(file: File, schema: StructType, converted: Boolean, mayLackColumns: Boolean = false): LocalFile =
    Utils.tryWithResource(new RandomAccessFile(file, "rw")) { data =>
      val (footer, start) = read(data)
      check(converted || !schema.existsRecursively(isTime) || hasModernTimes(footer))
      check(converted || !schema.json.contains("parquet.field.id")) // Spark may then match fields by ID
      val groups = footer.getRow_groups.asScala.toVector.map(group => middleOf(group) -> group.getNum_rows)
      val written = tree(footer.getSchema.asScala.iterator, Iterator.from(0))
      val missing = if (mayLackColumns) missingIn(written, schema) else Map.empty[Int, String]
      val root = struct(written, schema, "c", missing.keySet)
      check(missing.isEmpty || root.children.nonEmpty) // DuckDB cannot read a file without columns
      val scalars = root.children.filter(_.leaf >= 0).map(node => node.element.getName.tail.toInt -> node).toMap
      val chunks = scalars.map { case (at, node) =>
        at -> footer.getRow_groups.asScala.toVector.map(_.getColumns.get(node.leaf).getMeta_data)
      }
      val complete = chunks.filter(_._2.forall(nullsIn(_).contains(0L))).keySet
      val ranges = chunks.flatMap { case (at, parts) => rangeOf(parts).map(at -> _) }
      val rewritten = withSchema(footer, root)
      data.setLength(start)
      data.seek(start)
      write(rewritten, data)
      val int96 = scalars.filter(_._2.element.getType == Physical.INT96).keySet
      val types = root.all.map(node => s"${node.element.getName} ${node.element.getType}").tail.mkString(",")
      LocalFile(file.getName, data.length, groups, types, int96, complete, ranges, missing)
    }

  /** A file's footer and its offset. Throws Incompatible. */
  def read(data: RandomAccessFile): (FileMetaData, Long) = {
    check(data.length >= 12)
    data.seek(data.length - 8)
    val old = new Array[Byte](Integer.reverseBytes(data.readInt()).max(0).min((data.length - 12).min(1 << 28).toInt))
    check(data.readInt() == Magic)
    val start = data.length - 8 - old.length
    data.seek(start)
    data.readFully(old)
    Util.readFileMetaData(new ByteArrayInputStream(old)) -> start
  }

  def write(footer: FileMetaData, data: DataOutput): Unit = {
    val bytes = new ByteArrayOutputStream
    Util.writeFileMetaData(footer, bytes)
    data.write(bytes.toByteArray)
    data.writeInt(Integer.reverseBytes(bytes.size))
    data.writeInt(Magic)
  }

  private def check(condition: Boolean): Unit = if (!condition) throw Incompatible

  private def missingIn(root: Node, schema: StructType): Map[Int, String] = {
    val names = root.children.map(_.element.getName.toLowerCase(Locale.ROOT)).toSet
    val absent = schema.indices.filterNot(at => names(schema(at).name.toLowerCase(Locale.ROOT)))
    absent.filter(at => Value.isStored(schema(at).dataType)).map(at => at -> defaultOf(schema(at))).toMap
  }

  /** The value that Spark's reader gives a missing column, as SQL that can be cast to its `Value.columnType`. */
  private def defaultOf(field: StructField): String =
    (ResolveDefaultColumns.getExistenceDefaultValues(StructType(Seq(field))).head, field.dataType) match {
      case (null, _) => "NULL"
      case (text: UTF8String, _) if UTF8String.fromString(text.toString) == text =>
        text.getBytes.map(byte => f"$byte%02x").mkString("decode(unhex('", "", "'))")
      case (number: Decimal, decimal: DecimalType) =>
        s"'${number.toJavaBigDecimal.setScale(decimal.scale).unscaledValue}'"
      case (value @ (_: Number | _: Boolean), _) => s"'$value'"
      case _                                     => throw Incompatible
    }

  private def isTime(dataType: DataType) = Seq(DateType, TimestampType, TimestampNTZType).contains(dataType)

  /** Spark may move old dates to another calendar, unless Spark 3.1 or later wrote them without that. */
  private def hasModernTimes(footer: FileMetaData): Boolean = {
    val keys = Option(footer.getKey_value_metadata).toSeq.flatMap(_.asScala).map(it => it.getKey -> it.getValue).toMap
    keys.get("org.apache.spark.version").exists(_ >= "3.1") && !keys.keys.exists(
      _.startsWith("org.apache.spark.legacy")
    )
  }

  private def middleOf(group: RowGroup): Long = {
    check(!group.getColumns.isEmpty && group.getColumns.asScala.forall(it => it.isSetMeta_data && !it.isSetFile_path))
    val columns = group.getColumns.asScala.map(_.getMeta_data)
    val offsets = Seq(columns.head.getData_page_offset, columns.head.getDictionary_page_offset)
    offsets.filter(_ > 0).reduceOption(_ min _).getOrElse(0L) + columns.map(_.getTotal_compressed_size).sum / 2
  }

  private def nullsIn(chunk: ColumnMetaData): Option[Long] =
    Option(chunk.getStatistics).filter(_.isSetNull_count).map(_.getNull_count)

  private def rangeOf(chunks: Seq[ColumnMetaData]): Option[Whole] = {
    val filled = chunks.filterNot(chunk => nullsIn(chunk).contains(chunk.getNum_values))
    val bounds = filled.filter(it => isInteger(it) && it.isSetStatistics).map(_.getStatistics).collect {
      case it if it.isSetMin_value && it.isSetMax_value =>
        BigInt(it.getMin_value.reverse) -> BigInt(it.getMax_value.reverse)
    }
    if (bounds.isEmpty || bounds.length < filled.length) None
    else Some(Whole(bounds.map(_._1).min, bounds.map(_._2).max))
  }

  private def isInteger(chunk: ColumnMetaData) = chunk.getType == Physical.INT32 || chunk.getType == Physical.INT64

  private def tree(elements: Iterator[SchemaElement], leaves: Iterator[Int]): Node = {
    val element = elements.next()
    if (element.isSetType) Node(element, Nil, leaves.next())
    else Node(element, Vector.fill(element.getNum_children)(tree(elements, leaves)), -1)
  }

  private def withSchema(footer: FileMetaData, root: Node): FileMetaData = {
    val leaves = root.all.filter(_.leaf >= 0).map(_.leaf)
    val groups = footer.getRow_groups.asScala.map { group =>
      val columns = leaves.map(group.getColumns.get)
      for (column <- columns.map(_.getMeta_data)) {
        check(Codecs(column.getCodec))
        if (!isInteger(column)) column.unsetStatistics()
      }
      for (column <- columns if !column.getMeta_data.isSetStatistics) {
        column.unsetColumn_index_offset()
        column.unsetColumn_index_length()
      }
      new RowGroup(columns.asJava, group.getTotal_byte_size, group.getNum_rows)
    }
    new FileMetaData(footer.getVersion, root.all.map(_.element).asJava, footer.getNum_rows, groups.asJava)
      .setCreated_by(footer.getCreated_by)
  }

  private def group(node: Node, children: Seq[Node]): Node = {
    val element = new SchemaElement(node.element.getName).setRepetition_type(node.element.getRepetition_type)
    Node(element.setNum_children(children.length), children, -1)
  }

  private def struct(node: Node, schema: StructType, prefix: String, missing: Set[Int] = Set.empty): Node = {
    val names = node.children.map(_.element.getName)
    check(node.isPlain && node.leaf < 0 && names.map(_.toLowerCase(Locale.ROOT)).distinct.length == names.length)
    val byName = names.zip(node.children).toMap
    val fields =
      for ((field, at) <- schema.zipWithIndex if Value.columnType(field.dataType).isDefined && !missing(at)) yield {
        check(byName.contains(field.name))
        named(s"$prefix$at", byName(field.name), field.dataType)
      }
    check(prefix == "c" || fields.forall(_.element.getType != Physical.INT96))
    group(node, fields)
  }

  private def named(name: String, node: Node, dataType: DataType): Node = {
    check(!node.isRepeated)
    def list(annotation: Annotation, middle: String, parts: (String, DataType)*) = {
      check(node.is(annotation) && node.children.length == 1)
      val entry = node.children.head
      check(entry.isRepeated && entry.element.getName == middle && entry.children.length == parts.length)
      val fields = entry.children.zip(parts).map { case (child, (own, part)) => named(own, child, part) }
      check(fields.forall(_.element.getType != Physical.INT96))
      val result = group(node, Seq(group(entry, fields)))
      result.element.setConverted_type(Annotation.LIST)
      result
    }
    val result = dataType match {
      case schema: StructType     => struct(node, schema, "f")
      case ArrayType(element, _)  => list(Annotation.LIST, "list", "element" -> element)
      case MapType(key, value, _) => list(Annotation.MAP, "key_value", "f0" -> key, "f1" -> value)
      case _                      => node.copy(element = scalar(node, dataType))
    }
    result.element.setName(name)
    result
  }

  private def scalar(node: Node, dataType: DataType): SchemaElement = {
    val (old, physical) = (node.element, node.element.getType)
    def isMicros = Option(old.getLogicalType).exists(it => it.isSetTIMESTAMP && it.getTIMESTAMP.getUnit.isSetMICROS)
    check(dataType match {
      case BooleanType      => physical == Physical.BOOLEAN
      case ByteType         => node.is(Annotation.INT_8)
      case ShortType        => node.is(Annotation.INT_16)
      case IntegerType      => physical == Physical.INT32 && (node.isPlain || node.is(Annotation.INT_32))
      case LongType         => physical == Physical.INT64 && (node.isPlain || node.is(Annotation.INT_64))
      case FloatType        => physical == Physical.FLOAT
      case DoubleType       => physical == Physical.DOUBLE
      case DateType         => node.is(Annotation.DATE)
      case TimestampType    => isMicros || physical == Physical.INT96
      case TimestampNTZType => isMicros
      case decimal: DecimalType =>
        node.is(Annotation.DECIMAL) && old.getPrecision == decimal.precision && old.getScale == decimal.scale
      case _ => physical == Physical.BYTE_ARRAY && (node.isPlain || node.is(Annotation.UTF8))
    })
    val element = new SchemaElement(old.getName).setType(physical).setRepetition_type(old.getRepetition_type)
    if (old.isSetType_length) element.setType_length(old.getType_length)
    dataType match {
      case _: StringType => element.setConverted_type(Annotation.UTF8)
      case _: DecimalType if physical != Physical.INT32 && physical != Physical.INT64 =>
        element.setConverted_type(Annotation.DECIMAL).setPrecision(old.getPrecision).setScale(0)
      case _ => element
    }
  }
}
