/*
 * Decides which new tables are stored in the manifest, and creates them. Spark analyzes and checks such a statement as one for a
 * Parquet table that has the property MARKER. TableCommands.java then replaces Spark's command with this class.
 */
package jobserver;

import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.hadoop.fs.Path;
import org.apache.spark.sql.SaveMode;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.catalyst.analysis.ResolveCatalogs;
import org.apache.spark.sql.catalyst.analysis.ResolvedIdentifier;
import org.apache.spark.sql.catalyst.analysis.UnresolvedIdentifier;
import org.apache.spark.sql.catalyst.catalog.CatalogStorageFormat;
import org.apache.spark.sql.catalyst.catalog.CatalogTable;
import org.apache.spark.sql.catalyst.plans.logical.CreateTable;
import org.apache.spark.sql.catalyst.plans.logical.CreateTableAsSelect;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.TableSpecBase;
import org.apache.spark.sql.catalyst.util.CharVarcharUtils;
import org.apache.spark.sql.connector.catalog.Identifier;
import org.apache.spark.sql.connector.expressions.Transform;
import org.apache.spark.sql.errors.QueryCompilationErrors$;
import org.apache.spark.sql.execution.command.CreateDataSourceTableAsSelectCommand;
import org.apache.spark.sql.execution.command.CreateDataSourceTableCommand;
import org.apache.spark.sql.execution.command.CreateTableLikeCommand;
import org.apache.spark.sql.execution.datasources.parquet.ParquetFileFormat;
import org.apache.spark.sql.internal.SQLConf;
import org.apache.spark.sql.internal.SessionState;
import org.apache.spark.sql.types.MetadataBuilder;
import org.apache.spark.sql.types.StructField;
import org.apache.spark.sql.types.StructType;
import scala.Option;
import scala.collection.JavaConverters;

public final class TableCreation extends TableEdit {
    static final String MARKER = "jobserver.statement";

    private static final String CREATE = "CREATE", REPLACE = "REPLACE", CREATE_OR_REPLACE = "CREATE OR REPLACE";
    /** Marks CREATE TABLE LIKE with a view, whose columns are those of a query. */
    private static final String LIKE_VIEW = "LIKE VIEW";

    private static final String FORMAT_SETTING = "spark.sql.sources.default";

    private static final String FILE_TABLE_LIMITS = ", which has no DELETE, UPDATE, MERGE or history.";

    /** Spark's writers do not record whether a format was named. If none was, theirs is the very instance in this map. */
    private static final Map<String, String> UNNAMED_FORMATS = new ConcurrentHashMap<>();

    private final CatalogTable table;
    private final SaveMode mode;
    private String overwriteMode;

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
                TableCreation.UNNAMED_FORMATS.putIfAbsent((String) format, new String((String) format));
                return TableCreation.UNNAMED_FORMATS.get(format);
            }
        });
    }

    /** Marks a parsed statement if Spark would refuse it: one with REPLACE, and on Spark 3.5 any without a format. */
    static LogicalPlan markParsed(NamedTables.Lookup lookup, SparkSession session, LogicalPlan plan) {
        Object given = CaseClasses.get(plan, "name");
        if (!(given instanceof UnresolvedIdentifier)) {
            return plan;
        }
        Object name = new ResolveCatalogs(Plans.stateOf(session).catalogManager()).apply((LogicalPlan) given);
        Identifier table = ((ResolvedIdentifier) name).identifier();
        TableSpecBase spec = (TableSpecBase) CaseClasses.get(plan, "tableSpec");
        if (!((ResolvedIdentifier) name).catalog().name().equalsIgnoreCase(NamedTables.CATALOG)
                || table.namespace().length != 1) {
            return plan;
        }
        boolean replaces = plan.nodeName().startsWith("Replace"),
                hasQuery = plan.nodeName().endsWith("AsSelect");
        String format = spec.provider().isEmpty()
                ? SQLConf.get().defaultDataSourceName()
                : (String) spec.provider().get();
        if (replaces && staysStored(lookup.find(table.namespace()[0], table.name()), format)) {
            format = DefaultSource.NAME;
        }
        if (spec.serde().isDefined()
                || !DefaultSource.NAME.equalsIgnoreCase(format)
                        && !isDefault(lookup, session, format, table.namespace()[0])) {
            if (!ConstraintStatements.declaredIn(spec).isEmpty()
                    && (spec.serde().isDefined() || format.matches("(?i)parquet|orc|json|csv|text|avro|xml|hive"))) {
                throw unconstrained(table.name()); // Spark 4.1 would ignore them
            }
            return plan;
        }
        spec = ConstraintStatements.asProperty(spec);
        List<Transform> partitioning = ScalaCollections.list(CaseClasses.get(plan, "partitioning"));
        String transforms = TableLayout.textOfTransforms(partitioning);
        if (transforms != null) { // Spark would refuse them
            Map<String, String> properties = new TreeMap<>(JavaConverters.mapAsJavaMap(spec.properties()));
            Transform first = (Transform) partitioning.get(0);
            if (first.name().equals("temp_cluster_by")) { // CLUSTER BY, from Delta Lake's parser
                TableLayout.setClusters(properties, first.arguments());
            } else {
                format = DefaultSource.NAME;
                properties.put(TableLayout.PARTITIONS, transforms);
            }
            spec = (TableSpecBase) CaseClasses.with(spec, "properties", ScalaCollections.scalaMap(properties));
            plan = (LogicalPlan) CaseClasses.with(plan, "partitioning", ScalaCollections.seq(new ArrayList<>()));
        }
        Object marked = CaseClasses.with(spec, "provider", Option.apply(format));
        if (replaces) {
            String kind = Boolean.TRUE.equals(CaseClasses.get(plan, "orCreate")) ? CREATE_OR_REPLACE : REPLACE;
            marked = CaseClasses.with(marked, "properties", ScalaCollections.updated(spec.properties(), MARKER, kind));
            plan = (LogicalPlan) CaseClasses.with(plan, "orCreate", Boolean.FALSE); // in the place of `ignoreIfExists`
        }
        Object[] fields = CaseClasses.fieldsOf((scala.Product) CaseClasses.with(plan, "tableSpec", marked));
        return (LogicalPlan) CaseClasses.create(hasQuery ? CreateTableAsSelect.class : CreateTable.class, fields);
    }

    /** Marks the plan to which Spark reduces every way of creating a file table. */
    static LogicalPlan mark(
            NamedTables.Lookup lookup,
            SparkSession session,
            org.apache.spark.sql.execution.datasources.CreateTable plan) {
        CatalogTable table = plan.tableDesc();
        boolean isAsked =
                DefaultSource.NAME.equalsIgnoreCase((String) table.provider().get());
        if (!isAsked && table.properties().contains(MARKER)) {
            return plan;
        }
        LogicalPlan query = (LogicalPlan) SessionParts.orNull(plan.query());
        if (query != null && !query.resolved()) {
            return plan; // the layout depends on the types of its columns, and this rule runs again
        }
        if (!isAsked
                && !isStored(lookup, session, table, plan.mode(), query == null ? table.schema() : query.schema())) {
            if (table.properties().contains(ConstraintStatements.PROPERTY)) {
                throw unconstrained(table.identifier().table());
            }
            new TableOptions(table.storage().properties()).refuseTransaction(table);
            boolean declaresNotNull =
                    plan.query().isEmpty() && !NotNull.pathsIn(table.schema()).isEmpty();
            if (declaresNotNull && TableRefusals.isFileTable(table) && !checksFileTables(SQLConf.get())) {
                lookup.warn(table.identifier().table()
                        + " is a file table, so Spark does not enforce its NOT NULL constraints.");
            }
            return plan;
        }
        Object marked = CaseClasses.with(table, "provider", Option.apply("parquet"));
        if (!table.properties().contains(MARKER)) {
            marked = CaseClasses.with(
                    marked, "properties", ScalaCollections.updated(table.properties(), MARKER, CREATE));
        }
        return (LogicalPlan) CaseClasses.with(plan, "tableDesc", marked);
    }

    private static RuntimeException unconstrained(String name) {
        return Errors.refuse(
                "[UNSUPPORTED_FEATURE.TABLE_OPERATION] " + name + " would be a file table, which cannot have a CHECK"
                        + " constraint or a key. Stored tables have CHECK constraints: write USING jobserver, without a location or buckets.");
    }

    /** For a statement that does not ask for a stored table. Warns if its user may not expect a file table. */
    private static boolean isStored(
            NamedTables.Lookup lookup, SparkSession session, CatalogTable table, SaveMode mode, StructType columns) {
        String format = (String) table.provider().get(),
                schema = schemaOf(lookup, table),
                name = table.identifier().table();
        TableDescription old = lookup.find(schema, name);
        boolean isManaged = table.tableType().name().equals("MANAGED");
        if (old != null && old.isTable && mode == SaveMode.Overwrite) {
            if (isManaged && staysStored(old, format)) {
                return true;
            }
            lookup.warn("This write names a format or a path, so it replaces the stored table " + old.key
                    + " with a file table" + FILE_TABLE_LIMITS);
            return false;
        }
        if (!isManaged
                || !isDefault(lookup, session, format, schema)
                || old == null
                        && (lookup.catalog.tableExists(table.identifier())
                                || ReplacedTables.isReplacing(schema + "." + name)
                                || lookup.names.requests.hasObject(
                                        lookup.asker(), TableDescription.keyOf(schema, name)))) {
            return false;
        }
        String possible = unsupportedIn(table, columns),
                layout = lookup.names.storesLayouts ? possible : layoutOf(table);
        if (layout != null && old == null) {
            lookup.warn("Because of its " + layout + ", " + name + " is a Parquet file table" + FILE_TABLE_LIMITS
                    + (possible == null
                            ? " The context setting stored-partitions=true makes new ones stored tables."
                            : ""));
        }
        return layout == null;
    }

    static LogicalPlan markLike(NamedTables.Lookup lookup, CreateTableLikeCommand like) {
        like = withLayoutOfSource(lookup, like);
        Object format = like.provider().isDefined()
                ? like.provider().get()
                : (Object) SQLConf.get().defaultDataSourceName();
        if (!DefaultSource.NAME.equalsIgnoreCase((String) format)
                || like.fileFormat().locationUri().isDefined()
                || like.properties().contains(MARKER)) {
            return like;
        }
        CatalogTable source = lookup.catalog.getTempViewOrPermanentTableMetadata(like.sourceTable());
        return source.tableType().name().equals("VIEW")
                ? (LogicalPlan) CaseClasses.with(
                        like, "properties", ScalaCollections.updated(like.properties(), MARKER, LIKE_VIEW))
                : like;
    }

    /** Spark copies partition columns, but not the properties that hold other layouts, nor CHECK constraints. */
    private static CreateTableLikeCommand withLayoutOfSource(NamedTables.Lookup lookup, CreateTableLikeCommand like) {
        boolean staysStored = like.fileFormat().locationUri().isEmpty()
                && (like.provider().isEmpty()
                        || DefaultSource.NAME.equalsIgnoreCase(
                                (String) like.provider().get()));
        if (!staysStored || !lookup.catalog.tableExists(like.sourceTable())) {
            return like;
        }
        CatalogTable source = lookup.catalog.getTempViewOrPermanentTableMetadata(like.sourceTable());
        Map<String, String> own = JavaConverters.mapAsJavaMap(source.properties());
        for (String key : new String[] {TableLayout.PARTITIONS, TableLayout.CLUSTERS}) {
            boolean isStored = DefaultSource.NAME.equals(SessionParts.orNull(source.provider()));
            if (isStored && own.containsKey(key) && !like.properties().contains(key)) {
                like = (CreateTableLikeCommand) CaseClasses.with(
                        like, "properties", ScalaCollections.updated(like.properties(), key, own.get(key)));
            }
        }
        TableDescription stored = source.identifier().database().isEmpty()
                ? null
                : lookup.find(source.database(), source.identifier().table());
        return stored == null || !stored.isTable || stored.checks().isEmpty()
                ? like
                : (CreateTableLikeCommand) CaseClasses.with(
                        like, "properties", ConstraintStatements.withChecks(like.properties(), stored.checks()));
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
        return SparkInternals.isOnStack(SparkInternals.DESCRIBING, Thread.currentThread());
    }

    /** Names what asks for the files of a file table, or returns null. */
    static String layoutOf(CatalogTable table) {
        if (!table.tableType().name().equals("MANAGED")) {
            return "location";
        } else if (table.partitionColumnNames().nonEmpty()) {
            return "partitioning";
        } else if (table.bucketSpec().isDefined()) {
            return "bucketing";
        } else if (table.properties().contains(TableLayout.CLUSTERS)) {
            return "clustering";
        }
        return new TableOptions(table.storage().properties()).describesFiles() ? "options" : null;
    }

    /** Like `layoutOf`, but accepts the partitioning or clustering that a stored table with these columns can have. */
    static String unsupportedIn(CatalogTable table, StructType columns) {
        if (TableLayout.of(table).objection(columns) != null) {
            return layoutOf(table);
        }
        Map<String, String> properties = new TreeMap<>(JavaConverters.mapAsJavaMap(table.properties()));
        properties.remove(TableLayout.CLUSTERS);
        Object plain = CaseClasses.with(table, "partitionColumnNames", ScalaCollections.seq(new ArrayList<>()));
        return layoutOf((CatalogTable) CaseClasses.with(plain, "properties", ScalaCollections.scalaMap(properties)));
    }

    /** Whatever the session's settings are, only a named format changes the kind of an existing table. */
    static boolean staysStored(TableDescription existing, String format) {
        return existing != null
                && existing.isTable
                && (isUnnamed(format) || DefaultSource.NAME.equalsIgnoreCase(format));
    }

    private static boolean isUnnamed(String format) {
        return (Object) format == UNNAMED_FORMATS.get(format);
    }

    private static boolean checksFileTables(SQLConf settings) {
        return settings.getConfString("spark.sql.fileSource.insert.enforceNotNull", "false")
                .equalsIgnoreCase("true");
    }

    /** Whether no format is named, and nothing says that the schema's tables belong elsewhere. */
    private static boolean isDefault(NamedTables.Lookup lookup, SparkSession session, String format, String schema) {
        SessionState state = Plans.stateOf(session);
        SQLConf settings = state.conf();
        if (!(isUnnamed(format) && format.equals("parquet"))
                || settings.contains(FORMAT_SETTING)
                || settings.caseSensitiveAnalysis()
                || checksFileTables(settings)
                || !settings.getConfString("spark.sql.catalogImplementation").equals("in-memory")) {
            return false;
        }
        for (Object rule : ScalaCollections.list(state.experimentalMethods().extraOptimizations())) {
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
        CatalogTable table = (CatalogTable) CaseClasses.get(command, "table");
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
            throw Errors.rethrow(QueryCompilationErrors$.MODULE$.invalidNameForTableOrDatabaseError(name));
        }
        lookup.catalog.getDatabaseMetadata(schema);
    }

    /** Columns in the form in which the manifest has them. Throws Spark's error for a type that Parquet lacks. */
    static StructType stored(StructType columns) {
        StructType plain =
                CharVarcharUtils.replaceCharVarcharWithStringInSchema(columns).asNullable();
        for (StructField field : plain.fields()) {
            if (!new ParquetFileFormat().supportDataType(field.dataType())) {
                throw Errors.rethrow(
                        QueryCompilationErrors$.MODULE$.dataTypeUnsupportedByDataSourceError("Parquet", field));
            }
        }
        return plain;
    }

    void run() {
        NamedTables.Lookup lookup = this.target.lookup;
        String schema = schemaOf(lookup, this.table),
                name = this.table.identifier().table();
        Object kind = this.kind();
        boolean replaces = this.mode == SaveMode.Overwrite || REPLACE.equals(kind) || CREATE_OR_REPLACE.equals(kind);
        this.checkClauses();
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
            throw Errors.rethrow(QueryCompilationErrors$.MODULE$.tableAlreadyExistsError(
                    this.table.identifier().unquotedString()));
        }
        boolean converts = exists && this.existing() == null;
        if (converts
                ? !lookup.names.tableAccess().isSupported((schema + "." + name).toLowerCase(Locale.ROOT))
                        || lookup.names.requests.hasObject(lookup.asker(), this.target.name)
                : !exists && REPLACE.equals(kind)) {
            throw Errors.refuse(this.target.name
                    + (exists
                            ? " is not a table in the context's checkpoint, or also names a named object. Drop it first."
                            : " does not exist. Use CREATE OR REPLACE TABLE."));
        }
        WriteGuard.checkStoredTable(this.target.session);
        if (!exists && this.table.partitionColumnNames().nonEmpty()) {
            PartitionCommands.requireEmptyFolder(this.target, this.table.identifier());
        }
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

    /** A `saveAsTable` with a layout made a file table in earlier releases, so it must not fail for an existing table. */
    private void checkClauses() {
        TableOptions options = new TableOptions(this.table.storage().properties());
        Object withoutOptions = CaseClasses.with(this.table, "storage", CatalogStorageFormat.empty());
        StructType columns = this.rows == null ? this.table.schema() : this.rows.schema();
        String layout = unsupportedIn((CatalogTable) withoutOptions, columns);
        boolean overwrites = this.mode == SaveMode.Overwrite, exists = this.existing() != null;
        if (layout == null || !(overwrites && exists)) {
            TableLayout.of(this.table).check(columns);
        }
        if (layout != null
                && !(overwrites && exists && this.table.tableType().name().equals("MANAGED"))) {
            throw Errors.refuse("Stored tables allow no location or bucketing."
                    + " Remove that clause, or use CREATE TABLE with a format such as parquet.");
        }
        if (layout != null) {
            this.target.lookup.warn(
                    this.target.name + " stays a stored table, so " + layout + " does not apply to its files."
                            + " To replace it with a file table, name a format such as parquet.");
        }
        options.take(
                exists
                        ? ""
                        : TableOptions.REPLACE_WHERE + "|" + TableOptions.MERGE_SCHEMA + "|"
                                + TableOptions.OVERWRITE_SCHEMA);
        options.takeIfTrue(TableOptions.OVERWRITE_SCHEMA);
        boolean isPartitioned = !TableLayout.of(this.table).partitions.isEmpty();
        if (isPartitioned && !(overwrites && exists)) {
            this.overwriteMode = options.takeOverwriteMode();
        }
        options.refuseDynamic(
                this.target, exists && (isPartitioned || this.existing().hasPartitions()));
        options.finishWrite(this.target, true);
    }

    private void store(String schema, String ifExists) {
        boolean isDeclared = this.rows == null && !LIKE_VIEW.equals(this.kind());
        StructType given = this.rows == null ? this.table.schema() : this.columnsOfQuery(), columns = stored(given);
        this.rows = this.rows == null ? Plans.noRows(columns) : this.rows;
        Map<String, Object> description = TableDescription.of(this.table, columns);
        description.put(TableDescription.OVERWRITE_MODE, this.overwriteMode);
        description.remove(TableDescription.OVERWRITE_MODE, null);
        TableDescription.putConstraints(description, isDeclared ? given : columns);
        String declared = isDeclared
                ? (String) TableDescription.propertiesIn(description).remove(ConstraintStatements.PROPERTY)
                : null;
        List<Map<String, Object>> checks = new ArrayList<>();
        for (Map<String, Object> check :
                TableDescription.checksIn(TableDescription.parse(declared == null ? "{}" : declared))) {
            ConstraintChange.add(checks, check, columns);
        }
        TableDescription.putChecks(description, checks);
        // Writes that are running remain valid if the table is replaced with the same columns, constraints and
        // partitioning.
        NamedRelation old = NamedRelation.find(this.target.lookup, this.target.session, this.target.name);
        boolean isSame = old != null
                && old.description.isTable
                && old.description.checks().equals(checks)
                && old.description.layout().partitions.equals(TableLayout.of(this.table).partitions)
                && old.schema().equals(NotNull.declared(columns, TableDescription.notNullIn(description)));
        description.put(
                TableDescription.IDENTITY,
                isSame ? old.description.identity() : UUID.randomUUID().toString());
        this.with("columns", columns.json()).with("schema", schema).with("description", NamedTables.json(description));
        this.with("if_exists", ifExists);
        super.run();
        TableOptions.warnAboutProperties(this.target, ((Map<String, String>) description.get("properties")).keySet());
        boolean hadConstraints = old != null
                && !(old.description.notNull().isEmpty()
                        && old.description.checks().isEmpty());
        if (!isDeclared && hadConstraints && ifExists.equals("replace")) {
            this.target.lookup.warn(
                    this.target.name + " has the columns of the query now, without its NOT NULL and CHECK constraints."
                            + " To keep them, use INSERT OVERWRITE or insertInto.");
        }
    }

    private Object kind() {
        return SessionParts.orNull(((scala.collection.Map) this.table.properties()).get(MARKER));
    }

    private StructType columnsOfQuery() {
        StructType columns = new StructType();
        for (StructField field : this.rows.schema().fields()) {
            MetadataBuilder metadata = new MetadataBuilder().withMetadata(field.metadata());
            for (Object key : ScalaCollections.list(
                    org.apache.spark.sql.catalyst.util.package$.MODULE$.INTERNAL_METADATA_KEYS())) {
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
