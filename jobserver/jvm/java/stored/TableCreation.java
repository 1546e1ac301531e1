/*
 * Decides which new tables are stored in the manifest, and creates them. Spark analyzes and checks such a statement as one for a
 * Parquet table that has the property MARKER. TableCommands.java then replaces Spark's command with this class.
 */
package jobserver;

import java.util.Locale;
import org.apache.hadoop.fs.Path;
import org.apache.spark.sql.SaveMode;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.catalyst.analysis.ResolveCatalogs;
import org.apache.spark.sql.catalyst.analysis.ResolvedIdentifier;
import org.apache.spark.sql.catalyst.analysis.UnresolvedIdentifier;
import org.apache.spark.sql.catalyst.catalog.CatalogTable;
import org.apache.spark.sql.catalyst.plans.logical.CreateTable;
import org.apache.spark.sql.catalyst.plans.logical.CreateTableAsSelect;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.TableSpecBase;
import org.apache.spark.sql.catalyst.util.CharVarcharUtils;
import org.apache.spark.sql.connector.catalog.Identifier;
import org.apache.spark.sql.errors.QueryCompilationErrors$;
import org.apache.spark.sql.execution.command.CreateDataSourceTableAsSelectCommand;
import org.apache.spark.sql.execution.command.CreateDataSourceTableCommand;
import org.apache.spark.sql.execution.datasources.parquet.ParquetFileFormat;
import org.apache.spark.sql.internal.SQLConf;
import org.apache.spark.sql.internal.SessionState;
import org.apache.spark.sql.types.MetadataBuilder;
import org.apache.spark.sql.types.StructField;
import org.apache.spark.sql.types.StructType;
import scala.Option;

public final class TableCreation extends TableEdit {
    static final String MARKER = "jobserver.statement";

    private static final String CREATE = "CREATE", REPLACE = "REPLACE", CREATE_OR_REPLACE = "CREATE OR REPLACE";
    private static final String FORMAT_SETTING = "spark.sql.sources.default";

    /** Spark's writers do not record whether a format was named. If none was, theirs is this very instance. */
    private static final String UNNAMED_FORMAT = new String("parquet");

    private final CatalogTable table;
    private final SaveMode mode;

    /** `query` is null for an empty table. */
    TableCreation(
            NamedTables.Lookup lookup, SparkSession session, CatalogTable table, SaveMode mode, LogicalPlan query) {
        super(
                new NamedRelation(
                        lookup,
                        session,
                        TableDescription.keyOf(
                                schemaOf(lookup, table), table.identifier().table()),
                        table.schema()),
                CREATE);
        this.table = table;
        this.mode = mode;
        this.rows = query;
    }

    static void markDefaultFormat() {
        SparkInternals.SETTING_CONVERTER.set(SQLConf.DEFAULT_DATA_SOURCE_NAME(), new scala.runtime.AbstractFunction1() {
            public Object apply(Object format) {
                return TableCreation.UNNAMED_FORMAT.equals(format) ? (Object) TableCreation.UNNAMED_FORMAT : format;
            }
        });
    }

    /** Marks a parsed statement if Spark would refuse it: one with REPLACE, and on Spark 3.5 any without a format. */
    static LogicalPlan markParsed(NamedTables.Lookup lookup, SparkSession session, LogicalPlan plan) {
        if (!(plan.productElement(0) instanceof UnresolvedIdentifier)) {
            return plan;
        }
        Object name = new ResolveCatalogs(Plans.stateOf(session).catalogManager())
                .apply((LogicalPlan) plan.productElement(0));
        Identifier table = ((ResolvedIdentifier) name).identifier();
        TableSpecBase spec = (TableSpecBase) plan.productElement(3);
        if (!((ResolvedIdentifier) name).catalog().name().equalsIgnoreCase(NamedTables.CATALOG)
                || table.namespace().length != 1) {
            return plan;
        }
        boolean replaces = plan.nodeName().startsWith("Replace"),
                hasQuery = plan.nodeName().endsWith("AsSelect");
        String format = spec.provider().isEmpty()
                ? SQLConf.get().defaultDataSourceName()
                : (String) spec.provider().get();
        if (spec.serde().isDefined()
                || !DefaultSource.NAME.equalsIgnoreCase(format)
                        && !isDefault(lookup, session, format, table.namespace()[0])) {
            return plan;
        }
        Object[] fields = CaseClasses.fieldsOf(plan);
        fields[3] = CaseClasses.with(spec, "provider", Option.apply(format));
        if (replaces) {
            int orCreate = hasQuery ? 5 : 4;
            String kind = Boolean.TRUE.equals(fields[orCreate]) ? CREATE_OR_REPLACE : REPLACE;
            fields[3] = CaseClasses.with(fields[3], "properties", ScalaCopies.updated(spec.properties(), MARKER, kind));
            fields[orCreate] = Boolean.FALSE;
        }
        return (LogicalPlan) CaseClasses.create(hasQuery ? CreateTableAsSelect.class : CreateTable.class, fields);
    }

    /** Marks the plan to which Spark reduces every way of creating a file table. */
    static LogicalPlan mark(
            NamedTables.Lookup lookup,
            SparkSession session,
            org.apache.spark.sql.execution.datasources.CreateTable plan) {
        CatalogTable table = plan.tableDesc();
        String format = (String) table.provider().get(), schema = schemaOf(lookup, table);
        if (!DefaultSource.NAME.equalsIgnoreCase(format)) {
            if (!isPlain(table) || !isDefault(lookup, session, format, schema)) {
                return plan;
            }
            String name = table.identifier().table();
            boolean isTaken = lookup.find(schema, name) == null
                    && (lookup.catalog.tableExists(table.identifier())
                            || ReplacedTables.isReplacing(schema + "." + name)
                            || lookup.names.requests.hasObject(lookup.asker(), TableDescription.keyOf(schema, name)));
            if (isTaken) {
                return plan;
            }
        }
        Object marked = CaseClasses.with(table, "provider", Option.apply("parquet"));
        if (!table.properties().contains(MARKER)) {
            marked = CaseClasses.with(marked, "properties", ScalaCopies.updated(table.properties(), MARKER, CREATE));
        }
        return (LogicalPlan) CaseClasses.with(plan, "tableDesc", marked);
    }

    /** The argument `if_exists` with which an earlier attempt of the calling job has created a table, or null. */
    static String leftOver(NamedTables.Lookup lookup, TableDescription table) {
        return table == null || !table.isTable ? null : leftOver(lookup, table.key);
    }

    static String leftOver(NamedTables.Lookup lookup, String key) {
        boolean inStream = lookup.names.context.getLocalProperty("sql.streaming.queryId") != null;
        return inStream ? null : lookup.names.requests.getLeftOver(lookup.asker(), key);
    }

    /** Whether `saveAsTable` or `spark.catalog` must not find the table, so that a retried job gets as far as `run`. */
    static boolean isHidden(NamedTables.Lookup lookup, TableDescription table) {
        return leftOver(lookup, table) != null && (ReplacedTables.isSaving(Thread.currentThread()) || isDescribing());
    }

    static boolean isDescribing() {
        for (StackTraceElement frame : Thread.currentThread().getStackTrace()) {
            if (SparkInternals.matchesAny(SparkInternals.DESCRIBING, frame)) {
                return true;
            }
        }
        return false;
    }

    static boolean isPlain(CatalogTable table) {
        return table.tableType().name().equals("MANAGED")
                && table.storage().properties().isEmpty()
                && table.partitionColumnNames().isEmpty()
                && table.bucketSpec().isEmpty()
                && !table.properties().contains("clusteringColumns");
    }

    /** Whether no format is named, and nothing says that the schema's tables belong elsewhere. */
    private static boolean isDefault(NamedTables.Lookup lookup, SparkSession session, String format, String schema) {
        SessionState state = Plans.stateOf(session);
        SQLConf settings = state.conf();
        if ((Object) format != UNNAMED_FORMAT
                || settings.contains(FORMAT_SETTING)
                || settings.caseSensitiveAnalysis()
                || settings.getConfString("spark.sql.fileSource.insert.enforceNotNull", "false")
                        .equalsIgnoreCase("true")
                || !settings.getConfString("spark.sql.catalogImplementation").equals("in-memory")) {
            return false;
        }
        for (Object rule : SessionParts.list(state.experimentalMethods().extraOptimizations())) {
            if (rule instanceof WriteGuard) {
                return false;
            }
        }
        String[] warehouses = lookup.announceCreation();
        if (warehouses == null || !lookup.catalog.databaseExists(schema)) {
            return false;
        }
        String place = lookup.catalog.getDatabaseMetadata(schema).locationUri().getPath() + "/";
        return place.startsWith(new Path(warehouses[1]).toUri().getPath() + "/");
    }

    /** What replaces one of Spark's two commands that create a file table. Null if the command stays. */
    static TableEdit of(NamedTables.Lookup lookup, SparkSession session, LogicalPlan command) {
        CatalogTable table = (CatalogTable) command.productElement(0);
        boolean isMarked = table.properties().contains(MARKER);
        if (command instanceof CreateDataSourceTableCommand) {
            SaveMode mode = ((CreateDataSourceTableCommand) command).ignoreIfExists()
                    ? SaveMode.Ignore
                    : SaveMode.ErrorIfExists;
            return isMarked && table.schema().length() > 0
                    ? new TableCreation(lookup, session, table, mode, null)
                    : null;
        }
        CreateDataSourceTableAsSelectCommand select = (CreateDataSourceTableAsSelectCommand) command;
        TableCreation creation = new TableCreation(lookup, session, table, select.mode(), select.query());
        if (isMarked) {
            return creation;
        }
        boolean replaces = select.mode() == SaveMode.Overwrite && lookup.catalog.tableExists(table.identifier());
        return replaces ? new FileTableReplacement(creation.target, select, creation.columnsOfQuery()) : null;
    }

    /** Throws Spark's errors for an invalid name and for a missing schema. */
    static void checkName(NamedTables.Lookup lookup, String schema, String name) {
        if (!name.matches("\\w+")) {
            throw NamedRelation.rethrow(QueryCompilationErrors$.MODULE$.invalidNameForTableOrDatabaseError(name));
        }
        lookup.catalog.getDatabaseMetadata(schema);
    }

    /** Columns in the form in which the manifest has them. Throws Spark's error for a type that Parquet lacks. */
    static StructType stored(StructType columns) {
        StructType plain =
                CharVarcharUtils.replaceCharVarcharWithStringInSchema(columns).asNullable();
        for (StructField field : plain.fields()) {
            if (!new ParquetFileFormat().supportDataType(field.dataType())) {
                throw NamedRelation.rethrow(
                        QueryCompilationErrors$.MODULE$.dataTypeUnsupportedByDataSourceError("Parquet", field));
            }
        }
        return plain;
    }

    void run() {
        NamedTables.Lookup lookup = this.target.lookup;
        String schema = schemaOf(lookup, this.table),
                name = this.table.identifier().table();
        Object kind = SessionParts.orNull(((scala.collection.Map) this.table.properties()).get(MARKER));
        boolean replaces = this.mode == SaveMode.Overwrite || REPLACE.equals(kind) || CREATE_OR_REPLACE.equals(kind);
        if (!isPlain(this.table)) {
            throw NamedRelation.refuse(
                    "CREATE OR REPLACE TABLE and USING jobserver allow no location, options, partitioning or bucketing."
                            + " Remove that clause, or use CREATE TABLE with a format such as parquet.");
        }
        checkName(lookup, schema, name);
        String ifExists = replaces
                ? "replace"
                : this.mode == SaveMode.Ignore ? "keep" : this.mode == SaveMode.Append ? "append" : "fail";
        if (ifExists.equals(leftOver(lookup, this.existing()))) {
            this.store(schema, ifExists);
            return;
        }
        boolean exists = this.existing() != null || lookup.catalog.tableExists(this.table.identifier());
        if (exists && this.mode == SaveMode.Ignore) {
            return;
        }
        if (exists && !replaces) {
            throw NamedRelation.rethrow(QueryCompilationErrors$.MODULE$.tableAlreadyExistsError(
                    this.table.identifier().unquotedString()));
        }
        boolean converts = exists && this.existing() == null;
        if (converts
                ? !lookup.names.tableAccess().isSupported((schema + "." + name).toLowerCase(Locale.ROOT))
                        || lookup.names.requests.hasObject(lookup.asker(), this.target.name)
                : !exists && REPLACE.equals(kind)) {
            throw NamedRelation.refuse(this.target.name
                    + (exists
                            ? " is not a table in the context's checkpoint, or also names a named object. Drop it first."
                            : " does not exist. Use CREATE OR REPLACE TABLE."));
        }
        WriteGuard.checkStoredTable(this.target.session);
        if (!converts) {
            this.store(schema, ifExists);
            return;
        }
        FileTable old = lookup.names.tableAccess().fileTables().get((schema + "." + name).toLowerCase(Locale.ROOT));
        old.countConversions(1);
        try {
            this.store(schema, ifExists);
            lookup.tables().dropHidden(this.existing());
        } finally {
            old.countConversions(-1);
        }
    }

    private void store(String schema, String ifExists) {
        StructType columns = this.rows == null ? this.table.schema() : this.columnsOfQuery();
        columns = stored(columns);
        this.rows = this.rows == null ? Plans.noRows(columns) : this.rows;
        this.with("columns", columns.json())
                .with("schema", schema)
                .with("description", NamedTables.json(TableDescription.of(this.table)));
        this.with("if_exists", ifExists);
        super.run();
    }

    private StructType columnsOfQuery() {
        StructType columns = new StructType();
        for (StructField field : this.rows.schema().fields()) {
            MetadataBuilder metadata = new MetadataBuilder().withMetadata(field.metadata());
            for (Object key :
                    SessionParts.list(org.apache.spark.sql.catalyst.util.package$.MODULE$.INTERNAL_METADATA_KEYS())) {
                metadata.remove((String) key);
            }
            columns = columns.add((StructField) CaseClasses.with(field, "metadata", metadata.build()));
        }
        return CharVarcharUtils.getRawSchema(columns, SQLConf.get());
    }

    private TableDescription existing() {
        return this.target.lookup.find(
                schemaOf(this.target.lookup, this.table),
                this.table.identifier().table());
    }

    private static String schemaOf(NamedTables.Lookup lookup, CatalogTable table) {
        Option schema = table.identifier().database();
        return (schema.isEmpty() ? lookup.catalog.getCurrentDatabase() : (String) schema.get())
                .toLowerCase(Locale.ROOT);
    }
}
