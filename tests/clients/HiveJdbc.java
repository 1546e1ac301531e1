import java.io.*;
import java.sql.*;
import java.util.*;
import java.util.concurrent.*;
import org.apache.hive.jdbc.HiveStatement;

/** One connection of hive-jdbc, for test_jdbc.py. Each line of input is an order; each line of output is its rows, or its error. */
public class HiveJdbc {
    static Connection connection;
    static PreparedStatement prepared;
    static ResultSet open;
    static Statement started;
    static FutureTask<Boolean> outcome;

    public static void main(String[] given) throws Exception {
        try {
            connection = DriverManager.getConnection(given[0], given[1], given[2]);
        } catch (SQLException error) {
            System.out.println("=> " + error);
            System.in.read();
            return;
        }
        BufferedReader orders = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = orders.readLine()) != null;) {
            String[] order = (line + " ").split(" ", 2);
            try {
                System.out.println("=> " + carryOut(order[0], order[1].trim()));
            } catch (SQLException | ExecutionException error) {
                System.out.println("=> " + error.toString().replace('\n', ' '));
            }
        }
        connection.close();
    }

    static Object carryOut(String order, String text) throws Exception {
        DatabaseMetaData meta = connection.getMetaData();
        Statement statement = connection.createStatement();
        switch (order) {
            case "product": return meta.getDatabaseProductName() + " " + connection.isValid(60);
            case "valid": return connection.isValid(60);
            case "schemas": return rows(meta.getSchemas(), "TABLE_SCHEM");
            case "tables": return rows(meta.getTables(null, "default", text, new String[] {"TABLE", "VIEW"}), "TABLE_NAME");
            case "columns": return rows(meta.getColumns(null, "default", text, "%"), "COLUMN_NAME", "TYPE_NAME");
            case "functions": return rows(meta.getFunctions(null, null, text), "FUNCTION_NAME");
            case "types": return rows(meta.getTypeInfo(), "TYPE_NAME", "DATA_TYPE") + " " + rows(meta.getTableTypes());
            case "keys": return rows(meta.getPrimaryKeys(null, "default", text)) + " " + rows(meta.getCatalogs());
            case "prepare": return (prepared = connection.prepareStatement(text)) != null;
            case "with":
                prepared.setString(1, text);
                return rows(prepared.executeQuery());
            case "dated":
                String[] values = text.split(",", 3);
                prepared.setDate(1, java.sql.Date.valueOf(values[0]));
                prepared.setTimestamp(2, Timestamp.valueOf(values[1]));
                prepared.setString(3, values[2]);
                prepared.executeUpdate();
                return true;
            case "count": return statement.executeUpdate(text) + " " + statement.getUpdateCount();
            case "open": return (open = statement.executeQuery(text)) != null;
            case "sum":
                long sum = 0;
                for (int left = Integer.parseInt(text); left > 0 && open.next(); left--) {
                    sum += open.getLong(1);
                }
                return sum;
            case "preview":
                statement.setMaxRows(3);
                return rows(statement.executeQuery(text), "id");
            case "identify": return identify((HiveStatement) statement, text);
            case "briefly":
                statement.setQueryTimeout(1);
                return rows(statement.executeQuery(text));
            case "start":
                started = statement;
                new Thread(outcome = new FutureTask<>(() -> statement.execute(text))).start();
                return true;
            case "cancel":
                started.cancel();
                return outcome.get();
            default: return rows(statement.executeQuery(order + " " + text));
        }
    }

    /** Makes the two calls that hive-jdbc 4 adds. Returns the query ID and the log. Reflection lets this compile with 2.3. */
    static Object identify(HiveStatement statement, String text) throws Exception {
        connection.setClientInfo("ApplicationName", "tests");
        statement.execute(text);
        return HiveStatement.class.getMethod("getQueryId").invoke(statement) + " " + statement.getQueryLog();
    }

    static String rows(ResultSet found, String... columns) throws SQLException {
        List<Object[]> rows = new ArrayList<>();
        while (found.next()) {
            Object[] row = new Object[columns.length > 0 ? columns.length : found.getMetaData().getColumnCount()];
            for (int i = 0; i < row.length; i++) {
                row[i] = columns.length > 0 ? found.getObject(columns[i]) : found.getObject(i + 1);
            }
            rows.add(row);
        }
        found.close();
        return Arrays.deepToString(rows.toArray());
    }
}
