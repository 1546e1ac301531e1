/* Takes the constraints of stored tables from the statements that Spark or Delta Lake has parsed, and shows them. */
package jobserver;

import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.RowFactory;
import org.apache.spark.sql.catalyst.TableIdentifier;
import org.apache.spark.sql.catalyst.analysis.ResolvedFieldName;
import org.apache.spark.sql.catalyst.analysis.UnresolvedRelation;
import org.apache.spark.sql.catalyst.analysis.UnresolvedTable;
import org.apache.spark.sql.catalyst.expressions.Expression;
import org.apache.spark.sql.catalyst.parser.ParseException;
import org.apache.spark.sql.catalyst.plans.logical.DropColumns;
import org.apache.spark.sql.catalyst.plans.logical.LocalRelation$;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.TableSpecBase;
import org.apache.spark.sql.catalyst.trees.TreeNodeTag;
import org.apache.spark.sql.connector.catalog.TableChange;
import org.apache.spark.sql.connector.catalog.V1Table;
import org.apache.spark.sql.execution.SparkPlan;

final class ConstraintStatements {
    /** Carries the stored form of a new table's CHECK constraints, in a JSON description, through Spark's analysis. */
    static final String PROPERTY = "jobserver.checks";

    private static final TreeNodeTag PARSED = new TreeNodeTag("jobserver.constraint");
    private static final Pattern CLAUSE =
            Pattern.compile("(?is)\\b(add\\s+constraint\\s+(?<added>\\w+|`[^`]+`)\\s+check\\s*\\((?<condition>.*)\\)"
                    + "|drop\\s+constraint\\s+(?<optional>if\\s+exists\\s+)?(?<dropped>\\w+|`[^`]+`))[\\s;]*$");

    /** Like `Variables.parse`. Before Spark 4.1, another clause takes the place of ADD or DROP CONSTRAINT, and gets a tag. */
    static Object parse(Object parser, Method method, Object[] given) throws Exception {
        try {
            return Variables.parse(parser, method, given);
        } catch (Exception error) {
            boolean isUnknown = error instanceof ParseException
                    && !Check.IS_IN_SPARK
                    && method.getName().equals("parsePlan");
            Matcher clause = CLAUSE.matcher(isUnknown ? (String) given[0] : "");
            if (!clause.find()) {
                throw error;
            }
            given[0] = ((String) given[0]).substring(0, clause.start()) + "DROP COLUMN `a constraint`";
            LogicalPlan plan = (LogicalPlan) Variables.parse(parser, method, given);
            String name = clause.group("added") == null ? clause.group("dropped") : clause.group("added");
            plan.setTagValue(
                    PARSED,
                    new ConstraintChange(
                            name.replace("`", ""),
                            clause.group("condition"),
                            Boolean.valueOf(clause.group("optional") != null)));
            return plan;
        }
    }

    /** The table of ADD or DROP CONSTRAINT. Null for other statements. */
    static Object tableOf(LogicalPlan plan) {
        // Spark 4.0 copies the tag to the command that replaces the statement.
        boolean isTagged =
                plan instanceof DropColumns && plan.getTagValue(PARSED).isDefined();
        if (!isTagged && !plan.nodeName().matches("(AlterTable)?(Add|AddCheck|Drop)Constraint")) {
            return null;
        }
        Object table = ScalaCollections.list(plan.collectLeaves()).get(0);
        return table instanceof UnresolvedTable
                ? CaseClasses.create(
                        UnresolvedRelation.class, new Object[] {((UnresolvedTable) table).multipartIdentifier()})
                : table;
    }

    /** What replaces ADD or DROP CONSTRAINT. `target` is null for another kind of table. */
    static LogicalPlan alteration(LogicalPlan plan, NamedRelation target) {
        Object change = SessionParts.orNull(plan.getTagValue(PARSED));
        if (target == null && change != null) {
            throw TableRefusals.constraint();
        } else if (target == null) {
            return plan;
        }
        List<TableChange> changes = Collections.singletonList((TableChange) (change == null ? changeIn(plan) : change));
        return new TableAlteration(target, changes, Collections.emptyMap()).command();
    }

    private static ConstraintChange changeIn(LogicalPlan plan) {
        Object ifExists = CaseClasses.getOrNull(plan, "ifExists");
        if (plan.nodeName().startsWith("AlterTable")) { // Delta Lake's parser claims the statement for all tables
            return new ConstraintChange(
                    CaseClasses.get(plan, "constraintName"), CaseClasses.getOrNull(plan, "expr"), ifExists);
        } else if (ifExists != null) {
            return new ConstraintChange(CaseClasses.get(plan, "name"), null, ifExists);
        }
        Map<String, Object> added = stored(plan.productElement(1));
        return new ConstraintChange(added.get("name"), added.get("condition"), null);
    }

    static List<Object> declaredIn(TableSpecBase spec) {
        Object declared = CaseClasses.getOrNull(spec, "constraints");
        return declared == null ? (List<Object>) new ArrayList<Object>() : ScalaCollections.list(declared);
    }

    /** Moves the constraints of CREATE TABLE into PROPERTY. */
    static TableSpecBase asProperty(TableSpecBase spec) {
        List<Map<String, Object>> checks = new ArrayList<>();
        for (Object each : declaredIn(spec)) {
            checks.add(stored(each));
        }
        if (checks.isEmpty()) {
            return spec;
        }
        Object plain = CaseClasses.with(spec, "constraints", ScalaCollections.seq(new ArrayList<>()));
        return (TableSpecBase) CaseClasses.with(plain, "properties", withChecks(spec.properties(), checks));
    }

    static Object withChecks(scala.collection.immutable.Map properties, List<Map<String, Object>> checks) {
        return ScalaCollections.updated(
                properties, PROPERTY, NamedTables.json(Collections.singletonMap(TableDescription.CHECKS, checks)));
    }

    private static Map<String, Object> stored(Object constraint) {
        if (!CaseClasses.has(constraint, "condition")) {
            throw Errors.refuse(
                    "Stored tables support only CHECK and NOT NULL constraints. Remove the primary, unique or foreign key.");
        }
        try {
            return Check.stored(
                    (String) Reflection.call(constraint, "name"), (String) CaseClasses.get(constraint, "condition"));
        } catch (ReflectiveOperationException error) {
            throw Errors.rethrow(error);
        }
    }

    /** Spark refuses SET NOT NULL for a column that accepts nulls. TableAlteration.java checks the rows instead. */
    static LogicalPlan allowingNotNull(LogicalPlan alter) {
        return (LogicalPlan) alter.transformExpressions(new Plans.RewriteExpressions() {
            Expression rewrite(Expression part) {
                if (!(part instanceof ResolvedFieldName)) {
                    return part;
                }
                Object field = CaseClasses.with(((ResolvedFieldName) part).field(), "nullable", Boolean.FALSE);
                return (Expression) CaseClasses.with(part, "field", field);
            }
        });
    }

    /** Replaces SHOW CREATE TABLE or DESCRIBE EXTENDED with its result, if that must get CHECK constraints. */
    static LogicalPlan described(TableCommands rule, LogicalPlan command) {
        boolean isStatement = command.nodeName().matches("ShowCreateTable(Command)?");
        if (!isStatement
                && !(command.nodeName().equals("DescribeTableCommand")
                        && Boolean.TRUE.equals(CaseClasses.get(command, "isExtended")))) {
            return command;
        }
        Object name = CaseClasses.has(command, "table")
                ? CaseClasses.get(command, "table")
                : CaseClasses.getOrNull(CaseClasses.get(command, "child"), "table");
        name = name instanceof V1Table ? ((V1Table) name).v1Table().identifier() : name;
        TableDescription table = name instanceof TableIdentifier
                        && ((TableIdentifier) name).database().isDefined()
                ? rule.lookup()
                        .find((String) ((TableIdentifier) name).database().get(), ((TableIdentifier) name).table())
                : null;
        if (table == null || table.checks().isEmpty()) {
            return command;
        }
        SparkPlan plan =
                (SparkPlan) Plans.stateOf(rule.session).planner().plan(command).next();
        List<Row> rows = new ArrayList<>(Arrays.asList(plan.executeCollectPublic()));
        StringBuilder statement = new StringBuilder(((Row) rows.get(0)).getString(0));
        rows.add(RowFactory.create(new Object[] {"", "", ""}));
        rows.add(RowFactory.create(new Object[] {"# Constraints", "", ""}));
        for (Map<String, Object> check : table.checks()) {
            String clause = "CHECK (" + check.get("condition") + ")";
            rows.add(RowFactory.create(new Object[] {check.get("name"), clause, ""}));
            if (isStatement) {
                statement.insert(
                        statement.indexOf(")\nUSING " + DefaultSource.NAME),
                        ",\n  CONSTRAINT " + quoted((String) check.get("name")) + " " + clause);
            }
        }
        rows = isStatement ? Collections.singletonList(RowFactory.create(new Object[] {statement.toString()})) : rows;
        return LocalRelation$.MODULE$.fromExternalRows(
                ScalaCollections.seq(ScalaCollections.list(command.output())), ScalaCollections.seq(rows));
    }

    static String quoted(String name) {
        return "`" + name.replace("`", "``") + "`";
    }
}
