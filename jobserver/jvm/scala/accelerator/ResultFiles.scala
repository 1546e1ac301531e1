package org.apache.spark.sql.jobserver

import java.io._
import java.nio.channels.Channels
import java.util.{Collections, Locale, UUID}
import java.util.zip.CRC32

import scala.collection.JavaConverters._
import scala.collection.mutable
import scala.util.Try
import scala.util.control.NonFatal

import org.apache.hadoop.conf.Configuration
import org.apache.hadoop.fs.{FSDataOutputStream, Path}
import org.apache.parquet.format.{ColumnChunk, ColumnOrder, FileMetaData, RowGroup, TypeDefinedOrder, Util}
import org.apache.parquet.format.converter.ParquetMetadataConverter
import org.apache.parquet.hadoop.metadata.{ParquetMetadata, FileMetaData => Description}
import org.apache.spark.SPARK_VERSION_SHORT
import org.apache.spark.sql.execution.datasources.parquet.{ParquetReadSupport, SparkToParquetSchemaConverter}
import org.apache.spark.sql.internal.SQLConf.ParquetOutputTimestampType.TIMESTAMP_MICROS
import org.apache.spark.sql.types._
import org.apache.spark.util.Utils

/**
 * Turns one Parquet file of DuckDB's into files like Spark's in `folder`, without decoding its pages. They get Spark's file
 * names, column names, logical types and page checksums, and at most `maxRecordsPerFile` rows.
 */
final class ResultFiles(schema: StructType, folder: Path, hadoop: Configuration) {
  private lazy val store = folder.getFileSystem(hadoop)
  private lazy val message = new SparkToParquetSchemaConverter(false, TIMESTAMP_MICROS).convert(schema)
  private val maxRows = hadoop.get("maxRecordsPerFile").toLong
  private val created = mutable.Buffer[Path]()

  /** Spark's footer for the row groups of a file whose columns are `encoded`. Throws if their layouts differ. */
  def footerOf(file: File): FileMetaData = {
    val (written, _) = Utils.tryWithResource(new RandomAccessFile(file, "r"))(ParquetFooter.read)
    // The version tells readers that dates are in the proleptic Gregorian calendar.
    val keys =
      Map("org.apache.spark.version" -> SPARK_VERSION_SHORT, ParquetReadSupport.SPARK_METADATA_KEY -> schema.json)
    val empty =
      new ParquetMetadata(new Description(message, keys.asJava, written.getCreated_by), Collections.emptyList())
    val footer = new ParquetMetadataConverter().toParquetMetadata(1, empty)
    require(footer.getSchemaSize == written.getSchemaSize)
    for ((own, found) <- footer.getSchema.asScala.zip(written.getSchema.asScala).tail) {
      require(own.getType == found.getType && own.getNum_children == found.getNum_children)
      own.setRepetition_type(found.getRepetition_type)
      if (found.isSetType_length) own.setType_length(found.getType_length)
    }
    require(written.getRow_groups.asScala.forall(_.getNum_rows <= maxRows))
    val orders = Collections.nCopies(message.getPaths.size, ColumnOrder.TYPE_ORDER(new TypeDefinedOrder))
    footer.setColumn_orders(orders).setRow_groups(written.getRow_groups)
  }

  /** Needs no temporary names, because nothing reads the folder before a manifest lists its files. */
  def upload(file: File, footer: FileMetaData, overwrite: Boolean): Unit = {
    val parts = footer.getRow_groups.asScala.foldLeft(Vector(Vector.empty[RowGroup])) { (parts, group) =>
      val joined = parts.last :+ group
      if (joined.map(_.getNum_rows).sum <= maxRows) parts.init :+ joined else parts :+ Vector(group)
    }
    if (overwrite && store.exists(folder) && !store.delete(folder, true)) throw new IOException("it is not empty")
    Utils.tryWithResource(new RandomAccessFile(file, "r")) { source =>
      for ((groups, at) <- parts.zipWithIndex) {
        create("part-%05d-%s-c000.parquet".formatLocal(Locale.ROOT, at, UUID.randomUUID)) { out =>
          out.writeInt(ParquetFooter.Magic)
          footer.setRow_groups(groups.map(copyGroup(source, _, out)).asJava).setNum_rows(groups.map(_.getNum_rows).sum)
          ParquetFooter.write(footer, out)
        }
      }
    }
    create("_SUCCESS")(_ => ())
  }

  /** The error names the folder, by which `journal.py` recognizes a full store. */
  def removedOnFailure(upload: => Unit): Unit =
    try upload
    catch {
      case error: Throwable =>
        Try(created.foreach(store.delete(_, false)))
        throw if (NonFatal(error)) new IOException(s"could not write to $folder: $error", error) else error
    }

  private def create(name: String)(fill: FSDataOutputStream => Unit): Unit =
    Utils.tryWithResource(store.create((created += new Path(folder, name)).last, true, ResultFiles.BufferBytes))(fill)

  private def copyGroup(source: RandomAccessFile, group: RowGroup, out: FSDataOutputStream): RowGroup = {
    val chunks =
      group.getColumns.asScala.toVector.map(_.getMeta_data).zip(message.getPaths.asScala).map { case (chunk, path) =>
        val (start, hasDictionary) = (out.getPos, chunk.isSetDictionary_page_offset)
        source.seek(if (hasDictionary) chunk.getDictionary_page_offset else chunk.getData_page_offset)
        val in = new DataInputStream(new BufferedInputStream(Channels.newInputStream(source.getChannel)))
        if (hasDictionary) {
          chunk.setDictionary_page_offset(start)
          require(copyPage(in, out) == 0)
        }
        chunk.setData_page_offset(out.getPos).setPath_in_schema(path.toSeq.asJava)
        var values = 0L
        while (values < chunk.getNum_values) values += copyPage(in, out)
        val growth = out.getPos - start - chunk.getTotal_compressed_size
        chunk.setTotal_compressed_size(out.getPos - start)
        new ColumnChunk(start).setMeta_data(chunk.setTotal_uncompressed_size(chunk.getTotal_uncompressed_size + growth))
      }
    new RowGroup(chunks.asJava, chunks.map(_.getMeta_data.getTotal_uncompressed_size).sum, group.getNum_rows)
      .setFile_offset(chunks.head.getFile_offset)
      .setTotal_compressed_size(out.getPos - chunks.head.getFile_offset)
  }

  /** Returns the number of the page's values, or 0 for a dictionary. */
  private def copyPage(in: DataInputStream, out: OutputStream): Int = {
    val header = Util.readPageHeader(in)
    val (page, checksum) = (new Array[Byte](header.getCompressed_page_size), new CRC32)
    in.readFully(page)
    checksum.update(page)
    Util.writePageHeader(header.setCrc(checksum.getValue.toInt), out)
    out.write(page)
    if (header.isSetDictionary_page_header) 0 else header.getData_page_header.getNum_values
  }
}

object ResultFiles {
  private val BufferBytes = 1 << 16

  /** Converts a value of `Value.columnType` so that DuckDB writes it with Spark's physical Parquet type. */
  def encoded(sql: String, dataType: DataType): String = dataType match {
    case struct: StructType =>
      val fields = struct.indices.map(at => encoded(Nested.path(sql, at), struct(at).dataType) -> at)
      s"if(($sql) IS NULL, NULL, ${Nested.packed(fields)})"
    case ArrayType(element, _) => s"list_transform($sql, lambda e: ${encoded("e", element)})"
    case _: MapType            => s"map_from_entries(${encoded(sql, ArrayType(Nested.elementType(dataType)))})"
    case decimal: DecimalType if decimal.precision <= Decimal.MAX_INT_DIGITS => s"($sql)::INTEGER"
    case decimal: DecimalType if decimal.precision > Decimal.MAX_LONG_DIGITS => s"($sql)::DECIMAL(38, 0)"
    case _ => s"($sql)::${Value.storedType(dataType).get}"
  }
}
