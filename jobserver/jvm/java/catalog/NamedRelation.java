/* A named DataFrame as the target of an INSERT. Spark has resolved and cast the rows when it calls `insert`. */
package jobserver;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.SQLContext;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.catalyst.catalog.CatalogTable;
import org.apache.spark.sql.catalyst.parser.ParseException;
import org.apache.spark.sql.catalyst.plans.logical.InsertIntoStatement;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.OverwriteByExpression;
import org.apache.spark.sql.errors.QueryCompilationErrors$;
import org.apache.spark.sql.execution.datasources.LogicalRelation$;
import org.apache.spark.sql.internal.SessionState;
import org.apache.spark.sql.sources.BaseRelation;
import org.apache.spark.sql.sources.InsertableRelation;
import org.apache.spark.sql.types.DataType;
import org.apache.spark.sql.types.StructType;
import scala.collection.immutable.Map$;

public final class NamedRelation extends BaseRelation implements InsertableRelation {
    /** In lower case. */
    final String name;

    final NamedTables.Lookup lookup;
    final SparkSession session;
    private StructType schema;
    /** Null unless the DataFrame was looked up. */
    TableDescription description;
    /** If set, it gets the rows of an INSERT, and the schema lacks its constant columns. */
    PartitionInsert partitionInsert;
    /** The table's own columns if the write adds some (SchemaEvolution.java). Otherwise null. */
    StructType former;
    /** What the write commits with its rows, as the fields of `WriteOptions` in tables/write_options.py. */
    final Map<String, Object> options = new TreeMap<>();

    NamedRelation(NamedTables.Lookup lookup, SparkSession session, String name, StructType schema) {
        this.lookup = lookup;
        this.session = session;
        this.name = name;
        this.schema = schema;
    }

    /** Null if there is no DataFrame with this name. Every column accepts nulls, unless it was declared NOT NULL. */
    static NamedRelation find(NamedTables.Lookup lookup, SparkSession session, String name) {
        // In this order, a change in between leaves an outdated identity, for which the write is refused.
        TableDescription found = lookup.describe(name);
        String schema = lookup.names.requests.getSchema(lookup.asker(), name);
        return found == null || schema == null ? null : forWriting(lookup, session, found, schema);
    }

    /** `schema` is JSON. */
    static NamedRelation forWriting(
            NamedTables.Lookup lookup, SparkSession session, TableDescription found, String schema) {
        return of(lookup, session, found, found.declared((StructType) DataType.fromJson(schema)));
    }

    /** With the columns of the version that the current analysis reads. Null if the DataFrame was dropped meanwhile. */
    static NamedRelation forReading(NamedTables.Lookup lookup, SparkSession session, TableDescription found) {
        return of(lookup, session, found, lookup.columns(found.key));
    }

    private static NamedRelation of(
            NamedTables.Lookup lookup, SparkSession session, TableDescription found, StructType columns) {
        if (found == null || columns == null) {
            return null;
        }
        NamedRelation relation = new NamedRelation(lookup, session, found.key, columns);
        relation.description = found;
        return relation;
    }

    static NamedRelation require(NamedTables.Lookup lookup, SparkSession session, String name) {
        NamedRelation found = find(lookup, session, name);
        if (found == null) {
            throw Errors.refuse("There is no named DataFrame " + name + ". Create it before you append rows to it.");
        }
        return found;
    }

    public SQLContext sqlContext() {
        return this.session.sqlContext();
    }

    public StructType schema() {
        return this.schema;
    }

    public void insert(Dataset rows, boolean overwrite) {
        if (this.partitionInsert == null) {
            new WriteRequest(this, rows, overwrite, null).send();
        } else {
            this.partitionInsert.write(rows, overwrite);
        }
    }

    /** The partitions that overwrites replace. */
    Partitioning partitioning() {
        return new Partitioning(this.description.overwritten(), this.schema);
    }

    /** As in `TableDescription.foldersIn`. */
    List<String> folders() {
        return this.description.foldersIn(this.schema);
    }

    /** The query of a streaming table may omit those of its source. */
    void requirePartitionColumns() {
        for (List<String> field : this.description.overwritten().partitions) {
            if (TableLayout.columnOf(this.schema, TableLayout.last(field)) == null) {
                throw Errors.refuse(this.name + " lacks the partition column " + TableLayout.last(field)
                        + " of its source. Use INSERT INTO ... REPLACE WHERE, or a static overwrite.");
            }
        }
    }

    /** For a statement that has waited for its turn, and gets the plan of the current version. */
    void requireColumnsOf(LogicalPlan version) {
        if (!version.schema().sameType(this.schema)
                && !(this.former != null && version.schema().sameType(this.former))) {
            throw Errors.refuse("The columns of " + this.name + " have changed while the statement waited. Try again.");
        }
    }

    public String toString() {
        return "named DataFrame " + this.name;
    }

    LogicalPlan plan() {
        return LogicalRelation$.MODULE$.apply((BaseRelation) this, this.table());
    }

    /** The unresolved statement that writes the rows of `query` to this DataFrame. */
    LogicalPlan insert(LogicalPlan query, boolean overwrite, boolean byName) {
        Object[] fields = {
            this.plan(),
            Map$.MODULE$.empty(),
            ScalaCollections.seq(new ArrayList<>()),
            query,
            Boolean.valueOf(overwrite),
            Boolean.FALSE,
            Boolean.valueOf(byName)
        };
        return (LogicalPlan) CaseClasses.create(InsertIntoStatement.class, fields);
    }

    /** The unresolved statement that replaces the rows for which the SQL `condition` is true. */
    LogicalPlan replaceWhere(String condition, LogicalPlan query, boolean byName) {
        try {
            Object parsed = Plans.stateOf(this.session).sqlParser().parseExpression(condition);
            Object[] fields = {
                new StoredTable(this, true).plan(),
                parsed,
                query,
                Map$.MODULE$.empty(),
                Boolean.valueOf(byName),
                Boolean.FALSE
            };
            boolean canEvolve = OverwriteByExpression.class.getConstructors()[0].getParameterCount() > 7; // Spark 4.2
            return (LogicalPlan)
                    CaseClasses.create(OverwriteByExpression.class, Arrays.copyOf(fields, canEvolve ? 6 : 5));
        } catch (ParseException error) {
            throw TableOptions.invalid(TableOptions.REPLACE_WHERE, "a condition", condition);
        }
    }

    /** Makes this the table that a write with new columns leaves. Call it before `plan`. */
    void evolveTo(StructType columns) {
        this.former = this.former == null ? this.schema : this.former;
        this.schema = this.description.declared(columns);
        this.options.put("schema", columns.json());
    }

    TableEdit drop(boolean purge) {
        final NamedRelation table = this;
        return new TableEdit(this, "DROP") {
            void run() {
                table.lookup.tables().dropHidden(table.lookup.describe(table.name));
                super.run();
            }
        }.with("purge", Boolean.valueOf(purge));
    }

    /** Throws the errors of `saveAsTable`, which is stricter than INSERT: it does not fill missing columns with nulls. */
    void checkSameColumns(LogicalPlan query) {
        CatalogTable table = this.table();
        if (query.schema().length() != this.schema.length()) {
            throw Errors.rethrow(QueryCompilationErrors$.MODULE$.mismatchedTableColumnNumberError(
                    table.qualifiedName(), table, query));
        }
        scala.Function2 resolver =
                ((SessionState) this.session.sessionState()).conf().resolver();
        for (String column : this.schema.fieldNames()) {
            if (query.resolve(ScalaCollections.seq(Arrays.asList(new String[] {column})), resolver)
                    .isEmpty()) {
                throw Errors.rethrow(QueryCompilationErrors$.MODULE$.cannotResolveColumnGivenInputColumnsError(
                        column, String.join(", ", query.schema().fieldNames())));
            }
        }
    }

    /** Spark takes the name in its error messages from this description. */
    private CatalogTable table() {
        CatalogTable view = SqlSessionState.view(NamedTables.SCHEMA, this.name, this.schema, null, new String[0]);
        return (CatalogTable) CaseClasses.with(view, "identifier", this.description.identifier());
    }
}
