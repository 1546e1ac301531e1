/*
 * Calls a JVM job for the driver: loads its class, runs `validate` and `runJob`, and writes what they return as JSON.
 * Every method returns a JSON object and throws nothing, so the driver needs one call for each step.
 */
package jobserver;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.lang.reflect.Array;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.apache.spark.sql.Dataset;

public final class JobCalls {
    public static final String FOUND = "{\"found\":true}";
    private static final int MAX_DEPTH = 200;
    private static final ObjectMapper JSON = new ObjectMapper();

    private final Object session;
    private final ClassLoader loader;
    private final Map config;
    private final int limit;
    private final boolean fieldNames;
    /** The Dataset that `runJob` has returned, as a DataFrame. The driver fetches its rows. */
    volatile Object frame;
    private Object job;
    private boolean adapted;

    /** `session`: the job's own. `jars`: the JarScope of its jars. `limit`: most characters of its result in JSON. */
    public JobCalls(Object session, JarScope jars, String config, int limit) throws Exception {
        this.session = session;
        this.loader = jars;
        this.config = (Map) JSON.readValue(config, LinkedHashMap.class);
        this.limit = limit;
        Object options = this.config.get("jobserver");
        this.fieldNames = options instanceof Map && Boolean.TRUE.equals(((Map) options).get("field-names"));
    }

    /** Returns {"found": true}, {"missing": "class" | "runJob"}, or {"error": …} if the class cannot be loaded. */
    public String load(String name) {
        try {
            Class type;
            try {
                type = Class.forName(name, true, this.loader);
            } catch (ClassNotFoundException error) {
                return "{\"missing\":\"class\"}";
            }
            Method run = this.method(type, "runJob");
            if (run == null) {
                return "{\"missing\":\"runJob\"}";
            }
            if (!Modifier.isStatic(run.getModifiers())) {
                this.job = type.getDeclaredConstructor(new Class[0]).newInstance(new Object[0]);
            } else {
                this.job = type;
            }
            return FOUND;
        } catch (Throwable error) {
            return this.failure(error);
        }
    }

    /** Instead of `load`, for a job of the `spark.jobserver` API: `api` wraps it in an object with `validate` and `runJob`. */
    public String adapt(java.util.function.Function api, Object request) {
        try {
            this.job = api.apply(request);
            this.adapted = true;
            return FOUND;
        } catch (Throwable error) {
            return this.failure(error);
        }
    }

    /** The job has ended. */
    public void close() throws Exception {
        if (this.adapted) {
            ((AutoCloseable) this.job).close();
        }
    }

    /** Runs the job's `validate`, if it has one. Returns {"value": null | text | list of texts} or {"error": …}. */
    public String validate() {
        return this.call("validate", true);
    }

    /** Runs the job. Returns {"value": …}, {"frame": true} or {"error": …}. */
    public String run() {
        return this.call("runJob", false);
    }

    private String call(String name, boolean optional) {
        Thread thread = Thread.currentThread();
        ClassLoader before = thread.getContextClassLoader();
        thread.setContextClassLoader(this.loader);
        try {
            Class type = this.job instanceof Class ? (Class) this.job : this.job.getClass();
            Method method = this.method(type, name);
            if (method == null && optional) {
                return "{\"value\":null}";
            }
            Object value = method.invoke(this.job, new Object[] {this.session, this.config});
            if (!optional && value instanceof Dataset && !((Dataset) value).isStreaming()) {
                this.frame = ((Dataset) value).toDF();
                return "{\"frame\":true}";
            }
            return this.json(value);
        } catch (Throwable error) {
            return this.failure(error);
        } finally {
            thread.setContextClassLoader(before);
            StreamMonitor.registerDStreams();
            Thread.interrupted(); // clears an interrupt that this job has left: it must not hit the next one
        }
    }

    /** The public method that takes a session and a map; null if there is none. */
    private Method method(Class type, String name) {
        Method[] methods = type.getMethods();
        for (int i = 0; i < methods.length; i++) {
            Class[] takes = methods[i].getParameterTypes();
            boolean fits = takes.length == 2 && takes[0].isInstance(this.session) && takes[1].isInstance(this.config);
            if (fits && methods[i].getName().equals(name) && !methods[i].isBridge()) {
                methods[i].setAccessible(true);
                return methods[i];
            }
        }
        return null;
    }

    private String json(Object value) throws Exception {
        StringWriter text = new StringWriter();
        JsonGenerator out = JSON.getFactory().createGenerator(text);
        out.writeStartObject();
        out.writeFieldName("value");
        this.write(value, out, text, 0);
        out.writeEndObject();
        out.close();
        return text.toString();
    }

    /** Writes a value by the rules of results.py. Rows of Spark become arrays of their fields. */
    private void write(Object value, JsonGenerator out, StringWriter text, int depth) throws Exception {
        if (depth > MAX_DEPTH) {
            throw new IllegalArgumentException("the result contains itself, or is nested deeper than 200 levels");
        }
        if (text.getBuffer().length() > this.limit) {
            throw new IllegalArgumentException("the result has more than " + this.limit
                + " bytes of JSON: write it to a file and return its name");
        }
        value = this.fieldNames ? CaseClasses.withFieldNames(value) : value;
        if (value == null) {
            out.writeNull();
        } else if (value instanceof String) {
            out.writeString((String) value);
        } else if (value instanceof Boolean) {
            out.writeBoolean(((Boolean) value).booleanValue());
        } else if (value instanceof Integer || value instanceof Long) {
            out.writeNumber(((Number) value).longValue());
        } else if (value instanceof Double || value instanceof Float) {
            this.writeReal((Number) value, out);
        } else if (value instanceof Map) {
            this.writeMap((Map) value, out, text, depth);
        } else if (value instanceof scala.collection.Map) {
            Object map = scala.collection.JavaConverters.mapAsJavaMap((scala.collection.Map) value);
            this.writeMap((Map) map, out, text, depth);
        } else if (value instanceof List) {
            this.writeAll(((List) value).iterator(), out, text, depth);
        } else if (value instanceof scala.collection.Seq) {
            scala.collection.Iterator all = ((scala.collection.Seq) value).iterator();
            this.writeAll(scala.collection.JavaConverters.asJavaIterator(all), out, text, depth);
        } else if (this.adapted && !this.fieldNames && (value instanceof org.apache.spark.sql.Row || value instanceof org.apache.spark.sql.Dataset)) {
            out.writeString(value.toString()); // as clients of the Spark Job Server expect
        } else if (value instanceof org.apache.spark.sql.Row) {
            scala.collection.Iterator all = ((org.apache.spark.sql.Row) value).toSeq().iterator();
            this.writeAll(scala.collection.JavaConverters.asJavaIterator(all), out, text, depth);
        } else if (value instanceof org.apache.spark.sql.Dataset) {
            throw new IllegalArgumentException(
                "a Dataset must be the whole result, and not a stream: return its rows, for example with collectAsList()");
        } else if (value instanceof scala.Product) {
            scala.collection.Iterator all = ((scala.Product) value).productIterator();
            this.writeAll(scala.collection.JavaConverters.asJavaIterator(all), out, text, depth);
        } else if (value.getClass().isArray()) {
            out.writeStartArray();
            for (int i = 0; i < Array.getLength(value); i++) {
                this.write(Array.get(value, i), out, text, depth + 1);
            }
            out.writeEndArray();
        } else {
            out.writeString(String.valueOf(value));
        }
    }

    private void writeReal(Number value, JsonGenerator out) throws Exception {
        double real = value.doubleValue();
        if (Double.isNaN(real) || Double.isInfinite(real)) {
            out.writeNull();
        } else if (value instanceof Float) {
            out.writeNumber(value.floatValue());
        } else {
            out.writeNumber(real);
        }
    }

    private void writeMap(Map map, JsonGenerator out, StringWriter text, int depth) throws Exception {
        out.writeStartObject();
        Iterator entries = map.entrySet().iterator();
        while (entries.hasNext()) {
            Map.Entry entry = (Map.Entry) entries.next();
            out.writeFieldName(String.valueOf(entry.getKey()));
            this.write(entry.getValue(), out, text, depth + 1);
        }
        out.writeEndObject();
    }

    private void writeAll(Iterator all, JsonGenerator out, StringWriter text, int depth) throws Exception {
        out.writeStartArray();
        while (all.hasNext()) {
            this.write(all.next(), out, text, depth + 1);
        }
        out.writeEndArray();
    }

    private String failure(Throwable error) {
        Throwable cause = error;
        while ((cause instanceof InvocationTargetException || cause instanceof ExceptionInInitializerError) && cause.getCause() != null) {
            cause = cause.getCause();
        }
        StringWriter stack = new StringWriter();
        cause.printStackTrace(new PrintWriter(stack, true));
        Map told = new LinkedHashMap();
        told.put("class", cause.getClass().getName());
        told.put("message", cause.getMessage() == null ? cause.getClass().getName() : cause.getMessage());
        told.put("stack", stack.toString());
        Map answer = new LinkedHashMap();
        answer.put("error", told);
        try {
            return JSON.writeValueAsString(answer);
        } catch (Exception impossible) {
            return "{\"error\":{\"class\":\"?\",\"message\":\"an error that has no text\",\"stack\":\"\"}}";
        }
    }
}
