package org.apache.spark.sql.jobserver

import scala.collection.JavaConverters._
import scala.util.Try

import org.apache.spark.sql.DataFrame
import org.apache.spark.sql.catalyst.expressions.{Attribute, AttributeReference, InputFileName}
import org.apache.spark.sql.catalyst.plans.logical.{Statistics => PlanStatistics, _}
import org.apache.spark.sql.execution.LogicalRDD
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation
import org.apache.spark.sql.types.StringType

/** A version's columns, and then the number of each row's file, as text. `starts` has the first position of each file. */
final case class NumberedScan(output: Seq[Attribute], version: Version, starts: IndexedSeq[Long]) extends LeafNode {
  override def computeStats(): PlanStatistics = PlanStatistics(version.bytes)

  def fileAt(position: String): Value = {
    def among(from: Int, until: Int): String = (from + until) / 2 match {
      case `from` => s"'$from'"
      case middle => s"if($position < ${starts(middle)}, ${among(from, middle)}, ${among(middle, until)})"
    }
    Value(among(0, starts.length), StringType, Text(ascii = true, starts.length.toString.length))
  }
}

/** Finds the files that a row change affects. `AcceleratedWrites.java` calls it, and describes the arguments. */
final class FileSearch(accelerator: Accelerator, tables: Tables) {

  /** Spark can skip files by their statistics, which is faster than copying a table that no query reads. */
  def find(search: DataFrame, scanned: AnyRef, table: LogicalPlan): java.util.List[String] =
    tables
      .find(table)
      .filter(version => !version.lineage.isIdle && !accelerator.inBackground)
      .flatMap { version =>
        val names = Try(search.queryExecution.sparkSession.withActive(run(search, scanned, version)))
        accelerator.report(Some(names.fold(accelerator.reasonFor, _ => FileSearch.Rewritten)), names.isSuccess)
        names.toOption.map(_.asJava)
      }
      .orNull

  private def run(search: DataFrame, scanned: AnyRef, version: Version): Seq[String] = {
    accelerator.checkEnabled()
    accelerator.cancelable(tables.copies.await(version, Set.empty))
    val files = version.lineage.copy.flatMap(_.filesOf(version)).filter(_.forall(_.source.isDefined)).getOrElse {
      throw Unsupported(s"the accelerator's copy of ${version.name} has other files")
    }
    val file = AttributeReference("file", StringType, nullable = false)()
    val numbered = search.queryExecution.analyzed.transformUp {
      case read: DataSourceV2Relation if read.table eq scanned =>
        NumberedScan(read.output :+ file, version, files.scanLeft(0L)(_ + _.rows).init.toVector)
      case node: Project if node.inputSet.contains(file) =>
        if (node.expressions.forall(_.deterministic)) node.copy(projectList = node.projectList :+ file)
        else node.transformExpressions { case InputFileName() => file }
      case join @ Join(_, source: LogicalRDD, _, _, _) =>
        join.copy(right = inlined(search, Project(source.output.filter(join.references.contains), source)))
    }
    val root = Lakes.optimize(numbered)
    if (root.collectWithSubqueries { case node if FileSearch.mayDiffer(node) => node }.nonEmpty) {
      throw Unsupported("a subquery of its condition may depend on the order of rows")
    }
    val part = accelerator.partsOf(root, Tables.leavesOf(root)).head
    part.obstacle.foreach(reason => throw Unsupported(reason))
    accelerator.run(part).toSeq.map(row => files(row.getString(0).toInt).source.get.checksumLine.split(" ", 3).last)
  }

  /** The keys of a MERGE's source, whose rows are fixed. */
  private def inlined(search: DataFrame, keys: LogicalPlan): LogicalPlan = {
    val limit = Translator.MaxInlineValues / keys.output.length.max(1)
    val rows = Lakes.frameOf(search.sparkSession, keys).queryExecution.executedPlan.executeTake(limit + 1)
    if (rows.length > limit) throw Unsupported(s"its source has more than $limit rows")
    LocalRelation(keys.output, rows.toIndexedSeq)
  }
}

object FileSearch {
  private val Rewritten = "it rewrites the files that have a matching row"

  /** Spark evaluates the condition again in the files that were found, so both engines must choose the same rows. */
  private def mayDiffer(node: LogicalPlan): Boolean = node match {
    case _: GlobalLimit | _: Offset | _: Window => true
    case _                                      => Planning.dependsOnOrder(node, toLastDigit = true)
  }
}
