/*
 * A statement that removes or replaces whole partitions. It commits like a row change (RowChange.java), but does not read the
 * files whose partition the index knows.
 */
package jobserver;

import java.io.IOException;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.apache.spark.sql.catalyst.expressions.Expression;
import org.apache.spark.sql.catalyst.expressions.Literal;
import org.apache.spark.sql.catalyst.expressions.Or;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.types.DataTypeUtils;

public abstract class PartitionChange extends TableEdit {
    final Partitioning partitioning;
    /** These are set when `change` is called. It may modify `empty`, the table's empty partitions. */
    LogicalPlan version;

    Set<List<Object>> empty;
    /** Whether the last call of `take` has returned any file's rows. */
    boolean rewrites;

    PartitionChange(NamedRelation table, String operation) {
        super(table, operation);
        this.partitioning = table.partitioning();
    }

    /** Sets `rows`, by calling `remove` or `take`. */
    abstract void change() throws Exception;

    /** Computes `rows` and the arguments for the plan of the table's current version. */
    public void prepare(LogicalPlan current) throws Exception {
        this.target.requireColumnsOf(current);
        this.version = current;
        this.empty = PartitionCatalog.emptyOf(this.partitioning, this.target.lookup.describe(this.target.name));
        this.change();
    }

    /** Gets the plan of the new files, before they are committed. */
    public void inspect(LogicalPlan written) {
        if (!this.target.folders().isEmpty()) {
            this.with(TableDescription.EMPTY_PARTITIONS, PartitionCatalog.stored(this.partitioning, this.empty));
        }
    }

    PartitionFiles filesOf(FileFilter filter) {
        return new PartitionFiles(this.target, StoredRows.rowsOf(this.version), filter);
    }

    /** The files that may have rows of some of the clauses. */
    PartitionFiles filesOf(List<PartitionSpec> specs) {
        FileFilter filter = null;
        for (PartitionSpec spec : specs) {
            filter = filter == null ? spec.filter() : filter.or(spec.filter());
        }
        return this.filesOf(filter);
    }

    /** The partitions that a clause matches, with or without rows. */
    Set<List<Object>> existing(PartitionFiles files, PartitionSpec spec) {
        Set<List<Object>> keys = spec.among(files.keys());
        keys.addAll(spec.among(this.empty));
        return keys;
    }

    /** Removes the rows of the clauses. Returns the other rows of the replaced files. */
    LogicalPlan remove(PartitionFiles files, List<PartitionSpec> specs) throws IOException {
        Set<List<Object>> keys = new HashSet<>(), all = files.keys();
        for (PartitionSpec spec : specs) {
            keys.addAll(spec.among(all));
        }
        LogicalPlan shared = this.take(files.indexedOf(keys), files.scannedOf(keys));
        return RowChange.others(anyOf(specs, shared), shared);
    }

    /** Replaces the files of both lists. Returns the rows of the second. */
    LogicalPlan take(List<StoredFiles.Planned> dropped, List<StoredFiles.Planned> rewritten) throws IOException {
        StoredFiles all = new StoredFiles(StoredRows.rowsOf(this.version)), read = all.with(rewritten);
        this.rewrites = !rewritten.isEmpty();
        this.with("files", read.rowCountsWith(all.with(dropped)));
        return RowChange.read(read.toRewrite(), DataTypeUtils.toAttributes(this.target.schema()));
    }

    /** A balanced tree, because a statement may name thousands of partitions. */
    private static Expression anyOf(List<PartitionSpec> specs, LogicalPlan rows) {
        int half = specs.size() / 2;
        if (half == 0) {
            return specs.isEmpty() ? Literal.FalseLiteral() : ((PartitionSpec) specs.get(0)).conditionOn(rows);
        }
        return new Or(anyOf(specs.subList(0, half), rows), anyOf(specs.subList(half, specs.size()), rows));
    }
}
