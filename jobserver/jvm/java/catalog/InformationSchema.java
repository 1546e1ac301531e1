/*
 * A table of `information_schema`. It holds no rows: each scan asks the driver for those that its own user may see
 * (catalog/information_schema.py). No two instances are equal, so a query never finds the cached rows of another.
 */
package jobserver;

import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonToken;
import java.io.IOException;
import java.time.OffsetDateTime;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.SparkSessionExtensions;
import org.apache.spark.sql.catalyst.InternalRow;
import org.apache.spark.sql.catalyst.catalog.SessionCatalog;
import org.apache.spark.sql.catalyst.expressions.GenericInternalRow;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.connector.catalog.Identifier;
import org.apache.spark.sql.connector.catalog.SupportsRead;
import org.apache.spark.sql.connector.catalog.TableCapability;
import org.apache.spark.sql.connector.read.LocalScan;
import org.apache.spark.sql.connector.read.Scan;
import org.apache.spark.sql.connector.read.ScanBuilder;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.apache.spark.sql.types.DataType;
import org.apache.spark.sql.types.DataTypes;
import org.apache.spark.sql.types.StructField;
import org.apache.spark.sql.types.StructType;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;
import org.apache.spark.unsafe.types.UTF8String;

public final class InformationSchema implements SupportsRead {
    private static final String NAME = "information_schema";

    final String table;
    private final StructType schema;

    public InformationSchema(String table, StructType schema) {
        this.table = table;
        this.schema = schema;
    }

    /** A user's own schema of this name replaces the built-in one. */
    static boolean isMeantBy(String schema, SessionCatalog catalog) {
        return NAME.equalsIgnoreCase(schema) && !catalog.databaseExists(NAME);
    }

    /** Null unless the name means one of these tables. */
    static InformationSchema find(NamedTables.Lookup lookup, Identifier name) {
        String table = name.name().toLowerCase(Locale.ROOT);
        String columns = name.namespace().length == 1 && isMeantBy(name.namespace()[0], lookup.catalog)
                ? lookup.names.requests.getInformation(lookup.asker(), table, false)
                : null;
        return columns == null ? null : new InformationSchema(table, StructType.fromDDL(columns));
    }

    static boolean isReadBy(Object node) {
        return node instanceof DataSourceV2Relation
                && ((DataSourceV2Relation) node).table() instanceof InformationSchema;
    }

    /** Without its catalog, Spark does not take the table from the plan that another user has cached. */
    static LogicalPlan detached(DataSourceV2Relation read) {
        if (!read.options().isEmpty()) {
            throw Errors.refuse("The tables of " + NAME + " take no options.");
        }
        return read.catalog().isEmpty() ? read : StoredRows.relationOf(read.table(), read.output());
    }

    /** Whether a plan or one of its subqueries reads such a table. */
    public static boolean isIn(LogicalPlan plan) {
        List<LogicalPlan> parts = ScalaCollections.list(plan.children());
        parts.addAll(ScalaCollections.list(plan.subqueries()));
        for (LogicalPlan part : parts) {
            if (isIn(part)) {
                return true;
            }
        }
        return isReadBy(plan);
    }

    static RuntimeException refusal(String reader) {
        return Errors.refuse(reader + " cannot read " + NAME + ", because its rows depend on the time and the user of a"
                + " query. Use an ordinary view, or copy the rows with CREATE TABLE ... AS SELECT.");
    }

    /** Refuses a stream that joins such a table. */
    static void install(SparkSessionExtensions extensions) {
        extensions.injectCheckRule(new scala.runtime.AbstractFunction1() {
            public Object apply(Object session) {
                return new StreamCheck();
            }
        });
    }

    public String name() {
        return NAME + "." + this.table;
    }

    public StructType schema() {
        return this.schema;
    }

    public Set<TableCapability> capabilities() {
        return Collections.singleton(TableCapability.BATCH_READ);
    }

    /** The caller is the session that runs the query, which need not be the one that has analyzed it. */
    public ScanBuilder newScanBuilder(CaseInsensitiveStringMap ignored) {
        Object views = Plans.stateOf(SparkSession.active()).catalog().tempViews();
        return new Rows(this, (NamedTables.Lookup) Reflection.get(views, "lookup"));
    }

    static final class StreamCheck extends scala.runtime.AbstractFunction1 {
        public Object apply(Object plan) {
            if (((LogicalPlan) plan).isStreaming() && InformationSchema.isIn((LogicalPlan) plan)) {
                throw InformationSchema.refusal("A stream");
            }
            return scala.runtime.BoxedUnit.UNIT;
        }
    }

    static final class Rows implements ScanBuilder, LocalScan {
        private final InformationSchema source;
        private final NamedTables.Lookup lookup;
        private final String caller;
        private InternalRow[] rows;

        Rows(InformationSchema source, NamedTables.Lookup lookup) {
            this.source = source;
            this.lookup = lookup;
            this.caller = lookup.asker();
        }

        public Scan build() {
            return this;
        }

        public StructType readSchema() {
            return this.source.schema();
        }

        /** Adaptive execution plans a scan several times. */
        public synchronized InternalRow[] rows() {
            if (this.rows == null) {
                this.rows = this.parse(this.lookup.names.requests.getInformation(this.caller, this.source.table, true));
            }
            return this.rows;
        }

        private InternalRow[] parse(String json) {
            StructField[] fields = this.readSchema().fields();
            List<InternalRow> parsed = new ArrayList<>();
            try {
                JsonParser parser = NamedTables.JSON.getFactory().createParser(json);
                parser.nextToken();
                while (parser.nextToken() == JsonToken.START_ARRAY) {
                    Object[] values = new Object[fields.length];
                    for (int at = 0; parser.nextToken() != JsonToken.END_ARRAY; at++) {
                        values[at] = valueOf(parser, fields[at].dataType());
                    }
                    parsed.add(new GenericInternalRow(values));
                }
            } catch (IOException error) {
                throw new IllegalStateException(error);
            }
            return (InternalRow[]) parsed.toArray(new InternalRow[0]);
        }

        private static Object valueOf(JsonParser value, DataType type) throws IOException {
            if (value.currentToken() == JsonToken.VALUE_NULL) {
                return null;
            } else if (type == DataTypes.TimestampType) {
                return Long.valueOf(
                        OffsetDateTime.parse(value.getText()).toInstant().toEpochMilli() * 1000);
            } else if (type == DataTypes.IntegerType) {
                return Integer.valueOf(value.getIntValue());
            } else if (type == DataTypes.LongType) {
                return Long.valueOf(value.getLongValue());
            }
            return UTF8String.fromString(value.getText());
        }
    }
}
