/* Adds or drops a CHECK constraint as a part of a TableAlteration, and validates the other changes that concern constraints. */
package jobserver;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.spark.sql.catalyst.plans.logical.Filter;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.connector.catalog.TableChange;
import org.apache.spark.sql.types.DataType;
import org.apache.spark.sql.types.StructType;

public final class ConstraintChange implements TableChange {
    private final String name;
    /** Null to drop the constraint. */
    private final String condition;

    private final boolean ifExists;

    ConstraintChange(Object name, Object condition, Object ifExists) {
        this.name = (String) name;
        this.condition = (String) condition;
        this.ifExists = Boolean.TRUE.equals(ifExists);
    }

    /** Changes the description of a table with these columns and rows. */
    void applyTo(Map<String, Object> description, NamedRelation table, StructType columns, LogicalPlan rows) {
        List<Map<String, Object>> checks = new ArrayList<>(TableDescription.checksIn(description));
        if (this.condition != null) {
            Map<String, Object> added = Check.stored(this.name, this.condition);
            add(checks, added, columns);
            validate(
                    table,
                    Check.of(added, columns),
                    rows,
                    "[NEW_CHECK_CONSTRAINT_VIOLATION] The constraint " + this.name + " CHECK (" + this.condition + ")");
        } else if (!checks.remove(find(checks, this.name)) && !this.ifExists) {
            throw Errors.refuse("[CONSTRAINT_DOES_NOT_EXIST] " + table.name + " has no constraint " + this.name + ".");
        }
        TableDescription.putChecks(description, checks);
    }

    /** Throws AnalysisException unless the constraint is valid for these columns, and has a new name. */
    static void add(List<Map<String, Object>> checks, Map<String, Object> added, StructType columns) {
        if (find(checks, (String) added.get("name")) != null) {
            throw Errors.refuse("[CONSTRAINT_ALREADY_EXISTS] The table already has a constraint " + added.get("name")
                    + ". Drop it first, or choose another name.");
        }
        Check.of(added, columns);
        checks.add(added);
    }

    /** For SET NOT NULL. A field may be null where the struct around it is. */
    static void validateNotNull(NamedRelation table, String[] path, StructType columns, LogicalPlan rows) {
        String field = "", condition = "", name = String.join(".", path);
        DataType type = columns;
        for (String part : path) {
            if (!(type instanceof StructType)) {
                throw Errors.refuse(
                        name + " is inside an array or a map, so only CREATE TABLE can declare it NOT NULL.");
            }
            type = ((StructType) type).apply(part).dataType();
            condition += field.isEmpty() ? "" : field + " IS NULL OR ";
            field += (field.isEmpty() ? "" : ".") + ConstraintStatements.quoted(part);
        }
        Check check = Check.of(Check.stored(name, condition + field + " IS NOT NULL"), columns);
        validate(table, check, rows, "[NOT_NULL_CONSTRAINT_VIOLATION] The constraint " + name + " NOT NULL");
    }

    /** Refuses to drop, rename or convert what a constraint uses. The arguments are JSON: a stored description and two schemas. */
    public static void requireSameInputs(String description, String before, String after) {
        for (Map<String, Object> stored : TableDescription.checksIn(TableDescription.parse(description))) {
            Check old = Check.of(stored, (StructType) DataType.fromJson(before));
            boolean isSame = false;
            try {
                isSame = Check.of(stored, (StructType) DataType.fromJson(after))
                        .inputs()
                        .equals(old.inputs());
            } catch (Exception unresolved) {
                isSame = false;
            }
            if (!isSame) {
                throw Errors.refuse("This would change a column that the constraint " + old.name + " CHECK ("
                        + old.condition + ") uses. Drop the constraint first, and add it again afterwards.");
            }
        }
    }

    private static void validate(NamedRelation table, Check check, LogicalPlan rows, String constraint) {
        if (!table.description.isTable && !table.description.isDerived()) {
            throw Errors.refuse(
                    table.name + " is a named DataFrame, which a job can replace, so it cannot have constraints."
                            + " Copy it with CREATE TABLE AS.");
        }
        long count = Plans.frame(table.session, new Filter(check.isViolatedIn(rows), rows))
                .count();
        if (count > 0) {
            throw Errors.refuse(constraint + " cannot be added, because " + table.name + " has " + count
                    + (count == 1 ? " row that violates" : " rows that violate")
                    + " it. Update or delete such rows first.");
        }
    }

    private static Map<String, Object> find(List<Map<String, Object>> checks, String name) {
        for (Map<String, Object> each : checks) {
            if (name.equalsIgnoreCase((String) each.get("name"))) {
                return each;
            }
        }
        return null;
    }
}
