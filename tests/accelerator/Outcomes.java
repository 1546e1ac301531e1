package accelerator;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.util.*;
import org.apache.spark.SparkThrowable;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;

/** Runs a query in one Py4J call and returns the fields of `Outcome` in comparison.py. Janino compiles it: no generics. */
public class Outcomes {
    private final ObjectMapper json = new ObjectMapper();

    /**
     * Unless `stepSettings` is null, the query runs only if its plan is accelerated, and those settings apply in addition if
     * steps of it run in the driver.
     */
    public String run(SparkSession session, String settings, String text, String stepSettings) throws Exception {
        configure(session, settings);
        SparkSession.setActiveSession(session);
        Map outcome = new HashMap();
        try {
            Dataset frame = session.sql(text);
            outcome.put("schema", frame.schema().json());
            String plan = stepSettings == null
                    ? null
                    : frame.queryExecution().sparkPlan().simpleString(1);
            if (plan != null && plan.contains("steps in the driver")) {
                outcome.put("steps", Boolean.TRUE);
                configure(session, stepSettings);
            }
            if (plan == null || plan.startsWith("Accelerated")) outcome.put("rows", rows(frame));
        } catch (Throwable error) {
            outcome.put("error", errorClass(error));
            outcome.put("message", error.toString());
        }
        return this.toJson(outcome);
    }

    /** Like `run`, but the accelerator stores the rows at `url`, and Spark's ordinary Parquet source reads them. */
    public String store(SparkSession session, String settings, String text, String url, String options)
            throws Exception {
        configure(session, settings);
        SparkSession.setActiveSession(session);
        Map outcome = new HashMap();
        try {
            Dataset frame = session.sql(text);
            String[] names = new String[frame.columns().length];
            for (int at = 0; at < names.length; at++) names[at] = "Column." + at;
            outcome.put("schema", frame.schema().json());
            frame = frame.toDF(names);
            Dataset rest = (Dataset) jobserver.AcceleratedWrites.store(frame, url, "overwrite", options);
            if (rest == null) {
                rest = session.read()
                        .option("parquet.page.verify-checksum.enabled", "true")
                        .parquet(url);
                if (!rest.schema().equals(frame.schema().asNullable()))
                    outcome.put("schema", rest.schema().json());
            } else {
                outcome.put("steps", Boolean.TRUE);
            }
            if (rest != frame) outcome.put("rows", rows(rest));
        } catch (Throwable error) {
            outcome.put("error", errorClass(error));
            outcome.put("message", error.toString());
        }
        return this.toJson(outcome);
    }

    /** ASCII only, because Py4J cannot transfer unpaired surrogates. */
    private String toJson(Map outcome) throws Exception {
        return this.json
                .writer()
                .with(com.fasterxml.jackson.core.JsonGenerator.Feature.ESCAPE_NON_ASCII)
                .writeValueAsString(outcome);
    }

    private void configure(SparkSession session, String settings) throws Exception {
        Map values = (Map) this.json.readValue(settings, Map.class);
        for (Object key : values.keySet()) {
            session.conf().set((String) key, (String) values.get(key));
        }
    }

    /** Values as text. Different doubles have different texts, and the text of a decimal shows its scale. */
    private static List rows(Dataset frame) {
        List rows = new ArrayList();
        for (Object each : frame.collectAsList()) {
            Row row = (Row) each;
            List values = new ArrayList();
            for (int at = 0; at < row.size(); at++) {
                Object value = row.get(at);
                if (value instanceof byte[]) value = Arrays.toString((byte[]) value);
                values.add(value == null ? null : value.toString());
            }
            rows.add(values);
        }
        return rows;
    }

    /** The innermost of Spark's error classes, or else the Java class of the root cause. */
    private static String errorClass(Throwable error) {
        String found = null;
        Throwable root = error;
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            root = cause;
            if (cause instanceof SparkThrowable && ((SparkThrowable) cause).getErrorClass() != null) {
                found = ((SparkThrowable) cause).getErrorClass();
            }
        }
        return found == null ? root.getClass().getName() : found;
    }
}
