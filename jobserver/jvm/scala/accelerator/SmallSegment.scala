package org.apache.spark.sql.jobserver

import java.io.ByteArrayOutputStream
import java.nio.channels.Channels

import org.apache.arrow.vector.VectorUnloader
import org.apache.arrow.vector.ipc.WriteChannel
import org.apache.arrow.vector.ipc.message.MessageSerializer
import org.apache.spark.sql.catalyst.InternalRow
import org.apache.spark.sql.catalyst.expressions.JoinedRow
import org.apache.spark.sql.connector.catalog.SupportsRead
import org.apache.spark.sql.connector.read.{
  Scan => SparkScan,
  SupportsPushDownRequiredColumns,
  SupportsReportStatistics
}
import org.apache.spark.sql.execution.arrow.ArrowWriter
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation
import org.apache.spark.sql.types.{BooleanType, StructField, StructType}
import org.apache.spark.sql.util.CaseInsensitiveStringMap
import org.apache.spark.util.Utils

/**
 * Runs Spark's Parquet reader on an appended segment in the calling thread. For a few rows, a query plan and a Spark job per
 * partition cost about as much as the append itself, so a copy that used them would fall behind a stream.
 */
final class SmallSegment private (scan: SparkScan) {
  private val partitions = scan.toBatch.planInputPartitions()
  private lazy val readers = scan.toBatch.createReaderFactory()
  private val schema = StructType(StructField("present", BooleanType) +: scan.readSchema.asNullable.fields)

  def partitionCount: Int = partitions.length

  /** Passes a partition to `consume` as Arrow batches, whose first column is the constant true. */
  def read[T](index: Int)(consume: Iterator[Array[Byte]] => T): T =
    Utils.tryWithResource(readers.createReader(partitions(index))) { reader =>
      val present = InternalRow(true)
      val rows = Iterator.continually(reader).takeWhile(_.next()).map(each => new JoinedRow(present, each.get()))
      consume(Iterator.continually(rows).takeWhile(_.hasNext).map(nextBatch))
    }

  private def nextBatch(rows: Iterator[InternalRow]): Array[Byte] = {
    val numbered = StructType(schema.zipWithIndex.map { case (field, at) => field.copy(name = s"c$at") })
    val (writer, bytes) = (ArrowWriter.create(numbered, "UTC"), new ByteArrayOutputStream)
    try {
      for (_ <- 1 to SmallSegment.BatchRows if rows.hasNext) writer.write(rows.next())
      writer.finish()
      val batch = new VectorUnloader(writer.root).getRecordBatch
      try MessageSerializer.serialize(new WriteChannel(Channels.newChannel(bytes)), batch)
      finally batch.close()
      bytes.toByteArray
    } finally writer.root.close()
  }
}

object SmallSegment {
  private val MaxBytes = 1 << 20
  private val MaxPartitions = 32
  private val BatchRows = 1000

  /** A reader of the columns at `positions`, in ascending order, if the segment is small and part of an appended DataFrame. */
  def of(segment: Segment, positions: Seq[Int]): Option[SmallSegment] = segment.frame.queryExecution.analyzed match {
    case stored: DataSourceV2Relation if segment.rows.isDefined =>
      def builder = stored.table.asInstanceOf[SupportsRead].newScanBuilder(CaseInsensitiveStringMap.empty)
      // The estimate of a pruned scan assumes that all strings are short.
      val bytes = builder.build().asInstanceOf[SupportsReportStatistics].estimateStatistics().sizeInBytes.getAsLong
      val pruned = builder.asInstanceOf[SupportsPushDownRequiredColumns]
      pruned.pruneColumns(StructType(positions.map(stored.table.schema.fields(_))))
      if (bytes > MaxBytes) None else Some(new SmallSegment(pruned.build())).filter(_.partitionCount <= MaxPartitions)
    case _ => None
  }
}
