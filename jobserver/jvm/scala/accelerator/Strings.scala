package org.apache.spark.sql.jobserver

import java.util.Locale

import org.apache.spark.sql.catalyst.expressions._
import org.apache.spark.sql.catalyst.expressions.objects.StaticInvoke
import org.apache.spark.sql.catalyst.util.CharVarcharCodegenUtils
import org.apache.spark.sql.types._

/** Translates string functions. Both engines count code points and compare UTF-8 bytes. */
final class Strings(translated: Expression => Value, parameters: Parameters) {
  import Strings._

  private def searches: PartialFunction[Expression, Value] = {
    case node: StartsWith => Value.truth(sql("starts_with", node.children.map(string)))
    case node: EndsWith   => Value.truth(sql("ends_with", node.children.map(string)))
    case node: Contains   => Value.truth(sql("contains", node.children.map(string)))
    case Like(operand, pattern @ Constant(text), '\\') if ValidPattern.matcher(text).matches =>
      val escape = if (text.contains('\\')) " ESCAPE '\\'" else ""
      Value.truth(s"(${string(operand).sql} LIKE ${string(pattern).sql}$escape)")
    // `values.py` accepts no backslash or NUL.
    case Like(operand, pattern: Slot, '\\') => Value.truth(s"(${string(operand).sql} LIKE ${string(pattern).sql})")
    case Length(operand)                    => position("length", operand)
    case StringInstr(operand, sought)       => position("instr", operand, sought)
    case StringLocate(sought, operand, IntegerLiteral(1)) => position("instr", operand, sought)
    case RLike(operand, Constant(pattern)) =>
      matching(operand, pattern)((text, regex) => Value.truth(s"regexp_matches(${text.sql}, ${bind(regex.re2)})"))
    case node @ RegExpExtract(operand, Constant(pattern), IntegerLiteral(group)) =>
      matching(operand, pattern) { (text, regex) =>
        if (group < 0 || group > regex.groups.min(9)) throw Expressions.unsupported(node)
        call("regexp_extract", text, bind(regex.re2), s"$group")
      }
    case RegExpReplace(operand, Constant(pattern), by @ Constant(replacement), IntegerLiteral(1)) =>
      matching(operand, pattern) { (text, regex) =>
        val replaced = call("regexp_replace", text, bind(regex.re2), bind(regex.replacement(replacement)), "'g'")
        built(replaced.sql, Seq(text, string(by)), text.text.length * replacement.length.max(1))
      }
  }

  private def parts: PartialFunction[Expression, Value] = {
    case StringTrim(operand, characters)      => call("trim", string(operand), characters.fold("' '")(string(_).sql))
    case StringTrimLeft(operand, characters)  => call("ltrim", string(operand), characters.fold("' '")(string(_).sql))
    case StringTrimRight(operand, characters) => call("rtrim", string(operand), characters.fold("' '")(string(_).sql))
    case Substring(operand, IntegerLiteral(start), IntegerLiteral(length)) if start < 0 && length >= -start.toLong =>
      atMost(-start.toLong, call("right", string(operand), parameters.bind(-start.toLong, "BIGINT")))
    case node @ Substring(operand, start, length) =>
      val first = translated(start)
      if (first.whole.min < 0) throw Expressions.unsupported(node)
      val count = translated(length)
      atMost(count.whole.max, call("substring", string(operand), atLeast(1, first), atLeast(0, count)))
    case node @ StringSplit(operand, Constant(pattern), IntegerLiteral(limit)) if limit <= 0 =>
      split(node, operand, pattern)
    // Spark's form of split_part.
    case ElementAt(StringSplitSQL(operand, by @ Constant(delimiter)), IntegerLiteral(at), Some(Constant("")), false)
        if delimiter.nonEmpty && at != 0 =>
      call("split_part", string(operand), string(by).sql, s"$at")
    case SubstringIndex(operand, by @ Constant(delimiter), IntegerLiteral(at))
        if delimiter.length == 1 && at.abs == 1 =>
      call("split_part", string(operand), string(by).sql, s"$at")
  }

  private def changes: PartialFunction[Expression, Value] = {
    case Upper(operand) => changeCase(operand, NoUpper, "upper(" + _ + ")")(text => s"upper(replace($text, 'ß', 'SS'))")
    case Lower(operand) =>
      changeCase(operand, NoLower, "lower(" + _ + ")") { text =>
        val special = s"regexp_replace(replace($text, 'İ', 'i' || chr(775)), 'Σ( |$$)', 'ς\\1', 'g')"
        s"if(regexp_extract($text, '[İΣ]') <> '', lower($special), lower($text))"
      }
    case InitCap(operand) => changeCase(operand, NoTitle, capitalized)(capitalized)
    case node: Concat if node.children.nonEmpty =>
      val texts = node.children.map(string)
      built(texts.map(_.sql).mkString("(", " || ", ")"), texts, texts.map(_.text.length).sum)
    case node: ConcatWs if node.children.length > 1 && !Expressions.dependsOnPreviousRow(node) =>
      val texts = node.children.map(string)
      built(sql("concat_ws", texts), texts, texts.map(_.text.length + texts.head.text.length).sum)
    case node: StringReplace =>
      val texts = node.children.map(string)
      built(sql("replace", texts), texts, texts.head.text.length * texts.last.text.length.max(1))
    // Spark uses NUL to mark the characters that it deletes.
    case node @ StringTranslate(_, Constant(_), Constant(to)) if !to.exists(_ == 0) =>
      val texts = node.children.map(string)
      built(sql("translate", texts), texts, texts.head.text.length)
    case StringLPad(operand, IntegerLiteral(length), pad @ Constant(text)) if length >= 0 && text.nonEmpty =>
      padded("lpad", string(operand), length, string(pad))
    case StringRPad(operand, IntegerLiteral(length), pad @ Constant(text)) if length >= 0 && text.nonEmpty =>
      padded("rpad", string(operand), length, string(pad))
    // Spark pads a CHAR column when it reads it, but never truncates it.
    case node: StaticInvoke
        if node.staticObject == classOf[CharVarcharCodegenUtils] && node.functionName == "readSidePadding" =>
      val length = translated(node.arguments(1))
      string(node.arguments.head).once { text =>
        val result = s"rpad(${text.sql}, greatest(length(${text.sql}), ${length.sql})::INTEGER, ' ')"
        built(result, Seq(text), text.text.length.max(length.whole.max))
      }
    case StringRepeat(operand, times) =>
      val (text, count) = (string(operand), translated(times))
      built(call("repeat", text, s"${count.sql}::BIGINT").sql, Seq(text), text.text.length * count.whole.max.max(0))
    // DuckDB's own function keeps a letter and its accents together.
    case Reverse(operand) =>
      val text = string(operand)
      if (text.text.ascii) call("reverse", text)
      else text.copy(sql = s"array_to_string(list_reverse(string_split(${text.sql}, '')), '')")
    case node: Cast if node.dataType == StringType && isShownAlike(node.child.dataType) =>
      Value(s"${translated(node.child).sql}::VARCHAR", StringType, Text(ascii = true, s"${Long.MinValue}".length))
  }

  private def string(node: Expression): Value = {
    val operand = translated(node)
    if (operand.dataType == StringType) operand else throw Value.unsupported(operand.dataType)
  }

  private def bind(text: String) = parameters.bind(text, "VARCHAR")

  private def position(function: String, operands: Expression*): Value = {
    val texts = operands.map(string)
    Numbers.as(IntegerType, Value(sql(function, texts), LongType, Whole(0, texts.head.text.length.max(1))))
  }

  /** DuckDB's `greatest` would replace a null. */
  private def atLeast(min: Int, number: Value): String = {
    val raised =
      if (number.whole.min >= min) number else number.once(n => n.copy(sql = s"if(${n.sql} < $min, $min, ${n.sql})"))
    s"${raised.sql}::BIGINT"
  }

  private def matching(operand: Expression, pattern: String)(result: (Value, RegularExpression) => Value): Value = {
    val regex = RegularExpression.of(pattern)
    unless(string(operand), regex.doubtful)(result(_, regex))
  }

  /** DuckDB applies anchors to each part, and continues differently after an empty match. */
  private def split(node: Expression, operand: Expression, pattern: String): Value = matching(operand, pattern) {
    (text, regex) =>
      val isLiteral = pattern.matches(LiteralPattern)
      if (regex.java.matcher("").find() || !isLiteral && pattern.replace("[^", "").exists("^$".contains(_))) {
        throw Expressions.unsupported(node)
      }
      val parts =
        if (isLiteral) call("string_split", limited(text), bind(pattern.replaceAll("\\\\(.)", "$1")))
        else call("string_split_regex", limited(text), bind(regex.re2))
      Value(parts.sql, node.dataType, new Elements(text.domain, text.text.length + 1, minSize = 1))
  }

  private def changeCase(operand: Expression, doubtful: String, ascii: String => String)(other: String => String) = {
    val text = string(operand)
    if (text.text.ascii) text.copy(sql = ascii(text.sql))
    else if (Seq("tr", "az", "lt").contains(Locale.getDefault.getLanguage)) {
      throw Unsupported("the JVM's language has its own rules for upper and lower case")
    } else unless(text, Seq(doubtful))(checked => built(other(checked.sql), Seq(text), 2 * text.text.length))
  }
}

object Strings {
  val SpecialCharacter = "its text has a character for which the engines have different rules"

  /** A LIKE pattern in which a backslash escapes only what Spark allows it to. */
  private val ValidPattern = """(?:[^\\\x00]++|\\[_%\\])*+""".r.pattern

  /** A regular expression that matches only one text. */
  private val LiteralPattern = """(?:[^\\^$.|?*+()\[\]{}]|\\\p{Punct})++"""

  /** DuckDB computes 2,048 strings at a time, and does not count them toward its memory limit. */
  val MaxLength = 50000
  private val MaxTotalLength = 100000

  // Spark converts case with Java or with ICU. These patterns find what they and DuckDB may convert differently: letters
  // that are new in Unicode, letters that become several, and a sigma that may or may not be at the end of a word.
  private val Recent = """\x{1c89}\x{1c8a}\x{2c2f}\x{2c5f}\x{a7c0}-\x{a7ff}\x{10000}-\x{1cfff}\x{1df00}-\x{1efff}"""
  private val Special =
    """\x{149}\x{19b}\x{1f0}\x{264}\x{390}\x{3b0}\x{587}\x{1e96}-\x{1e9a}\x{1f50}-\x{1fff}\x{fb00}-\x{fb17}"""
  private val Titles =
    """\x{1c4}-\x{1cc}\x{1f1}-\x{1f3}\x{3f4}\x{10d0}-\x{10ff}\x{1c90}-\x{1cbf}\x{1e9e}\x{2126}-\x{212b}"""
  private val Greek = """\x{386}\x{388}-\x{38a}\x{38c}\x{38e}-\x{3a1}\x{3a3}-\x{3ce}"""
  private val NoLower = s"[$Recent]|Σ[^$Greek ]|(?:^|[^$Greek])Σ(?: |$$)"
  private val NoUpper = s"[$Recent$Special]"
  private val NoTitle = s"[İΣ$Recent$Special$Titles]|(?:^| )ß"

  /** A string literal. Invalid UTF-8 would be decoded to U+FFFD. */
  object Constant {
    def unapply(node: Expression): Option[String] = node match {
      case Literal(text, StringType) if text != null && !s"$text".exists(_ == 0xfffd) => Some(s"$text")
      case _                                                                          => None
    }
  }

  def translate(translated: Expression => Value, parameters: Parameters): PartialFunction[Expression, Value] = {
    val strings = new Strings(translated, parameters)
    val all = strings.searches.orElse(strings.parts).orElse(strings.changes)
    Function.unlift((node: Expression) => all.lift(node).map(checkLength(node, _, parameters)))
  }

  /** The operand of a function that copies parts of it. Unlike `checkLength`, this needs no scan of a large table. */
  def limited(text: Value): Value = text.domain match {
    case known: Text if known.length <= MaxLength => text
    case _ => text.once(it => it.copy(sql = s"if(strlen(${it.sql}) > $MaxLength, ${Value.LeaveToSpark}, ${it.sql})"))
  }

  private def checkLength(node: Expression, value: Value, parameters: Parameters): Value = {
    if (value.dataType == StringType) {
      parameters.stringLengths(node.canonicalized) = value.text.length
      if (value.text.length > MaxLength || parameters.stringLengths.values.sum > MaxTotalLength) {
        throw Unsupported("a string may become too long")
      }
    }
    value
  }

  private def atMost(length: BigInt, text: Value): Value =
    text.copy(domain = text.text.copy(length = text.text.length.min(length.max(0))))

  private def isShownAlike(dataType: DataType) = dataType.isInstanceOf[IntegralType] || dataType == BooleanType

  private def sql(function: String, arguments: Seq[Value]) = arguments.map(_.sql).mkString(s"$function(", ", ", ")")

  /** A function whose result has only characters of `text`, and is no longer. */
  private def call(function: String, text: Value, arguments: String*): Value =
    text.copy(sql = (text.sql +: arguments).mkString(s"$function(", ", ", ")"))

  private def built(sql: String, from: Seq[Value], length: BigInt): Value =
    Value(sql, StringType, Text(from.forall(_.text.ascii), length))

  private def padded(function: String, text: Value, length: Int, pad: Value): Value =
    built(call(function, text, s"$length", pad.sql).sql, Seq(text, pad), length)

  private def capitalized(text: String): String =
    s"array_to_string(list_transform(string_split($text, ' '), lambda w: upper(left(w, 1)) || lower(substring(w, 2))), ' ')"

  /**
   * The result, unless a pattern is found in the text: then the statement fails, and Spark runs the query. Unlike
   * `regexp_matches`, `regexp_extract` is evaluated only once for each distinct value of a compressed column.
   */
  private def unless(text: Value, patterns: Seq[String])(result: Value => Value): Value =
    if (patterns.isEmpty) result(text)
    else
      text.once { checked =>
        val found = s"regexp_extract(${checked.sql}, '${patterns.mkString("|")}') <> ''"
        val value = result(checked)
        value.copy(sql = s"if($found, error('$SpecialCharacter'), ${value.sql})")
      }
}
