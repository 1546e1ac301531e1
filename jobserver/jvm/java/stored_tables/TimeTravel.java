/*
 * The version of a table that VERSION AS OF or TIMESTAMP AS OF has chosen (catalog/time_travel.py). TableReads.java replaces a
 * read of it with a View node that has only the property VERSION. So nothing moves the read to a newer version, and neither the
 * result cache nor a planned shape accepts it.
 */
package jobserver;

import java.util.Collections;
import java.util.List;
import java.util.Set;
import org.apache.spark.sql.catalyst.analysis.RelationTimeTravel;
import org.apache.spark.sql.catalyst.analysis.UnresolvedRelation;
import org.apache.spark.sql.catalyst.expressions.Literal$;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.View;
import org.apache.spark.sql.connector.catalog.Table;
import org.apache.spark.sql.connector.catalog.TableCapability;
import org.apache.spark.sql.types.StructType;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;
import scala.Option;

final class TimeTravel implements Table {
    private static final String VERSION = "jobserver.version";

    private final TableDescription table;
    private final LogicalPlan rows;

    /** `asOf` is a version's number, or a Unix time in microseconds. */
    TimeTravel(NamedTables.Lookup lookup, TableDescription table, String asOf, boolean isTime) {
        this.table = table;
        try {
            this.rows = lookup.names.requests.getVersion(lookup.asker(), table.key, asOf, isTime);
        } catch (NamedTables.Unavailable error) {
            throw error.kind().equals("StatementRefused") ? Errors.refuse(error.getMessage()) : error;
        }
    }

    /** Checks the options of a read, and turns those that choose a version into the clause. Spark 3.5 would ignore them. */
    static LogicalPlan withOptions(UnresolvedRelation read, NamedRelation table) {
        TableOptions options = TableOptions.of(read);
        String version = read.isStreaming() ? null : options.take("versionAsOf");
        String time = read.isStreaming() ? null : options.take("timestampAsOf");
        options.finishRead(table, read.isStreaming());
        if (version == null && time == null) {
            return read;
        }
        LogicalPlan plain = new UnresolvedRelation(
                ScalaCollections.seq(ScalaCollections.list(read.multipartIdentifier())),
                CaseInsensitiveStringMap.empty(),
                false);
        plain.copyTagsFrom(read); // Spark Connect finds a DataFrame's columns by a tag
        return new RelationTimeTravel(
                plain, Option.apply(time == null ? null : Literal$.MODULE$.apply(time)), Option.apply(version));
    }

    LogicalPlan bind(LogicalPlan read) {
        return TableReads.viewOf(this.table, TableReads.withColumnsOf(read, this.rows), new String[] {VERSION, "true"});
    }

    static boolean isBound(Object node) {
        return node instanceof View && ((View) node).desc().properties().contains(VERSION);
    }

    /** Whether an analyzed plan or one of its subqueries uses time travel. */
    static boolean isIn(LogicalPlan plan) {
        List<LogicalPlan> parts = ScalaCollections.list(plan.children());
        parts.addAll(ScalaCollections.list(plan.subqueries()));
        for (LogicalPlan part : parts) {
            if (isIn(part)) {
                return true;
            }
        }
        return isBound(plan);
    }

    public String name() {
        return this.table.identifier().unquotedString();
    }

    public StructType schema() {
        return this.rows.schema();
    }

    public Set<TableCapability> capabilities() {
        return Collections.singleton(TableCapability.BATCH_READ);
    }
}
