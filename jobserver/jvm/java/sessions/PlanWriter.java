/* Writes what a notebook holds in the JVM. See SavedPlans.java. */
package jobserver;

import static jobserver.Reflection.call;
import static jobserver.Reflection.get;
import static jobserver.SavedPlans.constructor;
import static jobserver.ScalaCollections.list;

import jobserver.SavedPlans.Deep;
import jobserver.SavedPlans.StandIn;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.*;
import java.lang.reflect.*;
import java.util.*;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Supplier;
import org.apache.commons.lang3.ClassUtils;
import org.apache.commons.lang3.reflect.*;
import org.apache.hadoop.conf.Configuration;
import org.apache.spark.SparkContext;
import org.apache.spark.api.python.SimplePythonFunction;
import org.apache.spark.broadcast.Broadcast;
import org.apache.spark.rdd.RDD;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.catalyst.catalog.SessionCatalog;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.connector.catalog.CatalogPlugin;
import org.apache.spark.sql.connector.catalog.Table;
import org.apache.spark.sql.execution.SparkPlan;
import org.apache.spark.sql.execution.datasources.*;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.apache.spark.sql.sources.BaseRelation;
import org.apache.spark.util.*;
import scala.Option;
import scala.Product;

public final class PlanWriter {
    /** Plain values that are not serializable. */
    static final List COPIED = Arrays.asList(
        "Column ColumnName WindowSpec RelationalGroupedDataset ExpressionInfo IdentifierImpl PathIdentifier".split(" "));
    /** RDDs that need nothing of their application but a new id. */
    static final List PLAIN_RDDS = Arrays.asList(
        "MapPartitionsRDD MapPartitionsWithEvaluatorRDD SQLExecutionRDD PythonRDD PairwiseRDD HadoopRDD EmptyRDD UnionRDD".split(" "));
    static final String DELTA_FILES = "org.apache.spark.sql.delta.files.TahoeLogFileIndex";
    static final String ICEBERG_TABLE = "org.apache.iceberg.spark.source.SparkTable";
    static final String[] AWS_KEYS = {"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"};
    private final SavedPlans plans;

    public PlanWriter(SavedPlans plans) {
        this.plans = plans;
    }

    /** JSON: `data` in base64, or `why` it cannot be written in `limit` bytes; and `reads`, the folders of its sources. */
    public String write(final Object value, long limit) throws Exception {
        Bounded bytes = new Bounded(limit);
        final Output out = new Output(this.plans, bytes);
        out.writeUTF(this.plans.release());
        AtomicLong[] counters = this.plans.counters();
        for (int i = 0; i < counters.length; i++) {
            out.writeLong(counters[i].get());
        }
        Map told = new HashMap();
        try {
            new Deep() {
                public Object work() throws Exception {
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
            String arguments = constructorFields(value);
            if (value instanceof scala.Some && ((Option) value).get() != null
                    && ((Option) value).get().getClass().getName().matches("org.apache.spark.ml.*Summary(Impl)?")) {
                // none, as in a model that Spark has saved. None itself, returned from here, would be read as a second None
                return new StandIn("object", new Object[] {Option.empty().getClass()});
            } else if (value instanceof SparkSession || value instanceof SparkContext || value instanceof SessionCatalog) {
                return new StandIn(value instanceof SessionCatalog ? "SessionCatalog" : name, null);
            } else if (value instanceof Dataset) {
                return new StandIn("frame", new Object[] {call(value, "logicalPlan")});
            } else if (!(value instanceof Serializable) && value.getClass().getName().endsWith("$")) {
                return new StandIn("object", new Object[] {value.getClass()});
            } else if (value instanceof SparkPlan) { // in a function of an RDD, which only executors call
                return value;
            } else if (name.equals("SQLMetric")) {
                return new StandIn("metric", null);
            } else if (value instanceof TreeNode && !value.getClass().getName().endsWith("$")) {
                return node(value);
            } else if (value instanceof SimplePythonFunction) {
                return function((SimplePythonFunction) value);
            } else if (value.getClass() == InMemoryFileIndex.class) {
                for (Iterator i = list(SparkInternals.ROOT_PATHS.get(value)).iterator(); i.hasNext();) {
                    this.reads.add(i.next().toString());
                }
                // the types of partition columns must not be inferred again, because settings may have changed since
                Object partitions = Option.apply(((FileIndex) value).partitionSchema());
                return new StandIn("files", new Object[] {SparkInternals.ROOT_PATHS.get(value), SparkInternals.INDEX_OPTIONS.get(value), partitions});
            } else if (value instanceof Broadcast && ((Broadcast) value).value() instanceof SerializableConfiguration) {
                return new StandIn("broadcast", new Object[] {((Broadcast) value).value()});
            } else if (value instanceof SerializableConfiguration) {
                return withoutAwsKeys((SerializableConfiguration) value);
            } else if (value instanceof RDD && ((RDD) value).checkpointData().isDefined()) {
                throw new IOException("it is based on a Spark checkpoint");
            } else if (value instanceof HadoopFsRelation && is(((HadoopFsRelation) value).location(), DELTA_FILES)) {
                return delta((HadoopFsRelation) value);
            } else if (value instanceof InformationSchema) {
                return made(value.getClass(), new Object[] {((InformationSchema) value).table, ((Table) value).schema()});
            } else if (value instanceof CatalogPlugin) {
                return new StandIn("catalog", new Object[] {((CatalogPlugin) value).name()});
            } else if (arguments != null) {
                return made(value.getClass(), fields(value, arguments));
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
                    || value instanceof Table || value instanceof Broadcast || value instanceof AccumulatorV2 || hidesData(value)) {
                // if these are serializable, it is for executors, and without what the driver needs
                throw new NotSerializableException(value.getClass().getName());
            } else if (!(value instanceof Serializable) && value instanceof scala.collection.immutable.Map) {
                return new StandIn("map", list(value).toArray()); // a view of another, in Scala 2.12
            } else if (!(value instanceof Serializable) && value instanceof FileFormat
                    && constructor(value.getClass(), new Object[0]) != null) {
                return made(value.getClass(), new Object[0]);
            } else if (!(value instanceof Serializable) && COPIED.contains(name)) {
                return copied(value);
            }
            return value;
        }

        private static Object node(Object node) throws Exception {
            boolean plan = node instanceof LogicalPlan;
            if (node instanceof CommandResult) { // its rows: a command must never run again
                Object[] given = {SparkInternals.COMMAND_OUTPUT.get(node), SparkInternals.COMMAND_ROWS.get(node), Boolean.FALSE, Option.empty()};
                boolean older = constructor(LocalRelation.class, given) == null;
                return made(LocalRelation.class, older ? Arrays.asList(given).subList(0, 3).toArray() : given);
            } else if (node instanceof Command || plan && ((LogicalPlan) node).isStreaming()) {
                throw new IOException("it is a stream or a command");
            }
            if (node instanceof DataSourceV2Relation
                    && ((DataSourceV2Relation) node).table() instanceof StoredRows.Rows) {
                return node(plainRead((DataSourceV2Relation) node));
            }
            List given = list(((Product) node).productIterator());
            given.addAll(list(call(node, "otherCopyArgs")));
            if (constructor(node.getClass(), given.toArray()) == null) {
                return node;
            }
            if (node instanceof DataSourceV2Relation && is(((DataSourceV2Relation) node).table(), ICEBERG_TABLE)) {
                given.set(0, iceberg((DataSourceV2Relation) node));
            }
            Object tags = SparkInternals.NODE_TAGS.get(node);
            Boolean analyzed = Boolean.valueOf(plan && ((LogicalPlan) node).analyzed());
            return new StandIn("node", new Object[] {node.getClass(), given.toArray(), tags, analyzed});
        }

        /** Spark copies AWS keys from its environment into Hadoop's configuration. PlanReader inserts those of its own driver. */
        private static Object withoutAwsKeys(SerializableConfiguration saved) {
            Configuration copy = new Configuration(saved.value());
            Map options = copy.getValByRegex("^fs\\.s3[an]?\\..*(?i:key|keyId|token)$");
            for (Iterator i = options.keySet().iterator(); i.hasNext();) {
                String option = (String) i.next();
                for (int at = 0; at < AWS_KEYS.length; at++) {
                    if (options.get(option).equals(System.getenv(AWS_KEYS[at]))) {
                        copy.unset(option);
                    }
                }
            }
            return new SerializableConfiguration(copy);
        }

        private static boolean is(Object value, String className) {
            return value.getClass().getName().equals(className);
        }

        /** A Delta table is saved as its path, and with time travel as its version, too. */
        private static Object delta(HadoopFsRelation relation) throws Exception {
            Object files = relation.location();
            if (!list(call(files, "partitionFilters")).isEmpty()) {
                throw new IOException("it reads the directory of one partition of a Delta table");
            }
            String path = call(files, "path").toString();
            Option version = (Option) call(files, "versionToUse");
            Object[] parts = {path, version.isEmpty() ? null : version.get().toString(), relation.options(), relation.schema()};
            return new StandIn("delta", parts);
        }

        /** An Iceberg table is saved as its catalog and name, and with time travel as its snapshot or branch, too. */
        private static Object iceberg(DataSourceV2Relation relation) throws Exception {
            if (relation.catalog().isEmpty() || relation.identifier().isEmpty()) {
                throw new IOException("it reads an Iceberg table that is in no catalog");
            }
            Table table = relation.table();
            Object[] parts = {relation.catalog().get(), relation.identifier().get(), SavedPlans.icebergVersion(table), table.schema()};
            return new StandIn("iceberg", parts);
        }

        /** Stored rows are saved as a read of their files, which earlier releases can restore, too. */
        private static Object plainRead(DataSourceV2Relation stored) throws Exception {
            if (LargeRows.isTemporary(stored.table().toString())) {
                throw new IOException("it reads rows of a materialized view that were not stored yet");
            }
            Object files = ((Supplier) stored.table()).get();
            Object[] given = {files, stored.output(), Option.empty(), Boolean.FALSE, Option.empty()};
            if (constructor(LogicalRelation.class, given) == null) { // Spark 3.5
                given = Arrays.asList(given).subList(0, 4).toArray();
            }
            Object read = constructor(LogicalRelation.class, given).newInstance(given);
            SparkInternals.NODE_TAGS.set(read, SparkInternals.NODE_TAGS.get(stored));
            if (((LogicalPlan) stored).analyzed()) {
                call(read, "setAnalyzed");
            }
            return read;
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

        private static String constructorFields(Object value) {
            for (SparkInternals.Name type : SparkInternals.CONSTRUCTED) {
                if (type.hasClass(value.getClass().getName())) {
                    return type.member;
                }
            }
            return null;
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
