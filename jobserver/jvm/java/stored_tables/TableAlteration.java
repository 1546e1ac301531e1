/*
 * ALTER TABLE, except for RENAME TO. Parquet files are read by column name, so a new column or another order of the columns
 * needs no new files. Any other change of names or types rewrites them, which also erases a dropped column.
 */
package jobserver;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.UUID;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.catalyst.expressions.Alias;
import org.apache.spark.sql.catalyst.expressions.Literal;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.Project;
import org.apache.spark.sql.catalyst.trees.CurrentOrigin;
import org.apache.spark.sql.catalyst.util.CharVarcharUtils;
import org.apache.spark.sql.catalyst.util.DateTimeUtils;
import org.apache.spark.sql.connector.catalog.CatalogV2Util;
import org.apache.spark.sql.connector.catalog.ColumnDefaultValue;
import org.apache.spark.sql.execution.QueryExecution;
import org.apache.spark.sql.internal.SQLConf;
import org.apache.spark.sql.types.CharType;
import org.apache.spark.sql.types.DataType$;
import org.apache.spark.sql.types.DataType;
import org.apache.spark.sql.types.DataTypes;
import org.apache.spark.sql.types.DateType;
import org.apache.spark.sql.types.Metadata;
import org.apache.spark.sql.types.MetadataBuilder;
import org.apache.spark.sql.types.StructField;
import org.apache.spark.sql.types.StructType;
import org.apache.spark.sql.types.TimestampType;
import org.apache.spark.sql.types.VarcharType;
import scala.Option;
import org.apache.spark.sql.connector.catalog.TableChange;
import org.apache.spark.sql.connector.catalog.TableChange.AddColumn;
import org.apache.spark.sql.connector.catalog.TableChange.ColumnChange;
import org.apache.spark.sql.connector.catalog.TableChange.DeleteColumn;
import org.apache.spark.sql.connector.catalog.TableChange.RemoveProperty;
import org.apache.spark.sql.connector.catalog.TableChange.RenameColumn;
import org.apache.spark.sql.connector.catalog.TableChange.SetProperty;
import org.apache.spark.sql.connector.catalog.TableChange.UpdateColumnDefaultValue;
import org.apache.spark.sql.connector.catalog.TableChange.UpdateColumnNullability;
import org.apache.spark.sql.connector.catalog.TableChange.UpdateColumnPosition;
import org.apache.spark.sql.connector.catalog.TableChange.UpdateColumnType;

public final class TableAlteration extends TableEdit {
    /** The value of a column in the files that lack it. */
    private static final String EXISTS_DEFAULT = "EXISTS_DEFAULT";

    /** Spark accepts these as wider types, but they lose digits or change the meaning. */
    private static final String LOSSY =
            "(int|bigint) to float|bigint to (double|timestamp)|timestamp to bigint|timestamp\\w* to timestamp\\w*|binary to .*";

    private final List<TableChange> changes;
    private final Map<String, Object> members;
    private volatile boolean checksDigits;

    /** `changes` are Spark's. `members` replace those of the stored description. */
    TableAlteration(NamedRelation target, List<TableChange> changes, Map<String, Object> members) {
        super(target, "ALTER");
        this.changes = changes;
        this.members = members;
    }

    void run() {
        List<String> properties = new ArrayList<>();
        for (Object change : this.changes) {
            if (change instanceof AddColumn && this.changes.get(0) instanceof DeleteColumn) {
                throw Errors.refuse("REPLACE COLUMNS is not supported for " + this.target.name
                        + ", because Spark would drop all columns with their values. Use ADD, DROP or ALTER COLUMN.");
            }
            if (change instanceof SetProperty) {
                properties.add(((SetProperty) change).property());
            }
        }
        super.run();
        TableOptions.warnAboutProperties(this.target, properties);
    }

    /** Allows bigint to double, for a caller that checks the stored values. */
    public void allowDoubles() {
        this.checksDigits = true;
    }

    /** The rows with the added and widened fields of a JSON schema. */
    public static Dataset widened(SparkSession session, LogicalPlan rows, String schema) {
        return Plans.frame(session, rows).to((StructType) DataType.fromJson(schema));
    }

    /** Computes `rows` and the arguments, from the plan, the JSON schema and the stored description of the current version. */
    public void prepare(LogicalPlan version, String columns, String stored) throws Exception {
        Map<String, Object> description = TableDescription.parse(stored);
        Map<String, String> renamed = new TreeMap<>();
        description.putAll(this.members);
        StructType old = ((StructType) DataType.fromJson(columns)).asNullable(), filled = old;
        StructType schema = NotNull.declared(old, TableDescription.notNullIn(description));
        LogicalPlan rows = version;
        boolean rewrites = false, constrains = false;
        description.putIfAbsent("properties", new TreeMap<>());
        Map<String, String> properties = TableDescription.propertiesIn(description);
        TableLayout before = new TableLayout(properties);
        int folders = this.target.description.isTable ? before.foldersIn(old).size() : 0;
        for (Object change : this.changes) {
            constrains |= change instanceof ConstraintChange || change instanceof UpdateColumnNullability;
            if (change instanceof ConstraintChange) {
                ((ConstraintChange) change).applyTo(description, this.target, schema, rows);
                continue;
            }
            if (!(change instanceof ColumnChange)) {
                this.describe(description, change);
                continue;
            }
            if (change instanceof UpdateColumnType && !old.sameType(this.target.schema())) {
                throw Errors.refuse(
                        "The columns of " + this.target.name + " have changed while the statement waited. Try again.");
            }
            String[] path = ((ColumnChange) change).fieldNames();
            StructType next = this.changed(schema, (ColumnChange) change);
            if (change instanceof UpdateColumnNullability && !((UpdateColumnNullability) change).nullable()) {
                ConstraintChange.validateNotNull(this.target, path, schema, rows);
            }
            if (change instanceof AddColumn && path.length == 1 && ((AddColumn) change).position() == null) {
                List<StructField> fields = Arrays.asList(next.fields()); // partition columns stay last, as in Spark
                Collections.rotate(fields.subList(fields.size() - folders - 1, fields.size()), 1);
                next = new StructType((StructField[]) fields.toArray(new StructField[0]));
            }
            boolean byName =
                    path.length == 1 && (change instanceof AddColumn || change instanceof UpdateColumnPosition);
            rewrites |= !byName && !DataType$.MODULE$.equalsIgnoreNullability(schema, next);
            if (change instanceof RenameColumn && path.length == 1) {
                renamed.put(path[0], ((RenameColumn) change).newName());
                TableLayout.rename(properties, path[0], ((RenameColumn) change).newName());
            }
            Literal value = defaultOf(change);
            if (value != null) {
                filled = filled.add(next.apply(path[0]).withExistenceDefaultValue(textOf(value)));
            }
            boolean byPosition = change instanceof RenameColumn || change instanceof UpdateColumnType;
            rows = this.converted(rows, next.asNullable(), byPosition, value);
            schema = next;
        }
        TableLayout after = new TableLayout(properties);
        if (before.objection(old) == null) { // release 0.5.0 has stored its properties unchecked
            after.check(schema);
        }
        if (after.foldersIn(schema).size() < folders) {
            throw Errors.refuse("The partition columns of " + this.target.name + " must stay its last columns.");
        }
        description.remove("properties", Collections.emptyMap());
        TableDescription.putConstraints(description, schema);
        ConstraintChange.requireSameInputs(NamedTables.json(description), columns, schema.json());
        if (rewrites || constrains) { // a running write has not checked its rows for the new constraints
            description.put(TableDescription.IDENTITY, UUID.randomUUID().toString());
        }
        this.rows = rows;
        this.with("rewrites", rewrites);
        this.with("columns", withOldValues(schema.asNullable(), filled).json()).with("renamed", renamed);
        this.with("description", NamedTables.json(description)).with("schema", this.target.description.schema);
    }

    private StructType changed(StructType schema, ColumnChange change) {
        String column = String.join(".", change.fieldNames());
        if (change instanceof AddColumn && !((AddColumn) change).isNullable()) {
            throw Errors.refuse("The new column " + column
                    + " cannot be NOT NULL. Add it, fill it, and then use ALTER COLUMN ... SET NOT NULL.");
        }
        if (change.fieldNames().length > 1
                && (change instanceof UpdateColumnDefaultValue || defaultOf(change) != null)) {
            throw Errors.refuse("The nested field " + column
                    + " cannot have a default. Add it without one, and set it with UPDATE.");
        }
        StructType raw = CharVarcharUtils.getRawSchema(schema);
        if (change instanceof UpdateColumnType) {
            Option found = raw.findNestedField(
                    ScalaCollections.seq(Arrays.asList(change.fieldNames())),
                    true,
                    SQLConf.get().resolver(),
                    CurrentOrigin.get());
            DataType from = ((StructField) ((scala.Tuple2) found.get())._2()).dataType(),
                    to = ((UpdateColumnType) change).newDataType();
            String types = from.catalogString() + " to " + to.catalogString();
            if (!from.equals(to) && types.matches(LOSSY) && !(this.checksDigits && types.equals("bigint to double"))) {
                throw Errors.refuse("Changing the column " + column + " from " + types
                        + " could change its values. Use CREATE OR REPLACE TABLE with a CAST.");
            }
        }
        StructType next = CatalogV2Util.applySchemaChanges(
                raw, ScalaCollections.seq(Collections.singleton(change)), Option.apply("parquet"), "ALTER TABLE");
        return NotNull.declared(TableCreation.stored(withoutRawTypes(next)), NotNull.pathsIn(next));
    }

    /** The value of a new column in the existing rows. Null for other changes, and for a column without a default. */
    private static Literal defaultOf(Object change) {
        ColumnDefaultValue given = change instanceof AddColumn ? ((AddColumn) change).defaultValue() : null;
        return given == null
                ? null
                : new Literal(given.getValue().value(), given.getValue().dataType());
    }

    /** Spark's own text of a date or a timestamp depends on the session. For strings, see spark/column_defaults.py. */
    private static String textOf(Literal value) {
        if (value.value() != null && value.dataType() instanceof TimestampType) {
            return "TIMESTAMP_LTZ '" + DateTimeUtils.microsToInstant(((Long) value.value()).longValue()) + "'";
        }
        if (value.value() != null && value.dataType() instanceof DateType) {
            return "DATE '" + DateTimeUtils.daysToLocalDate(((Integer) value.value()).intValue()) + "'";
        }
        if (value.dataType() instanceof CharType || value.dataType() instanceof VarcharType) {
            return new Literal(value.value(), DataTypes.StringType).sql(); // Spark 4.0 would append a part of the type
        }
        return value.sql();
    }

    /** Spark keeps the length of a CHAR column in its metadata, which must not outlast a change of the type. */
    private static StructType withoutRawTypes(StructType schema) {
        StructType result = new StructType();
        for (StructField field : schema.fields()) {
            Metadata metadata = new MetadataBuilder()
                    .withMetadata(field.metadata())
                    .remove("__CHAR_VARCHAR_TYPE_STRING")
                    .build();
            result = result.add((StructField) CaseClasses.with(field, "metadata", metadata));
        }
        return result;
    }

    /** Spark 3.5 would give the old rows a column's current default whenever another column is added. */
    private static StructType withOldValues(StructType schema, StructType old) {
        StructType result = new StructType();
        for (StructField field : schema.fields()) {
            if (Arrays.asList(old.fieldNames()).contains(field.name())
                    && field.metadata().contains(EXISTS_DEFAULT)) {
                Metadata before = old.apply(field.name()).metadata();
                field = field.withExistenceDefaultValue(
                        before.contains(EXISTS_DEFAULT) ? before.getString(EXISTS_DEFAULT) : "NULL");
            }
            result = result.add(field);
        }
        return result;
    }

    /** `added` is the value of a column that `rows` lacks, or null. */
    private LogicalPlan converted(LogicalPlan rows, StructType schema, boolean byPosition, Literal added) {
        List<Alias> columns = new ArrayList<>();
        for (StructField field : schema.fields()) {
            Object value = byPosition
                    ? ScalaCollections.list(rows.output()).get(columns.size())
                    : (Object) Plans.column(rows, field.name());
            if (value == null) {
                value = Plans.cast(added == null ? new Literal(null, DataTypes.NullType) : added, field.dataType());
            }
            columns.add(Plans.named(byPosition ? (Object) Plans.cast(value, field.dataType()) : value, field.name()));
        }
        Dataset frame = Plans.frame(this.target.session, new Project(ScalaCollections.seq(columns), rows));
        return ((QueryExecution) (byPosition ? frame : frame.to(schema)).queryExecution()).analyzed();
    }

    private void describe(Map<String, Object> description, Object change) throws Exception {
        if (change.getClass().getSimpleName().equals("ClusterBy")) { // Spark 3.5 lacks the class
            TableLayout.setClusters(TableDescription.propertiesIn(description), (Object[])
                    Reflection.call(change, "clusteringColumns"));
            return;
        }
        String key = change instanceof SetProperty
                ? ((SetProperty) change).property()
                : change instanceof RemoveProperty ? ((RemoveProperty) change).property() : "location";
        if (key.equals("location")) {
            throw Errors.refuse(
                    this.target.name
                            + " is stored by the job server, so it cannot get a location. Copy it to a table USING another format.");
        }
        if (key.equals(TableLayout.PARTITIONS)) {
            throw Errors.refuse(
                    "The partitioning of " + this.target.name + " cannot change. Use CREATE OR REPLACE TABLE.");
        }
        Map<String, Object> place =
                key.matches("comment|collation") ? description : (Map<String, Object>) description.get("properties");
        if (change instanceof SetProperty) {
            place.put(key, ((SetProperty) change).value());
        } else {
            place.remove(key);
        }
    }
}
