/*
 * The casts, length checks and defaults with which Spark has turned the values of an INSERT into a table's rows. Later statements
 * that differ only in their values reuse them (queries/planned_inserts.py). Thread-safe.
 */
package jobserver;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.catalyst.InternalRow;
import org.apache.spark.sql.catalyst.expressions.BindReferences;
import org.apache.spark.sql.catalyst.expressions.UnsafeProjection;
import org.apache.spark.sql.catalyst.expressions.package$;
import org.apache.spark.sql.catalyst.optimizer.ReplaceExpressions$;
import org.apache.spark.sql.catalyst.plans.logical.LocalRelation;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.Project;
import org.apache.spark.sql.execution.datasources.InsertIntoDataSourceCommand;
import org.apache.spark.sql.internal.SQLConf;
import org.apache.spark.sql.internal.SessionState;
import org.apache.spark.sql.types.DataType;
import org.apache.spark.sql.types.StructField;
import org.apache.spark.sql.types.StructType;

public final class InsertPlan {
    private static final int MAX_TYPE_LISTS = 256;

    private final SQLConf settings;
    /** By the types of the values, the projections. Preparing one takes longer than evaluating it for a few rows. */
    private final Map<StructType, List<UnsafeProjection>> projections = new ConcurrentHashMap<>();

    public InsertPlan(Dataset statement) {
        this.settings =
                (SQLConf) Plans.stateOf(relationOf(statement).session).conf().clone();
    }

    /** The object that a statement has written to. Null if another table or view could take its name while it exists. */
    public static String targetOf(Dataset statement, boolean isQualified) {
        NamedRelation target = relationOf(statement);
        if (target == null) {
            return null;
        }
        SessionState state = Plans.stateOf(target.session);
        boolean isInDefault = state.catalogManager().currentCatalog().name().equals(NamedTables.CATALOG)
                && state.catalog().getCurrentDatabase().equals(NamedTables.SCHEMA);
        return target.description.isTable || isInDefault && !isQualified ? target.name : null;
    }

    /** Keeps the projections of an executed statement, if it saw this table, JSON schema and the values that we read. */
    public void learn(Dataset statement, String identity, String schema, String text, String args) {
        LogicalPlan plan = ReplaceExpressions$.MODULE$.apply(
                ((InsertIntoDataSourceCommand) statement.queryExecution().analyzed()).query());
        List<UnsafeProjection> steps = new ArrayList<>();
        for (; plan instanceof Project; plan = ((Project) plan).child()) {
            Project step = (Project) plan;
            steps.add(
                    0,
                    SmallRows.projection(ScalaCollections.list(BindReferences.bindReferences(
                            ScalaCollections.seq(ScalaCollections.list(step.projectList())),
                            package$.MODULE$.AttributeSeq(step.child().output())))));
        }
        LocalRelation values = (LocalRelation) this.evaluate(text, args, false);
        StructType table = relationOf(statement).schema();
        if (values != null
                && plan instanceof LocalRelation
                && values.schema().equals(plan.schema())
                && values.data().equals(((LocalRelation) plan).data())
                && identity.equals(relationOf(statement).description.identity())
                && table.asNullable().equals(((StructType) DataType.fromJson(schema)).asNullable())
                && (values.schema().length() == table.length() || hasConstantDefaults(table))
                && this.projections.size() < MAX_TYPE_LISTS) {
            this.projections.put(values.schema(), steps);
        }
    }

    /** The SmallRows for these arguments of `ValueLists.parse`. Null if Spark must run the statement, also to report an error. */
    public Object rows(String text, String args) {
        return this.evaluate(text, args, true);
    }

    private Object evaluate(final String text, final String args, final boolean projects) {
        final InsertPlan plan = this;
        return SQLConf.withExistingConf(this.settings, new scala.runtime.AbstractFunction0() {
            public Object apply() {
                try {
                    LocalRelation values = ValueLists.parse(text, args);
                    return projects && values != null ? (Object) plan.project(values) : (Object) values;
                } catch (Exception invalid) {
                    return null;
                }
            }
        });
    }

    /** Spark's expressions reuse buffers, so only one thread may evaluate them. */
    synchronized SmallRows project(LocalRelation values) {
        List<UnsafeProjection> steps = (List<UnsafeProjection>) this.projections.get(values.schema());
        List<InternalRow> rows = ScalaCollections.list(values.data());
        SmallRows result = null;
        for (int i = 0; steps != null && rows != null && i < steps.size(); i++) {
            result = SmallRows.projected(rows, (UnsafeProjection) steps.get(i));
            rows = result == null ? null : result.rows;
        }
        return result;
    }

    /** The analyzer may replace a default such as `now()` with its value. */
    private static boolean hasConstantDefaults(StructType table) {
        for (StructField column : table.fields()) {
            String value = (String) SessionParts.orNull(column.getCurrentDefaultValue());
            if (value != null
                    && (!ValueLists.VALUE.matcher(value + ")").matches()
                            || value.matches("(?is).*\\b(now|today|tomorrow|yesterday)\\b.*"))) {
                return false;
            }
        }
        return true;
    }

    private static NamedRelation relationOf(Dataset statement) {
        Object plan = statement.queryExecution().analyzed();
        Object target = plan instanceof InsertIntoDataSourceCommand
                ? (Object)
                        ((InsertIntoDataSourceCommand) plan).logicalRelation().relation()
                : null;
        return target instanceof NamedRelation ? (NamedRelation) target : null;
    }
}
