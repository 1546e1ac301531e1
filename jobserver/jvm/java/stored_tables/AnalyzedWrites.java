/* The analyzer rule that adjusts writes after Spark has resolved them, and before it checks them. */
package jobserver;

import java.util.List;
import org.apache.spark.sql.catalyst.analysis.RewriteMergeIntoTable$;
import org.apache.spark.sql.catalyst.expressions.Alias;
import org.apache.spark.sql.catalyst.expressions.Expression;
import org.apache.spark.sql.catalyst.expressions.LambdaFunction;
import org.apache.spark.sql.catalyst.expressions.NamedExpression;
import org.apache.spark.sql.catalyst.expressions.Nondeterministic;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.MergeIntoTable;
import org.apache.spark.sql.catalyst.plans.logical.MergeRows;
import org.apache.spark.sql.catalyst.plans.logical.Project;
import org.apache.spark.sql.catalyst.plans.logical.ReplaceData;
import org.apache.spark.sql.catalyst.plans.logical.V2WriteCommand;
import org.apache.spark.sql.catalyst.rules.Rule;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.catalyst.trees.TreePattern;
import org.apache.spark.sql.execution.datasources.InsertIntoDataSourceCommand;
import scala.Option;

public final class AnalyzedWrites extends Rule {
    public TreeNode apply(TreeNode plan) {
        if (!plan.containsPattern(TreePattern.COMMAND())) {
            return plan;
        }
        return ((LogicalPlan) plan).resolveOperators(new Plans.Rewrite() {
            LogicalPlan rewrite(LogicalPlan node) {
                TableRefusals.checkResolved(node);
                if (node instanceof InsertIntoDataSourceCommand) {
                    return AnalyzedWrites.withChecks(NotNull.checked((InsertIntoDataSourceCommand) node));
                }
                if (node.nodeName().matches("AlterColumns?")
                        && StoredTable.of(CaseClasses.get(node, "table")) != null) {
                    return ConstraintStatements.allowingNotNull(node);
                }
                if (node instanceof MergeIntoTable
                        && StoredTable.of(TableFiles.withoutAliases(((MergeIntoTable) node).targetTable())) != null
                        && !node.deterministic()) { // before Spark 4.1, no extension runs after this rule
                    node = RewriteMergeIntoTable$.MODULE$.apply(node);
                }
                V2WriteCommand write = node instanceof V2WriteCommand ? (V2WriteCommand) node : null;
                boolean merges =
                        write != null && StoredTable.of(write.table()) != null && write.query() instanceof MergeRows;
                return merges ? AnalyzedWrites.withRandomValues(node, (MergeRows) write.query()) : node;
            }
        });
    }

    /** A PartitionInsert adds the checks itself, once the rows have all columns. */
    static LogicalPlan withChecks(LogicalPlan command) {
        InsertIntoDataSourceCommand insert = (InsertIntoDataSourceCommand) command;
        Object target = insert.logicalRelation().relation();
        LogicalPlan rows = target instanceof NamedRelation && ((NamedRelation) target).partitionInsert == null
                ? Check.enforced((NamedRelation) target, insert.query())
                : insert.query();
        return rows == insert.query() ? command : (LogicalPlan) CaseClasses.with(insert, "query", rows);
    }

    /**
     * Lets a MERGE use functions such as `uuid()`. Spark refuses them in the source because of a filter that RowChange.java does
     * not use, and in assignments because it allows them only in a few operators.
     */
    static LogicalPlan withRandomValues(LogicalPlan write, MergeRows merge) {
        final List<NamedExpression> columns =
                ScalaCollections.list(merge.child().output());
        Object rows = merge.mapExpressions(new Plans.RewriteExpressions() {
            Expression rewrite(Expression value) {
                if (value instanceof LambdaFunction || value.deterministic()) {
                    return value; // a lambda needs a new value for each element, so Spark keeps refusing it
                }
                if (!(value instanceof Nondeterministic
                        && value.resolved()
                        && value.references().isEmpty())) {
                    return (Expression) value.mapChildren(this);
                }
                Alias column = Plans.named(value, "random");
                columns.add(column);
                return column.toAttribute();
            }
        });
        if (columns.size() > merge.child().schema().length()) {
            rows = CaseClasses.with(rows, "child", new Project(ScalaCollections.seq(columns), merge.child()));
            write = (LogicalPlan) CaseClasses.with(write, "query", rows);
        }
        return write instanceof ReplaceData
                ? (LogicalPlan) CaseClasses.with(write, "groupFilterCondition", Option.empty())
                : write;
    }
}
