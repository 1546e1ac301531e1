/*
 * Lists the stored tables and the named DataFrames in the catalog of every session. A named DataFrame is listed as the views
 * `default.NAME` and `global_temp.NAME`. Nothing is written to the catalog below, which a metastore may share. The driver is asked
 * once in each analysis that looks for a name (catalog/names.py), so nothing here can be outdated. Queries find both kinds
 * through StoredCatalog.java.
 *
 * Compiled by Janino: no lambdas, no generics.
 */
package jobserver;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.lang.ref.WeakReference;
import java.util.*;
import java.util.concurrent.*;
import org.apache.spark.SparkContext;
import org.apache.spark.sql.SaveMode;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.SparkSessionExtensions;
import org.apache.spark.sql.catalyst.QueryPlanningTracker;
import org.apache.spark.sql.catalyst.TableIdentifier;
import org.apache.spark.sql.catalyst.analysis.AnalysisContext;
import org.apache.spark.sql.catalyst.analysis.UnresolvedRelation;
import org.apache.spark.sql.catalyst.catalog.*;
import org.apache.spark.sql.catalyst.expressions.Literal;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.catalyst.rules.Rule;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.catalyst.trees.TreeNodeTag;
import org.apache.spark.sql.catalyst.util.StringUtils;
import org.apache.spark.sql.connector.catalog.CatalogManager;
import org.apache.spark.sql.connector.catalog.Identifier;
import org.apache.spark.sql.connector.catalog.TableCatalog;
import org.apache.spark.sql.internal.SessionState;
import org.apache.spark.sql.types.DataType;
import org.apache.spark.sql.types.StructType;
import org.apache.xbean.asm9.ClassWriter;
import org.apache.xbean.asm9.MethodVisitor;
import org.apache.xbean.asm9.Opcodes;
import scala.Function0;
import scala.Option;
import scala.collection.JavaConverters;
import scala.collection.immutable.Seq;

public final class NamedTables {
    static final String CATALOG = "spark_catalog", SCHEMA = "default";
    /** With this prefix, a name means the named DataFrame, whatever else has its name. */
    static final String HIDDEN = "named:";
    /** The property that marks `global_temp.NAME` as a named DataFrame. Spark does not show properties with this prefix. */
    static final String GLOBAL_NAME = "view.namedDataFrame";
    static final ObjectMapper JSON = new ObjectMapper();

    final String global;
    /** By name: whether the catalog below has a table of a named DataFrame's name. A metastore is too slow to ask each time. */
    final Map taken = new ConcurrentHashMap();
    /** By name: the plan that a named DataFrame had when a job created a global view of the same name. */
    final Map covered = new ConcurrentHashMap();
    /** Null before `install`. */
    SparkContext context;
    /** False in a standby. */
    volatile boolean isActive;
    /** The context setting `stored-partitions`. */
    volatile boolean storesLayouts;
    private TableAccess tableAccess;
    final CatalogRequests requests = new CatalogRequests();
    private final SqlDefinitions definitions = new SqlDefinitions(this.requests);
    private final Map attached = new ConcurrentHashMap();
    private final ThreadLocal analysis = new ThreadLocal();
    private final ThreadLocal announced = new ThreadLocal();

    /** `global`: the name of the schema of global views. */
    public NamedTables(String global) {
        this.global = global;
    }

    /** Shows the names to all sessions that have these extensions. Call it before the first query. */
    public void install(SparkContext context, SparkSessionExtensions extensions) throws Exception {
        this.context = context;
        final NamedTables names = this;
        extensions.injectResolutionRule(new scala.runtime.AbstractFunction1() {
            public Object apply(Object session) {
                SessionState state = (SessionState) ((SparkSession) session).sessionState();
                return new ResolveNamed(names.lookupOf(state.catalog()), state);
            }
        });
        NamedWrites.install(this, extensions);
        TableCommands.install(this, extensions);
        WriteTargets.install(this, extensions);
        RestoredStreams.install(extensions);
        InformationSchema.install(extensions);
        RelativeWrites.install(this, extensions);
        DerivedStatements.install(this, extensions);
        this.tableAccess = new TableAccess(this, extensions);
    }

    public void activate(boolean storesLayouts) {
        this.storesLayouts = storesLayouts;
        this.isActive = true;
    }

    /** Call it if tables have appeared that no session has created. A replica, for example, lacked those of the context. */
    public void forgetTables() {
        this.taken.clear();
    }

    public SqlDefinitions definitions() {
        return this.definitions;
    }

    public TableAccess tableAccess() {
        return this.tableAccess;
    }

    /** Makes a session a client's: its global views become named DataFrames. `key` stands for the session in questions. */
    public synchronized void attach(Object session, SessionCatalog catalog, String key) {
        for (Iterator all = this.attached.values().iterator(); all.hasNext();) {
            if (((WeakReference) all.next()).get() == null) {
                all.remove();
            }
        }
        this.lookupOf(catalog).key = key;
        Globals globals = (Globals) catalog.globalTempViewManager();
        globals.session = session;
        this.attached.put(key, new WeakReference(globals));
    }

    /** The global views of a client's session if it has made or dropped some; else null. */
    public Globals changed(String key) {
        WeakReference known = (WeakReference) this.attached.get(key);
        Globals globals = known == null ? null : (Globals) known.get();
        return globals == null || globals.changes.isEmpty() ? null : globals;
    }

    public CatalogRequests requests() {
        return this.requests;
    }

    /** Wraps the parts of a session's catalog, once. Those that do not exist yet stay lazy: they may start a metastore. */
    Lookup lookupOf(SessionCatalog catalog) {
        synchronized (catalog) {
            Object views = catalog.tempViews();
            if (LocalViews.TYPE.isInstance(views)) {
                return (Lookup) Reflection.get(views, "lookup");
            }
            Lookup lookup = new Lookup(this, catalog);
            SparkInternals.TEMP_VIEWS.set(catalog, LocalViews.copy(catalog.tempViews(), lookup));
            wrap(catalog, SparkInternals.EXTERNAL_CATALOG, SparkInternals.EXTERNAL_CATALOG_BUILDER, lookup);
            wrap(catalog, SparkInternals.GLOBAL_VIEWS, SparkInternals.GLOBAL_VIEWS_BUILDER, lookup);
            return lookup;
        }
    }

    private static void wrap(SessionCatalog catalog, SparkInternals.Name part, SparkInternals.Name builder, Lookup lookup) {
        if (part.get(catalog) == null) {
            builder.set(catalog, new LazyPart(lookup, (Function0) builder.get(catalog)));
        } else {
            part.set(catalog, lookup.wrapped(part.get(catalog)));
        }
    }

    /** The responses that the calling thread has got in its current analysis, so that this reads one version of a name. */
    Map responses() {
        Option tracker = QueryPlanningTracker.get();
        References.Cache last = (References.Cache) this.analysis.get();
        if (tracker.isEmpty()) {
            return new HashMap();
        }
        if (last == null || last.get() != tracker.get()) {
            last = new References.Cache(tracker.get());
            this.analysis.set(last);
        }
        return last.entries;
    }

    /** Whether the calling thread has not yet announced that this job uses the catalog below. */
    boolean isUnannounced(String asker) {
        boolean first = !asker.equals(this.announced.get());
        this.announced.set(asker);
        return first;
    }

    /**
     * Spark frees the cache of a plan when a view of it is dropped, replaced or uncached. If an optional view has the plan of a
     * named DataFrame, which all jobs share, those operations get a view with another plan. All others get the view itself.
     */
    static Option keepingCache(Option found) {
        Option plan = found.isEmpty() ? found : ((TemporaryViewRelation) found.get()).plan();
        if (plan.isEmpty() || ((LogicalPlan) plan.get()).getTagValue(new TreeNodeTag("jobserver.named")).isEmpty() || !isUncaching()) {
            return found;
        }
        return unfreeable(((TemporaryViewRelation) found.get()).tableMeta(), (LogicalPlan) plan.get());
    }

    private static boolean isUncaching() {
        for (StackTraceElement frame : Thread.currentThread().getStackTrace()) {
            if (SparkInternals.matchesAny(SparkInternals.UNCACHING, frame)) {
                return true;
            }
        }
        return false;
    }

    static Option unfreeable(CatalogTable view, LogicalPlan plan) {
        return Option.apply(new TemporaryViewRelation(view, Option.apply(new Filter(Literal.TrueLiteral(), plan))));
    }

    /** Whether the session's default catalog or schema is not the one that has the named DataFrames. */
    static boolean startsElsewhere(SessionState state) {
        String catalog = state.conf().getConfString("spark.sql.defaultCatalog", CATALOG);
        return !catalog.equalsIgnoreCase(CATALOG) || !state.conf().defaultDatabase().equals(SCHEMA);
    }

    public static String json(Object value) {
        return JSON.valueToTree(value).toString();
    }

    static String[] strings(String json) {
        try {
            return (String[]) JSON.readValue(json, String[].class);
        } catch (java.io.IOException error) {
            throw new IllegalStateException(error);
        }
    }

    /** The driver could not respond. `kind`: the class of its Python exception (pyspark_compat/catalog_errors.py). */
    public static final class Unavailable extends IllegalStateException {
        private final String kind;

        Unavailable(String kind, String message) {
            super(message);
            this.kind = kind;
        }

        public String kind() {
            return this.kind;
        }
    }

    /** The named DataFrames as one session sees them. */
    static final class Lookup extends scala.runtime.AbstractFunction3 {
        final NamedTables names;
        final SessionCatalog catalog;
        /** Of a client's session; null in those of jobs. */
        volatile String key;
        /** Unless it is null, all DataFrames seem empty, so no lookup waits. Those in the map get its JSON schemas. */
        volatile Map assumed;
        /** Unless it is null, it collects the views and SQL functions that the session reads, by their keys. */
        volatile Map used;

        Lookup(NamedTables names, SessionCatalog catalog) {
            this.names = names;
            this.catalog = catalog;
        }

        /** See LocalViews. If a table of `default` has a DataFrame's name, that counts as a temporary view: both stay readable. */
        public Object apply(Object method, Object key, Object own) {
            String name = (String) key;
            boolean shadows = ((Option) own).isEmpty() && this.shadows(name);
            if (shadows && method.equals("remove")) {
                throw this.refusal(name);
            }
            if (shadows && this.key == null && this.names.requests.isUpdating(this.asker(), name)) {
                throw new UnsupportedOperationException(name + " is both a table and the named DataFrame that is being updated: "
                    + "write default." + name + " for the table, or " + this.names.global + "." + name + " for the DataFrame");
            }
            return shadows ? Option.apply(new TemporaryViewRelation(this.view(null, name), Option.empty())) : NamedTables.keepingCache((Option) own);
        }

        Object wrapped(Object part) {
            if (part instanceof ExternalCatalog) {
                return new Tables(this, (ExternalCatalog) part);
            }
            return new Globals(this, (GlobalTempViewManager) part);
        }

        Tables tables() {
            return (Tables) this.catalog.externalCatalog();
        }

        boolean shadows(String name) {
            return this.catalog.getCurrentDatabase().equals(NamedTables.SCHEMA) && this.exists(name) && this.tables().isTaken(name);
        }

        /** Whether there is such a DataFrame that is not a table. */
        boolean exists(String name) {
            TableDescription found = this.describe(name);
            return found != null && !found.isTable;
        }

        /** Like `version`, but null for a table. */
        LogicalPlan plan(String name) {
            return this.exists(name) ? this.version(name) : null;
        }

        /** The plan of the DataFrame or table with this object name, or null. It is restored if necessary. */
        LogicalPlan version(String name) {
            return (LogicalPlan) this.found(name, true);
        }

        /** Like `version`, but nothing is restored. */
        StructType columns(String name) {
            Object found = this.found(name, false);
            return found instanceof String ? ((StructType) DataType.fromJson((String) found)).asNullable()
                : found == null ? null : ((LogicalPlan) found).schema();
        }

        /** Null if there is no DataFrame or table with this object name. */
        TableDescription describe(String name) {
            Map responses = this.names.responses();
            List key = Collections.singletonList(name);
            if (!responses.containsKey(key)) {
                String entry = this.names.requests.getEntry(this.asker(), name, false);
                responses.put(key, entry == null ? null : new TableDescription(name.toLowerCase(Locale.ROOT), entry));
            }
            return (TableDescription) responses.get(key);
        }

        /** Null unless this qualified name means a DataFrame or a stored table. */
        TableDescription find(String schema, String name) {
            TableDescription found = this.describe(TableDescription.keyOf(schema, name));
            boolean matches = found != null && found.schema.equalsIgnoreCase(schema);
            return matches && (found.isTable || !this.tables().isTaken(found.name)) ? found : null;
        }

        /** What the catalog shows. With `asTable`, a DataFrame is shown as a table, too. */
        CatalogTable entry(TableDescription found, boolean asTable) {
            String entry = this.names.requests.getEntry(this.asker(), found.key, found.isTable);
            CatalogTable view = this.view(found.schema, found.key);
            if (entry == null || view == null) {
                throw Errors.rethrow(new org.apache.spark.sql.catalyst.analysis.NoSuchTableException(found.schema, found.name));
            }
            return found.isTable || asTable ? new TableDescription(found.key, entry).asTable(view.schema())
                : found.addTo((CatalogTable) CaseClasses.with(view, "identifier", found.identifier()));
        }

        /** A view whose text reads the DataFrame; null if there is none. Nothing is restored. */
        CatalogTable view(String schema, String name) {
            StructType columns = this.columns(name);
            if (columns == null) {
                return null;
            }
            String[] properties = {
                "jobserver.named", "true",
                "view.catalogAndNamespace.numParts", "2",
                "view.catalogAndNamespace.part.0", NamedTables.CATALOG,
                "view.catalogAndNamespace.part.1", NamedTables.SCHEMA
            };
            String text = "TABLE `" + NamedTables.HIDDEN + name.replace("`", "``") + "`";
            return SqlSessionState.view(schema, name, columns, text, properties);
        }

        /** The given names, and those of a schema's named DataFrames that match the pattern. `tables` adds its stored tables. */
        Seq withNamed(scala.collection.Seq others, String schema, String pattern, boolean tables) {
            Set all = new TreeSet((Collection) JavaConverters.seqAsJavaList(others));
            String[] named = this.names.requests.listNames(this.asker(), schema, tables);
            all.addAll(JavaConverters.seqAsJavaList(StringUtils.filterPattern(ScalaCollections.seq(Arrays.asList(named)), pattern)));
            if (TableCreation.isDescribing()) {
                for (String name : named) {
                    if (TableCreation.leftOver(this, TableDescription.keyOf(schema, name)) != null) {
                        all.remove(name);
                    }
                }
            }
            return ScalaCollections.seq(all);
        }

        /** Has the driver save the catalog when the calling job ends. */
        void announceUse() {
            if (this.key == null && (this.names.isUnannounced(this.asker()) || this.asker().startsWith("job null,null,"))) {
                this.names.requests.useCatalog(this.asker());
            }
        }

        /** The same, before something is created. Returns Spark's warehouse and its replacement, or null. */
        String[] announceCreation() {
            return this.names.context == null ? null : this.names.requests.beforeCreate(this.asker());
        }

        /** A streaming job does not end, so the driver saves its tables and partitions at once. */
        void announceCreated() {
            if (this.key == null) {
                this.names.requests.afterCreate(this.asker());
            }
        }

        /** Adds a warning to the calling job or statement. */
        void warn(String text) {
            this.names.requests.warn(this.asker(), text);
        }

        UnsupportedOperationException refusal(String name) {
            String how = this.key == null
                ? "update the named object, or remove it with DROP TABLE"
                : "replace or drop the view " + this.names.global + "." + name;
            return new UnsupportedOperationException(
                name + " is a named DataFrame that the whole context shares: to change it for all, " + how);
        }

        /** The plan. Without `needsPlan` that is so only if the DataFrame is in memory; otherwise it is its schema as JSON. */
        private Object found(String name, boolean needsPlan) {
            if (this.assumed != null) {
                String schema = (String) this.assumed.getOrDefault(name, this.names.requests.getSchema(this.asker(), name));
                return schema == null ? null : Plans.noRows(((StructType) DataType.fromJson(schema)).asNullable());
            }
            Map responses = this.names.responses();
            Object known = responses.get(name);
            if (!responses.containsKey(name) || known instanceof String && needsPlan) {
                CatalogRequests requests = this.names.requests;
                known = needsPlan ? (Object) requests.getPlan(this.asker(), name) : requests.getColumns(this.asker(), name);
                responses.put(name, known);
            }
            return known;
        }

        /** The client's key; or the properties of the calling thread that may name a job's group, which the job can change. */
        String asker() {
            return this.key != null ? this.key : this.jobAsker();
        }

        String jobAsker() {
            SparkContext context = this.names.context;
            return "job " + context.getLocalProperty("jobserver.job") + "," + context.getLocalProperty("spark.job.tags") + ","
                + context.getLocalProperty("spark.jobGroup.id") + "," + context.getLocalProperty("jobserver.scope");
        }
    }

    static final class LazyPart extends scala.runtime.AbstractFunction0 {
        private final Lookup lookup;
        private final Function0 builder;

        LazyPart(Lookup lookup, Function0 builder) {
            this.lookup = lookup;
            this.builder = builder;
        }

        public Object apply() {
            return this.lookup.wrapped(this.builder.apply());
        }
    }

    /** Applies Qualify where it is needed. */
    static final class ResolveNamed extends Rule {
        private final Lookup lookup;
        private final SessionState state;

        ResolveNamed(Lookup lookup, SessionState state) {
            this.lookup = lookup;
            this.state = state;
        }

        public TreeNode apply(TreeNode plan) {
            boolean all = NamedTables.startsElsewhere(this.state);
            if (!all && ((scala.collection.Seq) AnalysisContext.get().referredTempViewNames()).isEmpty()) {
                return plan;
            }
            return ((LogicalPlan) plan).resolveOperatorsUp(new Qualify(this.lookup, this.state.catalogManager(), all));
        }
    }

    /**
     * Looks in `spark_catalog.default` for an unqualified name that means nothing else. `all`: for every name, because sessions
     * start elsewhere. Otherwise only in views that an earlier release has saved, where named DataFrames were temporary views.
     */
    static final class Qualify extends scala.runtime.AbstractPartialFunction {
        private final Lookup lookup;
        private final CatalogManager catalogs;
        private final boolean all;

        Qualify(Lookup lookup, CatalogManager catalogs, boolean all) {
            this.all = all;
            this.lookup = lookup;
            this.catalogs = catalogs;
        }

        public boolean isDefinedAt(Object plan) {
            if (!(plan instanceof UnresolvedRelation) || ((UnresolvedRelation) plan).multipartIdentifier().length() != 1) {
                return false;
            }
            String name = (String) ((UnresolvedRelation) plan).multipartIdentifier().apply(0);
            if (!this.all && !((scala.collection.Seq) AnalysisContext.get().referredTempViewNames())
                    .contains(ScalaCollections.seq(Collections.singleton(name.toLowerCase(Locale.ROOT))))) {
                return false;
            }
            Object current = this.catalogs.currentCatalog();
            return this.lookup.exists(name) && this.lookup.catalog.getRawTempView(name).isEmpty()
                && !(current instanceof TableCatalog
                    && ((TableCatalog) current).tableExists(SessionParts.identifier(this.catalogs.currentNamespace(), name)));
        }

        public Object applyOrElse(Object plan, scala.Function1 otherwise) {
            if (!this.isDefinedAt(plan)) {
                return otherwise.apply(plan);
            }
            UnresolvedRelation read = (UnresolvedRelation) plan;
            Object[] parts = {NamedTables.CATALOG, NamedTables.SCHEMA, read.multipartIdentifier().apply(0)};
            return new UnresolvedRelation(ScalaCollections.seq(Arrays.asList(parts)), read.options(), read.isStreaming());
        }
    }

    /**
     * Defines a subclass of the map of a session's temporary views, whose `get` and `remove` pass their result through the
     * session's Lookup. Janino cannot compile a subclass of Scala's HashMap.
     */
    static final class LocalViews extends ClassLoader {
        static final Class TYPE = new LocalViews().defined();

        LocalViews() {
            super(SessionCatalog.class.getClassLoader());
        }

        static Object copy(scala.collection.mutable.HashMap views, Lookup lookup) {
            Object copy;
            try {
                copy = TYPE.getConstructors()[0].newInstance(new Object[0]);
            } catch (ReflectiveOperationException error) {
                throw new IllegalStateException(error);
            }
            Reflection.set(copy, "lookup", lookup);
            for (scala.collection.Iterator all = ((scala.collection.Iterable) views).iterator(); all.hasNext();) {
                scala.Tuple2 view = (scala.Tuple2) all.next();
                ((scala.collection.mutable.HashMap) copy).update(view._1(), view._2());
            }
            return copy;
        }

        private Class defined() {
            String name = "jobserver/TemporaryViews", parent = "scala/collection/mutable/HashMap", object = "Ljava/lang/Object;";
            ClassWriter type = new ClassWriter(ClassWriter.COMPUTE_MAXS);
            type.visit(Opcodes.V1_8, Opcodes.ACC_PUBLIC, name, null, parent, null);
            type.visitField(Opcodes.ACC_PUBLIC, "lookup", "Lscala/Function3;", null, null);
            MethodVisitor code = type.visitMethod(Opcodes.ACC_PUBLIC, "<init>", "()V", null, null);
            code.visitVarInsn(Opcodes.ALOAD, 0);
            code.visitMethodInsn(Opcodes.INVOKESPECIAL, parent, "<init>", "()V", false);
            code.visitInsn(Opcodes.RETURN);
            code.visitMaxs(0, 0);
            for (String method : new String[] {"get", "remove"}) { // return lookup.apply(method, key, super.method(key))
                code = type.visitMethod(Opcodes.ACC_PUBLIC, method, "(" + object + ")Lscala/Option;", null, null);
                code.visitVarInsn(Opcodes.ALOAD, 0);
                code.visitFieldInsn(Opcodes.GETFIELD, name, "lookup", "Lscala/Function3;");
                code.visitLdcInsn(method);
                code.visitVarInsn(Opcodes.ALOAD, 1);
                code.visitVarInsn(Opcodes.ALOAD, 0);
                code.visitVarInsn(Opcodes.ALOAD, 1);
                code.visitMethodInsn(Opcodes.INVOKESPECIAL, parent, method, "(" + object + ")Lscala/Option;", false);
                code.visitMethodInsn(Opcodes.INVOKEINTERFACE, "scala/Function3", "apply", "(" + object + object + object + ")" + object, true);
                code.visitTypeInsn(Opcodes.CHECKCAST, "scala/Option");
                code.visitInsn(Opcodes.ARETURN);
                code.visitMaxs(0, 0);
            }
            byte[] bytes = type.toByteArray();
            return this.defineClass(null, bytes, 0, bytes.length);
        }
    }

    /** A session's tables. Every change of the catalog below begins with one of the calls that are announced here. */
    public static final class Tables extends ExternalCatalogWithListener {
        private final Lookup lookup;

        Tables(Lookup lookup, ExternalCatalog below) {
            super(below);
            this.lookup = lookup;
        }

        /** Hive's parts of Spark cast this to their own catalog. */
        public ExternalCatalog unwrapped() {
            ExternalCatalog below = super.unwrapped();
            return below instanceof ExternalCatalogWithListener ? ((ExternalCatalogWithListener) below).unwrapped() : below;
        }

        /** Queries on named DataFrames do not depend on a metastore. */
        public boolean databaseExists(String schema) {
            if (NamedTables.SCHEMA.equals(schema) || this.replicated(SqlDefinitions.SCHEMA, NamedTables.SCHEMA, schema) != null) {
                return true;
            }
            this.lookup.announceUse();
            return super.databaseExists(schema);
        }

        /** Spark takes the location of a new table from here. */
        public CatalogDatabase getDatabase(String schema) {
            this.lookup.announceCreation();
            return super.getDatabase(schema);
        }

        public void createDatabase(CatalogDatabase schema, boolean ifNotExists) {
            String[] warehouses = this.lookup.announceCreation();
            org.apache.hadoop.fs.Path place = new org.apache.hadoop.fs.Path(schema.locationUri());
            if (warehouses != null && new org.apache.hadoop.fs.Path(warehouses[0]).equals(place.getParent())) {
                java.net.URI lasting = new org.apache.hadoop.fs.Path(warehouses[1], place.getName()).toUri();
                schema = schema.copy(schema.name(), schema.description(), lasting, schema.properties());
            }
            super.createDatabase(schema, ifNotExists);
        }

        public void dropDatabase(String schema, boolean ifExists, boolean cascade) {
            this.lookup.announceUse();
            List left = new ArrayList(Arrays.asList(this.lookup.names.requests.listNames(this.lookup.asker(), schema, true)));
            if (!left.isEmpty() && !cascade) {
                throw Errors.rethrow(org.apache.spark.sql.errors.QueryCompilationErrors$.MODULE$.cannotDropNonemptyDatabaseError(schema));
            }
            for (Object name : left) {
                this.dropTable(schema, (String) name, true, false);
            }
            super.dropDatabase(schema, ifExists, cascade);
        }

        public boolean functionExists(String schema, String name) {
            boolean exists = this.replicated(SqlDefinitions.FUNCTION, schema, name) != null || super.functionExists(schema, name);
            if (exists) {
                this.lookup.announceUse();
            }
            return exists;
        }

        public CatalogFunction getFunction(String schema, String name) {
            return (CatalogFunction) this.definition(SqlDefinitions.FUNCTION, schema, name);
        }

        private Object definition(String kind, String schema, String name) {
            Object entry = this.replicated(kind, schema, name);
            if (entry == null) {
                entry = kind.equals(SqlDefinitions.VIEW) ? (Object) super.getTable(schema, name) : super.getFunction(schema, name);
            }
            Object found = this.lookup.used == null ? null : SqlDefinitions.of(entry);
            if (found != null) {
                this.lookup.used.putIfAbsent(kind + TableDescription.keyOf(schema, name), found);
            }
            return entry;
        }

        private Object replicated(String kind, String schema, String name) {
            return this.lookup.names.definitions().replicated(this.lookup, kind, schema, name);
        }

        public void createFunction(String schema, CatalogFunction function) {
            this.lookup.announceCreation();
            super.createFunction(schema, function);
        }

        public boolean tableExists(String schema, String name) {
            TableDescription found = this.named(schema, name);
            if (found != null) {
                return !TableCreation.isHidden(this.lookup, found);
            }
            return this.replicated(SqlDefinitions.VIEW, schema, name) != null || super.tableExists(schema, name);
        }

        public CatalogTable getTable(String schema, String name) {
            TableDescription found = this.named(schema, name);
            return found == null ? (CatalogTable) this.definition(SqlDefinitions.VIEW, schema, name) : this.lookup.entry(found, false);
        }

        public Seq listTables(String schema) {
            return this.listTables(schema, "*");
        }

        public Seq listTables(String schema, String pattern) {
            return this.listed(schema, super.listTables(schema, pattern), pattern, true);
        }

        public Seq listViews(String schema, String pattern) {
            return this.listed(schema, super.listViews(schema, pattern), pattern, false);
        }

        public void createTable(CatalogTable table, boolean ifNotExists) {
            if (DefaultSource.NAME.equalsIgnoreCase((String) SessionParts.orNull(table.provider()))) { // CREATE TABLE LIKE
                if (TableCreation.unsupportedIn(table, table.schema()) == null) {
                    SaveMode mode = ifNotExists ? SaveMode.Ignore : SaveMode.ErrorIfExists;
                    new TableCreation(this.lookup, SparkSession.active(), table, mode, null).run();
                    return;
                }
                table = (CatalogTable) CaseClasses.with(table, "provider", Option.apply("parquet"));
            }
            if (!this.isNamed(table.database(), table.identifier().table())) {
                this.lookup.announceCreation();
                super.createTable(table, ifNotExists);
                this.lookup.names.taken.remove(table.identifier().table());
                this.lookup.announceCreated();
            } else if (!ifNotExists) {
                throw this.lookup.refusal(table.identifier().table());
            }
        }

        public Seq listPartitionNames(String schema, String name, Option spec) {
            TableDescription found = this.named(schema, name);
            return ScalaCollections.seq(found == null ? ScalaCollections.list(super.listPartitionNames(schema, name, spec))
                : PartitionCatalog.names(this.lookup, found, spec));
        }

        public CatalogTablePartition getPartition(String schema, String name, scala.collection.immutable.Map spec) {
            TableDescription found = this.named(schema, name);
            return found == null ? super.getPartition(schema, name, spec) : PartitionCatalog.describe(this.lookup, found, spec);
        }

        /** With Scala 2.12, the in-memory catalog returns a lazy view, which can skip partitions while others are dropped. */
        public Seq listPartitions(String schema, String name, Option spec) {
            if (!super.tableExists(schema, name) && this.isNamed(schema, name)) { // ANALYZE TABLE would measure their folders
                return ScalaCollections.seq(Collections.EMPTY_LIST);
            }
            synchronized (this.unwrapped()) {
                return ScalaCollections.seq(ScalaCollections.list(super.listPartitions(schema, name, spec)));
            }
        }

        /** The signature of Scala 2.12, which alone needs the copy that `listPartitions` makes. */
        public scala.collection.Seq listPartitionsByFilter(String schema, String name, scala.collection.Seq filters, String zone) {
            Seq all = ScalaCollections.seq(ScalaCollections.list(filters));
            if (!(this.unwrapped() instanceof org.apache.spark.sql.catalyst.catalog.InMemoryCatalog)) {
                return super.listPartitionsByFilter(schema, name, all, zone);
            }
            return org.apache.spark.sql.catalyst.catalog.ExternalCatalogUtils.prunePartitionsByFilter(
                    super.getTable(schema, name), this.listPartitions(schema, name, Option.empty()), all, zone);
        }

        /** The signature of Scala 2.12. */
        public void createPartitions(String schema, String name, scala.collection.Seq partitions, boolean ifNotExists) {
            this.createPartitions(schema, name, ScalaCollections.seq(JavaConverters.seqAsJavaList(partitions)), ifNotExists);
        }

        public void createPartitions(String schema, String name, Seq partitions, boolean ifNotExists) {
            super.createPartitions(schema, name, partitions, ifNotExists);
            this.lookup.announceCreated();
        }

        /** The signature of Scala 2.12. */
        public void dropPartitions(String schema, String name, scala.collection.Seq specs, boolean ifExists, boolean purge, boolean retainData) {
            this.dropPartitions(schema, name, ScalaCollections.seq(JavaConverters.seqAsJavaList(specs)), ifExists, purge, retainData);
        }

        /** Spark sets `retainData` only for partitions whose files it believes to be gone. */
        public void dropPartitions(String schema, String name, Seq specs, boolean ifExists, boolean purge, boolean retainData) {
            FileTable table = retainData ? this.lookup.names.tableAccess().fileTable(Option.apply(super.getTable(schema, name))) : null;
            if (table == null) {
                super.dropPartitions(schema, name, specs, ifExists, purge, retainData);
            } else {
                table.dropEmptyPartitions(ScalaCollections.list(specs));
            }
        }

        public void dropTable(String schema, String name, boolean ifExists, boolean purge) {
            TableDescription found = this.named(schema, name);
            if (found != null && found.isTable) {
                if (!FileTableReplacement.isEarlyDrop()) { // for `saveAsTable`, TableCreation replaces it in one step
                    NamedRelation.require(this.lookup, SparkSession.active(), found.key).drop(purge).run();
                }
                return;
            }
            this.refuseNamed(schema, name);
            if (FileTableReplacement.isEarlyDrop() && this.unwrapped() instanceof org.apache.spark.sql.catalyst.catalog.InMemoryCatalog
                    && this.lookup.names.tableAccess().fileTable(Option.apply(super.getTable(schema, name))) != null) {
                return;
            }
            super.dropTable(schema, name, ifExists, purge);
            this.lookup.names.taken.remove(name);
        }

        public void renameTable(String schema, String name, String newName) {
            this.refuseNamed(schema, name);
            this.refuseNamed(schema, newName);
            if (this.lookup.names.tableAccess().fileTables() != null) {
                this.lookup.names.tableAccess().fileTables().settle(schema + "." + name);
            }
            List partitions = RenamedPartitions.of(this.unwrapped(), schema, name, newName);
            super.renameTable(schema, name, newName);
            if (!partitions.isEmpty()) {
                super.alterPartitions(schema, newName, ScalaCollections.seq(partitions));
            }
            this.lookup.names.taken.remove(name);
            this.lookup.names.taken.remove(newName);
        }

        public void alterTable(CatalogTable table) {
            this.refuseNamed(table.database(), table.identifier().table());
            super.alterTable(table);
        }

        public void alterTableStats(String schema, String name, Option statistics) {
            TableDescription found = this.named(schema, name);
            if (found == null) {
                super.alterTableStats(schema, name, statistics);
                return;
            }
            Object stored = statistics.isEmpty() ? null : found.statistics((CatalogStatistics) statistics.get());
            NamedRelation table = NamedRelation.require(this.lookup, SparkSession.active(), found.key);
            new TableAlteration(table, Collections.EMPTY_LIST, Collections.singletonMap("statistics", stored)).run();
        }

        /** Drops the file table that a stored table has replaced. It is still there if the driver died in between. */
        void dropHidden(TableDescription stored) {
            if (stored != null && stored.isTable && super.databaseExists(stored.schema) && super.tableExists(stored.schema, stored.name)) {
                this.lookup.announceUse();
                super.dropTable(stored.schema, stored.name, true, false);
                this.lookup.names.taken.remove(stored.name);
            }
        }

        boolean isTaken(String name) {
            Boolean taken = (Boolean) this.lookup.names.taken.get(name);
            if (taken == null) {
                taken = Boolean.valueOf(super.tableExists(NamedTables.SCHEMA, name));
                this.lookup.names.taken.put(name, taken);
            }
            return taken.booleanValue();
        }

        private boolean isNamed(String schema, String name) {
            return this.named(schema, name) != null;
        }

        private TableDescription named(String schema, String name) {
            TableDescription found = this.lookup.find(schema, name);
            if (found == null) {
                this.lookup.announceUse();
            }
            return found;
        }

        private Seq listed(String schema, scala.collection.Seq below, String pattern, boolean tables) {
            this.lookup.announceUse();
            return this.lookup.withNamed(below, schema, pattern, tables);
        }

        private void refuseNamed(String schema, String name) {
            if (this.isNamed(schema, name)) {
                throw this.lookup.refusal(name);
            }
        }
    }

    /**
     * A session's global views. What a client makes or drops waits in `changes` until the driver has done so with the named data.
     * A job's are ordinary ones. One with the name of a named DataFrame covers that until its next update.
     */
    public static final class Globals extends GlobalTempViewManager {
        final Map changes = new ConcurrentHashMap();
        volatile Object session;
        private final Lookup lookup;
        private final GlobalTempViewManager below;

        Globals(Lookup lookup, GlobalTempViewManager below) {
            super(lookup.names.global);
            this.lookup = lookup;
            this.below = below;
        }

        public Object session() {
            return this.session;
        }

        /** By name: an Option of the new view. */
        public Map changes() {
            return this.changes;
        }

        public Option get(String name) {
            Option changed = (Option) this.changes.get(name);
            if (changed != null) {
                return changed;
            }
            LogicalPlan plan = this.lookup.plan(name);
            if (plan == null || this.covers(name, plan)) {
                return NamedTables.keepingCache(this.below.get(name));
            }
            String[] properties = {"view.storingAnalyzedPlan", "true", NamedTables.GLOBAL_NAME, "true"};
            CatalogTable view = SqlSessionState.view(this.lookup.names.global, name, plan.schema(), null, properties);
            return NamedTables.unfreeable(view, plan);
        }

        public void create(String name, TemporaryViewRelation view, boolean replace) {
            if (this.lookup.key == null) {
                this.lookup.announceCreation();
                LogicalPlan plan = this.lookup.plan(name);
                this.below.create(name, view, replace || plan != null && !this.covers(name, plan));
                if (plan != null) {
                    this.lookup.names.covered.put(name, new WeakReference(plan));
                }
                return;
            }
            if (!replace && this.exists(name)) {
                super.create(name, view, true);
                super.create(name, view, false); // throws Spark's own error, which Java code cannot: it is a checked one
            }
            this.changes.put(name, Option.apply(view));
        }

        public boolean update(String name, TemporaryViewRelation view) {
            if (this.lookup.key == null) {
                this.refuseNamed(name);
                return this.below.update(name, view);
            }
            boolean exists = this.exists(name);
            if (exists) {
                this.changes.put(name, Option.apply(view));
            }
            return exists;
        }

        public boolean remove(String name) {
            if (this.lookup.key == null) {
                this.refuseNamed(name);
                this.lookup.names.covered.remove(name);
                return this.below.remove(name);
            }
            boolean exists = this.exists(name);
            if (exists) {
                this.below.remove(name);
                this.changes.put(name, Option.empty());
            }
            return exists;
        }

        public boolean rename(String name, String newName) {
            if (this.lookup.key != null) {
                throw new UnsupportedOperationException("global views cannot be renamed: create " + newName + ", then drop " + name);
            }
            if (this.lookup.exists(newName)) {
                throw this.lookup.refusal(newName);
            }
            this.refuseNamed(name);
            this.lookup.names.covered.remove(name);
            return this.below.rename(name, newName);
        }

        public Seq listViewNames(String pattern) {
            return this.lookup.withNamed(this.below.listViewNames(pattern), NamedTables.SCHEMA, pattern, false);
        }

        /** Whether the global view `name` is the named DataFrame of that name, which must exist. */
        boolean meansNamed(String name) {
            return !this.changes.containsKey(name) && !this.covers(name, this.lookup.plan(name));
        }

        private boolean covers(String name, LogicalPlan plan) {
            WeakReference covered = (WeakReference) this.lookup.names.covered.get(name);
            return covered != null && covered.get() == plan;
        }

        private void refuseNamed(String name) {
            if (this.lookup.exists(name) && this.below.get(name).isEmpty()) {
                throw this.lookup.refusal(name);
            }
            this.lookup.announceUse();
        }

        private boolean exists(String name) {
            return this.lookup.exists(name) || this.below.get(name).isDefined();
        }
    }
}
