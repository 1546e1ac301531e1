/*
 * What SQL knows by a name and keeps in the driver's memory only: lists it, writes it, and puts it back in another driver.
 * Of a session: settings, temporary views and functions, variables, the current database. Of a context: global views, and the
 * databases, tables and functions of its catalog.
 *
 * Compiled like JobCalls.java. SavedPlans, PlanWriter and PlanReader come from the parent loaders.
 */
package jobserver;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.net.URI;
import java.util.*;
import org.apache.commons.lang3.reflect.MethodUtils;
import org.apache.hadoop.fs.*;
import org.apache.spark.sql.catalyst.FunctionIdentifier;
import org.apache.spark.sql.catalyst.catalog.*;
import scala.Option;
import scala.Tuple2;

public final class Definitions {
    private static final String[] OF_SESSIONS = {"function", "table function", "variable", "view"};

    private final SavedPlans plans;
    private final String folder;
    private final Map atFirst;
    /** By [kind, name], as of the last `list`: the parts of each definition, and a number that changes with them. */
    private Map known = new HashMap();
    private Map serials = new HashMap();
    private long serial = 0;

    /** `folder`: null for the definitions of a session; for those of the context, the driver's folder, which goes with it. */
    public Definitions(Object session, Object updates, Object python, Object folder) throws Exception {
        this.plans = new SavedPlans(session, updates, python);
        this.folder = (String) folder;
        this.atFirst = folder == null ? this.ofSession() : new HashMap();
    }

    public PlanWriter writer() {
        return new PlanWriter(this.plans);
    }

    public PlanReader reader() {
        return new PlanReader(this.plans);
    }

    /** JSON: [kind, name, serial] of each definition, in the order in which they can be put back. */
    public synchronized String list() throws Exception {
        Map found = this.folder == null ? this.ofSession() : this.ofContext();
        Map numbers = new HashMap();
        List lines = new ArrayList();
        for (Iterator i = found.keySet().iterator(); i.hasNext();) {
            List key = (List) i.next();
            if (!found.get(key).equals(this.atFirst.get(key))) {
                boolean same = this.serials.containsKey(key) && found.get(key).equals(this.known.get(key));
                numbers.put(key, same ? this.serials.get(key) : (Object) Long.valueOf(++this.serial));
                lines.add(new Object[] {key.get(0), key.get(1), numbers.get(key)});
            }
        }
        this.known = found;
        this.serials = numbers;
        return new ObjectMapper().writeValueAsString(lines);
    }

    /** One definition of the last list, as `PlanWriter.write` tells it. */
    public synchronized String write(String kind, String name, long limit) throws Exception {
        List parts = (List) this.known.get(pair(kind, name));
        URI location = location(parts.get(0));
        if (location != null && ("" + location.getPath()).startsWith(this.folder + "/")) {
            return "{\"why\": \"it lies in the folder of the driver\", \"reads\": []}";
        }
        return this.writer().write(parts, limit);
    }

    /** Puts back what `write` has written. In the catalog, what has that name by now stays. */
    public void restore(String kind, String data) throws Exception {
        List parts = (List) this.reader().read(data);
        Object first = parts.get(0);
        if (kind.equals("setting") && parts.get(1) == null) {
            this.plans.state.conf().unsetConf((String) first);
        } else if (kind.equals("setting")) {
            this.plans.state.conf().setConfString((String) first, (String) parts.get(1));
        } else if (kind.equals("current database")) {
            this.plans.state.catalogManager().setCurrentCatalog((String) first);
            this.plans.state.catalogManager().setCurrentNamespace((String[]) ((List) parts.get(1)).toArray(new String[0]));
        } else if (kind.equals("database")) {
            this.catalog().createDatabase((CatalogDatabase) first, true);
        } else if (kind.equals("table")) {
            this.restoreTable((CatalogTable) first, parts.get(1));
        } else if (kind.equals("permanent function")) {
            this.catalog().createFunction((String) parts.get(1), (CatalogFunction) first);
        } else {
            synchronized (this.holder(kind)) {
                this.entries(kind).update(first, parts.get(1));
            }
        }
    }

    /** Lets new tables of the database `default` have their files in this folder. */
    public void moveDefault(String warehouse) {
        CatalogDatabase old = this.catalog().getDatabase("default");
        this.catalog().alterDatabase(old.copy(old.name(), old.description(), new Path(warehouse).toUri(), old.properties()));
    }

    /** Relative paths in the warehouse that belong to no table: Spark would refuse to make a table of their name. */
    public List strays(String warehouse) throws Exception {
        Set used = new HashSet();
        for (Iterator i = this.ofContext().values().iterator(); i.hasNext();) {
            Object first = ((List) i.next()).get(0);
            if (first instanceof CatalogTable && location(first) != null) {
                for (Path path = new Path(location(first)); path != null; path = path.getParent()) {
                    used.add(path.toUri().getPath());
                }
            }
        }
        return this.strays(new Path(warehouse), "", used);
    }

    public void move(String from, String to) throws IOException {
        FileSystem files = this.files(new Path(from));
        files.mkdirs(new Path(to).getParent());
        files.rename(new Path(from), new Path(to));
    }

    private List strays(Path from, String begin, Set used) throws IOException {
        List found = new ArrayList();
        FileSystem files = this.files(from);
        FileStatus[] all = files.exists(from) ? files.listStatus(from) : new FileStatus[0];
        for (int i = 0; i < all.length; i++) {
            Path path = all[i].getPath();
            if (path.getName().endsWith(".db")) {
                found.addAll(this.strays(path, begin + path.getName() + "/", used));
            } else if (!used.contains(path.toUri().getPath())) {
                found.add(begin + path.getName());
            }
        }
        return found;
    }

    private void restoreTable(CatalogTable table, Object partitions) throws Exception {
        if (table.tableType().name().equals("MANAGED")) {
            Path path = new Path(table.location());
            if (!this.files(path).exists(path)) {
                throw new IOException("its files are gone: it may have been dropped or renamed");
            }
        }
        // each type exists once in a JVM, and may be compared by identity
        Object type = SavedPlans.call(CatalogTableType$.MODULE$, table.tableType().name());
        org.apache.commons.lang3.reflect.FieldUtils.writeField((Object) table, "tableType", type, true);
        this.catalog().createTable(table, true);
        if (!SavedPlans.list(partitions).isEmpty()) {
            Object[] given = {table.database(), table.identifier().table(), partitions, Boolean.TRUE};
            MethodUtils.invokeMethod((Object) this.catalog(), "createPartitions", given);
        }
    }

    private Map ofSession() throws Exception {
        Map found = new LinkedHashMap();
        for (Iterator i = SavedPlans.list(this.plans.state.conf().getAllConfs()).iterator(); i.hasNext();) {
            Tuple2 setting = (Tuple2) i.next();
            found.put(pair("setting", setting._1()), pair(setting._1(), setting._2()));
        }
        for (Iterator i = (this.atFirst == null ? found : this.atFirst).keySet().iterator(); i.hasNext();) {
            List key = (List) i.next();
            if (key.get(0).equals("setting") && !found.containsKey(key)) { // it was unset, and the next session begins with it
                found.put(key, pair(key.get(1), null));
            }
        }
        for (int i = 0; i < OF_SESSIONS.length; i++) {
            this.addEntries(OF_SESSIONS[i], found);
        }
        try {
            String[] database = this.plans.state.catalogManager().currentNamespace();
            String catalog = this.plans.state.catalogManager().currentCatalog().name();
            found.put(pair("current database", String.join(".", database)), pair(catalog, Arrays.asList(database)));
        } catch (Exception undefined) {
            return found; // the default catalog is named, and a later statement will define it
        }
        return found;
    }

    private Map ofContext() throws Exception {
        Map found = new LinkedHashMap();
        boolean inMemory = this.plans.state.conf().getConfString("spark.sql.catalogImplementation").equals("in-memory");
        if (inMemory || new java.io.File(this.folder, "metastore_db").exists()) { // a metastore elsewhere outlives the driver
            synchronized (this.catalog()) {
                this.addCatalog(found);
            }
        }
        this.addEntries("global view", found);
        return found;
    }

    private void addCatalog(Map found) throws Exception {
        ExternalCatalog catalog = this.catalog();
        for (Iterator d = SavedPlans.list(catalog.listDatabases()).iterator(); d.hasNext();) {
            String database = (String) d.next();
            if (!database.equals("default")) {
                found.put(pair("database", database), pair(catalog.getDatabase(database), null));
            }
            for (Iterator i = SavedPlans.list(catalog.listTables(database)).iterator(); i.hasNext();) {
                String name = (String) i.next();
                CatalogTable table = catalog.getTable(database, name);
                Object partitions = ((scala.collection.Seq) table.partitionColumnNames()).isEmpty() // Hive refuses to list none
                    ? (Object) scala.collection.immutable.Nil$.MODULE$
                    : SavedPlans.call(catalog.listPartitions(database, name, Option.empty()), "toList");
                found.put(pair("table", database + "." + name), pair(table, partitions));
            }
            for (Iterator i = SavedPlans.list(catalog.listFunctions(database, "*")).iterator(); i.hasNext();) {
                String name = (String) i.next();
                Object function = catalog.getFunction(database, name);
                found.put(pair("permanent function", database + "." + name), pair(function, database));
            }
        }
    }

    private void addEntries(String kind, Map found) throws Exception {
        if (kind.equals("variable") && this.plans.session.version().startsWith("3.")) {
            return;
        }
        synchronized (this.holder(kind)) {
            for (Iterator i = SavedPlans.list(this.entries(kind)).iterator(); i.hasNext();) {
                Tuple2 entry = (Tuple2) i.next();
                Object name = entry._1() instanceof FunctionIdentifier ? (Object) ((FunctionIdentifier) entry._1()).funcName() : entry._1();
                List parts = pair(entry._1(), entry._2());
                // a temporary function may have the name of a built-in one
                if (this.atFirst == null || !parts.equals(this.atFirst.get(pair(kind, name)))) {
                    found.put(pair(kind, name), parts);
                }
            }
        }
    }

    /** The object of Spark that has the definitions of a kind in a map, and guards that with its own lock. */
    private Object holder(String kind) throws Exception {
        switch (kind) {
            case "view": return this.plans.state.catalog();
            case "global view": return this.plans.session.sharedState().globalTempViewManager();
            case "variable": return SavedPlans.call(this.plans.state.catalogManager(), "tempVariableManager");
            case "function": return this.plans.state.functionRegistry();
            default: return this.plans.state.tableFunctionRegistry();
        }
    }

    private scala.collection.mutable.HashMap entries(String kind) throws Exception {
        String field = kind.equals("view") ? "tempViews" : kind.equals("global view") ? "viewDefinitions"
            : kind.equals("variable") ? "variables" : "functionBuilders";
        return (scala.collection.mutable.HashMap) SavedPlans.get(this.holder(kind), field);
    }

    private ExternalCatalog catalog() {
        return this.plans.session.sharedState().externalCatalog().unwrapped();
    }

    private FileSystem files(Path path) throws IOException {
        return path.getFileSystem(this.plans.session.sparkContext().hadoopConfiguration());
    }

    private static URI location(Object definition) {
        if (definition instanceof CatalogTable && ((CatalogTable) definition).storage().locationUri().isDefined()) {
            return ((CatalogTable) definition).location();
        }
        return definition instanceof CatalogDatabase ? ((CatalogDatabase) definition).locationUri() : null;
    }

    private static List pair(Object first, Object second) {
        return Arrays.asList(new Object[] {first, second});
    }
}
