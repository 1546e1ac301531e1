/*
 * Lists the catalogs, schemas, tables and functions of a JDBC connection as JSON, which avoids a Py4J call for every value.
 */
package jobserver;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.util.*;
import org.apache.spark.sql.catalyst.FunctionIdentifier;
import org.apache.spark.sql.catalyst.TableIdentifier;
import org.apache.spark.sql.catalyst.analysis.RelationTimeTravel;
import org.apache.spark.sql.catalyst.analysis.UnresolvedRelation;
import org.apache.spark.sql.catalyst.catalog.*;
import org.apache.spark.sql.catalyst.parser.CatalystSqlParser$;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.UnresolvedWith;
import org.apache.spark.sql.connector.catalog.CatalogExtension;
import org.apache.spark.sql.connector.catalog.CatalogPlugin;
import org.apache.spark.sql.connector.catalog.Identifier;
import org.apache.spark.sql.connector.catalog.SupportsNamespaces;
import org.apache.spark.sql.connector.catalog.TableCatalog;
import org.apache.spark.sql.connector.catalog.ViewCatalog;
import org.apache.spark.sql.internal.SQLConf;
import org.apache.spark.sql.internal.SessionState;
import org.apache.spark.sql.types.*;
import scala.Option;

public final class JdbcCatalog {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final String CATALOG_SETTING = "spark.sql.catalog.";
    /** Spark treats CHAR and VARCHAR columns as strings, and keeps their declared type in this metadata. */
    private static final String DECLARED_TYPE = "__CHAR_VARCHAR_TYPE_STRING";

    private final SessionState state;
    private final SessionCatalog catalog;

    public JdbcCatalog(SessionState state) {
        this.state = state;
        this.catalog = state.catalog();
    }

    /** The text with the present values of its `${names}`, in the calling thread's active session. */
    public String filledIn(String text) {
        return Variables.substitute(text);
    }

    /** The current catalog, and the parts of the current schema in it. */
    public String current() {
        String name = this.state.catalogManager().currentCatalog().name();
        return NamedTables.json(new Object[] {name, this.state.catalogManager().currentNamespace()});
    }

    /** The names of all configured catalogs. Spark's own list has only those that the session has already used. */
    public String catalogs() {
        Set names = new TreeSet();
        names.add("spark_catalog");
        for (Object key : ScalaCollections.list(this.state.conf().getAllConfs().keys().toList())) {
            String setting = (String) key;
            if (setting.startsWith(CATALOG_SETTING) && setting.indexOf('.', CATALOG_SETTING.length()) < 0) {
                names.add(setting.substring(CATALOG_SETTING.length()));
            }
        }
        return NamedTables.json(names);
    }

    /** The schemas of a catalog other than the session catalog, at all levels, each as a list of its parts. */
    public String namespaces(String catalog) throws Exception {
        CatalogPlugin plugin = this.plugin(catalog);
        List found = new ArrayList();
        if (plugin instanceof SupportsNamespaces) {
            SupportsNamespaces tree = (SupportsNamespaces) plugin;
            addNamespaces(tree, tree.listNamespaces(), 0, found);
        } else {
            found.add(plugin.defaultNamespace());
        }
        return NamedTables.json(found);
    }

    private static void addNamespaces(SupportsNamespaces tree, String[][] children, int depth, List found) throws Exception {
        for (String[] child : children) {
            if (child.length > depth) { // some catalogs list a schema as its own child
                found.add(child);
                addNamespaces(tree, tree.listNamespaces(child), child.length, found);
            }
        }
    }

    /** By name: TABLE or VIEW. `namespace` is one of `namespaces`. Nothing is loaded, because each load can be a remote call. */
    public String relations(String catalog, String namespace) throws Exception {
        CatalogPlugin plugin = this.plugin(catalog);
        Map found = new TreeMap();
        if (plugin instanceof TableCatalog) {
            for (Identifier table : ((TableCatalog) plugin).listTables(parts(namespace))) {
                found.put(table.name(), "TABLE");
            }
        }
        if (plugin instanceof ViewCatalog) {
            for (Identifier view : ((ViewCatalog) plugin).listViews(parts(namespace))) {
                found.put(view.name(), "VIEW");
            }
        }
        return NamedTables.json(found);
    }

    /** The columns of one of `relations`. */
    public String relationColumns(String catalog, String namespace, String name, String type) throws Exception {
        CatalogPlugin plugin = this.plugin(catalog);
        Identifier which = SessionParts.identifier(parts(namespace), name);
        StructType schema = type.equals("VIEW")
            ? ((ViewCatalog) plugin).loadView(which).schema()
            : ((TableCatalog) plugin).loadTable(which).schema();
        return NamedTables.json(described(schema, true));
    }

    /** The catalog manager reads the active session's settings, and the threads that only list tables have none. */
    private CatalogPlugin plugin(final String name) {
        final SessionState own = this.state;
        return (CatalogPlugin) SQLConf.withExistingConf(own.conf(), new scala.runtime.AbstractFunction0() {
            public Object apply() {
                return own.catalogManager().catalog(name);
            }
        });
    }

    private static String[] parts(String namespace) throws Exception {
        return (String[]) JSON.readValue(namespace, String[].class);
    }

    public String schemas() {
        return NamedTables.json(ScalaCollections.list(this.catalog.listDatabases()));
    }

    public String functions() {
        Set names = new TreeSet();
        for (Object one : ScalaCollections.list(this.catalog.listFunctions(this.catalog.getCurrentDatabase()))) {
            names.add(((FunctionIdentifier) ((scala.Tuple2) one)._1()).funcName());
        }
        return NamedTables.json(names);
    }

    /** The names of a schema's tables and views. The empty schema has the temporary views. */
    public String names(String schema) {
        if (schema.isEmpty()) {
            return NamedTables.json(ScalaCollections.list(this.catalog.getTempViewNames()));
        }
        return NamedTables.json(ScalaCollections.list(this.catalog.externalCatalog().listTables(schema)));
    }

    /** Like `names`, without the stored tables and the named DataFrames. */
    public String namesBelow(String schema) {
        return schema.isEmpty() ? this.names(schema) : NamedTables.json(ScalaCollections.list(this.below().listTables(schema)));
    }

    public String schemaComments() {
        Map comments = new TreeMap();
        for (Object name : ScalaCollections.list(this.catalog.listDatabases())) {
            String comment = this.below().getDatabase((String) name).description();
            comments.put(name, comment == null || comment.isEmpty() ? null : comment);
        }
        return NamedTables.json(comments);
    }

    /** The fields of a `Relation` (catalog/inventory.py) for those of `namesBelow` that are in a JSON list and still exist. */
    public String entries(String schema, String names, boolean withColumns) {
        List found = new ArrayList();
        for (String name : NamedTables.strings(names)) {
            try {
                CatalogTable table = schema.isEmpty()
                    ? this.catalog.getTempViewOrPermanentTableMetadata(new TableIdentifier(name))
                    : this.below().getTable(schema, name);
                found.add(this.entry(name, table, withColumns));
            } catch (Exception error) {
                if (!(error instanceof org.apache.spark.sql.catalyst.analysis.NoSuchTableException)) {
                    throw new IllegalStateException(error.getMessage(), error);
                }
            }
        }
        return NamedTables.json(found);
    }

    private Map entry(String name, CatalogTable table, boolean withColumns) {
        boolean isView = table.tableType().equals(CatalogTableType.VIEW());
        Map entry = new HashMap();
        entry.put("name", name);
        entry.put("type", isView ? "VIEW" : "TABLE");
        entry.put("kind", isView ? "view" : "file table");
        entry.put("comment", orNull(table.comment()));
        entry.put("format", isView ? null : orNull(table.provider()));
        entry.put("created_at", java.time.Instant.ofEpochMilli(table.createTime()).toString());
        entry.put("columns", withColumns ? described(this.schemaOf(table), true) : new ArrayList());
        entry.put("definition", orNull(table.viewText()));
        entry.put("search_path", ScalaCollections.list(table.viewCatalogAndNamespace()));
        entry.put("partitions", ScalaCollections.list(table.partitionColumnNames()));
        return entry;
    }

    private ExternalCatalog below() {
        return ((ExternalCatalogWithListener) this.catalog.externalCatalog()).unwrapped();
    }

    public String columnsIn(String jsonSchema) {
        return NamedTables.json(described((StructType) DataType.fromJson(jsonSchema), true));
    }

    /** The names of the tables and views in a query, each as a list of its parts. It looks none of them up. */
    public String namesIn(String query) throws Exception {
        Set found = new HashSet();
        addNames(CatalystSqlParser$.MODULE$.parsePlan(query), new HashSet(), found);
        return NamedTables.json(found);
    }

    /** `local` has the names that WITH clauses have defined at this point, in lower case. */
    private static void addNames(LogicalPlan plan, Set local, Set found) {
        if (plan instanceof UnresolvedRelation) {
            List name = ScalaCollections.list(((UnresolvedRelation) plan).multipartIdentifier());
            if (name.size() > 1 || !local.contains(((String) name.get(0)).toLowerCase(Locale.ROOT))) {
                found.add(name);
            }
        } else if (plan instanceof RelationTimeTravel) { // its table is not a child
            addNames(((RelationTimeTravel) plan).relation(), local, found);
        } else if (plan instanceof UnresolvedWith) {
            local = new HashSet(local);
            for (Object each : ScalaCollections.list(((UnresolvedWith) plan).cteRelations())) {
                Set before = new HashSet(local);
                boolean isPair = each instanceof scala.Tuple2; // a triple in later releases
                Object name = isPair ? ((scala.Tuple2) each)._1() : ((scala.Tuple3) each)._1();
                Object query = isPair ? ((scala.Tuple2) each)._2() : ((scala.Tuple3) each)._2();
                local.add(((String) name).toLowerCase(Locale.ROOT));
                boolean isRecursive = Boolean.TRUE.equals(CaseClasses.getOrNull(plan, "allowRecursion"));
                addNames((LogicalPlan) query, isRecursive ? local : before, found);
            }
        }
        List parts = ScalaCollections.list(plan.children());
        parts.addAll(ScalaCollections.list(plan.subqueries()));
        for (Object part : parts) {
            addNames((LogicalPlan) part, local, found);
        }
    }

    /** Formats such as Delta keep the schema with the data, where only their replacement of the session catalog finds it. */
    private StructType schemaOf(CatalogTable table) {
        Object current = this.plugin("spark_catalog");
        if (!(current instanceof CatalogExtension) || table.tableType().equals(CatalogTableType.VIEW())) {
            return table.schema();
        }
        try {
            Identifier name = SessionParts.identifier(new String[] {table.database()}, table.identifier().table());
            return ((CatalogExtension) current).loadTable(name).schema();
        } catch (Exception error) {
            // one table whose files are gone must not fail the listing of all others
            org.slf4j.LoggerFactory.getLogger("jobserver.JdbcCatalog").warn("cannot load " + table.identifier(), error);
            return table.schema();
        }
    }

    public String columns(org.apache.spark.sql.Dataset frame) {
        return NamedTables.json(described(frame.schema(), false));
    }

    private static List described(StructType schema, boolean asDeclared) {
        List columns = new ArrayList();
        for (StructField field : schema.fields()) {
            Map column = new LinkedHashMap();
            column.put("name", field.name());
            column.put("type", field.dataType() instanceof UserDefinedType ? "string" : field.dataType().catalogString());
            if (asDeclared && field.metadata().contains(DECLARED_TYPE)) {
                column.put("type", field.metadata().getString(DECLARED_TYPE));
            }
            if (asDeclared && field.getCurrentDefaultValue().isDefined()) {
                column.put("default", field.getCurrentDefaultValue().get());
            }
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
}
