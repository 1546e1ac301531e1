package org.apache.spark.sql.jobserver

import org.apache.spark.sql.catalyst.InternalRow
import org.apache.spark.sql.catalyst.expressions._
import org.apache.spark.sql.catalyst.util.{ArrayData, MapData}
import org.apache.spark.sql.types._

/**
 * Translates operations on structs, arrays and maps, which are represented as `Value.columnType` describes.
 *
 * `check` sends the query to Spark if Spark might evaluate a node on a row that meets all the conditions.
 */
final class Nested(value: Expression => Value, parameters: Parameters, check: (Expression, Seq[String]) => Unit) {
  import Nested._

  def translate: PartialFunction[Expression, Value] = constructors.orElse(accessors)

  private def constructors: PartialFunction[Expression, Value] = {
    case node: CreateNamedStruct if node.children.nonEmpty => struct(node.valExprs.map(value), node.dataType)
    case node: CreateArray                                 => list(node.children.map(value), node.dataType)
    case Literal(row: InternalRow, fields: StructType) if fields.nonEmpty =>
      struct(fields.map(_.dataType).zipWithIndex.map { case (of, at) => value(Literal(row.get(at, of), of)) }, fields)
    case Literal(array: ArrayData, dataType: ArrayType) => list(constants(array, dataType.elementType), dataType)
    case Literal(map: MapData, dataType: MapType) =>
      val entries = constants(map.keyArray, dataType.keyType).zip(constants(map.valueArray, dataType.valueType))
      list(entries.map { case (key, entry) => struct(Seq(key, entry), elementType(dataType)) }, dataType)
  }

  private def accessors: PartialFunction[Expression, Value] = {
    case node: GetStructField =>
      val operand = value(node.child)
      val found = field(operand, node.ordinal)
      parameters.storedFields.get(operand.sql).fold(found)(stored => found.copy(sql = stored(node.ordinal)))
    case node: GetArrayStructFields => project(value(node.child), node.ordinal, node.dataType)
    case MapKeys(map)               => keys(value(map))
    case node: MapValues            => project(value(node.child), 1, node.dataType)
    case node: GetMapValue          => lookUp(value(node.child), value(node.key))
    case node: ElementAt if node.defaultValueOutOfBound.isEmpty && node.left.dataType.isInstanceOf[MapType] =>
      lookUp(value(node.left), value(node.right))
    case node: ElementAt if node.defaultValueOutOfBound.isEmpty =>
      val (array, index) = (value(node.left), value(node.right))
      if (index.whole.mayBeZero) check(node, Seq(s"${index.sql} = 0", s"${array.sql} IS NOT NULL"))
      if (node.failOnError && index.whole.magnitude > elements(array).minSize) {
        check(node, Seq(s"abs(${index.sql}::BIGINT) > len(${array.sql})"))
      }
      element(array, s"((${array.sql})[${index.sql}::BIGINT])")
    case node: GetArrayItem =>
      val (array, index) = (value(node.child), value(node.ordinal))
      // Spark casts a wider index to an int.
      val known = Numbers.as(IntegerType, index).whole
      if (node.failOnError && (known.min < 0 || known.max >= elements(array).minSize)) {
        check(node, Seq(s"NOT ${index.sql} BETWEEN 0 AND len(${array.sql}) - 1", s"${array.sql} IS NOT NULL"))
      }
      val position = s"${index.sql}::BIGINT + 1"
      element(array, s"((${array.sql})[${if (known.min < 0) s"greatest($position, 0)" else position}])")
    case node: Size =>
      val operand = value(node.child)
      val (size, known) = (s"len(${operand.sql})", Whole(0, elements(operand).size))
      if (node.legacySizeOfNull) Value(s"coalesce($size, -1)", IntegerType, known.copy(min = -1))
      else Value(size, IntegerType, known)
    case node: ArrayContains =>
      val (array, sought) = (value(node.left), value(node.right))
      val contains = search("list_contains", array, sought)
      // DuckDB returns false if it looks for null in an empty list.
      val found = if (node.right.nullable) s"if(${sought.sql} IS NULL, NULL, $contains)" else contains
      if (!node.left.dataType.asInstanceOf[ArrayType].containsNull) Value.truth(found)
      else Value.truth(s"($found OR if(list_position(${array.sql}, NULL) > 0, NULL, false))")
  }

  private def constants(array: ArrayData, dataType: DataType): Seq[Value] =
    (0 until array.numElements).map(at =>
      value(Literal(if (array.isNullAt(at)) null else array.get(at, dataType), dataType))
    )

  /** Of equal keys, both engines find the first. */
  private def lookUp(map: Value, key: Value): Value =
    field(element(map, s"((${map.sql})[${search("list_position", keys(map), key)}])"), 1)

  private def search(function: String, array: Value, sought: Value): String = {
    val dataType = elementType(array.dataType)
    if (dataType != sought.dataType) throw Unsupported("it combines values of different types")
    if (array.mayBeMinusZero) throw Value.Irregularity
    s"$function(${array.sql}, ${sought.key.sql})"
  }

  private def keys(map: Value): Value = project(map, 0, ArrayType(map.dataType.asInstanceOf[MapType].keyType))

  /** One field of each element. */
  private def project(array: Value, at: Int, dataType: DataType): Value = {
    if (!Value.isStored(dataType)) throw Value.unsupported(elementType(dataType))
    val known = elements(array)
    val domain = new Elements(field(element(array, "e"), at).domain, known.size, known.minSize)
    Value(s"list_transform(${array.sql}, lambda e: e.f$at)", dataType, domain)
  }
}

object Nested {

  /** A map's elements are its entries. */
  def elementType(dataType: DataType): DataType = dataType match {
    case ArrayType(element, _)  => element
    case MapType(key, value, _) => new StructType().add("key", key).add("value", value)
    case _                      => throw Value.unsupported(dataType)
  }

  /** Whether the type or a part of it meets the test. */
  def has(dataType: DataType)(test: DataType => Boolean): Boolean = dataType.existsRecursively(test)

  /** Whether DuckDB has all the parts of such values. */
  def isComplete(dataType: DataType): Boolean = !has(dataType)(!Value.isStored(_))

  /** Throws Unsupported if the driver would need a field that DuckDB omits to evaluate the node. */
  def checkStored(node: Expression): Unit = {
    def checkIndexes(path: Expression): Unit = path match {
      case _: Attribute => ()
      case _: GetStructField | _: GetArrayStructFields | _: GetArrayItem =>
        checkIndexes(path.children.head)
        path.children.tail.foreach(checkStored)
      case other => other.children.foreach(checkStored)
    }
    if (isComplete(node.dataType)) checkIndexes(node)
    else if (node.isInstanceOf[Attribute]) throw Value.unsupported(node.dataType)
    else node.children.foreach(checkStored)
  }

  def elements(array: Value): Elements = array.domain match {
    case known: Elements => known
    case _               => throw Value.unsupported(array.dataType)
  }

  /** `sql` returns one of the array's elements, or null. */
  def element(array: Value, sql: String): Value = Value(sql, elementType(array.dataType), elements(array).element)

  def field(struct: Value, at: Int): Value = (struct.dataType, struct.domain) match {
    case (fields: StructType, known: Fields) =>
      val dataType = fields(at).dataType
      if (!Value.isStored(dataType)) throw Value.unsupported(dataType)
      Value(path(struct.sql, at), dataType, known.field(at))
    case _ => throw Value.unsupported(struct.dataType)
  }

  /** From Parquet files, DuckDB reads only the fields that plain paths name. */
  def path(struct: String, at: Int): String = if (struct.matches("[\\w.]+")) s"$struct.f$at" else s"(($struct).f$at)"

  def list(items: Seq[Value], dataType: DataType): Value = {
    val empty = Value.nullOf(dataType)
    val domain =
      new Elements(Value.oneOf("", Value.nullOf(elementType(dataType)) +: items).domain, items.length, items.length)
    Value(
      if (items.isEmpty) empty.sql.replace("NULL", "[]") else items.map(_.sql).mkString("[", ", ", "]"),
      dataType,
      domain
    )
  }

  private def struct(fields: Seq[Value], dataType: DataType): Value =
    Value(packed(fields.map(_.sql).zipWithIndex), dataType, new Fields(fields(_).domain))

  def packed(fields: Seq[(String, Int)]): String =
    fields.map { case (sql, at) => s"f$at := $sql" }.mkString("struct_pack(", ", ", ")")

  /** Spark compares structs field by field, with nulls first. DuckDB would put those nulls last. */
  def sortKeys(key: Value, direction: SortDirection, nulls: NullOrdering): Seq[SortKey] = key.dataType match {
    case fields: StructType =>
      SortKey(Value.truth(s"nullif(${key.sql} IS NULL, true)"), s"${direction.sql} ${nulls.sql}") +:
        fields.indices.flatMap(at => sortKeys(field(key, at), direction, direction.defaultNullOrdering))
    case _ => Seq(SortKey(key.scalar.normalized, s"${direction.sql} ${nulls.sql}"))
  }

  /** A stored column as the type `wanted`, from whose structs Spark has removed the fields that the query does not use. */
  def pruned(column: Value, wanted: DataType, parameters: Parameters): Value = {
    def positions(from: StructType, to: StructType) =
      to.indices.collect {
        case at if Value.isStored(to(at).dataType) => at -> from.fieldIndex(to(at).name)
      }
    def sqlOf(sql: String, from: DataType, to: DataType): String = (from, to) match {
      case _ if DataType.equalsIgnoreNullability(from, to) => sql
      case (all: StructType, kept: StructType) =>
        val fields = positions(all, kept).map { case (at, stored) =>
          sqlOf(path(sql, stored), all(stored).dataType, kept(at).dataType) -> at
        }
        val result = s"if($sql IS NULL, NULL, ${packed(fields)})"
        parameters.storedFields(result) = fields.map(_.swap).toMap
        result
      case _ => s"list_transform($sql, lambda e: ${sqlOf("e", elementType(from), elementType(to))})"
    }
    def domainOf(domain: Domain, from: DataType, to: DataType): Domain = (domain, from, to) match {
      case (known: Fields, all: StructType, kept: StructType) =>
        val stored = positions(all, kept).toMap
        new Fields(at => domainOf(known.field(stored(at)), all(stored(at)).dataType, kept(at).dataType))
      case (known: Elements, _, _) =>
        new Elements(domainOf(known.element, elementType(from), elementType(to)), known.size)
      case _ => domain
    }
    if (DataType.equalsIgnoreNullability(column.dataType, wanted)) column.copy(dataType = wanted)
    else Value(sqlOf(column.sql, column.dataType, wanted), wanted, domainOf(column.domain, column.dataType, wanted))
  }
}
