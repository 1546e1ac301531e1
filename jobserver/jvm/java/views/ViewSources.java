/*
 * Finds what the definition of a materialized view depends on. In a view's plan, a placeholder stands for each named DataFrame,
 * so the plan can be kept without holding files, and bound to any version of a source, or to its new rows alone.
 */
package jobserver;

import java.util.*;
import java.util.regex.Pattern;
import org.apache.spark.sql.catalyst.AliasIdentifier;
import org.apache.spark.sql.catalyst.expressions.*;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.types.DataType$;
import scala.Option;

final class ViewSources {
    private static final String PLACEHOLDER = "source of a materialized view: ";
    /** Spark takes the date of these texts from the clock. */
    private static final String RELATIVE_TIME = "\\s*(now|today|tomorrow|yesterday|T\\d|\\d\\d?:)";
    /** The parser replaces such a literal with its current value. */
    private static final Pattern RELATIVE_LITERAL =
            Pattern.compile("(?i)\\b(date|timestamp\\w*)\\s*['\"]" + RELATIVE_TIME);

    private static final Pattern RELATIVE_TEXT = Pattern.compile("(?i)" + RELATIVE_TIME);
    private static final String CLOCKS = "Now|LocalTimestamp|Current(Date|Time|Timestamp\\w*)";
    private static final String FIXED_LEAVES = "OneRowRelation|LocalRelation|Range|CTERelationRef|UnionLoopRef";

    /** The placeholders of each named DataFrame, by its lower-case name. */
    final Map<String, List<LogicalPlan>> reads = new TreeMap<>();
    /** The unqualified names of the tables and views of catalogs, including named DataFrames. */
    final Set<String> tables = new TreeSet<>();
    /** What else can change the result, as a predicate such as "reads the clock". Null if nothing can. */
    String otherInput;
    /** Whether the plan reads other data than named DataFrames, or calls a script or a Java method. */
    boolean reachesOutside;

    ViewSources(LogicalPlan plan, String text) {
        this.note(RELATIVE_LITERAL.matcher(text).find(), "reads the clock");
        this.visit(plan);
    }

    static LogicalPlan withPlaceholders(LogicalPlan analyzed) {
        return (LogicalPlan) analyzed.transformDownWithSubqueries(new Detach());
    }

    /** Replaces the placeholders with the plans in `inputs`, which must have the same columns. */
    static LogicalPlan bind(LogicalPlan plan, Map<String, LogicalPlan> inputs) {
        return (LogicalPlan) plan.transformUpWithSubqueries(new Bind(inputs));
    }

    static LogicalPlan placeholder(String name, Object columns) {
        return new SubqueryAlias(new AliasIdentifier(PLACEHOLDER + name), empty(columns));
    }

    static LogicalPlan empty(Object columns) {
        return (LogicalPlan) CaseClasses.create(LocalRelation.class, new Object[] {columns});
    }

    /** The name that a placeholder stands for. Null for any other plan. */
    static String nameOf(Object plan) {
        String alias = plan instanceof SubqueryAlias ? ((SubqueryAlias) plan).alias() : "";
        return alias.startsWith(PLACEHOLDER) ? alias.substring(PLACEHOLDER.length()) : null;
    }

    /** `value` with the name and the ID of `column`. */
    static Alias alias(Object value, Object column) {
        NamedExpression named = (NamedExpression) column;
        scala.collection.immutable.Seq none = ScalaCollections.seq(new ArrayList<>());
        return new Alias((Expression) value, named.name(), named.exprId(), none, Option.empty(), none);
    }

    /** Whether `input` has the columns that the definition was analyzed with, and no more nulls. */
    boolean accepts(String name, LogicalPlan input) {
        for (LogicalPlan read : (List<LogicalPlan>) this.reads.get(name)) {
            if (!DataType$.MODULE$.equalsIgnoreCompatibleNullability(input.schema(), read.schema())) {
                return false;
            }
        }
        return true;
    }

    private void visit(LogicalPlan plan) {
        String source = nameOf(plan), type = plan.getClass().getSimpleName();
        if (source != null) {
            this.reads.putIfAbsent(source, new ArrayList<>());
            ((List<LogicalPlan>) this.reads.get(source)).add(plan);
            return;
        }
        if (plan instanceof SubqueryAlias
                && !((SubqueryAlias) plan).identifier().qualifier().isEmpty()) {
            this.tables.add(((SubqueryAlias) plan).alias());
        }
        if (plan instanceof View) {
            this.note(
                    true, "reads the view " + ((View) plan).desc().identifier().table() + ", which can be replaced");
        }
        if (InformationSchema.isReadBy(plan)) {
            throw InformationSchema.refusal("A materialized view");
        }
        if (ForeignTable.of(plan) != null) {
            this.note(true, "reads the table " + ForeignTable.of(plan) + " of another context");
        }
        this.note(plan.children().isEmpty() && !type.matches(FIXED_LEAVES), "reads data outside named DataFrames");
        this.reachesOutside |=
                plan.children().isEmpty() ? !type.matches(FIXED_LEAVES) : type.equals("ScriptTransformation");
        this.note(type.equals("Sample"), "takes a sample");
        this.note(type.matches("SQL.*|ScriptTransformation"), "calls code that can be replaced");
        for (Object each : ScalaCollections.list(plan.expressions())) {
            this.visitExpression((Expression) each);
        }
        for (Object each : ScalaCollections.list(plan.children())) {
            this.visit((LogicalPlan) each);
        }
    }

    private void visitExpression(Expression expression) {
        for (Object each : ScalaCollections.list(expression.children())) {
            this.visitExpression((Expression) each);
        }
        if (expression instanceof SubqueryExpression) {
            this.visit((LogicalPlan) ((SubqueryExpression) expression).plan());
        }
        String type = expression.getClass().getSimpleName();
        boolean builtIn = expression.getClass().getName().startsWith("org.apache.spark.sql.catalyst.");
        this.reachesOutside |= !builtIn || type.equals("CallMethodViaReflection");
        this.note(type.matches(CLOCKS) || isRelativeTime(expression), "reads the clock");
        this.note(
                !builtIn || type.startsWith("SQL") || expression instanceof UserDefinedExpression,
                "calls code that can be replaced");
        this.note(
                !expression.deterministic() || type.equals("CurrentUser"),
                "calls " + expression.prettyName() + ", which is not deterministic");
    }

    private static boolean isRelativeTime(Expression expression) {
        if (expression instanceof RuntimeReplaceable) {
            return isRelativeTime(((RuntimeReplaceable) expression).replacement());
        }
        if (!(expression instanceof Cast) || !expression.dataType().typeName().matches("date|timestamp.*")) {
            return false;
        }
        Expression text = (Expression) CaseClasses.get(expression, "child");
        return text.foldable() && RELATIVE_TEXT.matcher(text.toString()).lookingAt();
    }

    private void note(boolean applies, String input) {
        if (applies && this.otherInput == null) {
            this.otherInput = input;
        }
    }

    private static final class Detach extends scala.runtime.AbstractPartialFunction {
        public boolean isDefinedAt(Object plan) {
            return plan instanceof View
                    && (((View) plan).desc().properties().contains("jobserver.named")
                            || ((View) plan).desc().properties().contains(NamedTables.GLOBAL_NAME));
        }

        public Object applyOrElse(Object plan, scala.Function1 otherwise) {
            if (!this.isDefinedAt(plan)) {
                return otherwise.apply(plan);
            }
            String name = ((View) plan).desc().identifier().table().toLowerCase(Locale.ROOT);
            return ViewSources.placeholder(
                    TableReads.keyOf(plan) == null ? name : TableReads.keyOf(plan), ((View) plan).output());
        }
    }

    private static final class Bind extends scala.runtime.AbstractPartialFunction {
        private final Map<String, LogicalPlan> inputs;

        Bind(Map<String, LogicalPlan> inputs) {
            this.inputs = inputs;
        }

        public boolean isDefinedAt(Object plan) {
            return ViewSources.nameOf(plan) != null;
        }

        public Object applyOrElse(Object plan, scala.Function1 otherwise) {
            if (!this.isDefinedAt(plan)) {
                return otherwise.apply(plan);
            }
            LogicalPlan input = (LogicalPlan) this.inputs.get(ViewSources.nameOf(plan));
            List<Expression> given = ScalaCollections.list(input.output()), columns = new ArrayList<>();
            for (Object wanted : ScalaCollections.list(((LogicalPlan) plan).output())) {
                columns.add(ViewSources.alias(given.get(columns.size()), wanted));
            }
            return new Project(ScalaCollections.seq(columns), input);
        }
    }
}
