/*
 * The internals of Spark that this module uses by name, where no compiler would notice a renaming. `make check` looks up every
 * entry in the jars of each supported Spark release (scripts/spark_internals.py), so the arguments must be string literals.
 *
 * A class name that begins with a dot is relative to org.apache.spark. `a|b` lists the names in different releases. Prefer an
 * extension point of Spark to a new entry. Names that stay literals in their calls, such as the fields of case classes, are in
 * scripts/reflected-names.txt.
 */
package jobserver;

import java.lang.reflect.Field;

public final class SparkInternals {
    // Serialization and class loading for JVM jobs
    public static final Name ENV_CONF = field(".SparkEnv", "conf");
    public static final Name ENV_RPC = field(".SparkEnv", "rpcEnv");
    public static final Name ENV_SERIALIZER = field(".SparkEnv", "serializer");
    public static final Name ENV_CLOSURE_SERIALIZER = field(".SparkEnv", "closureSerializer");
    public static final Name ENV_SERIALIZER_MANAGER = field(".SparkEnv", "serializerManager");
    public static final Name ENV_EXECUTOR_BACKEND = field(".SparkEnv", "executorBackend");
    public static final Name DEFAULT_SERIALIZER = field(".serializer.SerializerManager", "defaultSerializer");
    public static final Name KRYO_SERIALIZER = field(".serializer.SerializerManager", "kryoSerializer");
    public static final Name RPC_SERIALIZER = field(".rpc.netty.NettyRpcEnv", "javaSerializerInstance");
    public static final Name RPC_DISPATCHER = field(".rpc.netty.NettyRpcEnv", "dispatcher");
    public static final Name RPC_ENDPOINTS = field(".rpc.netty.Dispatcher", "endpointRefs");
    public static final Name LOCAL_EXECUTOR = field(".scheduler.local.LocalEndpoint", "executor");
    public static final Name EXECUTOR_STATES = field(".executor.Executor", "isolatedSessionCache");
    public static final Name ARTIFACT_STATE = field(".JobArtifactSet$", "currentClientSessionState");
    public static final Name ARTIFACT_MANAGER =
            field(".sql.internal.SessionState", "artifactManager").since("4.0");
    public static final Name CODE_GENERATOR = type(".sql.catalyst.expressions.codegen.CodeGenerator$");
    public static final Name GENERATED_CODE = field(".sql.catalyst.expressions.codegen.CodeGenerator$", "cache");

    // The application
    public static final Name LOCAL_PROPERTIES = field(".SparkContext", "localProperties");
    public static final Name ENV_METRICS = field(".SparkEnv", "metricsSystem");
    public static final Name SHARED_HADOOP_CONF = field(".SparkContext", "_hadoopConfiguration");
    public static final Name LISTENER_QUEUES = field(".scheduler.LiveListenerBus", "queues");
    public static final Name PROXY_GATEWAY = field("py4j.reflection.PythonProxyHandler", "gateway");
    public static final Name TOKEN_UPDATE =
            type(".scheduler.cluster.CoarseGrainedClusterMessages$UpdateDelegationTokens");

    // The registration with a standalone master
    public static final Name STANDALONE_CLIENT = field(".scheduler.cluster.StandaloneSchedulerBackend", "client");
    public static final Name CLIENT_ENDPOINT = field(".deploy.client.StandaloneAppClient", "endpoint");
    public static final Name APPLICATION = field(".deploy.client.StandaloneAppClient", "appDescription");
    public static final Name EXECUTOR_ARGUMENTS = field(".deploy.Command", "arguments");
    public static final Name REGISTRATION = type(".deploy.DeployMessages$RegisterApplication");
    public static final Name UNREGISTRATION = type(".deploy.DeployMessages$UnregisterApplication");
    public static final Name MASTER_STATE_REQUEST = type(".deploy.DeployMessages$RequestMasterState$");
    public static final Name MASTER_STATUS = field(".deploy.DeployMessages$MasterStateResponse", "status");
    public static final Name MASTER_APPLICATIONS = field(".deploy.DeployMessages$MasterStateResponse", "activeApps");

    // Methods that Janino cannot call, or that are in different classes in different releases
    public static final Name BLOCK_MANAGER = method(".SparkEnv", "blockManager");
    public static final Name MEMORY_MANAGER = method(".SparkEnv", "memoryManager");
    public static final Name SQL = method(".sql.classic.SparkSession|.sql.SparkSession", "sql");
    public static final Name ACTIVATE = method(".sql.classic.SparkSession|.sql.SparkSession", "setActiveSession");
    public static final Name CLONE_SESSION = method(".sql.classic.SparkSession|.sql.SparkSession", "cloneSession");
    public static final Name FRAME_OF_RDD =
            method(".sql.classic.SparkSession|.sql.SparkSession", "internalCreateDataFrame");
    public static final Name FRAME_OF_PLAN = method(".sql.classic.Dataset|.sql.Dataset", "ofRows");
    public static final Name FIND_CACHE = method(".sql.execution.CacheManager", "lookupCachedData");
    public static final Name CACHE = method(".sql.execution.CacheManager", "cacheQuery");
    public static final Name UNCACHE = method(".sql.execution.CacheManager", "uncacheQuery");
    public static final Name HIVE_TEXT = method(".sql.execution.HiveResult", "toHiveString");
    public static final Name NEW_IDENTIFIER = method(".sql.connector.catalog.Identifier", "of");
    public static final Name ADD_COLUMN = method(".sql.connector.catalog.TableChange", "addColumn");
    public static final Name STREAM_PLAN = method(
            ".sql.execution.streaming.runtime.StreamExecution|.sql.execution.streaming.StreamExecution",
            "analyzedPlan");
    public static final Name ADD_HINT_RULE =
            method(".sql.SparkSessionExtensions", "injectHintResolutionRule").since("4.0");
    public static final Name EXECUTION_GROUP = method(".sql.execution.ui.SparkListenerSQLExecutionStart", "jobGroupId")
            .since("4.0");

    // Sessions
    public static final Name SESSION_STATE = field(".sql.classic.SparkSession|.sql.SparkSession", "sessionState");
    public static final Name PARENT_STATE = field(".sql.classic.SparkSession|.sql.SparkSession", "parentSessionState");
    public static final Name PARSER_BUILDERS = field(".sql.SparkSessionExtensions", "parserBuilders");
    public static final Name POST_HOC_RULES = field(".sql.catalyst.analysis.Analyzer", "postHocResolutionRules");
    public static final Name EXTRA_OPTIMIZATIONS = field(".sql.ExperimentalMethods", "extraOptimizations");
    public static final Name FUNCTIONS = field(".sql.catalyst.analysis.SimpleFunctionRegistry", "functionBuilders");
    public static final Name TABLE_FUNCTIONS =
            field(".sql.catalyst.analysis.SimpleTableFunctionRegistry", "functionBuilders");
    public static final Name VARIABLE_MANAGER = method(".sql.connector.catalog.CatalogManager", "tempVariableManager")
            .since("4.0");
    public static final Name VARIABLES =
            field(".sql.catalyst.catalog.TempVariableManager", "variables").since("4.0");
    public static final Name VARIABLE =
            type(".sql.catalyst.catalog.VariableDefinition").since("4.0");
    public static final Name STORED_PATH = method(".sql.connector.catalog.CatalogManager", "storedSessionPathEntries")
            .since("4.2");
    public static final Name SET_PATH =
            method(".sql.connector.catalog.CatalogManager", "setSessionPath").since("4.2");
    public static final Name CLEAR_PATH =
            method(".sql.connector.catalog.CatalogManager", "clearSessionPath").since("4.2");
    public static final Name PATH_SCHEMA =
            type(".sql.connector.catalog.CatalogManager$LiteralPathEntry").since("4.2");
    public static final Name PATH_CURRENT_SCHEMA =
            type(".sql.connector.catalog.CatalogManager$CurrentSchemaEntry$").since("4.2");

    // Catalogs and the cache
    public static final Name CATALOGS =
            field(".sql.connector.catalog.DefaultCatalogManager|.sql.connector.catalog.CatalogManager", "catalogs");
    public static final Name SESSION_CATALOG = field(
            ".sql.connector.catalog.DefaultCatalogManager|.sql.connector.catalog.CatalogManager",
            "defaultSessionCatalog");
    public static final Name FUNCTION_LOOKUP = field(".sql.catalyst.analysis.Analyzer", "LookupFunctions$module");
    public static final Name INLINE_FUNCTIONS =
            type(".sql.catalyst.optimizer.EliminateSQLFunctionNode$").since("4.0");
    public static final Name BUILT_IN_ANALYZER =
            type(".sql.catalyst.util.ResolveDefaultColumns$DefaultColumnAnalyzer$");
    public static final Name TEMP_VIEWS = field(".sql.catalyst.catalog.SessionCatalog", "tempViews");
    public static final Name SETTING_CONVERTER = field(".internal.config.ConfigEntry", "valueConverter");
    public static final Name RELATION_CACHE = field(".sql.catalyst.catalog.SessionCatalog", "tableRelationCache");
    public static final Name EXTERNAL_CATALOG = field(".sql.catalyst.catalog.SessionCatalog", "externalCatalog");
    public static final Name EXTERNAL_CATALOG_BUILDER =
            field(".sql.catalyst.catalog.SessionCatalog", "externalCatalogBuilder");
    public static final Name GLOBAL_VIEWS = field(".sql.catalyst.catalog.SessionCatalog", "globalTempViewManager");
    public static final Name GLOBAL_VIEWS_BUILDER =
            field(".sql.catalyst.catalog.SessionCatalog", "globalTempViewManagerBuilder");
    public static final Name SHARED_GLOBAL_VIEWS = field(".sql.internal.SharedState", "globalTempViewManager");
    public static final Name VIEW_DEFINITIONS = field(".sql.catalyst.catalog.GlobalTempViewManager", "viewDefinitions");
    public static final Name SAVE_COMMAND =
            type(".sql.execution.command.SaveAsV1TableCommand").since("4.1");
    public static final Name TABLE_TYPE = field(".sql.catalyst.catalog.CatalogTable", "tableType");
    public static final Name TABLE_COLLATION =
            field(".sql.catalyst.catalog.CatalogTable", "collation").since("4.0");
    public static final Name WRITER_OPTIONS =
            field(".sql.classic.DataFrameWriter|.sql.DataFrameWriter", "extraOptions");
    public static final Name STREAM_OPTIONS = field(
            ".sql.execution.streaming.runtime.MicroBatchExecution|.sql.execution.streaming.MicroBatchExecution",
            "extraOptions");
    public static final Name LISTED_FILES = field(".sql.execution.datasources.CatalogFileIndex", "fileStatusCache");
    public static final Name INDEX_HADOOP_CONF =
            field(".sql.execution.datasources.PartitioningAwareFileIndex", "hadoopConf");
    public static final Name CACHED_DATA = field(".sql.execution.CacheManager", "cachedData");
    public static final Name CACHE_LEVEL = field(".sql.execution.columnar.CachedRDDBuilder", "storageLevel");
    public static final Name READER_BATCH_ROWS =
            field(".sql.execution.datasources.v2.parquet.ParquetPartitionReaderFactory", "capacity");

    // Pausing a streaming query between two batches
    public static final Name STREAM_LOCK = field(
            ".sql.execution.streaming.runtime.StreamExecution|.sql.execution.streaming.StreamExecution",
            "awaitProgressLock");
    public static final Name PLANNED_OFFSETS = method(
            ".sql.execution.streaming.runtime.StreamExecution|.sql.execution.streaming.StreamExecution",
            "availableOffsets");
    public static final Name COMMITTED_OFFSETS = field(
            ".sql.execution.streaming.runtime.StreamExecution|.sql.execution.streaming.StreamExecution",
            "committedOffsets");

    // Saved plans and named RDDs
    public static final Name EXPRESSION_IDS = field(".sql.catalyst.expressions.NamedExpression$", "curId");
    public static final Name CTE_IDS = field(".sql.catalyst.plans.logical.CTERelationDef$", "curId");
    public static final Name DATASET_IDS = field(".sql.classic.Dataset$|.sql.Dataset$", "curId");
    public static final Name NODE_TAGS = field(".sql.catalyst.trees.TreeNode", "_tags|tags");
    public static final Name COMMAND_OUTPUT = field(".sql.catalyst.plans.logical.CommandResult", "output");
    public static final Name COMMAND_ROWS = field(".sql.catalyst.plans.logical.CommandResult", "rows");
    public static final Name ROOT_PATHS = field(".sql.execution.datasources.InMemoryFileIndex", "rootPaths");
    public static final Name INDEX_OPTIONS = field(".sql.execution.datasources.InMemoryFileIndex", "parameters");
    public static final Name RDD_CONTEXT = field(".rdd.RDD", "_sc");
    public static final Name RDD_ID = field(".rdd.RDD", "id");
    public static final Name RDD_PARENTS = field(".rdd.RDD", "deps");
    public static final Name RDD_DEPENDENCIES = field(".rdd.RDD", "dependencies_");
    public static final Name RDD_LEVEL = field(".rdd.RDD", "storageLevel");
    public static final Name RDD_SITE = field(".rdd.RDD", "creationSite");
    public static final Name RANGE_ASCENDING = field(".RangePartitioner", "ascending");
    public static final Name RANGE_ORDERING = field(".RangePartitioner", "ordering");
    public static final Name RANGE_BOUNDS = field(".RangePartitioner", "rangeBounds");

    /** Classes that a saved plan recreates with their constructor, each with the fields that are its arguments. */
    public static final Name[] CONSTRUCTED = {
        fields(
                ".sql.execution.datasources.HadoopFsRelation",
                "location partitionSchema dataSchema bucketSpec fileFormat options sparkSession"),
        fields(".sql.execution.datasources.CatalogFileIndex", "sparkSession table sizeInBytes"),
        fields(".sql.util.CaseInsensitiveStringMap", "original"),
        fields(".rdd.ParallelCollectionRDD", "_sc data numSlices locationPrefs evidence$2"),
        fields(".rdd.ShuffledRDD", "prev part evidence$1 evidence$2 evidence$3")
    };

    // The decisions that read a stack trace, because Spark has no synchronous extension point for them. Add no more.
    // A comment begins with the methods that read the trace, and names the tests that fail if a frame is not found.

    /**
     * FileTableReplacement.isEarlyDrop, ReplacedTables.isSaving: `saveAsTable`. Before Spark 4.1, it drops the old table first.
     * Tests on those releases: test_save_as_table_keeps_the_old_rows_until_its_query_has_succeeded,
     * test_a_replaced_external_table_stays_a_file_table.
     * Tests on all: test_a_retried_job_creates_its_table_again_without_losing_or_repeating_rows.
     */
    public static final Name[] SAVING = {
        method(".sql.classic.DataFrameWriter|.sql.DataFrameWriter", "saveAsTable")
                .exactly(),
        SAVE_COMMAND
    };

    /**
     * TableAccess.isWriting: a command that has not ended.
     * Tests: test_a_save_of_the_catalog_during_a_write_does_not_leave_its_files_without_checksums.
     */
    public static final Name[] COMMANDING = {method(".sql.execution.QueryExecution", "eagerlyExecuteCommands")};

    /**
     * TableFiles.forFileNames: who searches the optimized plan for file relations.
     * Tests: test_a_stored_table_names_its_input_files.
     */
    public static final Name[] LISTING_FILES = {method(".sql.classic.Dataset|.sql.Dataset", "inputFiles")};

    /**
     * NamedTables.isUncaching: the operations that free the cache of a view's plan.
     * Tests: test_dropping_a_view_of_a_named_dataframe_keeps_its_cache.
     */
    public static final Name[] UNCACHING = {
        method(".sql.classic.Catalog|.sql.internal.CatalogImpl", "uncacheTable"),
        method(".sql.classic.Catalog|.sql.internal.CatalogImpl", "dropTempView"),
        method(".sql.classic.Catalog|.sql.internal.CatalogImpl", "dropGlobalTempView"),
        method(".sql.catalyst.catalog.SessionCatalog", "dropTempView"),
        method(".sql.catalyst.catalog.SessionCatalog", "dropGlobalTempView"),
        method(".sql.execution.CacheManager", "uncacheTableOrView").since("4.0"),
        method(".sql.execution.command.CommandUtils$", "uncacheTableOrView"),
        method(".sql.execution.command.DropTempViewCommand", "run"),
        method(".sql.execution.command.DropTableCommand", "run")
    };

    /**
     * TableCreation.isDescribing: how `spark.catalog` looks up a table. In Spark 3.5, no analysis marks these lookups.
     * Tests on that release: test_a_retried_job_creates_its_table_again_without_losing_or_repeating_rows.
     */
    public static final Name[] DESCRIBING = {
        method(".sql.classic.Catalog|.sql.internal.CatalogImpl", "tableExists"),
        method(".sql.classic.Catalog|.sql.internal.CatalogImpl", "getTable"),
        method(".sql.classic.Catalog|.sql.internal.CatalogImpl", "listColumns"),
        method(".sql.classic.Catalog|.sql.internal.CatalogImpl", "listTables")
    };

    /** PatchedContext.getAsBoolean: the methods that stop Spark. Tests: test_a_job_cannot_stop_spark. */
    public static final Name STOPPING = method(".SparkContext", "stop");

    /**
     * Who stops Spark after a fatal error, when the cluster ends it, or when the JVM exits.
     * Tests: test_the_scheduler_can_stop_spark.
     */
    public static final Name[] MAY_STOP = {type(".scheduler.*"), type(".deploy.*"), type(".util.*")};

    /**
     * AcceleratedExec.isCollected: the frames between an action and the plan that it executes.
     * Tests: test_arrow_batches_are_accelerated_and_rows_for_a_cache_are_not.
     */
    public static final Name[] EXECUTING = {type(".sql.execution.SparkPlan"), type(".util.*"), type(".rdd.*")};

    /**
     * The actions that collect through an RDD.
     * Tests: test_spark_connect_queries_are_accelerated, test_arrow_batches_are_accelerated_and_rows_for_a_cache_are_not.
     */
    public static final Name CONNECT_RESULT =
            type(".sql.connect.execution.SparkConnectPlanExecution").since("4.0");

    public static final Name ARROW_RESULT = method(".sql.classic.Dataset|.sql.Dataset", "toArrowBatchRdd");

    /**
     * Accelerator.translate: who plans a query whose rows will be cached.
     * Tests: test_arrow_batches_are_accelerated_and_rows_for_a_cache_are_not.
     */
    public static final Name[] CACHING = {type(".sql.execution.CacheManager")};

    /**
     * Lakes.isConnectorsOwn: the connectors that plan queries of their own.
     * Tests: test_the_input_of_repeated_writes_is_not_loaded.
     */
    public static final Name[] CONNECTORS = {type(".sql.delta.*"), type("org.apache.iceberg.*")};

    /**
     * ScalaSession.cancel: the code of a statement, as opposed to the compiler.
     * Tests: test_a_cancelled_statement_ends_and_keeps_the_variables.
     */
    public static final Name[] SCALA_STATEMENT = {type("$line*")};

    /**
     * ScopeHooks.get, ScopeHooks.isPooled: a thread of a pool. `get` needs no name, because it looks for a class loader.
     * Tests: test_killing_a_job_leaves_the_spark_jobs_of_another_in_the_same_thread_pool.
     */
    public static final Name[] POOLED = {method("java.util.concurrent.*", "runWorker")};

    /**
     * JobPlaces.threads: a thread that serves a Python process. That method has its own copy of the name.
     * Tests: test_a_call_of_the_jvm_ends_with_the_process_of_its_job.
     */
    public static final Name SERVING_PYTHON = type("py4j.*");

    /**
     * Relocation.isReadingUri: a URI that is being deserialized.
     * Tests: test_a_copy_in_a_folder_with_a_space_has_its_tables.
     */
    public static final Name[] READING_URI = {type("java.net.URI")};

    /** Whether the stack of a thread has a frame of one of these classes or methods. */
    public static boolean isOnStack(Name[] names, Thread thread) {
        for (StackTraceElement frame : thread.getStackTrace()) {
            if (matchesAny(names, frame)) {
                return true;
            }
        }
        return false;
    }

    /** Whether a stack frame belongs to one of these classes or methods. */
    public static boolean matchesAny(Name[] names, StackTraceElement frame) {
        for (Name name : names) {
            if (name.matches(frame)) {
                return true;
            }
        }
        return false;
    }

    private static Name type(String classes) {
        return new Name(classes, "");
    }

    private static Name field(String classes, String names) {
        return new Name(classes, names);
    }

    private static Name fields(String classes, String names) {
        return new Name(classes, names);
    }

    private static Name method(String classes, String name) {
        return new Name(classes, name);
    }

    /** A class, a prefix of classes (`*`), or a member of a class. Accessing a missing field throws IllegalStateException. */
    public static final class Name {
        public final String member;
        private final String[] classes;
        private volatile Field cached;
        private boolean isExact;

        Name(String classes, String member) {
            this.classes =
                    classes.replaceAll("(^|\\|)\\.", "$1org.apache.spark.").split("\\|");
            this.member = member;
        }

        /** Tells the check that earlier releases do not have this name. */
        Name since(String release) {
            return this;
        }

        /** Makes `matches` require the whole name of the method. */
        Name exactly() {
            this.isExact = true;
            return this;
        }

        /** Calls the public method that accepts these arguments. It may be static. */
        public Object call(Object target, Object[] arguments) throws ReflectiveOperationException {
            return Reflection.call(target, this.member, arguments);
        }

        public Object call(Object target) throws ReflectiveOperationException {
            return Reflection.call(target, this.member);
        }

        public Object get(Object target) {
            return Reflection.read(this.field(target), target);
        }

        public void set(Object target, Object value) {
            Reflection.write(this.field(target), target, value);
        }

        public Field field(Object target) {
            Field field = this.cached;
            if (field != null && field.getDeclaringClass() == target.getClass()) {
                return field;
            }
            for (String name : this.member.split("\\|")) {
                field = Reflection.find(target, name);
                if (field != null) {
                    this.cached = field;
                    return field;
                }
            }
            throw new IllegalStateException("this Spark version is not supported: "
                    + target.getClass().getName() + " has no field " + this.member);
        }

        /** Loads the class of an entry that has one class name. */
        public Class<?> load() throws ClassNotFoundException {
            return Class.forName(this.classes[0]);
        }

        public boolean hasClass(String name) {
            for (String own : this.classes) {
                if (own.endsWith("*") ? name.startsWith(own.substring(0, own.length() - 1)) : name.equals(own)) {
                    return true;
                }
            }
            return false;
        }

        /** Whether a stack frame is in this class or package, and in a method whose name begins with that of the entry. */
        public boolean matches(StackTraceElement frame) {
            String method = frame.getMethodName();
            return this.hasClass(frame.getClassName())
                    && (this.isExact ? method.equals(this.member) : method.startsWith(this.member));
        }
    }
}
