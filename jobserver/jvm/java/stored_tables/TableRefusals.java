/* Refuses statements on tables for which Spark's own error would not name the cause. */
package jobserver;

import org.apache.spark.sql.catalyst.FunctionIdentifier;
import org.apache.spark.sql.catalyst.analysis.UnresolvedTableValuedFunction;
import org.apache.spark.sql.catalyst.analysis.ResolvedTable;
import org.apache.spark.sql.catalyst.catalog.CatalogTable;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.connector.catalog.V1Table;
import org.apache.spark.sql.execution.datasources.LogicalRelation;
import scala.Option;

final class TableRefusals {
    private static final String FILE_FORMATS = "(?i)parquet|orc|json|csv|text|avro|xml";

    /** Delta Lake or a user may have defined the function. */
    static void checkFunction(UnresolvedTableValuedFunction call, NamedTables.Lookup lookup) {
        if (call.name().mkString(".").equalsIgnoreCase("table_changes")
                && lookup.catalog
                        .lookupBuiltinOrTempTableFunction("table_changes")
                        .isEmpty()
                && !lookup.catalog.functionExists(new FunctionIdentifier("table_changes"))) {
            throw Errors.refuse("table_changes is not supported, because stored tables have no change feed. Compare"
                    + " two versions with VERSION AS OF and EXCEPT ALL, or read the appended rows as a stream.");
        }
    }

    static RuntimeException constraint() {
        return Errors.refuse(
                "This is not a stored table, so it cannot have a CHECK constraint. To convert a managed table, use"
                        + " CREATE OR REPLACE TABLE ... USING jobserver AS.");
    }

    /** Spark's error for a change of a file table's rows advises to check the catalog's implementation. */
    static void checkResolved(LogicalPlan change) {
        Object altered = change.nodeName().equals("AlterTableAddConstraint") ? CaseClasses.get(change, "table") : null;
        if (altered instanceof ResolvedTable && ((ResolvedTable) altered).table() instanceof V1Table) {
            throw constraint(); // Delta Lake has parsed the statement, and Spark would ignore it
        }
        if (!change.nodeName().matches("DeleteFromTable|UpdateTable|MergeIntoTable")) {
            return;
        }
        LogicalPlan target = TableFiles.withoutAliases(
                (LogicalPlan) ScalaCollections.list(change.children()).get(0));
        Option entry = target instanceof LogicalRelation ? ((LogicalRelation) target).catalogTable() : Option.empty();
        CatalogTable table = (CatalogTable) SessionParts.orNull(entry);
        if (table != null && isFileTable(table)) {
            String name = table.identifier().unquotedString(), layout = TableCreation.layoutOf(table);
            throw Errors.refuse("[UNSUPPORTED_FEATURE.TABLE_OPERATION] " + name + " is a file table"
                    + (layout == null ? "" : ", because of its " + layout)
                    + ". Only stored tables support DELETE, UPDATE and MERGE. To convert a managed table, run"
                    + " CREATE OR REPLACE TABLE " + name + " USING jobserver" + partitionClause(table) + " AS TABLE "
                    + name);
        }
    }

    private static String partitionClause(CatalogTable table) {
        return table.partitionColumnNames().isEmpty()
                ? ""
                : " PARTITIONED BY (" + table.partitionColumnNames().mkString(", ") + ")";
    }

    static boolean isFileTable(CatalogTable table) {
        return table.provider().isDefined() && ((String) table.provider().get()).matches(FILE_FORMATS);
    }
}
