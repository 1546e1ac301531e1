/*
 * Runs after Spark has analyzed and checked a statement, and before it looks for cached data. It replaces the commands that
 * change stored tables with requests to the driver. It also makes a DataFrame read the newest version of each table that SQL has
 * created, as with Spark's own tables.
 */
package jobserver;

import java.util.HashMap;
import java.util.Map;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.SparkSessionExtensions;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.RenameTable;
import org.apache.spark.sql.catalyst.plans.logical.TruncateTable;
import org.apache.spark.sql.catalyst.plans.logical.V2WriteCommand;
import org.apache.spark.sql.catalyst.plans.logical.WithCTE;
import org.apache.spark.sql.catalyst.rules.Rule;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.execution.command.CreateDataSourceTableAsSelectCommand;
import org.apache.spark.sql.execution.command.CreateDataSourceTableCommand;
import org.apache.spark.sql.execution.datasources.LogicalRelation;

public final class TableCommands extends Rule {
    private final NamedTables names;
    final SparkSession session;

    TableCommands(NamedTables names, SparkSession session) {
        this.names = names;
        this.session = session;
    }

    static void install(final NamedTables names, SparkSessionExtensions extensions) {
        TableCreation.markDefaultFormat();
        if (names.context.version().startsWith("3.")) {
            CharColumns.install(extensions);
        }
        extensions.injectPostHocResolutionRule(new scala.runtime.AbstractFunction1() {
            public Object apply(Object session) {
                return new AnalyzedWrites();
            }
        });
        extensions.injectCheckRule(new scala.runtime.AbstractFunction1() {
            public Object apply(Object session) {
                return new TableLocations();
            }
        });
        extensions.injectResolutionRule(new scala.runtime.AbstractFunction1() {
            public Object apply(Object session) {
                return new TableReads();
            }
        });
        extensions.injectPlanNormalizationRule(new scala.runtime.AbstractFunction1() {
            public Object apply(Object session) {
                return new TableCommands(names, (SparkSession) session);
            }
        });
    }

    public TreeNode apply(TreeNode plan) {
        if (TableCaches.isRebuilding()) {
            return plan;
        }
        final TableCommands rule = this;
        final Map<String, LogicalPlan> versions = new HashMap<>();
        final boolean[] travels = {false};
        // This comes first, so that all queries of a MERGE read the same version of another context's table.
        LogicalPlan fixed = ForeignReads.current((LogicalPlan) plan, this);
        LogicalPlan bound = (LogicalPlan) fixed.transformDownWithSubqueries(new Plans.Rewrite() {
            LogicalPlan rewrite(LogicalPlan node) {
                if (node instanceof LogicalRelation) {
                    node = TableLocations.resolve(rule, rule.session, (LogicalRelation) node);
                }
                if (TableReads.isTable(node)) {
                    return TableReads.current(node, TableReads.keyOf(node), versions, rule.lookup(), rule.session);
                }
                travels[0] |= TimeTravel.isBound(node);
                TableEdit edit = rule.editFor(node);
                return edit == null ? ConstraintStatements.described(rule, node) : edit.command();
            }
        });
        for (String key : versions.keySet()) {
            TableCaches.refresh(this.names, this.session, key, (LogicalPlan) versions.get(key));
        }
        return versions.isEmpty() && !travels[0] ? bound : TableFiles.forFileNames(bound);
    }

    NamedTables.Lookup lookup() {
        return this.names.lookupOf(Plans.stateOf(this.session).catalog());
    }

    TableEdit editFor(LogicalPlan node) {
        Object command = node instanceof WithCTE ? ((WithCTE) node).plan() : node;
        if (command instanceof V2WriteCommand) {
            StoredTable target = StoredTable.of(((V2WriteCommand) command).table());
            return target == null ? null : RowChange.of(target, node);
        }
        if (node instanceof TruncateTable && StoredTable.of(((TruncateTable) node).table()) != null) {
            NamedRelation target = StoredTable.of(((TruncateTable) node).table()).relation;
            TableEdit edit = PartitionCommands.truncation(target);
            edit.rows = Plans.noRows(target.schema());
            return edit;
        }
        if (node instanceof RenameTable && StoredTable.of(((RenameTable) node).child()) != null) {
            return TableCaches.renaming(StoredTable.of(((RenameTable) node).child()).relation, (RenameTable) node);
        }
        boolean creates =
                node instanceof CreateDataSourceTableCommand || node instanceof CreateDataSourceTableAsSelectCommand;
        return creates ? TableCreation.of(this.lookup(), this.session, node) : PartitionCommands.of(this, node);
    }
}
