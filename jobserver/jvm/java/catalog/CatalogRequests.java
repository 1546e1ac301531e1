/*
 * The requests of Spark's catalog to the driver's Python code. Each has a method here, and a class in catalog/requests.py that
 * describes it. The methods wait for the response, and throw NamedTables.Unavailable if the driver reports an error.
 */
package jobserver;

import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.Map;
import java.util.concurrent.*;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;

public final class CatalogRequests {
    /** The names of the Python classes. */
    enum Type {
        ListNames,
        GetSchema,
        GetPlan,
        GetColumns,
        GetVersion,
        GetEntry,
        GetDefinition,
        GetForeignTable,
        GetInformation,
        DefinitionsChanged,
        HasObject,
        GetOffset,
        GetBatch,
        IsUpdating,
        GetLeftOver,
        ParseStatement,
        BeforeStatement,
        Write,
        UseCatalog,
        BeforeCreate,
        AfterCreate,
        BeforeTableRead,
        BeforeTableWrite,
        BeforeRelativeWrite,
        SaveCatalog,
        Warn,
        AwaitFence
    }

    private final BlockingQueue<String> queue = new LinkedBlockingQueue<>();
    private final Map<String, CompletableFuture<Object>> waiting = new ConcurrentHashMap<>();

    String[] listNames(String caller, String schema, boolean tables) {
        return strings(
                this.send(caller, request(Type.ListNames).put("schema", schema).put("tables", tables)));
    }

    String getSchema(String caller, String name) {
        return (String) this.send(caller, request(Type.GetSchema).put("name", name));
    }

    LogicalPlan getPlan(String caller, String name) {
        return (LogicalPlan) this.send(caller, request(Type.GetPlan).put("name", name));
    }

    /** Returns a LogicalPlan, a String or null. */
    Object getColumns(String caller, String name) {
        return this.send(caller, request(Type.GetColumns).put("name", name));
    }

    LogicalPlan getVersion(String caller, String name, String asOf, boolean isTime) {
        ObjectNode request =
                request(Type.GetVersion).put("name", name).put("as_of", asOf).put("is_time", isTime);
        return (LogicalPlan) this.send(caller, request);
    }

    String getEntry(String caller, String name, boolean files) {
        return (String)
                this.send(caller, request(Type.GetEntry).put("name", name).put("files", files));
    }

    Object getDefinition(String caller, String name) {
        return this.send(caller, request(Type.GetDefinition).put("name", name));
    }

    ForeignTable getForeignTable(String caller, String context, String schema, String table) {
        ObjectNode request = request(Type.GetForeignTable)
                .put("context", context)
                .put("schema", schema)
                .put("table", table);
        return (ForeignTable) this.send(caller, request);
    }

    String getInformation(String caller, String name, boolean rows) {
        return (String)
                this.send(caller, request(Type.GetInformation).put("name", name).put("rows", rows));
    }

    void definitionsChanged(String changes) {
        this.send("", request(Type.DefinitionsChanged).put("changes", changes));
    }

    boolean hasObject(String caller, String name) {
        return Boolean.TRUE.equals(this.send(caller, request(Type.HasObject).put("name", name)));
    }

    String getOffset(String name, String start, String last, long files, long size) {
        return (String) this.sendForStream(request(Type.GetOffset)
                .put("name", name)
                .put("start", start)
                .put("last", last)
                .put("files", files)
                .put("size", size));
    }

    LogicalPlan getBatch(String name, String start, String end) {
        return (LogicalPlan) this.sendForStream(
                request(Type.GetBatch).put("name", name).put("start", start).put("end", end));
    }

    boolean isUpdating(String caller, String name) {
        return Boolean.TRUE.equals(this.send(caller, request(Type.IsUpdating).put("name", name)));
    }

    String getLeftOver(String caller, String name) {
        return (String) this.send(caller, request(Type.GetLeftOver).put("name", name));
    }

    String[] parseStatement(String text) {
        return strings(this.send("", request(Type.ParseStatement).put("text", text)));
    }

    boolean beforeStatement(String caller, boolean isStored) {
        return Boolean.TRUE.equals(
                this.send(caller, request(Type.BeforeStatement).put("is_stored", isStored)));
    }

    void write(String caller, String key) {
        this.send(caller, request(Type.Write).put("key", key));
    }

    void useCatalog(String caller) {
        this.send(caller, request(Type.UseCatalog));
    }

    String[] beforeCreate(String caller) {
        return strings(this.send(caller, request(Type.BeforeCreate)));
    }

    void afterCreate(String caller) {
        this.send(caller, request(Type.AfterCreate));
    }

    void beforeTableRead(String caller, String name) {
        this.send(caller, request(Type.BeforeTableRead).put("name", name));
    }

    void beforeTableWrite(String caller, String name, boolean deletes) {
        this.send(caller, request(Type.BeforeTableWrite).put("name", name).put("deletes", deletes));
    }

    void beforeRelativeWrite(String caller, String path, boolean isClient, boolean isStream) {
        this.send(
                caller,
                request(Type.BeforeRelativeWrite)
                        .put("path", path)
                        .put("is_client", isClient)
                        .put("is_stream", isStream));
    }

    void saveCatalog(String caller) {
        this.send(caller, request(Type.SaveCatalog));
    }

    void warn(String caller, String text) {
        this.send(caller, request(Type.Warn).put("text", text));
    }

    void awaitFence(String caller) {
        this.send(caller, request(Type.AwaitFence));
    }

    /** Waits for the next request, and returns it as a JSON object. */
    public String next() throws InterruptedException {
        return (String) this.queue.take();
    }

    public void respond(String id, Object value) {
        ((CompletableFuture<Object>) this.waiting.remove(id)).complete(value);
    }

    /** `kind` is the class of the Python exception. */
    public void fail(String id, String kind, String message) {
        this.respond(id, new NamedTables.Unavailable(kind, message));
    }

    /** Spark interrupts a stream's thread to stop it, and reports any other exception as a failure. */
    private Object sendForStream(ObjectNode request) {
        try {
            return this.send("", request);
        } catch (IllegalStateException error) {
            throw Errors.rethrow(
                    error.getCause() instanceof InterruptedException ? error.getCause() : (Throwable) error);
        }
    }

    private Object send(String caller, ObjectNode request) {
        String id = Long.toHexString(ThreadLocalRandom.current().nextLong());
        CompletableFuture<Object> pending = new CompletableFuture<>();
        this.waiting.put(id, pending);
        this.queue.add(request.put("id", id).put("caller", caller).toString());
        Object response;
        try {
            response = pending.get();
        } catch (Exception interrupted) {
            Thread.currentThread().interrupt();
            String awaited = request.has("name")
                    ? "named DataFrame " + request.get("name").asText()
                    : "the driver";
            throw new IllegalStateException("interrupted while waiting for " + awaited, interrupted);
        }
        if (response instanceof NamedTables.Unavailable) {
            throw (NamedTables.Unavailable) ((Throwable) response).fillInStackTrace();
        }
        return response;
    }

    private static ObjectNode request(Type type) {
        return NamedTables.JSON.createObjectNode().put("type", type.name());
    }

    private static String[] strings(Object json) {
        return json == null ? null : NamedTables.strings((String) json);
    }
}
