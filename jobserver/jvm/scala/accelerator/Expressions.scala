package org.apache.spark.sql.jobserver

import scala.collection.JavaConverters._
import scala.util.Try

import org.apache.spark.sql.catalyst.expressions._
import org.apache.spark.sql.catalyst.expressions.objects.{AssertNotNull, StaticInvoke}
import org.apache.spark.sql.catalyst.optimizer.NormalizeNaNAndZero
import org.apache.spark.sql.catalyst.plans.logical.{LogicalPlan, Project}
import org.apache.spark.sql.catalyst.util.CharVarcharCodegenUtils
import org.apache.spark.sql.types.{DecimalType, DoubleType, NumericType, StringType}

/**
 * The allow-list of expressions over the given columns. This class has logic and conditions; the classes in
 * `allowed` have the rest. Every method throws Unsupported for anything else.
 *
 * `forbid` receives SQL conditions over the columns. The query must run on Spark if any row meets one.
 */
final class Expressions(
    columns: Map[ExprId, Value],
    parameters: Parameters,
    subquery: LogicalPlan => Seq[Value],
    forbid: String => Unit
) {
  import Expressions._

  /** The conditions under which Spark evaluates the expression that is being translated, innermost first. */
  private var guards = List.empty[Guard]
  private var predicate: Option[Expression] = None

  private val allowed = assignments
    .orElse(logic)
    .orElse(Numbers.translate(apply))
    .orElse(Times.translate(apply, parameters))
    .orElse(Strings.translate(apply, parameters))
    .orElse(new Nested(apply, parameters, check).translate)
    .orElse(JsonPaths.translate(apply, parameters))
    .orElse(Urls.translate(apply, parameters, check))

  def apply(node: Expression): Value =
    allowed.applyOrElse(node, (other: Expression) => throw Expressions.unsupported(other))

  /** Like `apply`, for the condition of a filter. */
  def filter(test: Expression): Value = {
    predicate = Some(test)
    apply(test)
  }

  def sortKeys(order: SortOrder): Seq[SortKey] =
    Nested.sortKeys(apply(order.child), order.direction, order.nullOrdering)

  private def logic: PartialFunction[Expression, Value] = {
    case column: Attribute => columns.getOrElse(column.exprId, throw Value.unsupported(column.dataType))
    case Literal(value, dataType) if value == null || !Value.isNested(dataType) => parameters.literal(value, dataType)
    case slot: Slot                                                             => slot.value(parameters)
    case node: Alias                                                            => apply(node.child)
    case node: TaggingExpression                                                => apply(node.child)
    case NormalizeNaNAndZero(child)                                             => apply(child).normalized
    case node: And        => connective(node, "AND", "IS NOT FALSE")
    case node: Or         => connective(node, "OR", "IS NOT TRUE")
    case Not(child)       => Value.truth(s"(NOT ${apply(child).sql})")
    case IsNull(child)    => Value.truth(s"(${apply(child).sql} IS NULL)")
    case IsNotNull(child) => Value.truth(s"(${apply(child).sql} IS NOT NULL)")
    case node: BinaryComparison =>
      val symbol = if (node.isInstanceOf[EqualNullSafe]) "IS NOT DISTINCT FROM" else node.symbol
      Value.truth(alike(node.children).map(_.scalar.sql).mkString("(", s" $symbol ", ")"))
    case In(child, list)     => in(child +: list)
    case InSet(child, set)   => in(child +: set.toSeq.map(Literal(_, child.dataType)))
    case InSlot(child, list) => contains(apply(child), list)
    // Spark's form of nullif(x, 0), which makes a divisor safe.
    case node @ If(EqualTo(tested, zero: Literal), Literal(null, _), result)
        if tested.semanticEquals(result) && result.dataType.isInstanceOf[NumericType] && isZero(zero) =>
      Numbers.withoutZero(choice(Seq(node.predicate -> node.trueValue), result))
    case If(test, yes, no)                             => choice(Seq(test -> yes), no)
    case node @ CaseWhen(cases, other)                 => choice(cases, other.getOrElse(Literal(null, node.dataType)))
    case node: Coalesce                                => pick("coalesce", alike(node.children))
    case node: Greatest                                => pick("greatest", alike(node.children).map(_.key))
    case node: Least                                   => pick("least", alike(node.children).map(_.key))
    case node: ScalarSubquery if node.children.isEmpty => subquery(node.plan).head
    case GetStructField(node: ScalarSubquery, at, _) if node.children.isEmpty =>
      node.plan match {
        case Project(Seq(Alias(struct: CreateNamedStruct, _)), child) =>
          subquery(Project(struct.valExprs.map(Alias(_, "field")()), child))(at)
        case _ => Nested.field(apply(node), at)
      }
    case node: BinaryArithmetic if dividesByVariable(node) => division(node)
    case node @ (_: Cast | _: Floor | _: Ceil) if Numbers.isExact(node.dataType) && isNumber(node.children.head) =>
      narrowed(node, node.children.head)
    // Spark's form of grouping(column).
    case node @ BitwiseAnd(ShiftRight(id, IntegerLiteral(bit)), Literal(1L, _)) if bit >= 0 && bit < 63 =>
      Numbers.as(node.dataType, Numbers.floorModulo(Numbers.floorDivide(apply(id), BigInt(1) << bit), 2))
  }

  /** What Spark adds to the values that a statement assigns to a table's columns. */
  private def assignments: PartialFunction[Expression, Value] = {
    case node: CheckOverflowInTableInsert => apply(node.child)
    case node: Cast if Value.isNested(node.dataType) && Value.isAlike(node.child.dataType, node.dataType) =>
      apply(node.child).copy(dataType = node.dataType)
    // Check.java puts this into a stored column, so DuckDB evaluates it for every row. Spark then reports the violation.
    case If(isViolated, error: RaiseError, child) if error.exists(isConstraintError) =>
      val value = apply(child)
      value.copy(sql = s"if(${apply(isViolated).sql}, error('${Query.CheckFailed}'), ${value.sql})")
    case node: AssertNotNull =>
      val value = apply(node.child)
      check(node, Seq(s"${value.sql} IS NULL"))
      value
    case node: StaticInvoke
        if node.staticObject == classOf[CharVarcharCodegenUtils] && node.functionName.endsWith("TypeWriteSideCheck") =>
      val Seq(text, limit) = node.arguments.map(apply)
      // Spark trims spaces from such a value, or fails.
      if (text.text.length > limit.whole.min) check(node, Seq(s"length(${text.sql}) > ${limit.sql}"))
      if (node.functionName.startsWith("varchar")) text else apply(node.copy(functionName = "readSidePadding"))
  }

  /**
   * Where the domains do not show that a divisor is safe, a check of the rows does. A tiny floating-point divisor is not
   * safe either, because the quotient may be infinite.
   */
  private def division(node: BinaryArithmetic): Value = {
    val (left, right) = (apply(node.left), apply(node.right))
    def by(divisor: Value) = arithmetic(node, node.right -> divisor, node.left -> left)
    def failsOnZero = Try(node.mapChildren(child => Literal.default(child.dataType)).eval()).isFailure
    try by(right)
    catch {
      case _: Unsupported =>
        val (unsafe, domain) = right.domain match {
          case real: Real => (s"abs(${right.sql}) < $Tiny", real.copy(least = real.least.max(Tiny)))
          case other      => (s"${right.sql} = 0", other)
        }
        val result = by(Numbers.withoutZero(Value(s"if($unsafe, NULL, ${right.sql})", right.dataType, domain)))
        check(node, Seq(unsafe, s"${left.sql} IS NOT NULL") ++ (if (failsOnZero) Nil else Seq(s"${right.sql} <> 0")))
        result
    }
  }

  /** A conversion to a type that may be too small for the operand's domain. The bounds of sums are far too wide. */
  private def narrowed(node: Expression, child: Expression): Value = {
    val operand = apply(child)
    val most = node.dataType match {
      case decimal: DecimalType => BigInt(10).pow((decimal.precision - decimal.scale).max(0)) - 1
      case integer              => (BigInt(1) << (8 * integer.defaultSize - 1)) - 1
    }
    try arithmetic(node, child -> operand)
    catch {
      case unsupported: Unsupported =>
        val (limit, domain) = operand.domain match {
          case real: Real =>
            val limit = most.toDouble.min(MaxNarrowed)
            (
              s"'$limit'::DOUBLE",
              real.copy(min = real.min.max(-limit).min(limit), max = real.max.min(limit).max(-limit))
            )
          case whole: Whole =>
            val limit = (most * BigInt(10).pow(Numbers.scale(child.dataType))).min(whole.magnitude)
            (s"$limit", whole.copy(min = whole.min.max(-limit).min(limit), max = whole.max.min(limit).max(-limit)))
          case _ => throw unsupported
        }
        val unsafe = s"${operand.sql} NOT BETWEEN -$limit AND $limit"
        val result = arithmetic(node, child -> Value(s"if($unsafe, NULL, ${operand.sql})", operand.dataType, domain))
        check(node, Seq(unsafe))
        result
    }
  }

  /** Translates a node of `Numbers` with the given values for its operands. */
  private def arithmetic(node: Expression, operands: (Expression, Value)*): Value = Numbers
    .translate(child => operands.find(_._1 eq child).fold(apply(child))(_._2))
    .applyOrElse(node, (other: Expression) => throw unsupported(other))

  /**
   * Sends the query to Spark if Spark might evaluate the node on a row that meets all the conditions. A slot's value could
   * make the node a repeated subexpression or a constant, which Spark evaluates in other cases too.
   */
  private def check(node: Expression, conditions: Seq[String]): Unit =
    if (node.exists(_.isInstanceOf[Slot])) throw Unsupported("an operation that may fail depends on a value")
    else forbid((conditions ++ guards.filter(protects(_, node)).map(_.sql)).mkString(" AND "))

  /**
   * CASE always protects its branches. AND and OR do not protect a repeated subexpression, which generated code evaluates
   * first. Spark also reorders null tests, and tests partition columns before others. It may rewrite a test of
   * a slot's value.
   */
  private def protects(guard: Guard, node: Expression): Boolean = guard.operand.forall { operand =>
    !operand.isInstanceOf[IsNotNull] && !operand.exists(_.isInstanceOf[Slot]) &&
    operand.references.subsetOf(node.references) &&
    predicate.exists(_.collect { case same if same.semanticEquals(node) => same }.length == 1)
  }

  private def guarded[T](more: Seq[Guard])(translate: => T): T = {
    val outer = guards
    guards = more.toList ++ outer
    try translate
    finally guards = outer
  }

  /** A chain of AND or of OR. Spark evaluates an operand if those before it are `undecided`. */
  private def connective(node: BinaryOperator, symbol: String, undecided: String): Value = {
    def operands(part: Expression): Seq[Expression] =
      if (part.getClass == node.getClass) part.children.flatMap(operands) else Seq(part)
    val tests = guarded(Nil) {
      operands(node).toVector.map { operand =>
        val test = apply(operand).sql
        guards ::= Guard(s"($test $undecided)", Some(operand))
        test
      }
    }
    Value.truth(tests.mkString("(", s" $symbol ", ")"))
  }

  private def isZero(literal: Literal) = literal.value == Literal.default(literal.dataType).value

  private def alike(nodes: Seq[Expression]): Seq[Value] =
    if (nodes.forall(node => Value.isAlike(node.dataType, nodes.head.dataType))) nodes.map(apply)
    else throw Unsupported("it combines values of different types")

  private def in(nodes: Seq[Expression]): Value = {
    if (nodes.length < 2) throw Unsupported("an IN list is empty")
    val literals = nodes.tail.collect { case item: Literal if item.dataType == nodes.head.dataType => item }
    if (nodes.length <= Expressions.MaxSeparateItems || literals.length < nodes.length - 1) {
      val values = alike(nodes).map(_.key.sql)
      Value.truth(s"(${values.head} IN (${values.tail.mkString(", ")}))")
    } else {
      val items = new Parameters
      literals.foreach(item => items.literal(item.value, item.dataType))
      val found = contains(apply(nodes.head), items.values.asJava)
      if (literals.exists(_.value == null)) Value.truth(s"(${found.sql} OR NULL)") else found
    }
  }

  /** IN with one parameter for a list without nulls. DuckDB optimizes it like a list of constants. */
  private def contains(tested: Value, list: AnyRef): Value = {
    val stored = Value.storedType(tested.dataType).getOrElse(throw Value.unsupported(tested.dataType))
    Value.truth(s"contains(${parameters.bind(list, s"$stored[]")}, ${tested.key.sql})")
  }

  private def choice(cases: Seq[(Expression, Expression)], otherwise: Expression): Value = {
    if (!cases.forall(each => Value.isAlike(each._2.dataType, otherwise.dataType)))
      throw Unsupported("it combines values of different types")
    guarded(Nil) {
      val branches = cases.toVector.map { case (condition, result) =>
        val test = apply(condition).sql
        val value = guarded(Seq(Guard(test)))(apply(result))
        guards ::= Guard(s"($test IS NOT TRUE)")
        s"WHEN $test THEN ${value.sql}" -> value
      }
      val last = apply(otherwise)
      Value.oneOf(s"(CASE ${branches.map(_._1).mkString(" ")} ELSE ${last.sql} END)", branches.map(_._2) :+ last)
    }
  }

  private def pick(function: String, values: Seq[Value]): Value =
    Value.oneOf(values.map(_.sql).mkString(s"$function(", ", ", ")"), values)
}

object Expressions {
  private val MaxSeparateItems = 100
  private val Tiny = 1e-30
  private val MaxNarrowed = 1e12

  /** `operand` is set if the condition comes from an operand of AND or OR. */
  private final case class Guard(sql: String, operand: Option[Expression] = None)

  private def isConstraintError(node: Expression) = node match {
    case Literal(text, _: StringType) => s"$text".contains("CHECK_CONSTRAINT_VIOLATION")
    case _                            => false
  }

  private def isNumber(node: Expression) = Numbers.isExact(node.dataType) || node.dataType == DoubleType

  /** If a separator is null, Spark's generated code may use the previous row's. A column may be computed in the same code. */
  def dependsOnPreviousRow(node: Expression): Boolean = node match {
    case ConcatWs(separator +: _) => separator.nullable && !separator.foldable
    case _                        => false
  }

  def dividesByVariable(node: Expression): Boolean = node match {
    case division: DivModLike => !division.right.foldable
    case _                    => false
  }

  def unsupported(node: Expression): Unsupported = node match {
    case cast: Cast => Unsupported(s"it casts ${cast.child.dataType.typeName} to ${cast.dataType.typeName}")
    case _          => Unsupported(s"it uses ${FunctionNames.of(node)} in a way that is not supported")
  }
}
