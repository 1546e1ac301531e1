/* An overwrite of the partitions that a PARTITION clause names (static), or of those for which it has rows (dynamic). */
package jobserver;

import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.apache.spark.sql.catalyst.InternalRow;
import org.apache.spark.sql.catalyst.expressions.And;
import org.apache.spark.sql.catalyst.expressions.EqualNullSafe;
import org.apache.spark.sql.catalyst.expressions.Expression;
import org.apache.spark.sql.catalyst.expressions.Literal;
import org.apache.spark.sql.catalyst.plans.LeftAnti$;
import org.apache.spark.sql.catalyst.plans.logical.Distinct;
import org.apache.spark.sql.catalyst.plans.logical.Join;
import org.apache.spark.sql.catalyst.plans.logical.JoinHint;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import scala.Option;

public final class PartitionOverwrite extends PartitionChange {
    private final StatementInputs query;
    private final PartitionSpec spec;
    private final boolean ifAbsent;
    private final Subqueries subqueries;
    private boolean isSkipped;

    /** `query` has the table's columns. `spec` is null for a dynamic overwrite. `ifAbsent` is IF NOT EXISTS. */
    PartitionOverwrite(NamedRelation table, StatementInputs query, PartitionSpec spec, boolean ifAbsent) {
        super(table, "REPLACE WHERE");
        this.query = query;
        this.spec = spec;
        this.ifAbsent = ifAbsent;
        this.subqueries = new Subqueries(table.session);
    }

    void run() {
        try {
            super.run();
        } finally {
            this.subqueries.free();
        }
    }

    void change() throws Exception {
        LogicalPlan added = this.query.boundTo(this.version);
        if (this.spec == null) {
            this.replaceWritten(this.subqueries.store(added));
            return;
        }
        PartitionFiles files = this.filesOf(this.spec.filter());
        this.isSkipped = this.ifAbsent && !this.existing(files, this.spec).isEmpty();
        if (this.isSkipped) {
            this.rows = this.take(new ArrayList<>(), new ArrayList<>());
            return;
        }
        this.empty.removeAll(this.spec.among(this.empty));
        LogicalPlan kept = this.remove(files, Collections.singletonList(this.spec));
        this.rows = new RowCounter(this).overwrite(kept, added, this.rewrites);
    }

    /** As in Spark, a partition that the clause names completely exists afterwards, even without rows. */
    public void inspect(LogicalPlan written) {
        if (this.spec != null && this.spec.isComplete() && !this.isSkipped) {
            PartitionFiles files = new PartitionFiles(this.target, StoredRows.rowsOf(written), this.spec.filter());
            if (!files.keys().contains(this.spec.key())) {
                this.empty.add(this.spec.key());
            }
        }
        super.inspect(written);
    }

    /** The rows must be stored, because they are read more than once. */
    private void replaceWritten(LogicalPlan added) throws Exception {
        this.target.requirePartitionColumns();
        List<Expression> fields = this.partitioning.fieldsOf(added);
        Set<List<Object>> keys = new HashSet<>();
        for (InternalRow row : PartitionFiles.distinct(this.target.session, fields, added)) {
            keys.add(this.partitioning.keyOf(row));
        }
        this.empty.removeAll(keys);
        PartitionFiles files = this.filesOf(this.partitioning.filterOf(keys));
        LogicalPlan shared = this.take(files.indexedOf(keys), files.scannedOf(keys));
        LogicalPlan written = new Distinct(Plans.select(fields, added));
        List<Expression> left = this.partitioning.fieldsOf(shared), right = ScalaCollections.list(written.output());
        Expression same = Literal.TrueLiteral();
        for (int i = 0; i < left.size(); i++) {
            same = new And(same, new EqualNullSafe((Expression) left.get(i), (Expression) right.get(i)));
        }
        Join kept = new Join(shared, written, LeftAnti$.MODULE$, Option.apply(same), JoinHint.NONE());
        this.rows = new RowCounter(this).overwrite(kept, added, this.rewrites);
    }
}
