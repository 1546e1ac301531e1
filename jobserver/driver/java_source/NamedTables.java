/*
 * Lays the named DataFrames over the catalog of a client's session, as `global_temp.NAME` and as a view `default.NAME` of that.
 * Nothing is written to the catalog below, which other sessions or a metastore share. The driver is asked whenever Spark looks
 * for a name (endpoints/names.py), so nothing here can be outdated. Compiled by the compiler that comes with Spark, which knows
 * no lambdas and no generics.
 */
package jobserver;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.lang.ref.WeakReference;
import java.lang.reflect.Constructor;
import java.lang.reflect.Field;
import java.util.*;
import java.util.concurrent.*;
import org.apache.spark.sql.catalyst.TableIdentifier;
import org.apache.spark.sql.catalyst.catalog.*;
import org.apache.spark.sql.catalyst.expressions.Literal;
import org.apache.spark.sql.catalyst.plans.logical.Filter;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.util.StringUtils;
import org.apache.spark.sql.types.DataType;
import org.apache.spark.sql.types.StructType;
import scala.Option;
import scala.collection.JavaConverters;
import scala.collection.immutable.Seq;

public final class NamedTables {
    static final String SCHEMA = "default";
    static final String JOB_KEY = "job ";
    static final ObjectMapper JSON = new ObjectMapper();
    /** Places among the parameters of CatalogTable's constructor, whose number differs between releases. */
    static final int PROPERTIES = 11, VIEW_TEXT = 13;

    final String global;
    private final BlockingQueue questions = new LinkedBlockingQueue();
    private final Map waiting = new ConcurrentHashMap();
    private final Map attached = new ConcurrentHashMap();
    private final ThreadLocal analyzed = new ThreadLocal();

    /** `global`: the name of the schema of global views. */
    public NamedTables(String global) {
        this.global = global;
    }

    /** Shows the names to a session with this catalog. `key` stands for the session in questions. */
    public synchronized void attach(Object session, SessionCatalog catalog, String key) throws Exception {
        if (catalog.externalCatalog() instanceof Tables && ((Tables) catalog.externalCatalog()).key != null) {
            return;
        }
        for (Iterator all = this.attached.values().iterator(); all.hasNext();) {
            if (((WeakReference) all.next()).get() == null) {
                all.remove();
            }
        }
        Globals globals = new Globals(this, key, session, catalog.globalTempViewManager());
        replace(catalog, "externalCatalog", new Tables(this, key, catalog.externalCatalog()));
        replace(catalog, "globalTempViewManager", globals);
        this.attached.put(key, new WeakReference(globals));
    }

    /**
     * Shows the names to the threads of JVM jobs that use this session. Their job group stands for the session in questions.
     * Global views that they create stay ordinary ones.
     */
    public synchronized void attachForJobs(SessionCatalog catalog) throws Exception {
        replace(catalog, "externalCatalog", this.tablesForJobs(catalog.externalCatalog()));
        replace(catalog, "globalTempViewManager", this.globalsForJobs(catalog.globalTempViewManager()));
    }

    /** The two parts of that, for the state that all later sessions share. Other threads see what is below. */
    public ExternalCatalog tablesForJobs(ExternalCatalog below) {
        return below instanceof Tables ? below : new Tables(this, null, below);
    }

    public GlobalTempViewManager globalsForJobs(GlobalTempViewManager below) {
        return below instanceof Globals ? below : new Globals(this, null, null, below);
    }

    /** The global views of a session if it has made or dropped some; else null. */
    public Globals changed(String key) {
        WeakReference known = (WeakReference) this.attached.get(key);
        Globals globals = known == null ? null : (Globals) known.get();
        return globals == null || globals.changes.isEmpty() ? null : globals;
    }

    /** Waits for a question: JSON of its id, the session's key, what is asked, and of which name. */
    public String question() throws InterruptedException {
        return (String) this.questions.take();
    }

    public void answer(String id, Object value, String error) {
        CompletableFuture answer = (CompletableFuture) this.waiting.remove(id);
        answer.complete(new Object[] {value, error});
    }

    Object ask(String key, String what, String name) {
        if (key != null) {
            return this.askDriver(key, what, name);
        }
        org.apache.spark.SparkContext context = org.apache.spark.SparkContext.getOrCreate();
        if (context.getLocalProperty("jobserver.scope") == null) {
            return what.equals("names") ? "[]" : null;
        }
        String job = JOB_KEY + context.getLocalProperty("jobserver.job");
        if (!what.equals("plan")) {
            return this.askDriver(job, what, name);
        }
        // one analysis reads one version of a name, and the next analysis the newest
        Object analysis = org.apache.spark.sql.catalyst.analysis.AnalysisContext.get().relationCache();
        Object[] last = (Object[]) this.analyzed.get();
        if (last == null || ((WeakReference) last[0]).get() != analysis || !last[2].equals(job)) {
            last = new Object[] {new WeakReference(analysis), new HashMap(), job};
            this.analyzed.set(last);
        }
        Map plans = (Map) last[1];
        if (plans.get(name) == null) {
            plans.put(name, this.askDriver(job, what, name));
        }
        return plans.get(name);
    }

    private Object askDriver(String key, String what, String name) {
        String id = UUID.randomUUID().toString();
        CompletableFuture answer = new CompletableFuture();
        this.waiting.put(id, answer);
        this.questions.add(json(new String[] {id, key, what, name}));
        Object[] told;
        try {
            told = (Object[]) answer.get();
        } catch (Exception interrupted) {
            Thread.currentThread().interrupt();
            throw new IllegalStateException("interrupted while waiting for named DataFrame " + name, interrupted);
        }
        if (told[1] != null) {
            throw new IllegalStateException((String) told[1]);
        }
        return told[0];
    }

    /** The given names, and those of all named DataFrames that match the pattern. */
    Seq withNamed(scala.collection.Seq others, String key, String pattern) {
        Set all = new TreeSet((Collection) JavaConverters.seqAsJavaList(others));
        String[] named = (String[]) JSON.convertValue(parsed((String) this.ask(key, "names", "")), String[].class);
        all.addAll(JavaConverters.seqAsJavaList(StringUtils.filterPattern(seq(Arrays.asList(named)), pattern)));
        return seq(all);
    }

    /** `properties`: keys and values in turns. */
    public static CatalogTable view(String schema, String name, StructType columns, String text, String[] properties) {
        try {
            Constructor constructor = CatalogTable.class.getConstructors()[0];
            Object[] given = new Object[constructor.getParameterCount()];
            given[0] = new TableIdentifier(name, Option.apply(schema));
            given[1] = CatalogTableType.VIEW();
            given[2] = CatalogStorageFormat.empty();
            given[3] = columns;
            for (int i = 4; i < given.length; i++) {
                given[i] = CatalogTable.class.getMethod("apply$default$" + (i + 1), new Class[0]).invoke(null, new Object[0]);
            }
            for (int i = 0; i < properties.length; i += 2) {
                given[PROPERTIES] = ((scala.collection.immutable.Map) given[PROPERTIES]).updated(properties[i], properties[i + 1]);
            }
            given[VIEW_TEXT] = Option.apply(text);
            return (CatalogTable) constructor.newInstance(given);
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException("named DataFrames cannot be shown as tables with this release of Spark", error);
        }
    }

    static Seq seq(Collection all) {
        return JavaConverters.asScalaIterator(all.iterator()).toList();
    }

    public static String json(Object value) {
        return JSON.valueToTree(value).toString();
    }

    private static Object parsed(String text) {
        try {
            return JSON.readTree(text);
        } catch (java.io.IOException error) {
            throw new IllegalStateException(error);
        }
    }

    private static void replace(SessionCatalog catalog, String name, Object value) throws Exception {
        Field field = SessionCatalog.class.getDeclaredField(name);
        field.setAccessible(true);
        field.set(catalog, value);
    }

    /** A session's tables. A named DataFrame hides a table of the same name, as it does in jobs. */
    public static final class Tables extends ExternalCatalogWithListener {
        private final NamedTables names;
        final String key;

        Tables(NamedTables names, String key, ExternalCatalog below) {
            super(below);
            this.names = names;
            this.key = key;
        }

        /** Hive's parts of Spark cast this to their own catalog. */
        public ExternalCatalog unwrapped() {
            ExternalCatalog below = super.unwrapped();
            return below instanceof ExternalCatalogWithListener ? ((ExternalCatalogWithListener) below).unwrapped() : below;
        }

        public boolean tableExists(String schema, String name) {
            return this.columns(schema, name) != null || super.tableExists(schema, name);
        }

        public CatalogTable getTable(String schema, String name) {
            String columns = this.columns(schema, name);
            if (columns == null) {
                return super.getTable(schema, name);
            }
            String text = "SELECT * FROM " + this.names.global + ".`" + name.replace("`", "``") + "`";
            String[] properties = {
                "view.referredTempViewNames", NamedTables.json(new String[][] {{this.names.global, name}}),
                "view.catalogAndNamespace.numParts", "2",
                "view.catalogAndNamespace.part.0", "spark_catalog",
                "view.catalogAndNamespace.part.1", schema
            };
            // nullable, as rows are once they have been written and read again
            return NamedTables.view(schema, name, ((StructType) DataType.fromJson(columns)).asNullable(), text, properties);
        }

        public Seq listTables(String schema) {
            return this.listTables(schema, "*");
        }

        public Seq listTables(String schema, String pattern) {
            return this.listed(schema, super.listTables(schema, pattern), pattern);
        }

        public Seq listViews(String schema, String pattern) {
            return this.listed(schema, super.listViews(schema, pattern), pattern);
        }

        public void dropTable(String schema, String name, boolean ifExists, boolean purge) {
            this.refuseNamed(schema, name);
            super.dropTable(schema, name, ifExists, purge);
        }

        public void renameTable(String schema, String name, String newName) {
            this.refuseNamed(schema, name);
            this.refuseNamed(schema, newName);
            super.renameTable(schema, name, newName);
        }

        public void alterTable(CatalogTable table) {
            this.refuseNamed(table.database(), table.identifier().table());
            super.alterTable(table);
        }

        private Seq listed(String schema, scala.collection.Seq below, String pattern) {
            if (NamedTables.SCHEMA.equals(schema)) {
                return this.names.withNamed(below, this.key, pattern);
            }
            return NamedTables.seq(JavaConverters.seqAsJavaList(below));
        }

        private String columns(String schema, String name) {
            return NamedTables.SCHEMA.equals(schema) ? (String) this.names.ask(this.key, "columns", name) : null;
        }

        private void refuseNamed(String schema, String name) {
            if (this.columns(schema, name) != null) {
                throw new UnsupportedOperationException(name + " is a named DataFrame that the whole context shares: "
                    + "to change it for all, replace or drop the view " + this.names.global + "." + name);
            }
        }
    }

    /** A session's global views. What it makes or drops waits in `changes` until the driver has done so with the named data. */
    public static final class Globals extends GlobalTempViewManager {
        final Map changes = new ConcurrentHashMap();
        private final NamedTables names;
        private final String key;
        private final Object session;
        private final GlobalTempViewManager below;

        Globals(NamedTables names, String key, Object session, GlobalTempViewManager below) {
            super(names.global);
            this.names = names;
            this.key = key;
            this.session = session;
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
            LogicalPlan plan = (LogicalPlan) this.names.ask(this.key, "plan", name);
            if (plan == null) {
                return this.below.get(name);
            }
            String[] properties = {"view.storingAnalyzedPlan", "true"};
            CatalogTable view = NamedTables.view(this.names.global, name, plan.schema(), null, properties);
            // Spark frees the cache of a plan when a view of it is dropped. This other plan reads that cache, and cannot free it.
            return Option.apply(new TemporaryViewRelation(view, Option.apply(new Filter(Literal.TrueLiteral(), plan))));
        }

        public void create(String name, TemporaryViewRelation view, boolean replace) {
            if (this.key == null && this.names.ask(null, "columns", name) == null) {
                this.below.create(name, view, replace);
                return;
            }
            this.refuseInJobs(name);
            if (!replace && this.exists(name)) {
                super.create(name, view, true);
                super.create(name, view, false); // throws Spark's own error, which Java code cannot: it is a checked one
            }
            this.changes.put(name, Option.apply(view));
        }

        public boolean update(String name, TemporaryViewRelation view) {
            if (this.key == null) {
                this.refuseInJobs(name);
                return this.below.update(name, view);
            }
            boolean exists = this.exists(name);
            if (exists) {
                this.changes.put(name, Option.apply(view));
            }
            return exists;
        }

        public boolean remove(String name) {
            if (this.key == null) {
                this.refuseInJobs(name);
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
            if (this.key == null) {
                this.refuseInJobs(name);
                this.refuseInJobs(newName);
                return this.below.rename(name, newName);
            }
            throw new UnsupportedOperationException("global views cannot be renamed: create " + newName + ", then drop " + name);
        }

        public Seq listViewNames(String pattern) {
            return this.names.withNamed(this.below.listViewNames(pattern), this.key, pattern);
        }

        private void refuseInJobs(String name) {
            if (this.key == null && this.names.ask(null, "columns", name) != null) {
                throw new UnsupportedOperationException(name + " is a named DataFrame that the whole context shares: "
                    + "change it with namedObjects.update or namedObjects.destroy, or give the view another name");
            }
        }

        private boolean exists(String name) {
            return this.names.ask(this.key, "columns", name) != null || this.below.get(name).isDefined();
        }
    }
}
