/*
 * Writes what a notebook holds in the JVM, so that another driver can read it: DataFrames, columns, RDDs, views, tables, models.
 * A DataFrame is written as its analyzed plan. No data is read and no Spark job runs.
 *
 * This is Java's serialization, with a StandIn for all that belongs to one application. Nodes of plans are made again by their
 * constructors, because their fields cache hash codes that are wrong in another JVM.
 *
 * Compiled like JobCalls.java. Fields and methods are found by name where Spark 3.5 and 4 differ.
 */
package jobserver;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.*;
import java.lang.reflect.*;
import java.util.*;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.commons.lang3.ClassUtils;
import org.apache.commons.lang3.exception.ExceptionUtils;
import org.apache.commons.lang3.reflect.*;
import org.apache.hadoop.fs.Path;
import org.apache.spark.SparkContext;
import org.apache.spark.api.java.JavaSparkContext;
import org.apache.spark.api.python.SimplePythonFunction;
import org.apache.spark.broadcast.Broadcast;
import org.apache.spark.rdd.RDD;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.catalyst.catalog.SessionCatalog;
import org.apache.spark.sql.catalyst.expressions.NamedExpression$;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.connector.catalog.Table;
import org.apache.spark.sql.execution.datasources.*;
import org.apache.spark.sql.internal.SessionState;
import org.apache.spark.sql.sources.BaseRelation;
import org.apache.spark.storage.StorageLevel;
import org.apache.spark.util.*;
import org.objenesis.ObjenesisStd;
import scala.Option;
import scala.Product;

public final class SavedPlans {
    /** Bytes of stack for writing and reading: a loop over withColumn makes plans that are hundreds of nodes deep. */
    private static final long STACK = 256L << 20;
    /** Plain values that are not serializable. */
    static final List COPIED = Arrays.asList(
        "Column ColumnName WindowSpec RelationalGroupedDataset ExpressionInfo IdentifierImpl".split(" "));
    /** RDDs that need nothing of their application but a new id. */
    static final List PLAIN_RDDS = Arrays.asList("MapPartitionsRDD PythonRDD PairwiseRDD HadoopRDD EmptyRDD UnionRDD".split(" "));
    /** Classes that are made again by their constructors: the fields that these take. */
    static final Map MADE = new HashMap();

    static {
        MADE.put("HadoopFsRelation", "location partitionSchema dataSchema bucketSpec fileFormat options sparkSession");
        MADE.put("CatalogFileIndex", "sparkSession table sizeInBytes");
        MADE.put("ParallelCollectionRDD", "_sc data numSlices locationPrefs evidence$2");
        MADE.put("CaseInsensitiveStringMap", "original");
        MADE.put("ShuffledRDD", "prev part evidence$1 evidence$2 evidence$3");
    }

    public final SparkSession session;
    public final SessionState state;
    final Object updates;
    final Object python;
    final Class datasets;
    /** Listings of files that were made for reading: many DataFrames have the same source. */
    final Map listings = new HashMap();

    /** `updates`: where Python functions send the updates of accumulators, or null. `python`: the program that runs them. */
    public SavedPlans(Object session, Object updates, Object python) throws Exception {
        this.session = (SparkSession) session;
        this.state = (SessionState) call(session, "sessionState");
        this.updates = updates;
        this.python = python;
        this.datasets = Class.forName(session.getClass().getPackage().getName() + ".Dataset");
    }

    /** JSON: `data` in base64, or `why` it cannot be written in `limit` bytes; and `reads`, the folders of its sources. */
    public String write(final Object value, long limit) throws Exception {
        Bounded bytes = new Bounded(limit);
        final Output out = new Output(this, bytes);
        out.writeUTF(this.release());
        AtomicLong[] counters = this.counters();
        for (int i = 0; i < counters.length; i++) {
            out.writeLong(counters[i].get());
        }
        Map told = new HashMap();
        try {
            new Deep() {
                Object work() throws Exception {
                    out.writeObject(value);
                    out.close();
                    return null;
                }
            }.result();
            told.put("data", Base64.getEncoder().encodeToString(bytes.all.toByteArray()));
        } catch (IOException refused) {
            told.put("why", refused.getMessage());
        }
        told.put("reads", out.reads);
        return new ObjectMapper().writeValueAsString(told);
    }

    /** The value of `data`, in this session. The message of the IOException says why it cannot be had. */
    public Object read(String data) throws Exception {
        final Input in = new Input(this, new ByteArrayInputStream(Base64.getDecoder().decode(data)));
        in.release = in.readUTF();
        AtomicLong[] counters = this.counters();
        for (int i = 0; i < counters.length; i++) { // what is made from now on must not get the ids of what is read
            counters[i].addAndGet(Math.max(0L, in.readLong() - counters[i].get()));
        }
        return new Deep() {
            Object work() throws Exception {
                return in.readObject();
            }
        }.result();
    }

    String release() {
        return this.session.version().replaceFirst("^(\\d+\\.\\d+).*", "$1");
    }

    private AtomicLong[] counters() throws Exception {
        Object ofDatasets = Class.forName(this.datasets.getName() + "$").getField("MODULE$").get(null);
        return new AtomicLong[] {
            (AtomicLong) get(NamedExpression$.MODULE$, "curId"),
            (AtomicLong) get(CTERelationDef$.MODULE$, "curId"),
            (AtomicLong) get(ofDatasets, "curId")};
    }

    public static Object call(Object target, String method) throws Exception {
        return target.getClass().getMethod(method, new Class[0]).invoke(target, new Object[0]);
    }

    public static Object get(Object target, String name) throws Exception {
        return field(target, name).get(target);
    }

    /** Scala puts the name of the class before that of some fields. */
    static Field field(Object target, String name) throws Exception {
        Field[] all = FieldUtils.getAllFields(target.getClass());
        for (int i = 0; i < all.length; i++) {
            if (all[i].getName().equals(name) || all[i].getName().endsWith("$$" + name)) {
                all[i].setAccessible(true);
                return all[i];
            }
        }
        throw new NoSuchFieldException(target.getClass().getName() + " of this Spark has no " + name);
    }

    /** The elements of a Scala collection or iterator. */
    public static List list(Object collection) throws Exception {
        scala.collection.Iterator each = collection instanceof scala.collection.Iterator
            ? (scala.collection.Iterator) collection : (scala.collection.Iterator) call(collection, "iterator");
        List all = new ArrayList();
        while (each.hasNext()) {
            all.add(each.next());
        }
        return all;
    }

    /** The constructor that takes these values, or null. Of several, the one whose parameters are those of `copy`. */
    static Constructor constructor(Class type, Object[] given) {
        Constructor[] all = type.getConstructors();
        Constructor found = null;
        for (int i = 0; i < all.length; i++) {
            Class[] takes = all[i].getParameterTypes();
            if (ClassUtils.isAssignable(ClassUtils.toClass(given), takes, true)
                    && (found == null || MethodUtils.getAccessibleMethod(type, "copy", takes) != null)) {
                found = all[i];
            }
        }
        return found;
    }

    /** Part of the stored format. */
    static final class StandIn implements Serializable {
        private static final long serialVersionUID = 1L;
        final String kind;
        final Object[] parts;

        StandIn(String kind, Object[] parts) {
            this.kind = kind;
            this.parts = parts;
        }
    }

    static final class Output extends ObjectOutputStream {
        final Set reads = new TreeSet();
        private final SavedPlans plans;

        Output(SavedPlans plans, OutputStream bytes) throws IOException {
            super(bytes);
            this.plans = plans;
            this.enableReplaceObject(true);
        }

        protected Object replaceObject(Object value) throws IOException {
            try {
                return this.replaced(value, ClassUtils.getShortClassName(value.getClass()));
            } catch (Exception refused) {
                throw new IOException(refused);
            }
        }

        private Object replaced(Object value, String name) throws Exception {
            if (value instanceof scala.Some && ((Option) value).get() != null
                    && ((Option) value).get().getClass().getName().matches("org.apache.spark.ml.*Summary(Impl)?")) {
                return Option.empty(); // as in a model that Spark has saved
            } else if (value instanceof SparkSession || value instanceof SparkContext || value instanceof SessionCatalog) {
                return new StandIn(value instanceof SessionCatalog ? "SessionCatalog" : name, null);
            } else if (value instanceof Dataset) {
                return new StandIn("frame", new Object[] {call(value, "logicalPlan")});
            } else if (!(value instanceof Serializable) && value.getClass().getName().endsWith("$")) {
                return new StandIn("object", new Object[] {value.getClass()});
            } else if (value instanceof TreeNode && !value.getClass().getName().endsWith("$")) {
                return node(value);
            } else if (value instanceof SimplePythonFunction) {
                return function((SimplePythonFunction) value);
            } else if (value.getClass() == InMemoryFileIndex.class) {
                for (Iterator i = list(get(value, "rootPaths")).iterator(); i.hasNext();) {
                    this.reads.add(i.next().toString());
                }
                return new StandIn("files", fields(value, "rootPaths parameters userSpecifiedSchema"));
            } else if (value instanceof Broadcast) {
                return new StandIn("broadcast", new Object[] {((Broadcast) value).value()});
            } else if (value instanceof RDD && ((RDD) value).checkpointData().isDefined()) {
                throw new IOException("it is a checkpoint of Spark");
            } else if (MADE.containsKey(name)) {
                return made(value.getClass(), fields(value, (String) MADE.get(name)));
            } else if (name.equals("JDBCRelation")) {
                List given = list(((Product) value).productIterator());
                if (given.size() > 3) { // metrics, since Spark 4
                    given.set(3, call(given.get(3), "empty"));
                }
                given.add(this.plans.session);
                return made(value.getClass(), given.toArray());
            } else if (value instanceof RDD && PLAIN_RDDS.contains(name)) {
                ((RDD) value).dependencies(); // only from then on they are in a field that is written
            } else if (value instanceof RDD || value instanceof BaseRelation || value instanceof FileIndex
                    || value instanceof Table || value instanceof AccumulatorV2 || hidesData(value)) {
                // if these are serializable, it is for executors, and without what the driver needs
                throw new NotSerializableException(value.getClass().getName());
            } else if (!(value instanceof Serializable) && (value instanceof FileFormat || COPIED.contains(name))) {
                return copied(value);
            }
            return value;
        }

        private static Object node(Object node) throws Exception {
            boolean plan = node instanceof LogicalPlan;
            if (node instanceof CommandResult) { // its rows: a command must never run again
                Object[] given = {get(node, "output"), get(node, "rows"), Boolean.FALSE, Option.empty()};
                boolean older = constructor(LocalRelation.class, given) == null;
                return made(LocalRelation.class, older ? Arrays.asList(given).subList(0, 3).toArray() : given);
            } else if (node instanceof Command || plan && ((LogicalPlan) node).isStreaming()) {
                throw new IOException("it is a stream or a command");
            }
            List given = list(((Product) node).productIterator());
            given.addAll(list(call(node, "otherCopyArgs")));
            if (constructor(node.getClass(), given.toArray()) == null) {
                return node;
            }
            Object tags = tags().get(node);
            Boolean analyzed = Boolean.valueOf(plan && ((LogicalPlan) node).analyzed());
            return new StandIn("node", new Object[] {node.getClass(), given.toArray(), tags, analyzed});
        }

        private static Object function(SimplePythonFunction function) throws Exception {
            if (!function.broadcastVars().isEmpty()) { // its pickle holds their ids
                throw new IOException("it has a Python function that reads a broadcast");
            }
            Object[] given = list(function.productIterator()).toArray();
            given[3] = new StandIn("python", null);
            given[6] = new StandIn("updates", null);
            return made(function.getClass(), given);
        }

        /** Whether it is a model, such as that of ALS, with a DataFrame that serialization would leave out. */
        private static boolean hidesData(Object value) {
            boolean model = value.getClass().getName().startsWith("org.apache.spark.ml");
            Field[] all = model ? FieldUtils.getAllFields(value.getClass()) : new Field[0];
            for (int i = 0; i < all.length; i++) {
                String type = all[i].getType().getName();
                if (Modifier.isTransient(all[i].getModifiers()) && type.matches(".*\\.(Dataset|Word2VecModel)")) {
                    return true;
                }
            }
            return false;
        }

        private static Object copied(Object value) throws Exception {
            Map values = new HashMap();
            Field[] all = FieldUtils.getAllFields(value.getClass());
            for (int i = 0; i < all.length; i++) {
                if ((all[i].getModifiers() & (Modifier.STATIC | Modifier.TRANSIENT)) == 0) {
                    values.put(all[i].getName(), get(value, all[i].getName()));
                }
            }
            return new StandIn("copy", new Object[] {value.getClass(), values});
        }

        private static Object made(Class type, Object[] given) {
            return new StandIn("made", new Object[] {type, given});
        }

        private static Object[] fields(Object value, String names) throws Exception {
            String[] each = names.split(" ");
            Object[] values = new Object[each.length];
            for (int i = 0; i < each.length; i++) {
                values[i] = get(value, each[i]);
            }
            return values;
        }
    }

    static Field tags() {
        Field newer = FieldUtils.getDeclaredField(TreeNode.class, "_tags", true);
        return newer != null ? newer : FieldUtils.getDeclaredField(TreeNode.class, "tags", true);
    }

    static final class Input extends ObjectInputStream {
        String release;
        private final SavedPlans plans;
        private final SparkContext context;

        Input(SavedPlans plans, InputStream bytes) throws IOException {
            super(bytes);
            this.plans = plans;
            this.context = plans.session.sparkContext();
            this.enableResolveObject(true);
        }

        /** Also finds the classes of jars that were added. */
        protected Class resolveClass(ObjectStreamClass description) throws IOException, ClassNotFoundException {
            try {
                return super.resolveClass(description);
            } catch (ClassNotFoundException added) {
                return Class.forName(description.getName(), false, this.plans.session.sharedState().jarClassLoader());
            }
        }

        protected Object resolveObject(Object value) throws IOException {
            try {
                if (value instanceof RDD) {
                    this.adopt(value);
                }
                return value instanceof StandIn ? this.resolved(((StandIn) value).kind, ((StandIn) value).parts) : value;
            } catch (Exception refused) {
                throw new IOException(refused);
            }
        }

        private Object resolved(String kind, Object[] parts) throws Exception {
            if (!this.release.equals(this.plans.release())) {
                throw new IOException("it was saved by Spark " + this.release);
            }
            switch (kind) {
                case "SparkSession": return this.plans.session;
                case "SparkContext": return this.context;
                case "SessionCatalog": return this.plans.state.catalog();
                case "python": return this.plans.python;
                case "updates": return this.plans.updates;
                case "broadcast": return new JavaSparkContext(this.context).broadcast(parts[0]);
                case "frame":
                    return MethodUtils.invokeStaticMethod(this.plans.datasets, "ofRows", new Object[] {this.plans.session, parts[0]});
                case "object": return ((Class) parts[0]).getField("MODULE$").get(null);
                case "files": return this.files(parts);
                case "copy": return copy((Class) parts[0], (Map) parts[1]);
                case "made": return made((Class) parts[0], (Object[]) parts[1]);
                case "node": return node(parts);
                default: throw new IOException("it was saved by a later release");
            }
        }

        private static Object made(Class type, Object[] given) throws Exception {
            return constructor(type, given).newInstance(given);
        }

        private static Object node(Object[] parts) throws Exception {
            Object node = made((Class) parts[0], (Object[]) parts[1]);
            tags().set(node, parts[2]);
            if (((Boolean) parts[3]).booleanValue()) {
                call(node, "setAnalyzed");
            }
            return node;
        }

        private static Object copy(Class type, Map values) throws Exception {
            Object copy = new ObjenesisStd().newInstance(type);
            for (Iterator i = values.keySet().iterator(); i.hasNext();) {
                String name = (String) i.next();
                field(copy, name).set(copy, values.get(name));
            }
            return copy;
        }

        private Object files(Object[] parts) throws Exception {
            List key = Arrays.asList(parts);
            if (!this.plans.listings.containsKey(key)) {
                org.apache.hadoop.conf.Configuration settings =
                    this.plans.state.newHadoopConfWithOptions((scala.collection.immutable.Map) parts[1]);
                for (Iterator i = list(parts[0]).iterator(); i.hasNext();) {
                    Path root = (Path) i.next();
                    if (!root.getFileSystem(settings).exists(root)) { // Spark would take it for empty
                        throw new IOException(root + " is gone");
                    }
                }
                Object[] given = {this.plans.session, parts[0], parts[1], parts[2], NoopCache$.MODULE$, Option.empty(), Option.empty()};
                this.plans.listings.put(key, made(InMemoryFileIndex.class, given));
            }
            return this.plans.listings.get(key);
        }

        /** Makes an RDD one of this application. */
        private void adopt(Object rdd) throws Exception {
            int id = this.context.newRddId();
            field(rdd, "_sc").set(rdd, this.context);
            field(rdd, "id").set(rdd, Integer.valueOf(id));
            field(rdd, "deps").set(rdd, get(rdd, "dependencies_"));
            field(rdd, "storageLevel").set(rdd, StorageLevel.NONE());
            field(rdd, "creationSite").set(rdd, this.context.getCallSite());
            Field[] all = FieldUtils.getAllFields(rdd.getClass());
            for (int i = 0; i < all.length; i++) {
                all[i].setAccessible(true);
                if (all[i].getType() == Option.class && all[i].get(rdd) == null) {
                    all[i].set(rdd, Option.empty());
                } else if (all[i].getName().endsWith("CacheKey")) { // by these a HadoopRDD finds its paths
                    all[i].set(rdd, ((String) all[i].get(rdd)).replaceFirst("\\d+", "" + id));
                }
            }
        }
    }

    /** Work in a thread with a large stack. Whatever it throws becomes an IOException with a short reason. */
    abstract static class Deep implements Runnable {
        private Object value;
        private Throwable failure;

        abstract Object work() throws Exception;

        public void run() {
            try {
                this.value = this.work();
            } catch (Throwable thrown) {
                this.failure = thrown.getCause() == null ? thrown : ExceptionUtils.getRootCause(thrown);
            }
        }

        Object result() throws Exception {
            Thread thread = new Thread(null, this, "saved-plans", STACK);
            thread.setDaemon(true);
            thread.start();
            thread.join();
            if (this.failure instanceof NotSerializableException) {
                throw new IOException("it holds a " + this.failure.getMessage());
            } else if (this.failure != null) {
                throw new IOException(this.failure.getClass() == IOException.class ? this.failure.getMessage() : "" + this.failure);
            }
            return this.value;
        }
    }

    static final class Bounded extends OutputStream {
        final ByteArrayOutputStream all = new ByteArrayOutputStream();
        private final long limit;

        Bounded(long limit) {
            this.limit = limit;
        }

        public void write(int one) {
            this.all.write(one);
        }

        public void write(byte[] data, int from, int length) throws IOException {
            if (this.all.size() > 0 && this.all.size() + (long) length > this.limit) { // the head of the stream always fits
                throw new IOException("it has more than " + this.limit + " bytes");
            }
            this.all.write(data, from, length);
        }
    }
}
