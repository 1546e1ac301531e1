/*
 * The option mergeSchema, and WITH SCHEMA EVOLUTION. Spark's own support alters a table during the analysis, so a failed write or
 * an EXPLAIN would change it. Here, Spark analyzes the write for the columns that the table will have, and the driver commits them
 * with the rows (`Tables.evolve`). Existing columns keep their types.
 */
package jobserver;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import org.apache.commons.lang3.reflect.MethodUtils;
import org.apache.spark.sql.catalyst.expressions.*;
import org.apache.spark.sql.catalyst.parser.ParseException;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.Project;
import org.apache.spark.sql.catalyst.util.CharVarcharUtils;
import org.apache.spark.sql.connector.catalog.TableChange;
import org.apache.spark.sql.types.*;
import scala.Option;

final class SchemaEvolution {
    private static final String CLAUSE = "withSchemaEvolution";

    static boolean hasClause(LogicalPlan write) {
        return Boolean.TRUE.equals(CaseClasses.getOrNull(write, CLAUSE));
    }

    static LogicalPlan withoutClause(LogicalPlan write) {
        return hasClause(write) ? (LogicalPlan) CaseClasses.with(write, CLAUSE, Boolean.FALSE) : write;
    }

    /** Gives `table` the new columns of `query`. Returns the rows with all columns, or a query that Spark will refuse. */
    static LogicalPlan fit(NamedRelation table, LogicalPlan query, boolean byName) {
        LogicalPlan rows = resolved(table, query);
        if (!rows.resolved()
                || !byName && rows.schema().length() < table.schema().length()) {
            return query;
        }
        if (!byName
                && rows.schema().length() > table.schema().length()
                && !table.folders().isEmpty()) {
            throw Errors.refuse("New columns cannot be added to " + table.name + " by position, because its partition"
                    + " columns stay last. Use saveAsTable, writeTo or BY NAME.");
        }
        add(table, rows.schema(), byName);
        List<Attribute> given = ScalaCollections.list(rows.output());
        List<Alias> columns = new ArrayList<>();
        for (StructField field : table.schema().fields()) {
            int at = indexIn(rows.schema(), field, columns.size(), byName);
            Expression value = at < 0
                    ? defaultOf(table, field)
                    : fitted((Expression) given.get(at), field.dataType(), byName, null);
            columns.add(Plans.named(value, field.name()));
        }
        return resolved(table, new Project(ScalaCollections.seq(columns), rows)); // a default may call a function
    }

    /** For an overwrite whose `rows` come from `fit`. Without its options, it would keep their types and values. */
    static void refuseNarrowing(NamedRelation table, LogicalPlan rows) {
        for (StructField column : table.schema().asNullable().fields()) {
            DataType given = rows.schema().apply(column.name()).dataType();
            if (!Cast.canUpCast(given, column.dataType())) {
                throw Errors.refuse("The column " + column.name() + " of " + table.name + " cannot hold all values of "
                        + given.catalogString() + ". Cast them, or set overwriteSchema to true.");
            }
        }
    }

    private static LogicalPlan resolved(NamedRelation table, LogicalPlan query) {
        return query.resolved()
                ? query
                : Plans.stateOf(table.session).analyzer().execute(query);
    }

    /** Gives `table` the columns and nested fields of `given` that it lacks. */
    static void add(NamedRelation table, StructType given, boolean byName) {
        List<TableChange> changes = new ArrayList<>();
        StructType old = CharVarcharUtils.getRawSchema(table.schema());
        List<StructField> fields =
                Arrays.asList(((StructType) merged(old, given, byName, new String[0], changes)).fields());
        if (!changes.isEmpty()) {
            int folders = table.folders().size();
            Collections.rotate(fields.subList(old.length() - folders, fields.size()), -folders);
            table.evolveTo(TableCreation.stored(new StructType((StructField[]) fields.toArray(new StructField[0]))));
        }
    }

    /** What gives the columns of `table` to its current version, whose JSON schema may have others by now. */
    static TableAlteration alteration(NamedRelation table, String current) {
        List<TableChange> changes = new ArrayList<>();
        merged(DataType.fromJson(current), table.schema(), true, new String[0], changes);
        return new TableAlteration(table, changes, Collections.emptyMap());
    }

    /** `value` with the nested fields of `type`. Those that it lacks come from `old`, or are null if that is. Spark adds casts. */
    static Expression fitted(Expression value, DataType type, boolean byName, Expression old) {
        DataType given = value.dataType();
        if (given.sameType(type) || given.getClass() != type.getClass()) {
            return value;
        } else if (type instanceof ArrayType) {
            DataType from = ((ArrayType) given).elementType(), to = ((ArrayType) type).elementType();
            return new ArrayTransform(value, fitting(new ArrayList<>(), from, to, byName));
        } else if (type instanceof MapType) {
            List<Expression> key = new ArrayList<>(Collections.singleton(variable(((MapType) given).keyType(), false)));
            DataType from = ((MapType) given).valueType(), to = ((MapType) type).valueType();
            return new TransformValues(value, fitting(key, from, to, byName));
        } else if (!(type instanceof StructType)) {
            return value;
        }
        List<Expression> parts = new ArrayList<>();
        for (StructField field : ((StructType) type).fields()) {
            int position = parts.size() / 2, at = indexIn((StructType) given, field, position, byName);
            Expression kept = old == null ? null : new GetStructField(old, position, Option.empty());
            parts.add(Literal$.MODULE$.apply(field.name()));
            parts.add(
                    at >= 0
                            ? fitted(new GetStructField(value, at, Option.empty()), field.dataType(), byName, kept)
                            : kept == null ? nullOf(field.dataType()) : kept);
        }
        Expression struct = new CreateNamedStruct(ScalaCollections.seq(parts)), isNull = new IsNull(value);
        if (!struct.references().subsetOf(value.references())) {
            isNull = new And(isNull, new IsNull(old));
        }
        return new If(isNull, nullOf(struct.dataType()), struct);
    }

    static Expression nullOf(DataType type) {
        return new Literal(null, type);
    }

    /** The position of a table's field among the given ones, or -1. */
    static int indexIn(StructType given, StructField field, int position, boolean byName) {
        int found = !byName && position < given.length() ? position : -1;
        for (int i = 0; byName && i < given.length(); i++) {
            if (given.apply(i).name().equalsIgnoreCase(field.name())) {
                if (found >= 0) {
                    throw Errors.refuse("The column or field " + field.name() + " occurs twice. Rename or drop one.");
                }
                found = i;
            }
        }
        return found;
    }

    private static DataType merged(
            DataType own, DataType given, boolean byName, String[] path, List<TableChange> added) {
        if (own instanceof ArrayType && given instanceof ArrayType) {
            DataType old = ((ArrayType) own).elementType(), next = ((ArrayType) given).elementType();
            return new ArrayType(merged(old, next, byName, below(path, "element"), added), true);
        } else if (own instanceof MapType && given instanceof MapType) {
            DataType old = ((MapType) own).valueType(), next = ((MapType) given).valueType();
            return new MapType(((MapType) own).keyType(), merged(old, next, byName, below(path, "value"), added), true);
        } else if (!(own instanceof StructType && given instanceof StructType)) {
            return own;
        }
        List<StructField> fields = new ArrayList<>(Arrays.asList(((StructType) own).fields()));
        for (int i = 0; i < ((StructType) given).length(); i++) {
            StructField field = ((StructType) given).apply(i);
            int at = indexIn((StructType) own, field, i, byName);
            if (at < 0 && indexIn((StructType) own, field, i, true) >= 0) {
                throw Errors.refuse("The new column or field " + field.name() + " has the name of an existing one."
                        + " Rename it, or match the columns by name.");
            } else if (at < 0) {
                DataType type = field.dataType().asNullable();
                fields.add(new StructField(field.name(), type, true, Metadata.empty()));
                added.add(addition(below(path, field.name()), type));
            } else {
                StructField old = (StructField) fields.get(at);
                DataType type = merged(old.dataType(), field.dataType(), byName, below(path, old.name()), added);
                fields.set(at, new StructField(old.name(), type, true, old.metadata()));
            }
        }
        return new StructType((StructField[]) fields.toArray(new StructField[0]));
    }

    /** Janino cannot call a static method of an interface. */
    private static TableChange addition(String[] path, DataType type) {
        try {
            return (TableChange) MethodUtils.invokeStaticMethod(
                    TableChange.class, SparkInternals.ADD_COLUMN.member, new Object[] {path, type});
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException(error);
        }
    }

    private static Expression fitting(List<Expression> arguments, DataType given, DataType type, boolean byName) {
        Expression value = variable(given, true);
        arguments.add(value);
        return new LambdaFunction(fitted(value, type, byName, null), ScalaCollections.seq(arguments), false);
    }

    private static Expression variable(DataType type, boolean isNullable) {
        Object[] fields = {"value", type, Boolean.valueOf(isNullable)};
        return (Expression) CaseClasses.create(NamedLambdaVariable.class, fields);
    }

    private static Expression defaultOf(NamedRelation table, StructField column) {
        String text = (String) SessionParts.orNull(column.getCurrentDefaultValue());
        try {
            return text == null
                    ? nullOf(column.dataType())
                    : Plans.cast(Plans.stateOf(table.session).sqlParser().parseExpression(text), column.dataType());
        } catch (ParseException error) {
            throw Errors.rethrow(error);
        }
    }

    private static String[] below(String[] path, String name) {
        String[] longer = (String[]) Arrays.copyOf(path, path.length + 1);
        longer[path.length] = name;
        return longer;
    }
}
