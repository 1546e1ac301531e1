package differential;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.*;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.types.StructField;

/** Runs SQL as a JVM job or over JDBC, with outcomes as in statements.py. Janino compiles it: no generics. */
public class Statements {
    public Object runJob(SparkSession spark, Map config) throws Exception {
        return inSession(spark, (String) config.get("statements"));
    }

    public static String inSession(SparkSession spark, String statements) throws Exception {
        List outcomes = new ArrayList();
        for (Object text : parsed(statements)) {
            try {
                outcomes.add(collected(spark.sql((String) text)));
            } catch (Exception error) {
                outcomes.add(Collections.singletonMap("error", error.toString()));
            }
        }
        return new ObjectMapper().writeValueAsString(outcomes);
    }

    public static String overJdbc(Connection connection, String statements) throws Exception {
        List outcomes = new ArrayList();
        for (Object text : parsed(statements)) {
            Statement statement = connection.createStatement();
            try {
                outcomes.add(fetched(statement.execute((String) text) ? statement.getResultSet() : null));
            } catch (SQLException error) {
                outcomes.add(Collections.singletonMap("error", error.toString()));
            }
            statement.close();
        }
        return new ObjectMapper().writeValueAsString(outcomes);
    }

    static List parsed(String statements) throws Exception {
        return (List) new ObjectMapper().readValue(statements, List.class);
    }

    static Map collected(Dataset frame) {
        List names = new ArrayList(), types = new ArrayList(), rows = new ArrayList();
        for (StructField field : frame.schema().fields()) {
            names.add(field.name());
            types.add(field.dataType().catalogString());
        }
        for (Object row : frame.collectAsList()) {
            rows.add(plain(row));
        }
        return outcome(names, types, rows);
    }

    static Map fetched(ResultSet found) throws SQLException {
        List names = new ArrayList(), types = new ArrayList(), rows = new ArrayList();
        for (int at = 1; found != null && at <= found.getMetaData().getColumnCount(); at++) {
            names.add(found.getMetaData().getColumnName(at));
            types.add(found.getMetaData().getColumnTypeName(at));
        }
        while (found != null && found.next()) {
            List row = new ArrayList();
            for (int at = 1; at <= names.size(); at++) {
                row.add(plain(found.getObject(at)));
            }
            rows.add(row);
        }
        return outcome(names, types, rows);
    }

    static Map outcome(List names, List types, List rows) {
        Map outcome = new HashMap();
        outcome.put("names", names);
        outcome.put("types", types);
        outcome.put("rows", rows);
        return outcome;
    }

    /** Null, a string, or a list of such values. */
    static Object plain(Object value) {
        if (value instanceof Row) return items(((Row) value).toSeq().iterator());
        if (value instanceof scala.collection.Iterable) return items(((scala.collection.Iterable) value).iterator());
        if (value instanceof scala.Tuple2) return items(((scala.Product) value).productIterator());
        if (value instanceof byte[]) return Base64.getEncoder().encodeToString((byte[]) value);
        return value == null ? null : value.toString();
    }

    static List items(scala.collection.Iterator values) {
        List items = new ArrayList();
        while (values.hasNext()) {
            items.add(plain(values.next()));
        }
        return items;
    }
}
