package org.apache.spark.sql.jobserver

import org.apache.spark.sql.catalyst.InternalRow
import org.apache.spark.sql.catalyst.expressions._
import org.apache.spark.sql.types._

/**
 * A statement for DuckDB, and the steps that Spark's generated code then applies to its rows in the driver.
 *
 * Each step comes with its input columns, and `obstacle` says why the first step was not translated. `definitions` are the
 * entries of the statement's WITH clause.
 */
final case class Query(
    relation: Relation,
    output: Seq[Attribute],
    parameters: Parameters,
    steps: Seq[(Step, Seq[Attribute])] = Nil,
    obstacle: Option[Unsupported] = None,
    definitions: Seq[String] = Nil
) {

  /** The steps up to the first projection, which share their input columns, and the later ones. */
  private lazy val (firstSteps, laterSteps) = steps.splitAt(steps.indexWhere(_._1.isInstanceOf[Step.Project]) + 1)

  /** The statement's columns. Those that the first projection discards are omitted, unless a step below it uses them. */
  lazy val fetched: Seq[Attribute] = firstSteps.headOption.fold(output) { case (_, input) =>
    input.filter(AttributeSet(firstSteps.flatMap(_._1.expressions)).contains)
  }

  /** Adds an operator: to the statement if possible, and otherwise as a step. */
  def andThen(step: Step, newOutput: Seq[Attribute])(translate: Relation => Relation): Query =
    try copy(relation = translate(translated), output = newOutput)
    catch {
      case unsupported: Unsupported if step.expressions.forall(Step.canEvaluate) =>
        copy(output = newOutput, steps = steps :+ (step -> output), obstacle = Some(unsupported))
    }

  /** The relation, for an operator that DuckDB must execute. */
  def translated: Relation = obstacle.fold(relation)(throw _)

  /** Throws Unsupported if the statement is certain to return too many rows. */
  def checkSize(): Unit =
    if (relation.scan.isDefined && relation.conditions.isEmpty && relation.rows > Query.MaxRows) {
      throw obstacle.getOrElse(Query.TooManyRows)
    }

  def withClause: String = if (definitions.isEmpty) "" else definitions.mkString("WITH ", ", ", " ")

  /** The statement. It returns one row more than the limit, to show that there are too many. Throws Unsupported. */
  def sql(maxBytes: Long): String = {
    val items =
      fetched.map(column => relation.columns.getOrElse(column.exprId, throw Value.unsupported(column.dataType)))
    (if (firstSteps.isEmpty) output else firstSteps.flatMap(_._1.expressions)).foreach(Nested.checkStored)
    val limit = if (relation.rows > Query.MaxRows) s" LIMIT ${Query.MaxRows + 1}" else ""
    withClause + relation.select(items.map(_.sql), sizeCheck(items, maxBytes) + relation.orderBy + limit)
  }

  /**
   * `engine.py` checks the size after each chunk of rows, but DuckDB copies a chunk outside of its memory limit. If the
   * strings and lists of one chunk could exceed `maxBytes`, this clause therefore adds up their lengths first.
   */
  private def sizeCheck(items: Seq[Value], maxBytes: Long): String = {
    val strings = items.filter(_.dataType == StringType)
    val sizes = items.flatMap(item => Results.size(item.sql, item.dataType))
    val unknown = sizes.length > strings.length || strings.exists(_.domain.isInstanceOf[Unmeasured])
    def rowBytes = strings.map(_.text).map(text => text.length * (if (text.ascii) 1 else 4)).sum
    def total = sizes.mkString("sum(", " + ", ") OVER ()")
    if (!unknown && rowBytes * relation.rows.min(Query.ChunkRows) <= maxBytes) ""
    else s" QUALIFY if($total > $maxBytes, error('${Query.tooManyBytes(maxBytes)}'), true)"
  }

  /** Turns the statement's result into the query's. */
  def finish(result: Seq[Array[Any]]): Array[InternalRow] = {
    val types = fetched.map(_.dataType).toArray
    val rows: Seq[InternalRow] = result.map { values =>
      new GenericInternalRow(Array.tabulate[Any](types.length)(at => Results.internal(values(at), types(at))))
    }
    val unsafe = InterpretedUnsafeProjection.createProjection(BindReferences.bindReferences(output, output))
    val pruned = firstSteps.map(_._1 -> fetched) ++ laterSteps
    pruned.foldLeft(rows) { case (input, (step, columns)) => step.run(input, columns) }.map(unsafe(_).copy()).toArray
  }
}

object Query {

  /** Larger results would be a burden for the driver's heap, and gain little. */
  val MaxRows = 100000
  val TooManyRows: Unsupported = Unsupported(s"it needs more than $MaxRows rows from the accelerator")
  private val ChunkRows = 2048

  def tooManyBytes(limit: Long): String = s"it needs more than $limit bytes from the accelerator"

  /** The error of a statement whose data might make Spark fail. */
  val CheckFailed = "its values might cause an error, such as a division by zero"
}

/**
 * An operator that runs in the driver, without a Spark job. It evaluates every expression for every row, which is at least
 * what Spark would evaluate, so no error is missed. After an error, the query runs on Spark.
 *
 * Steps use generated code, because Spark's interpreter differs from it. For example, generated code evaluates a repeated
 * subexpression first, even if an OR would skip it.
 */
sealed trait Step {
  def expressions: Seq[Expression]
  def run(rows: Seq[InternalRow], columns: Seq[Attribute]): Seq[InternalRow]

  protected def evaluate(rows: Seq[InternalRow], columns: Seq[Attribute]): Seq[InternalRow] = {
    val projection = UnsafeProjection.create(expressions, columns)
    projection.initialize(0)
    var bytes = 0L
    rows.map { row =>
      if (Thread.interrupted()) throw new InterruptedException
      val result = projection(row)
      bytes += result.getSizeInBytes
      if (bytes > Engine.MaxBytes) throw Unsupported(Query.tooManyBytes(Engine.MaxBytes))
      result.copy(): InternalRow
    }
  }
}

object Step {

  /** Users' functions must run exactly once, in tasks. */
  def isBuiltIn(node: Expression): Boolean = node.deterministic && !node.exists { part =>
    val isOurs = part.isInstanceOf[Slot] || part.isInstanceOf[InSlot] ||
      part.getClass.getName.startsWith("org.apache.spark.sql.catalyst.")
    part.isInstanceOf[UserDefinedExpression] || !isOurs
  }

  def canEvaluate(node: Expression): Boolean =
    isBuiltIn(node) && !SubqueryExpression.hasSubquery(node) && !node.exists(Expressions.dependsOnPreviousRow)

  final case class Project(expressions: Seq[Expression]) extends Step {
    def run(rows: Seq[InternalRow], columns: Seq[Attribute]): Seq[InternalRow] = evaluate(rows, columns)
  }

  final case class Filter(test: Expression) extends Step with PredicateHelper {
    val expressions: Seq[Expression] = splitConjunctivePredicates(test)

    def run(rows: Seq[InternalRow], columns: Seq[Attribute]): Seq[InternalRow] =
      rows.zip(evaluate(rows, columns)).collect {
        case (row, tests) if expressions.indices.forall(tests.get(_, BooleanType) == true) => row
      }
  }

  final case class Sort(order: Seq[SortOrder]) extends Step {
    val expressions: Seq[Expression] = order.map(_.child)

    def run(rows: Seq[InternalRow], columns: Seq[Attribute]): Seq[InternalRow] = {
      val byKeys = order.zipWithIndex.map { case (key, at) => key.copy(child = BoundReference(at, key.dataType, true)) }
      rows.zip(evaluate(rows, columns)).sortBy(_._2)(new InterpretedOrdering(byKeys)).map(_._1)
    }
  }

  final case class Slice(skipped: Int, count: Int) extends Step {
    val expressions: Seq[Expression] = Nil

    def run(rows: Seq[InternalRow], columns: Seq[Attribute]): Seq[InternalRow] = rows.drop(skipped).take(count)
  }
}
