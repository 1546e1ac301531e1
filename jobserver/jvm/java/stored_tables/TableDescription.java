/*
 * What Spark's catalog shows of a named DataFrame or a table (catalog/entries.py). The member "description" is stored in the
 * manifest as `TableDetails.description`, so its keys must not change.
 */
package jobserver;

import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;
import org.apache.hadoop.fs.Path;
import org.apache.spark.sql.catalyst.TableIdentifier;
import org.apache.spark.sql.catalyst.catalog.CatalogColumnStat;
import org.apache.spark.sql.catalyst.catalog.CatalogStatistics;
import org.apache.spark.sql.catalyst.catalog.CatalogStorageFormat;
import org.apache.spark.sql.catalyst.catalog.CatalogTable;
import org.apache.spark.sql.catalyst.catalog.CatalogTableType;
import org.apache.spark.sql.catalyst.util.CharVarcharUtils;
import org.apache.spark.sql.types.StructType;
import scala.Option;
import scala.collection.JavaConverters;
import scala.math.BigInt;

final class TableDescription {
    static final String IDENTITY = "identity";
    static final String EMPTY_PARTITIONS = "emptyPartitions";
    /** The option `partitionOverwriteMode` of CREATE TABLE. */
    static final String OVERWRITE_MODE = "overwriteMode";

    static final String CHECKS = "checks";

    private static final String NOT_NULL = "notNull";

    /** The name of the object: `TABLE` or `SCHEMA.TABLE`, in lower case. */
    final String key;

    final String schema;
    final String name;
    /** Whether SQL has created it. The catalog lists other DataFrames as views, and also has them as global views. */
    final boolean isTable;

    private final Map<String, Object> entry;
    private final Map<String, Object> stored;

    TableDescription(String key, String json) {
        this.key = key;
        this.entry = parse(json);
        this.stored = parse((String) this.entry.get("description"));
        this.schema = (String) this.entry.get("schema");
        this.name = this.schema.equals(NamedTables.SCHEMA) ? key : key.substring(this.schema.length() + 1);
        this.isTable = Boolean.TRUE.equals(this.entry.get("is_table"));
    }

    static String keyOf(String schema, String name) {
        return (NamedTables.SCHEMA.equalsIgnoreCase(schema) ? name : schema + "." + name).toLowerCase(Locale.ROOT);
    }

    static Map<String, Object> parse(String json) {
        try {
            return (Map<String, Object>) NamedTables.JSON.readValue(json, Map.class);
        } catch (java.io.IOException error) {
            throw new IllegalStateException(error);
        }
    }

    /** The stored description of a new table. */
    static Map<String, Object> of(CatalogTable table, StructType columns) {
        Map<String, Object> found = new TreeMap<>();
        Map<String, String> properties = new TreeMap<>(JavaConverters.mapAsJavaMap(table.properties()));
        properties.remove(TableCreation.MARKER);
        List<String> partitions = ScalaCollections.list(table.partitionColumnNames());
        if (TableLayout.of(table).objection(columns) != null) { // `checkClauses` has warned
            properties.remove(TableLayout.CLUSTERS);
            found.put("partitions", partitions);
        } else if (!partitions.isEmpty()) {
            properties.put(TableLayout.PARTITIONS, TableLayout.textOf(partitions));
        }
        found.put("properties", properties);
        found.put("comment", SessionParts.orNull(table.comment()));
        found.put("createTime", Long.valueOf(table.createTime()));
        found.put("createVersion", org.apache.spark.package$.MODULE$.SPARK_VERSION());
        if (CaseClasses.has(table, "collation")) {
            found.put("collation", SessionParts.orNull(CaseClasses.get(table, "collation")));
        }
        return found;
    }

    static Map<String, String> propertiesIn(Map<String, Object> description) {
        return (Map<String, String>) description.getOrDefault("properties", new TreeMap<>());
    }

    /** Stores the NOT NULL constraints of `declared` in a description. */
    static void putConstraints(Map<String, Object> description, StructType declared) {
        description.put(NOT_NULL, NotNull.pathsIn(declared));
        description.remove(NOT_NULL, Collections.emptyList());
    }

    static List<List<String>> notNullIn(Map<String, Object> description) {
        return (List<List<String>>) description.getOrDefault(NOT_NULL, Collections.emptyList());
    }

    List<List<String>> notNull() {
        return notNullIn(this.stored);
    }

    static void putChecks(Map<String, Object> description, List<Map<String, Object>> checks) {
        description.put(CHECKS, checks);
        description.remove(CHECKS, Collections.emptyList());
    }

    /** The stored form of the CHECK constraints (Check.java). */
    static List<Map<String, Object>> checksIn(Map<String, Object> description) {
        return (List<Map<String, Object>>) description.getOrDefault(CHECKS, Collections.emptyList());
    }

    List<Map<String, Object>> checks() {
        return checksIn(this.stored);
    }

    /** The table's columns with their NOT NULL constraints. */
    StructType declared(StructType columns) {
        return NotNull.declared(columns, this.notNull());
    }

    /** A write that was planned against this description is refused unless the table still has it (tables/identity.py). */
    String identity() {
        return (String) this.entry.get(IDENTITY);
    }

    /** The stored form of the result of ANALYZE. It is shown until the rows change. */
    Map<String, Object> statistics(CatalogStatistics computed) {
        Map<String, Map<String, String>> columns = new TreeMap<>();
        Map<String, Object> found = new TreeMap<>();
        for (Object each : JavaConverters.mapAsJavaMap(computed.colStats()).entrySet()) {
            CatalogColumnStat column = (CatalogColumnStat) ((Map.Entry<String, ?>) each).getValue();
            columns.put((String) ((Map.Entry<String, ?>) each).getKey(), JavaConverters.mapAsJavaMap(column.toMap("")));
        }
        found.put("columns", columns);
        found.put(
                "rows",
                computed.rowCount().isEmpty() ? null : computed.rowCount().get().toString());
        found.put("position", this.entry.get("position"));
        return found;
    }

    /** A managed table. Requires an entry with files. */
    CatalogTable asTable(StructType columns) {
        String location = (String) this.entry.get("location");
        Object uri = Option.apply(location == null ? null : new Path(location).toUri());
        Object table = SqlSessionState.view(
                this.schema, this.name, this.declared(CharVarcharUtils.getRawSchema(columns)), null, new String[0]);
        table = CaseClasses.with(table, "identifier", this.identifier());
        table = CaseClasses.with(table, "tableType", CatalogTableType.MANAGED());
        table = CaseClasses.with(table, "provider", Option.apply(DefaultSource.NAME));
        Object storage = CaseClasses.with(CatalogStorageFormat.empty(), "locationUri", uri);
        if (this.overwriteMode() != null) {
            Map<String, String> options = Collections.singletonMap("partitionOverwriteMode", this.overwriteMode());
            storage = CaseClasses.with(storage, "properties", ScalaCollections.scalaMap(options));
        }
        table = CaseClasses.with(table, "storage", storage);
        table = this.addTo((CatalogTable) CaseClasses.with(table, "stats", Option.apply(this.currentStatistics())));
        List<String> folders = this.foldersIn(columns);
        if (!folders.isEmpty()) {
            Map<String, String> properties = new TreeMap<>(propertiesIn(this.stored));
            properties.remove(TableLayout.PARTITIONS);
            table = CaseClasses.with(table, "properties", ScalaCollections.scalaMap(properties));
            table = CaseClasses.with(table, "partitionColumnNames", ScalaCollections.seq(folders));
            table = CaseClasses.with(table, "tracksPartitionsInCatalog", Boolean.TRUE);
        }
        return (CatalogTable) table;
    }

    /** Whether it is a materialized view or a streaming table. */
    boolean isDerived() {
        return Boolean.TRUE.equals(this.entry.get("is_derived"));
    }

    TableLayout layout() {
        return new TableLayout(propertiesIn(this.stored));
    }

    /** The partitions that overwrites replace. Without a layout, they are those of a streaming table's source, or of a writer. */
    TableLayout overwritten() {
        String others = TableLayout.textOf((List<String>) this.entry.get("partitions"));
        return this.layout().partitions.isEmpty()
                ? new TableLayout(Collections.singletonMap(TableLayout.PARTITIONS, others))
                : this.layout();
    }

    boolean hasPartitions() {
        return !this.overwritten().partitions.isEmpty();
    }

    /** The partition columns that Spark's catalog shows, and that its statements for partitions can name. */
    List<String> foldersIn(StructType columns) {
        return this.isTable ? this.layout().foldersIn(columns) : (List<String>) Collections.<String>emptyList();
    }

    /** As in PartitionCatalog.java. */
    List<List<String>> emptyPartitions() {
        return (List<List<String>>) this.stored.getOrDefault(EMPTY_PARTITIONS, Collections.emptyList());
    }

    /** Null if the session's mode applies. */
    String overwriteMode() {
        return (String) this.stored.get(OVERWRITE_MODE);
    }

    /** What Spark reads from the properties of a V2 table: for `spark.catalog`, and for the types of added columns. */
    Map<String, String> reservedProperties() {
        Map<String, String> found = new TreeMap<>();
        for (String name : new String[] {"comment", "collation"}) {
            if (this.stored.get(name) != null) {
                found.put(name, (String) this.stored.get(name));
            }
        }
        return found;
    }

    TableIdentifier identifier() {
        return new TableIdentifier(this.name, Option.apply(this.schema), Option.apply(NamedTables.CATALOG));
    }

    /** Adds the comment, the properties and the like. */
    CatalogTable addTo(CatalogTable plain) {
        Map<String, String> properties = new TreeMap<>(propertiesIn(this.stored));
        properties.putAll(JavaConverters.mapAsJavaMap(plain.properties()));
        Object table = CaseClasses.with(plain, "properties", ScalaCollections.scalaMap(properties));
        for (String field : new String[] {"comment", "collation", "createTime", "createVersion"}) {
            Object value = this.stored.get(field);
            if (value != null && CaseClasses.has(table, field)) {
                table = CaseClasses.with(
                        table, field, field.startsWith("create") ? value : (Object) Option.apply(value));
            }
        }
        return (CatalogTable) table;
    }

    private CatalogStatistics currentStatistics() {
        Map<String, Object> found = (Map<String, Object>) this.stored.get("statistics");
        if (found == null || !found.get("position").equals(this.entry.get("position"))) {
            return null;
        }
        Map<String, CatalogColumnStat> columns = new TreeMap<>();
        for (Map.Entry<String, Map<String, String>> each :
                ((Map<String, Map<String, String>>) found.get("columns")).entrySet()) {
            Option column = CatalogColumnStat.fromMap(
                    this.key, "", ScalaCollections.scalaMap((Map<String, String>) each.getValue()));
            columns.put(each.getKey(), (CatalogColumnStat) column.get());
        }
        BigInt rows = found.get("rows") == null ? null : BigInt.apply((String) found.get("rows"));
        return new CatalogStatistics(
                BigInt.apply(this.entry.get("bytes").toString()),
                Option.apply(rows),
                ScalaCollections.scalaMap(columns));
    }
}
