/*
 * A CHECK constraint, resolved against a table's columns. Its stored form (model/constraints.py) has the settings of the session
 * that added it, and only built-in functions are looked up, so it means the same for every writer. Spark's CheckInvariant is not
 * used: it needs Spark 4.1, is resolved in the writer's session, and is a filter, which the optimizer moves below joins.
 */
package jobserver;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.spark.sql.catalyst.QueryPlanningTracker;
import org.apache.spark.sql.catalyst.analysis.Analyzer;
import org.apache.spark.sql.catalyst.expressions.*;
import org.apache.spark.sql.catalyst.optimizer.ConstantFolding$;
import org.apache.spark.sql.catalyst.optimizer.ReplaceExpressions$;
import org.apache.spark.sql.catalyst.parser.CatalystSqlParser$;
import org.apache.spark.sql.catalyst.plans.logical.Filter;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.Project;
import org.apache.spark.sql.catalyst.trees.TreePattern;
import org.apache.spark.sql.execution.datasources.ApplyCharTypePadding$;
import org.apache.spark.sql.internal.SQLConf;
import org.apache.spark.sql.types.DataType;
import org.apache.spark.sql.types.StructType;
import scala.Option;
import scala.collection.JavaConverters;

final class Check {
    /** Spark 4.1 has added the statements and their error classes. */
    static final boolean IS_IN_SPARK =
            org.apache.spark.package$.MODULE$.SPARK_VERSION().compareTo("4.1") >= 0;

    /** Expressions.scala recognizes the check by this text. */
    private static final String VIOLATION = "CHECK_CONSTRAINT_VIOLATION";

    private static final String SETTINGS = "spark\\.sql\\.(ansi|parser|legacy|timestampType|decimalOperations).*";
    private static final String RELATIVE_TIME = "(?is).*['\"]\\s*(now|today|tomorrow|yesterday)\\b.*";
    private static final int MAX_RESOLVED = 256;
    private static final Map<List<Object>, Check> RESOLVED = new ConcurrentHashMap<>();

    final String name;
    final String condition;
    /** The columns and nested fields that the condition uses, by their SQL. */
    private final Map<String, Expression> used = new TreeMap<>();

    private final LogicalPlan columns;
    private final Expression test;
    private final Expression message;

    /** Requires the stored settings. */
    Check(Map<String, Object> stored, StructType schema) throws Exception {
        this.name = (String) stored.get("name");
        this.condition = (String) stored.get("condition");
        this.columns = Plans.noRows(schema.asNullable());
        Expression parsed = CatalystSqlParser$.MODULE$.parseExpression(this.condition);
        if (parsed.containsPattern(TreePattern.PLAN_EXPRESSION())) {
            throw Errors.refuse("It has a subquery.");
        }
        Analyzer builtIn = (Analyzer)
                SparkInternals.BUILT_IN_ANALYZER.load().getField("MODULE$").get(null);
        LogicalPlan plan = ApplyCharTypePadding$.MODULE$.apply(builtIn.execute(new Filter(parsed, this.columns)));
        plan = ReplaceExpressions$.MODULE$.apply(
                builtIn.executeAndCheck(plan, new QueryPlanningTracker(Option.empty())));
        this.inspect(((Filter) plan).condition());
        this.test = ((Filter) ConstantFolding$.MODULE$.apply(plan)).condition();
        List<Expression> parts = new ArrayList<>();
        for (String column : this.used.keySet()) {
            parts.add(text((parts.isEmpty() ? " - " : "\n - ") + column + " : "));
            parts.add(new ToPrettyString(
                    (Expression) this.used.get(column),
                    Option.apply(SQLConf.get().sessionLocalTimeZone())));
        }
        this.message = new Concat(ScalaCollections.seq(parts));
    }

    /** The stored form of a constraint that the calling thread's session adds. */
    static Map<String, Object> stored(String name, String condition) {
        Map<String, String> settings = new TreeMap<>(),
                all = JavaConverters.mapAsJavaMap(SQLConf.get().getAllConfs());
        for (String key : all.keySet()) {
            if (key.matches(SETTINGS)) {
                settings.put(key, all.get(key));
            }
        }
        settings.put("spark.sql.session.timeZone", SQLConf.get().sessionLocalTimeZone());
        settings.put("spark.sql.ansi.enabled", String.valueOf(SQLConf.get().ansiEnabled()));
        Map<String, Object> stored = new TreeMap<>();
        stored.put("name", name);
        stored.put("condition", condition);
        stored.put("settings", settings);
        return stored;
    }

    /** Throws AnalysisException if the condition is invalid for these columns. */
    static Check of(final Map<String, Object> stored, final StructType schema) {
        List<Object> key = Arrays.asList(new Object[] {stored, schema});
        Check check = (Check) RESOLVED.get(key);
        if (check != null) {
            return check;
        }
        SQLConf settings = new SQLConf();
        settings.settings().putAll((Map<String, String>) stored.get("settings"));
        settings.setConfString("spark.sql.alwaysInlineCommonExpr", "true"); // InsertPlan.java runs no optimizer
        check = (Check) SQLConf.withExistingConf(settings, new scala.runtime.AbstractFunction0() {
            public Object apply() {
                try {
                    return new Check(stored, schema);
                } catch (Exception invalid) {
                    throw Errors.refuse("The CHECK constraint " + stored.get("name")
                            + " is invalid. It must be a deterministic"
                            + " condition of the table's columns and built-in functions. " + invalid.getMessage());
                }
            }
        });
        if (RESOLVED.size() >= MAX_RESOLVED) {
            RESOLVED.clear();
        }
        if (!check.test.containsPattern(TreePattern.LAMBDA_FUNCTION())) { // writes must not share a lambda's variables
            RESOLVED.put(key, check);
        }
        return check;
    }

    /** The same rows, in a plan that fails if one violates a constraint of the table. The smallest column carries the checks. */
    static LogicalPlan enforced(NamedRelation table, LogicalPlan rows) {
        if (table.description == null || table.description.checks().isEmpty()) {
            return rows;
        }
        List<Expression> output = ScalaCollections.list(rows.output());
        Expression smallest = (Expression) output.get(0);
        for (Expression each : output) {
            smallest = each.dataType().defaultSize() < smallest.dataType().defaultSize() ? each : smallest;
        }
        Expression value = smallest;
        for (Map<String, Object> stored : table.description.checks()) {
            Check check = of(stored, table.schema());
            value = new If(check.isViolatedIn(rows), check.on(rows, check.error(value.dataType())), value);
        }
        NamedExpression column = (NamedExpression) smallest;
        scala.collection.immutable.Seq none = ScalaCollections.seq(new ArrayList<>());
        output.set(
                output.indexOf(smallest),
                new Alias(
                        value,
                        column.name(),
                        NamedExpression$.MODULE$.newExprId(),
                        none,
                        Option.apply(column.metadata()),
                        none));
        return new Project(ScalaCollections.seq(output), rows);
    }

    /** Null if the condition is null, which is no violation. */
    Expression isViolatedIn(LogicalPlan rows) {
        return new Not(this.on(rows, this.test));
    }

    /** The names and types of the columns and fields that the condition uses. */
    List<String> inputs() {
        List<String> found = new ArrayList<>();
        for (String column : this.used.keySet()) {
            found.add(column + " "
                    + ((Expression) this.used.get(column)).dataType().catalogString());
        }
        return found;
    }

    private Expression on(final LogicalPlan rows, Expression value) {
        final List<NamedExpression> own = ScalaCollections.list(this.columns.output());
        return (Expression) value.transformUp(new Plans.RewriteExpressions() {
            Expression rewrite(Expression part) {
                for (int i = 0; part instanceof AttributeReference && i < own.size(); i++) {
                    if (part.semanticEquals((Expression) own.get(i))) { // `part` has the spelling of the condition
                        return Plans.column(rows, ((NamedExpression) own.get(i)).name());
                    }
                }
                return part;
            }
        });
    }

    private Expression error(DataType type) {
        Object[] parameters = {
            text("constraintName"),
            text(this.name),
            text("expression"),
            text(this.condition),
            text("values"),
            this.message
        };
        if (!IS_IN_SPARK) {
            Object[] parts = {
                text("[" + VIOLATION + "] CHECK constraint " + this.name + " " + this.condition
                        + " violated by row with values:\n"),
                this.message
            };
            return (Expression) CaseClasses.with(
                    new RaiseError(new Concat(ScalaCollections.seq(Arrays.asList(parts)))), "dataType", type);
        }
        Object[] fields = {text(VIOLATION), new CreateMap(ScalaCollections.seq(Arrays.asList(parameters)), false), type
        };
        return (Expression) CaseClasses.create(RaiseError.class, fields);
    }

    /** Fills `used`, and refuses a condition whose result could differ between two evaluations. */
    private void inspect(Expression part) {
        Expression root = part;
        while (root instanceof GetStructField) {
            root = ((GetStructField) root).child();
        }
        if (root instanceof AttributeReference) {
            this.used.put(part.sql(), part);
            return;
        }
        boolean isTime = part.dataType().typeName().matches("date|timestamp.*");
        if (!part.deterministic()
                || part.containsPattern(TreePattern.CURRENT_LIKE())
                || part.nodeName().equals("VariableReference")
                || isTime && part.foldable() && this.condition.matches(RELATIVE_TIME)) {
            throw Errors.refuse("[NON_DETERMINISTIC_CHECK_CONSTRAINT] " + this.condition
                    + " depends on chance, the time or the session.");
        }
        for (Object child : ScalaCollections.list(part.children())) {
            this.inspect((Expression) child);
        }
    }

    private static Expression text(String value) {
        return Literal$.MODULE$.apply(value);
    }
}
