/*
 * Asks the driver to store rows in a named DataFrame, to check that a stream may start, or to execute a TableEdit or one of the
 * DerivedStatements (catalog/writes.py). The driver calls the public methods from one of its threads, while the sender waits.
 */
package jobserver;

import java.util.Map;
import java.util.Properties;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.spark.SparkContext;
import org.apache.spark.sql.Dataset;

public final class WriteRequest {
    private static final Map<String, WriteRequest> PENDING = new ConcurrentHashMap<>();

    private final NamedRelation target;
    private final Dataset rows;
    private final boolean replace;
    private final NamedSink sink;
    private final Properties properties;
    private final String job;
    private final ClassLoader loader = Thread.currentThread().getContextClassLoader();
    private final AcceleratedWrites.Cancellation cancellation = new AcceleratedWrites.Cancellation();
    private volatile Throwable failure;
    private volatile String warning;
    /** Set if the request is a statement for a materialized view or a streaming table. */
    DerivedStatements.Call statement;

    TableEdit edit;

    /** `rows` is empty at the start of a stream. `sink` is null for a batch statement. */
    WriteRequest(NamedRelation target, Dataset rows, boolean replace, NamedSink sink) {
        this.target = target;
        this.rows = rows;
        this.replace = replace;
        this.sink = sink;
        this.properties = (Properties) this.context().getLocalProperties().clone();
        this.job = target.lookup.jobAsker();
    }

    /** Null if the sender no longer waits. */
    public static WriteRequest find(String id) {
        return (WriteRequest) PENDING.get(id);
    }

    /** Waits for the driver's response. Throws Spark's own exception if the rows could not be computed. */
    void send() {
        if (this.statement == null && this.target.description != null && this.target.description.isTable) {
            WriteGuard.checkStoredTable(this.target.session);
        }
        String id = UUID.randomUUID().toString();
        PENDING.put(id, this);
        try {
            this.target.lookup.names.requests.write(this.target.lookup.asker(), id);
        } catch (IllegalStateException error) {
            this.cancellation.cancel();
            // Spark interrupts a stream's thread to stop it, and reports any other exception as a failure.
            throw Errors.rethrow(
                    error.getCause() instanceof InterruptedException ? error.getCause() : (Throwable) error);
        } finally {
            PENDING.remove(id);
            this.target.lookup.names.responses().clear(); // EXECUTE IMMEDIATE writes during an analysis
        }
        if (this.failure != null) {
            throw Errors.rethrow(this.failure);
        }
        if (this.warning != null) {
            this.target.lookup.warn(this.warning);
        }
        TableCaches.refresh(this.target.lookup.names, this.target.session, this.target.name, null);
    }

    /** Gives the calling thread the sender's job group, scheduler pool and classes, so that the write belongs to its job. */
    public void enter() throws Exception {
        this.context().setLocalProperties(this.properties);
        this.cancellation.applyToThisThread();
        Thread.currentThread().setContextClassLoader(this.loader);
        SparkInternals.ACTIVATE.call(this.target.session, new Object[] {this.target.session});
    }

    /** Identifies the sender's job, also if it runs in a client's session. */
    public String job() {
        return this.job;
    }

    public String name() {
        return this.target.name;
    }

    /** The identity of the table that the write was planned against. Null if the statement has not looked it up. */
    public String identity() {
        return this.target.description == null ? null : this.target.description.identity();
    }

    public Dataset rows() {
        return this.rows;
    }

    public boolean replace() {
        return this.replace;
    }

    /** `NamedRelation.options` as JSON, or null if there are none. */
    public String options() {
        return this.written().options.isEmpty() ? null : NamedTables.json(this.written().options);
    }

    /** What adds the write's new columns to a table with this JSON schema. */
    public TableAlteration alteration(String schema) {
        return SchemaEvolution.alteration(this.written(), schema);
    }

    private NamedRelation written() {
        return this.sink == null ? this.target : this.sink.current;
    }

    public TableEdit edit() {
        return this.edit;
    }

    public DerivedStatements.Call statement() {
        return this.statement;
    }

    public NamedSink sink() {
        return this.sink;
    }

    /** Warns the sender's job, also in a client's session. */
    public void warn(String text) {
        this.warning = text;
    }

    /** Makes the sender throw this exception. */
    public void fail(Throwable error) {
        this.failure = error;
    }

    /** Makes the sender throw an AnalysisException. */
    public void refuse(String message) {
        this.failure = Errors.refusal(message);
    }

    private SparkContext context() {
        return this.target.lookup.names.context;
    }
}
