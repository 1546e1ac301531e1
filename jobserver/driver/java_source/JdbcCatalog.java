/*
 * Lists the schemas, tables and functions of a JDBC connection as JSON, which avoids a Py4J call for every value.
 */
package jobserver;

import java.util.*;
import org.apache.spark.sql.catalyst.FunctionIdentifier;
import org.apache.spark.sql.catalyst.TableIdentifier;
import org.apache.spark.sql.catalyst.catalog.*;
import org.apache.spark.sql.connector.catalog.CatalogExtension;
import org.apache.spark.sql.connector.catalog.Identifier;
import org.apache.spark.sql.internal.SessionState;
import org.apache.spark.sql.types.*;
import scala.Option;
import scala.collection.JavaConverters;

public final class JdbcCatalog {
    private final SessionState state;
    private final SessionCatalog catalog;

    public JdbcCatalog(SessionState state) {
        this.state = state;
        this.catalog = state.catalog();
    }

    /** The text with the present values of its `${names}`, in the calling thread's active session. */
    public String filledIn(String text) {
        return new org.apache.spark.sql.internal.VariableSubstitution().substitute(text);
    }

    public String currentSchema() {
        return this.catalog.getCurrentDatabase();
    }

    public String schemas() {
        return NamedTables.json(list(this.catalog.listDatabases()));
    }

    public String functions() {
        Set names = new TreeSet();
        for (Object one : list(this.catalog.listFunctions(this.catalog.getCurrentDatabase()))) {
            names.add(((FunctionIdentifier) ((scala.Tuple2) one)._1()).funcName());
        }
        return NamedTables.json(names);
    }

    /** The names of a schema's tables and views. The empty schema has the temporary views. */
    public String names(String schema) {
        if (schema.isEmpty()) {
            return NamedTables.json(list(this.catalog.getTempViewNames()));
        }
        return NamedTables.json(list(this.catalog.externalCatalog().listTables(schema)));
    }

    /** Its type, its comment and, if wanted, its columns; null if it is gone. */
    public String table(String schema, String name, boolean withColumns) {
        TableIdentifier which = new TableIdentifier(name, Option.apply(schema.isEmpty() ? null : schema));
        try {
            CatalogTable table = this.catalog.getTempViewOrPermanentTableMetadata(which);
            List columns = withColumns ? described(this.schemaOf(table)) : null;
            return NamedTables.json(new Object[] {table.tableType().name(), orNull(table.comment()), columns});
        } catch (Exception error) {
            if (error instanceof org.apache.spark.sql.catalyst.analysis.NoSuchTableException) {
                return "null";
            }
            throw new IllegalStateException(error.getMessage(), error);
        }
    }

    /** Formats such as Delta keep the schema with the data, where only their replacement of the session catalog finds it. */
    private StructType schemaOf(CatalogTable table) {
        Object current = this.state.catalogManager().catalog("spark_catalog");
        if (!(current instanceof CatalogExtension) || table.tableType().equals(CatalogTableType.VIEW())) {
            return table.schema();
        }
        try {
            // Janino cannot call a static method of an interface
            Object[] parts = {new String[] {table.database()}, table.identifier().table()};
            Identifier name = (Identifier) Identifier.class.getMethod("of", new Class[] {String[].class, String.class}).invoke(null, parts);
            return ((CatalogExtension) current).loadTable(name).schema();
        } catch (Exception error) {
            // one table whose files are gone must not fail the listing of all others
            org.slf4j.LoggerFactory.getLogger("jobserver.JdbcCatalog").warn("cannot load " + table.identifier(), error);
            return table.schema();
        }
    }

    public String columns(org.apache.spark.sql.Dataset frame) {
        return NamedTables.json(described(frame.schema()));
    }

    private static List described(StructType schema) {
        List columns = new ArrayList();
        for (StructField field : schema.fields()) {
            Map column = new LinkedHashMap();
            column.put("name", field.name());
            column.put("type", field.dataType() instanceof UserDefinedType ? "string" : field.dataType().catalogString());
            column.put("nullable", Boolean.valueOf(field.nullable()));
            if (field.getComment().isDefined()) {
                column.put("comment", field.getComment().get());
            }
            columns.add(column);
        }
        return columns;
    }

    private static Object orNull(Option value) {
        return value.isDefined() ? value.get() : null;
    }

    private static List list(scala.collection.Seq all) {
        return JavaConverters.seqAsJavaList(all);
    }
}
