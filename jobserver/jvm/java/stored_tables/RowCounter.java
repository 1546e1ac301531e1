/*
 * Counts the rows that a change keeps, updates and inserts, in the tasks that write them (model/affected_rows.py). Spark adds the
 * accumulators of only one attempt of each task of a job's last stage, so no shuffle may follow. The driver checks their sum.
 */
package jobserver;

import java.io.Serializable;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import org.apache.spark.sql.catalyst.expressions.*;
import org.apache.spark.sql.catalyst.expressions.objects.Invoke;
import org.apache.spark.sql.catalyst.plans.logical.Filter;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.MergeRows;
import org.apache.spark.sql.catalyst.plans.logical.Project;
import org.apache.spark.sql.types.DataTypes;
import org.apache.spark.util.LongAccumulator;

public final class RowCounter implements Serializable {
    private static final int KEPT = 0, UPDATED = 1, INSERTED = 2;

    private final LongAccumulator[] counts = new LongAccumulator[3];

    /** Becomes the argument "counts" of `edit`, whose JSON has the values of the getters. */
    RowCounter(TableEdit edit) {
        for (int kind = 0; kind < this.counts.length; kind++) {
            this.counts[kind] = edit.target.session.sparkContext().longAccumulator();
        }
        edit.with("counts", this);
    }

    public boolean add(int kind) {
        this.counts[kind].add(1L);
        return true;
    }

    public boolean once(boolean value) {
        return value;
    }

    public long getKept() {
        return this.counts[KEPT].sum();
    }

    public long getUpdated() {
        return this.counts[UPDATED].sum();
    }

    public long getInserted() {
        return this.counts[INSERTED].sum();
    }

    /** The union of the rows that stay and the new ones. Unless `kept` reads files, it counts nothing, for the accelerator's sake. */
    LogicalPlan overwrite(LogicalPlan kept, LogicalPlan inserted, boolean readsFiles) {
        if (!readsFiles) {
            return RowChange.union(kept, inserted);
        }
        return this.counted(RowChange.union(marked(kept, literal(KEPT)), marked(inserted, literal(INSERTED))));
    }

    /** The union of the two branches of an UPDATE. */
    LogicalPlan update(LogicalPlan updated, LogicalPlan kept) {
        return this.counted(RowChange.union(marked(updated, literal(UPDATED)), marked(kept, literal(KEPT))));
    }

    /** For Spark's plan that computes each column as `if(condition, new, old)`. The count shares one evaluation with them. */
    LogicalPlan updateWhere(final Expression condition, LogicalPlan query) {
        final Alias matches =
                Plans.named(this.call("once", new EqualNullSafe(condition, Literal.TrueLiteral())), "matches");
        final RowCounter counter = this;
        return (LogicalPlan) query.transformUp(new Plans.Rewrite() {
            LogicalPlan rewrite(LogicalPlan node) {
                if (StoredTable.of(node) != null) {
                    Expression kind = new If(matches.toAttribute(), literal(UPDATED), literal(KEPT));
                    return counter.counted(marked(withColumn(node, matches), kind));
                }
                return (LogicalPlan) node.mapExpressions(new Plans.RewriteExpressions() {
                    Expression rewrite(Expression column) {
                        Object value = column instanceof Alias ? ((Alias) column).child() : null;
                        if (!(value instanceof If && condition.semanticEquals(((If) value).predicate()))) {
                            return column;
                        }
                        If shared = new If(matches.toAttribute(), ((If) value).trueValue(), ((If) value).falseValue());
                        return (Expression) column.withNewChildren(ScalaCollections.seq(Collections.singleton(shared)));
                    }
                });
            }
        });
    }

    /** Adds the column that `counted` needs. The last clause for the rows of the target is Spark's own, and keeps them. */
    static MergeRows marked(MergeRows merge) {
        Object result =
                MergeOrder.withOutput(merge, Plans.named(literal(KEPT), "kind").toAttribute());
        for (String rows :
                new String[] {"matchedInstructions", "notMatchedInstructions", "notMatchedBySourceInstructions"}) {
            List<Object> clauses = ScalaCollections.list(CaseClasses.get(merge, rows));
            for (int i = 0; i < clauses.size(); i++) {
                int kind = rows.equals("notMatchedInstructions") ? INSERTED : i == clauses.size() - 1 ? KEPT : UPDATED;
                if (clauses.get(i) instanceof MergeRows.Keep) {
                    clauses.set(i, MergeOrder.withOutput(clauses.get(i), literal(kind)));
                }
            }
            result = CaseClasses.with(result, rows, ScalaCollections.seq(clauses));
        }
        return (MergeRows) result;
    }

    /** Counts the rows by their last column, and removes it. */
    LogicalPlan counted(LogicalPlan rows) {
        List<Object> columns = ScalaCollections.list(rows.output());
        Filter all = new Filter(this.call("add", columns.remove(columns.size() - 1)), rows);
        return new Project(ScalaCollections.seq(columns), all);
    }

    /** The call is nondeterministic, so the optimizer neither copies it nor moves it below a shuffle. */
    private Expression call(String method, Object argument) {
        Object self = Literal$.MODULE$.fromObject(this), none = ScalaCollections.seq(new ArrayList<>());
        Object given = ScalaCollections.seq(Collections.singleton(argument));
        Object[] call = {self, method, DataTypes.BooleanType, given, none, Boolean.FALSE, Boolean.FALSE, Boolean.FALSE};
        return (Expression) CaseClasses.create(Invoke.class, call);
    }

    public String toString() {
        return "row counter";
    }

    static LogicalPlan marked(LogicalPlan rows, Expression kind) {
        return withColumn(rows, Plans.named(kind, "kind"));
    }

    static LogicalPlan withColumn(LogicalPlan rows, Alias column) {
        List<Object> columns = ScalaCollections.list(rows.output());
        columns.add(column);
        return new Project(ScalaCollections.seq(columns), rows);
    }

    static Expression literal(int kind) {
        return Literal$.MODULE$.apply(Integer.valueOf(kind));
    }
}
