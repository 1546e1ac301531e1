/*
 * An INSERT with a PARTITION clause, or a dynamic overwrite. Its target lacks the columns that the clause gives constants, so
 * Spark resolves, casts and checks the others as it does for a Parquet table.
 */
package jobserver;

import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.catalyst.plans.logical.InsertIntoStatement;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.execution.QueryExecution;
import org.apache.spark.sql.types.StructField;
import org.apache.spark.sql.types.StructType;
import scala.collection.immutable.Map$;

final class PartitionInsert {
    private final NamedRelation table;
    private final PartitionSpec spec;
    private final boolean isDynamic;
    private final boolean ifAbsent;

    private PartitionInsert(NamedRelation table, InsertIntoStatement insert, boolean isDynamic) {
        this.table = table;
        this.spec = new PartitionSpec(table, insert.partitionSpec());
        this.isDynamic = isDynamic && (this.spec.isEmpty() || !this.spec.isComplete());
        this.ifAbsent = insert.ifPartitionNotExists();
    }

    /** The statement for Spark to analyze instead of `insert`. `isDynamic` is the mode for overwrites. */
    static LogicalPlan rewrite(NamedRelation table, InsertIntoStatement insert, boolean isDynamic) {
        PartitionInsert own = new PartitionInsert(table, insert, isDynamic);
        StructType given = new StructType();
        for (StructField column : table.schema().fields()) {
            given = own.spec.valueOf(column.name()) == null ? given.add(column) : given;
        }
        NamedRelation target = new NamedRelation(table.lookup, table.session, table.name, given);
        target.description = table.description;
        target.partitionInsert = own;
        Object plain = CaseClasses.with(insert, "ifPartitionNotExists", Boolean.FALSE);
        plain = CaseClasses.with(plain, "partitionSpec", Map$.MODULE$.empty());
        return (LogicalPlan) CaseClasses.with(plain, "table", target.plan());
    }

    void write(Dataset given, boolean overwrites) {
        LogicalPlan rows = this.spec.appliedTo(((QueryExecution) given.queryExecution()).analyzed());
        if (overwrites && (this.isDynamic || !this.spec.isEmpty())) {
            StatementInputs query = new StatementInputs(this.table, rows, this.table.lookup.names.responses());
            new PartitionOverwrite(this.table, query, this.isDynamic ? null : this.spec, this.ifAbsent).run();
        } else {
            this.table.insert(Plans.frame(this.table.session, Check.enforced(this.table, rows)), overwrites);
        }
    }
}
