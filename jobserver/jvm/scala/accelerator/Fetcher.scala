package org.apache.spark.sql.jobserver

import java.io.{ByteArrayOutputStream, File}
import java.nio.channels.Channels
import java.nio.file.Files
import java.security.{DigestInputStream, MessageDigest}

import _root_.jobserver.{ReadFailures, SparkInternals, StoredFileSet}
import scala.collection.mutable

import org.apache.arrow.vector.ipc.WriteChannel
import org.apache.arrow.vector.ipc.message.MessageSerializer
import org.apache.hadoop.conf.Configuration
import org.apache.hadoop.fs.{ChecksumFileSystem, Path}
import org.apache.parquet.HadoopReadOptions
import org.apache.parquet.hadoop.ParquetFileReader
import org.apache.parquet.hadoop.util.HadoopInputFile
import org.apache.spark.SparkEnv
import org.apache.spark.rdd.RDD
import org.apache.spark.sql.DataFrame
import org.apache.spark.sql.connector.catalog.SupportsRead
import org.apache.spark.sql.execution.SQLExecution
import org.apache.spark.sql.execution.arrow.ArrowWriter
import org.apache.spark.sql.execution.columnar.InMemoryRelation
import org.apache.spark.sql.execution.datasources.{FilePartition, HadoopFsRelation, LogicalRelation}
import org.apache.spark.sql.execution.datasources.parquet.ParquetFileFormat
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation
import org.apache.spark.sql.functions.{col, lit}
import org.apache.spark.sql.types._
import org.apache.spark.sql.util.CaseInsensitiveStringMap
import org.apache.spark.storage.{RDDBlockId, StorageLevel}
import org.apache.spark.util.Utils

/** A segment in the accelerator's folder. `partitions` has the rows of each of Spark's tasks; `cache` is Spark's that had them. */
final case class LocalSegment(files: Seq[LocalFile], partitions: Seq[Long], cache: Option[AnyRef] = None)

/**
 * Brings one segment into the accelerator's folder. Parquet files are copied as they are, except for their footers. Spark reads
 * any other rows, and the engine writes them as Parquet. Files that are `inherited` are already in the folder.
 *
 * `newFile` reserves space for a file of about so many bytes, or throws. `progress` is called during a download, and
 * `converting` before Spark reads the rows.
 */
final class Fetcher(
    segment: Segment,
    inherited: Map[FileSource, LocalFile],
    engine: () => Engine,
    newFile: Long => File,
    progress: () => Unit,
    converting: () => Unit
) {
  import Fetcher._

  private val (frame, schema) = (segment.frame, segment.frame.schema)
  private val session = frame.queryExecution.sparkSession

  /** Readers take some settings from the active session, and others from their task. */
  def apply(): LocalSegment = session.withActive {
    val copied =
      try copy()
      catch { case ParquetFooter.Incompatible => None }
    val local = copied.getOrElse(SQLExecution.withSQLConfPropagated(session)(convert()))
    val rows = local.files.map(_.rows).sum
    require(segment.rows.forall(_ == rows), s"a segment has $rows rows instead of ${segment.rows.get}")
    local
  }

  private def copy(): Option[LocalSegment] = Tables.rowsOf(frame) match {
    case stored: DataSourceV2Relation if storedOf(frame).isDefined =>
      val hadoop = session.sessionState.newHadoopConf()
      val scan = stored.table.asInstanceOf[SupportsRead].newScanBuilder(CaseInsensitiveStringMap.empty).build()
      val tasks = scan.toBatch.planInputPartitions().toVector.map(_.asInstanceOf[FilePartition].files.toVector)
      val sources = sourcesOf(frame)
      val files = tasks.flatten.map(split => split.toPath -> split.fileSize).distinct.map { case (path, bytes) =>
        val source = sources.get(path.getName)
        path -> source.flatMap(inherited.get).getOrElse {
          val checksum = source.map(_.checksumLine.takeWhile(_ != ' '))
          val prefetched = checksum.flatMap(Prefetched.take).map(Files.write(newFile(bytes).toPath, _).toFile)
          val file = prefetched.getOrElse(verified(path, bytes, checksum, hadoop))
          ParquetFooter.rewrite(file, schema, converted = false, mayLackColumns = true).copy(source = source)
        }
      }
      val fileOf = files.toMap
      val rows = tasks.map(_.flatMap { split =>
        fileOf(split.toPath).groups.filter(it => it._1 >= split.start && it._1 < split.start + split.length).map(_._2)
      }.sum)
      Some(LocalSegment(files.map(_._2), rows))
    case _ =>
      filesOf(frame).map { relation =>
        val hadoop = session.sessionState.newHadoopConfWithOptions(relation.options)
        val files = relation.location.listFiles(Nil, Nil).flatMap(_.files).toVector.map { file =>
          ParquetFooter.rewrite(download(file.getPath, file.getLen, hadoop, raw = false)._1, schema, false)
        }
        LocalSegment(files, files.map(_.rows))
      }
  }

  /** DuckDB verifies nothing. The files of older releases have only Parquet's checksums of their pages. */
  private def verified(path: Path, bytes: Long, checksum: Option[String], hadoop: Configuration): File =
    try {
      val (file, actual) = download(path, bytes, hadoop, raw = checksum.isDefined)
      require(checksum.forall(_ == actual), "checksum mismatch")
      if (checksum.isEmpty) {
        val input = HadoopInputFile.fromPath(new Path(file.toURI), hadoop)
        val options = HadoopReadOptions.builder(new Configuration(false)).usePageChecksumVerification().build()
        Utils.tryWithResource(ParquetFileReader.open(input, options))(it => while (it.readNextRowGroup() != null) {})
      }
      file
    } catch {
      case error: Exception if !error.isInstanceOf[Unsupported] =>
        ReadFailures.note(path.toString) // the driver then checks whether the file is damaged
        throw error
    }

  /** Returns the copy and its SHA-256. With `raw`, Hadoop's own checksum files are ignored. */
  private def download(path: Path, bytes: Long, hadoop: Configuration, raw: Boolean): (File, String) = {
    val files = path.getFileSystem(hadoop) match {
      case checked: ChecksumFileSystem if raw => checked.getRawFileSystem
      case other                              => other
    }
    val (file, digest) = (newFile(bytes), MessageDigest.getInstance("SHA-256"))
    progress()
    Utils.tryWithResource(new DigestInputStream(files.open(path), digest)) { input =>
      Utils.tryWithResource(Files.newOutputStream(file.toPath)) { output =>
        val buffer = new Array[Byte](bytes.min(BufferBytes).max(1).toInt)
        for (count <- Iterator.continually(input.read(buffer)).takeWhile(_ >= 0)) {
          output.write(buffer, 0, count)
          progress()
        }
      }
    }
    file -> Prefetched.checksumOf(digest.digest())
  }

  private def convert(): LocalSegment = {
    if (session.conf.get("spark.sql.execution.arrow.useLargeVarTypes", "false").toBoolean) {
      throw Unsupported("spark.sql.execution.arrow.useLargeVarTypes is set")
    }
    converting()
    val numbered = frame.toDF(schema.indices.map(at => s"c$at"): _*)
    val kept = storable(numbered.schema.asNullable).asInstanceOf[StructType]
    // The constant keeps the number of rows if no column has a supported type.
    val selected = numbered.to(kept).select(lit(true).as("present") +: kept.fieldNames.toSeq.map(col): _*)
    val cached = selected.queryExecution.optimizedPlan.collectFirst { case rows: InMemoryRelation => rows }
    // Spark limits only the rows of a batch, and copies each batch several times in the heap.
    for (stats <- cached.map(_.computeStats()); count <- stats.rowCount if count > 0) {
      val batchRows = count.min(session.sessionState.conf.arrowMaxRecordsPerBatch)
      if (stats.sizeInBytes / count * batchRows > MaxBatchBytes) throw Unsupported("its cached rows are too long")
    }
    // The class that has this method is in another package since Spark 4.
    val batches = SparkInternals.ARROW_RESULT.call(selected).asInstanceOf[RDD[Array[Byte]]]
    val header = arrowSchema(selected.schema.asNullable)
    def write(chunk: Seq[Array[Byte]]) = {
      val file = newFile(chunk.map(_.length.toLong).sum)
      engine().write(file.getName, header +: chunk)
      ParquetFooter.rewrite(file, numbered.schema, converted = true)
    }
    batches.persist(StorageLevel.DISK_ONLY)
    try {
      val files = (0 until batches.getNumPartitions).map(readWithTask(batches, _)(chunksOf(_).map(write).toVector))
      LocalSegment(files.flatten, files.map(_.map(_.rows).sum), cached.map(_.cacheBuilder))
    } finally batches.unpersist(blocking = false)
  }
}

object Fetcher {
  private type Batches = Iterator[Array[Byte]]

  private val BufferBytes = 1 << 20
  private val ChunkBytes = 16 << 20
  private val MaxBatchBytes = 32 << 20

  /** The size of a DataFrame's files, or else of its cache. */
  def bytesOf(frame: DataFrame): Long =
    storedOf(frame).map(_.bytes).orElse(filesOf(frame).map(_.sizeInBytes)).getOrElse {
      frame.queryExecution.withCachedData.collectLeaves().map(_.stats.sizeInBytes).sum.min(Long.MaxValue / 4).toLong
    }

  /** The stored files that have a checksum, by name. */
  def sourcesOf(frame: DataFrame): Map[String, FileSource] = {
    val columns = frame.schema.map(field => (field.name, field.dataType, field.getExistenceDefaultValue()))
    val lines = storedOf(frame).fold("")(_.checksums).split("\n")
    lines.flatMap(line => line.split(" ", 3).lift(2).map(_ -> FileSource(line, columns))).toMap
  }

  def storedOf(frame: DataFrame): Option[StoredFileSet] =
    Some(Tables.rowsOf(frame)).collect { case read: DataSourceV2Relation => read.table }.collect {
      case stored: StoredFileSet => stored
    }

  /** The files of a Parquet table without partition columns. */
  private def filesOf(frame: DataFrame): Option[HadoopFsRelation] = {
    val relation = Some(Tables.rowsOf(frame)).collect { case read: LogicalRelation => read.relation }
    relation.collect {
      case files: HadoopFsRelation
          if files.fileFormat.getClass == classOf[ParquetFileFormat] && files.partitionSchema.isEmpty =>
        files
    }
  }

  private def storable(dataType: DataType): DataType = dataType match {
    case struct: StructType =>
      val fields = struct.filter(field => Value.columnType(field.dataType).isDefined)
      StructType(fields.map(field => field.copy(dataType = storable(field.dataType))))
    case array: ArrayType => array.copy(elementType = storable(array.elementType))
    case map: MapType     => map.copy(keyType = storable(map.keyType), valueType = storable(map.valueType))
    case other            => other
  }

  private def arrowSchema(schema: StructType): Array[Byte] = {
    val (root, bytes) = (ArrowWriter.create(schema, "UTC").root, new ByteArrayOutputStream)
    try MessageSerializer.serialize(new WriteChannel(Channels.newChannel(bytes)), root.getSchema)
    finally root.close()
    bytes.toByteArray
  }

  private def chunksOf(stream: Batches): Iterator[Seq[Array[Byte]]] =
    Iterator.continually(stream).takeWhile(_.hasNext).map { _ =>
      val chunk = mutable.ArrayBuffer(stream.next())
      while (stream.hasNext && chunk.map(_.length.toLong).sum < ChunkBytes) chunk += stream.next()
      chunk.toVector
    }

  /**
   * One task at a time, so that jobs keep the other cores. The task writes to disk, and the driver streams the block,
   * because a partition may not fit into its heap.
   */
  private def readWithTask[T](batches: RDD[Array[Byte]], index: Int)(consume: Batches => T): T = {
    // An empty set is a filter that lets nothing pass. Executors could not load a function of ours.
    batches.filter(new mutable.HashSet[Array[Byte]]).toJavaRDD().collectPartitions(Array(index))
    val id = RDDBlockId(batches.id, index)
    val block = SparkEnv.get.blockManager.get[Array[Byte]](id)
    val stream =
      block.getOrElse(throw new IllegalStateException("an executor was lost")).data.map(_.asInstanceOf[Array[Byte]])
    try consume(stream)
    finally {
      stream.size // the end of the stream releases the block
      SparkEnv.get.blockManager.master.removeBlock(id)
    }
  }
}
