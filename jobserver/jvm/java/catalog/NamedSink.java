/*
 * The sink of `writeStream.toTable` for a named DataFrame. The driver stores each batch's number with its rows and ignores a
 * repeated batch, so every row is stored exactly once. Before the stream starts, the driver compares that number with the
 * stream's checkpoint, which it reads through this class (catalog/stream_rules.py).
 */
package jobserver;

import java.io.IOException;
import java.io.InputStream;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.spark.SparkContext;
import org.apache.spark.rdd.RDD;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.catalyst.expressions.Alias;
import org.apache.spark.sql.catalyst.expressions.Attribute;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.Project;
import org.apache.spark.sql.catalyst.streaming.WriteToStreamStatement;
import org.apache.spark.sql.connector.catalog.TableCapability;
import org.apache.spark.sql.execution.QueryExecution;
import org.apache.spark.sql.execution.datasources.InsertIntoDataSourceCommand;
import org.apache.spark.sql.execution.streaming.ContinuousTrigger;
import org.apache.spark.sql.execution.streaming.Sink;
import org.apache.spark.sql.internal.SessionState;
import org.apache.spark.sql.internal.SharedState;
import org.apache.spark.sql.streaming.OutputMode;
import org.apache.spark.sql.streaming.StreamingQuery;
import org.apache.spark.sql.types.StructType;
import scala.Option;

public final class NamedSink implements Sink {
    private final NamedRelation target;
    private final boolean complete;
    private final String queryName;
    private final Configuration hadoop;
    private volatile String location;
    private volatile String key;
    private volatile String queryId;
    private volatile long batch;
    private volatile boolean mergesSchema;
    /** The table that `cast` has last fitted a batch to. */
    volatile NamedRelation current;

    NamedSink(NamedRelation target, WriteToStreamStatement write) {
        this.target = target;
        // The options are unknown until the query runs, so only its first batch can refuse new columns.
        this.mergesSchema = target.description.isTable && !target.description.isDerived();
        this.complete = write.outputMode().equals(OutputMode.Complete());
        this.queryName = (String) SessionParts.orNull(write.userSpecifiedName());
        this.hadoop = write.hadoopConf();
        this.location = (String) SessionParts.orNull(write.userSpecifiedCheckpointLocation());
        Option root = Plans.stateOf(target.session).conf().checkpointLocation();
        // Without a query name, Spark would choose a random folder below this root, and the stream could never
        // continue.
        if (this.location == null && root.isDefined() && this.queryName != null) {
            this.location = new Path((String) root.get(), this.queryName).toString();
        }
    }

    /** If the stream writes to a named DataFrame, checks it, and gives it this sink and a checkpoint location. */
    static LogicalPlan rewrite(WriteToStreamStatement write, NamedTables.Lookup lookup, SparkSession session) {
        if (!(write.sink() instanceof StoredTable)) {
            return write;
        }
        String name = ((StoredTable) write.sink()).relation.name;
        Object trigger = CaseClasses.get(write, CaseClasses.has(write, "trigger") ? "trigger" : "isContinuousTrigger");
        if (write.outputMode().equals(OutputMode.Update())
                || trigger instanceof ContinuousTrigger
                || Boolean.TRUE.equals(trigger)) {
            throw Errors.refuse("A stream into the named DataFrame " + name + " must use micro-batches and the"
                    + " output mode append or complete. To update rows, use MERGE in foreachBatch.");
        }
        NamedSink sink = new NamedSink(NamedRelation.require(lookup, session, name), write);
        RDD none = lookup.names.context.emptyRDD(scala.reflect.ClassTag$.MODULE$.AnyRef());
        sink.send(session, none, write.inputQuery().schema());
        Object located = CaseClasses.with(write, "userSpecifiedCheckpointLocation", Option.apply(sink.location));
        return (LogicalPlan) CaseClasses.with(located, "sink", sink);
    }

    public void addBatch(long number, Dataset data) {
        SparkContext context = this.target.lookup.names.context;
        if (this.queryId == null) {
            this.checkOptions(context.getLocalProperty("sql.streaming.queryId"));
        }
        this.batch = number;
        this.queryId = context.getLocalProperty("sql.streaming.queryId");
        // Only this physical plan may compute the batch, because it updates the stream's state, also for a repeated
        // batch.
        RDD computed = ((QueryExecution) data.queryExecution()).toRdd();
        this.send((SparkSession) data.sparkSession(), computed, data.schema());
        // A drill sets this property, so that faults often fall between this commit and Spark's own.
        String pause = context.getLocalProperty("jobserver.drill.commitPause");
        try {
            Thread.sleep(pause == null ? 0 : Long.parseLong(pause));
        } catch (InterruptedException stopped) {
            throw Errors.rethrow(stopped);
        }
    }

    /** Spark gives the writer's options only to the running query. */
    private void checkOptions(String id) {
        Object query = this.queries().get(UUID.fromString(id));
        TableOptions options = new TableOptions(SparkInternals.STREAM_OPTIONS.get(query));
        options.take("checkpointLocation|queryName|txn(AppId|Version)"); // each batch is stored once in any case
        this.mergesSchema = options.takeFlag(TableOptions.MERGE_SCHEMA);
        options.finishWrite(this.target, this.complete);
    }

    private Map<UUID, ?> queries() {
        return ((SharedState) this.target.session.sharedState()).activeStreamingQueries();
    }

    private void send(SparkSession session, RDD rows, StructType schema) {
        try {
            Dataset batch =
                    (Dataset) SparkInternals.FRAME_OF_RDD.call(session, new Object[] {rows, schema, Boolean.FALSE});
            new WriteRequest(this.target, batch, this.complete, this).send();
        } catch (ReflectiveOperationException error) {
            throw Errors.rethrow(error);
        }
    }

    public String name() {
        return this.target.toString();
    }

    public StructType schema() {
        return this.target.schema();
    }

    public Set<TableCapability> capabilities() {
        return Collections.emptySet();
    }

    public String toString() {
        return this.name();
    }

    // Called by the driver

    /**
     * Renames the columns of a batch to `names`, a JSON array in which null omits a column. Then matches them by name with those of
     * the JSON schema. `entry` is as in catalog/entries.py. Throws AnalysisException if they do not fit.
     */
    public Dataset cast(Dataset batch, String names, String schema, String entry) {
        SparkSession session = (SparkSession) batch.sparkSession();
        LogicalPlan rows = ((QueryExecution) batch.queryExecution()).analyzed();
        List<Attribute> given = ScalaCollections.list(rows.output());
        List<Alias> columns = new ArrayList<>();
        String[] wanted = NamedTables.strings(names);
        for (int i = 0; i < wanted.length; i++) {
            if (wanted[i] != null) {
                columns.add(Plans.named(given.get(i), wanted[i]));
            }
        }
        TableDescription current = new TableDescription(this.target.name, entry);
        NamedRelation table = NamedRelation.forWriting(this.target.lookup, session, current, schema);
        rows = new Project(ScalaCollections.seq(columns), rows);
        rows = this.mergesSchema ? SchemaEvolution.fit(table, rows, true) : rows;
        this.current = table;
        LogicalPlan insert = table.insert(rows, false, true);
        SessionState state = Plans.stateOf(session);
        LogicalPlan resolved =
                state.executePlan(insert, state.executePlan$default$2()).analyzed();
        return Plans.frame(session, ((InsertIntoDataSourceCommand) resolved).query());
    }

    public boolean mergesSchema() {
        return this.mergesSchema;
    }

    /** Null if the query has no name. */
    public String queryName() {
        return this.queryName;
    }

    /** The checkpoint location. Null until the driver has set one, unless the user chose it. */
    public String location() {
        return this.location;
    }

    /** `key` identifies the location in the records of the DataFrame. */
    public void setLocation(String location, String key) {
        this.location = location;
        this.key = key;
    }

    public String key() {
        return this.key;
    }

    /** The URL in Hadoop's standard form, in which two URLs can be compared. */
    public String qualified(String url) throws IOException {
        Path path = new Path(url);
        return path.getFileSystem(this.hadoop).makeQualified(path).toString();
    }

    /** The ID of the query whose batch is being written. Null until the stream has started. */
    public String queryId() {
        return this.queryId;
    }

    public long batch() {
        return this.batch;
    }

    /** The query ID in the checkpoint. Null if no query has used the location. */
    public String savedQueryId() throws IOException {
        Path path = new Path(this.location, "metadata");
        if (!path.getFileSystem(this.hadoop).exists(path)) {
            return null;
        }
        InputStream file = path.getFileSystem(this.hadoop).open(path);
        return (String) ((Map<?, ?>) NamedTables.JSON.readValue(file, Map.class)).get("id"); // Jackson closes the file
    }

    /** The highest batch number in the checkpoint's log `offsets` or `commits`; -1 if the log is empty. */
    public long lastBatchIn(String log) throws IOException {
        Path path = new Path(this.location, log);
        long last = -1;
        if (path.getFileSystem(this.hadoop).exists(path)) {
            for (FileStatus file : path.getFileSystem(this.hadoop).listStatus(path)) {
                if (file.getPath().getName().matches("\\d+")) {
                    last = Math.max(last, Long.parseLong(file.getPath().getName()));
                }
            }
        }
        return last;
    }

    /** Whether a query with this ID runs in any session. One that is stopping does not count, because Spark waits for it. */
    public boolean isRunning(String id) {
        StreamingQuery query = (StreamingQuery) this.queries().get(UUID.fromString(id));
        return query != null && query.isActive();
    }
}
