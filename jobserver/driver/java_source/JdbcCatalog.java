/*
 * Reads what the session of a JDBC connection holds and sees, as JSON: by Py4J that would take a call for every value.
 */
package jobserver;

import java.util.*;
import org.apache.spark.sql.catalyst.FunctionIdentifier;
import org.apache.spark.sql.catalyst.TableIdentifier;
import org.apache.spark.sql.catalyst.catalog.*;
import org.apache.spark.sql.catalyst.expressions.GenericInternalRow;
import org.apache.spark.sql.catalyst.expressions.Literal;
import org.apache.spark.sql.catalyst.expressions.UnsafeProjection;
import org.apache.spark.sql.catalyst.expressions.UnsafeRow;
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

    /** Settings, the current catalog and schema, temporary views, and a number for each temporary function. */
    public String held() {
        List schema = new ArrayList(Arrays.asList(this.state.catalogManager().currentNamespace()));
        schema.add(0, this.state.catalogManager().currentCatalog().name());
        Map views = new HashMap();
        for (Object name : list(this.catalog.getTempViewNames())) {
            TemporaryViewRelation view = (TemporaryViewRelation) this.catalog.getRawTempView((String) name).get();
            CatalogTable table = view.tableMeta();
            if (view.plan().isDefined()) { // it has no text: the number tells it from another of its name
                views.put(name, Integer.valueOf(System.identityHashCode(view.plan().get())));
            } else {
                Map properties = JavaConverters.mapAsJavaMap(table.properties());
                views.put(name, new Object[] {table.schema().json(), table.viewText().get(), properties});
            }
        }
        Map functions = new HashMap();
        for (Object one : list(this.catalog.listTemporaryFunctions())) {
            Object info = this.catalog.lookupFunctionInfo((FunctionIdentifier) one);
            functions.put(((FunctionIdentifier) one).funcName(), Integer.valueOf(System.identityHashCode(info)));
        }
        Map settings = JavaConverters.mapAsJavaMap(this.state.conf().getAllConfs());
        return NamedTables.json(new Object[] {settings, schema, views, functions});
    }

    /** Puts back a view that `held` has told. Spark looks at its text only when it is read, so the order does not matter. */
    public void restoreView(String name, String columns, String text, List properties) {
        String[] pairs = (String[]) properties.toArray(new String[0]);
        CatalogTable view = NamedTables.view(null, name, (StructType) DataType.fromJson(columns), text, pairs);
        this.catalog.createTempView(name, new TemporaryViewRelation(view, Option.empty()), true);
    }

    /** A value's type and bytes. Its SQL would not do: that of a time lacks the offset, and Spark has none for some structs. */
    public String packed(Literal value) {
        StructType type = new StructType().add("value", value.dataType());
        UnsafeRow row = (UnsafeRow) UnsafeProjection.create(type).apply(new GenericInternalRow(new Object[] {value.value()}));
        return NamedTables.json(new String[] {type.json(), Base64.getEncoder().encodeToString(row.getBytes())});
    }

    /** The value that `packed` was given. */
    public Literal unpacked(String typeJson, String base64) {
        DataType type = ((StructType) DataType.fromJson(typeJson)).fields()[0].dataType();
        byte[] bytes = Base64.getDecoder().decode(base64);
        UnsafeRow row = new UnsafeRow(1);
        row.pointTo(bytes, bytes.length);
        return new Literal(row.get(0, type), type);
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
