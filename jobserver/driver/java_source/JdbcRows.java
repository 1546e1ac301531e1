/*
 * Writes the rows of a JDBC statement as JSON, one row a line. Values are as JDBC clients get them: numbers and booleans as such,
 * bytes in base64, arrays, maps and structs as a text that holds JSON, all others as Spark's own Thrift server spells them.
 */
package jobserver;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonGenerator;
import java.io.StringWriter;
import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.Iterator;
import java.util.Properties;
import org.apache.spark.SparkContext;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.execution.HiveResult;
import org.apache.spark.sql.types.*;

public final class JdbcRows {
    private static final JsonFactory JSON = new JsonFactory();
    /** Characters in one piece of text. */
    private static final int PIECE = 1 << 19;
    /** So many rows are collected at once. More may not fit into memory, and come partition by partition. */
    private static final long FEW = 100000L;

    private final StructField[] fields;
    private final Dataset frame;
    private final scala.collection.Iterable settings;
    private Iterator rows;
    private Method spell;
    private Object[] spelling;
    private String before = "\n";

    /** The calling thread's active session gives the time zone. */
    public JdbcRows(Dataset frame) throws Exception {
        this.fields = frame.schema().fields();
        this.frame = frame;
        this.settings = frame.sparkSession().conf().getAll();
        for (Method method : HiveResult.class.getMethods()) {
            if (method.getName().equals("toHiveString")) { // Spark 4 has one more parameter, for bytes
                Object[] given = {null, Boolean.FALSE, HiveResult.getTimeFormatters()};
                this.spell = method;
                this.spelling = Arrays.copyOf(given, method.getParameterCount());
            }
        }
    }

    /** The next rows, each after a line break; empty at the end. */
    public String piece() throws Exception {
        // Tasks read their settings from the thread's properties. Spark puts them there only while it makes the iterator.
        SparkContext context = this.frame.sparkSession().sparkContext();
        Properties own = context.getLocalProperties();
        context.setLocalProperties((Properties) own.clone());
        try {
            for (scala.collection.Iterator all = this.settings.iterator(); all.hasNext();) {
                scala.Tuple2 pair = (scala.Tuple2) all.next();
                if (((String) pair._1()).startsWith("spark")) {
                    context.setLocalProperty((String) pair._1(), (String) pair._2());
                }
            }
            return this.nextRows();
        } finally {
            context.setLocalProperties(own);
        }
    }

    private String nextRows() throws Exception {
        if (this.rows == null) {
            scala.Option most = this.frame.queryExecution().optimizedPlan().maxRows();
            boolean few = this.frame.isLocal() || most.isDefined() && ((Number) most.get()).longValue() <= FEW;
            this.rows = few ? this.frame.collectAsList().iterator() : this.frame.toLocalIterator();
        }
        StringWriter text = new StringWriter();
        JsonGenerator out = JSON.createGenerator(text);
        out.setRootValueSeparator(null);
        while (text.getBuffer().length() < PIECE && this.rows.hasNext()) {
            Row row = (Row) this.rows.next();
            out.writeRaw(this.before);
            this.before = ",\n";
            out.writeStartArray();
            for (int i = 0; i < this.fields.length; i++) {
                Object value = row.get(i);
                DataType type = this.fields[i].dataType();
                if (value != null && (isNested(type) || type instanceof DecimalType)) {
                    out.writeString(this.text(value, type));
                } else {
                    this.write(value, type, out);
                }
            }
            out.writeEndArray();
        }
        out.close();
        return text.toString();
    }

    private static boolean isNested(DataType type) {
        return type instanceof ArrayType || type instanceof MapType || type instanceof StructType;
    }

    private String text(Object value, DataType type) throws Exception {
        if (value instanceof String || type instanceof UserDefinedType) {
            return value.toString();
        }
        if (type instanceof BinaryType) {
            return java.util.Base64.getEncoder().encodeToString((byte[]) value);
        }
        if (!isNested(type)) {
            this.spelling[0] = new scala.Tuple2(value, type);
            return (String) this.spell.invoke(null, this.spelling);
        }
        StringWriter text = new StringWriter();
        JsonGenerator out = JSON.createGenerator(text);
        this.write(value, type, out);
        out.close();
        return text.toString();
    }

    private void write(Object value, DataType type, JsonGenerator out) throws Exception {
        if (value == null || type instanceof BooleanType || type instanceof NumericType) {
            out.writeObject(value);
        } else if (type instanceof ArrayType) {
            out.writeStartArray();
            for (scala.collection.Iterator all = ((scala.collection.Iterable) value).iterator(); all.hasNext();) {
                this.write(all.next(), ((ArrayType) type).elementType(), out);
            }
            out.writeEndArray();
        } else if (type instanceof MapType) {
            out.writeStartObject();
            for (scala.collection.Iterator all = ((scala.collection.Iterable) value).iterator(); all.hasNext();) {
                scala.Tuple2 pair = (scala.Tuple2) all.next();
                out.writeFieldName(this.text(pair._1(), ((MapType) type).keyType()));
                this.write(pair._2(), ((MapType) type).valueType(), out);
            }
            out.writeEndObject();
        } else if (type instanceof StructType) {
            StructField[] parts = ((StructType) type).fields();
            out.writeStartObject();
            for (int i = 0; i < parts.length; i++) {
                out.writeFieldName(parts[i].name());
                this.write(((Row) value).get(i), parts[i].dataType(), out);
            }
            out.writeEndObject();
        } else {
            out.writeString(this.text(value, type));
        }
    }
}
