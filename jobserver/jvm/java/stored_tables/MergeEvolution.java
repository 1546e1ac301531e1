/* MERGE WITH SCHEMA EVOLUTION. As in Delta Lake, the table gets the columns and fields of the source that a clause assigns. */
package jobserver;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import org.apache.spark.sql.catalyst.analysis.UnresolvedAttribute;
import org.apache.spark.sql.catalyst.expressions.Attribute;
import org.apache.spark.sql.catalyst.expressions.Expression;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.types.DataType;
import org.apache.spark.sql.types.StructField;
import org.apache.spark.sql.types.StructType;

final class MergeEvolution {
    /** A filter by this name, which no source has, keeps Spark from resolving the clauses before the new columns are known. */
    private static final Expression PENDING = UnresolvedAttribute.quoted("__jobserver_schema_evolution");

    private static final String[] CLAUSES = {"matchedActions", "notMatchedActions", "notMatchedBySourceActions"};

    /** For a statement whose target is a StoredTable with an alias. */
    static LogicalPlan postponed(MergeIntoTable merge) {
        Object source = new Filter(PENDING, merge.sourceTable());
        return SchemaEvolution.withoutClause((LogicalPlan) CaseClasses.with(merge, "sourceTable", source));
    }

    /** Changes only a result of `postponed` whose source is resolved. */
    static LogicalPlan resumed(MergeIntoTable merge) {
        Filter pending = merge.sourceTable() instanceof Filter ? (Filter) merge.sourceTable() : null;
        if (pending == null
                || !PENDING.equals(pending.condition())
                || !pending.child().resolved()) {
            return merge;
        }
        LogicalPlan source = pending.child();
        SubqueryAlias alias = (SubqueryAlias) merge.targetTable();
        NamedRelation table = StoredTable.of(alias.child()).relation;
        for (String field : CLAUSES) {
            for (Object clause : ScalaCollections.list(CaseClasses.get(merge, field))) {
                if (clause instanceof UpdateStarAction || clause instanceof InsertStarAction) {
                    SchemaEvolution.add(table, source.schema(), true);
                }
                for (Assignment each : assignmentsOf(clause)) {
                    List<String> path = partsOf(each.key());
                    int start = path.size() > 1 && alias.alias().equalsIgnoreCase((String) path.get(0)) ? 1 : 0;
                    DataType assigned = path.isEmpty() ? null : only(source.schema(), path.subList(start, path.size()));
                    SchemaEvolution.add(table, assigned == null ? new StructType() : (StructType) assigned, true);
                }
            }
        }
        LogicalPlan target = new SubqueryAlias(alias.identifier(), new StoredTable(table, true).plan());
        Object result = CaseClasses.with(CaseClasses.with(merge, "targetTable", target), "sourceTable", source);
        for (String field : CLAUSES) {
            List<Object> clauses = new ArrayList<>();
            for (Object clause : ScalaCollections.list(CaseClasses.get(merge, field))) {
                clauses.add(fitted((MergeAction) clause, target, source));
            }
            result = CaseClasses.with(result, field, ScalaCollections.seq(clauses));
        }
        return (LogicalPlan) result;
    }

    /** A star stands for the columns of the source. A column of the source may lack nested fields. */
    private static Object fitted(MergeAction clause, LogicalPlan target, LogicalPlan source) {
        boolean updates = clause instanceof UpdateStarAction, isStar = updates || clause instanceof InsertStarAction;
        List<Assignment> assignments = assignmentsOf(clause);
        List<Attribute> columns = ScalaCollections.list(target.output()),
                given = ScalaCollections.list(source.output());
        for (int i = 0; i < columns.size(); i++) {
            int at = SchemaEvolution.indexIn(source.schema(), target.schema().apply(i), i, true);
            if (at < 0) {
                continue;
            }
            Attribute column = (Attribute) columns.get(i), value = (Attribute) given.get(at);
            Assignment whole = new Assignment(
                    column, SchemaEvolution.fitted(value, column.dataType(), true, updates ? column : null));
            for (int j = 0; !isStar && j < assignments.size(); j++) {
                Assignment each = (Assignment) assignments.get(j);
                boolean copies = means(each.key(), column) && means(each.value(), value);
                if (copies
                        && (clause instanceof InsertAction
                                || partsOf(each.value()).size() > 1)) {
                    assignments.set(j, whole);
                }
            }
            if (isStar) {
                assignments.add(whole);
            }
        }
        Class<?> kind = !isStar ? clause.getClass() : updates ? (Class<?>) UpdateAction.class : InsertAction.class;
        Object[] fields = {clause.condition(), ScalaCollections.seq(assignments)};
        return clause instanceof DeleteAction ? (Object) clause : CaseClasses.create(kind, fields);
    }

    /** Whether `reference` is the name of a column, alone or after the alias of its table. */
    private static boolean means(Expression reference, Attribute column) {
        List<String> name = ScalaCollections.list(column.qualifier()), parts = partsOf(reference);
        name.add(column.name());
        List<String> end = name.subList(Math.max(name.size() - parts.size(), 0), name.size());
        return !parts.isEmpty() && String.join("`", end).equalsIgnoreCase(String.join("`", parts));
    }

    /** The type with only the field at `path`, or null if it has none. */
    private static DataType only(DataType type, List<String> path) {
        for (int i = 0; !path.isEmpty() && type instanceof StructType && i < ((StructType) type).length(); i++) {
            StructField field = ((StructType) type).apply(i);
            if (field.name().equalsIgnoreCase((String) path.get(0))) {
                DataType inner = only(field.dataType(), path.subList(1, path.size()));
                return inner == null ? null : new StructType().add(field.name(), inner);
            }
        }
        return path.isEmpty() ? type : null;
    }

    private static List<Assignment> assignmentsOf(Object clause) {
        Object found = CaseClasses.getOrNull(clause, "assignments");
        return ScalaCollections.list(found == null ? ScalaCollections.seq(Collections.emptyList()) : found);
    }

    private static List<String> partsOf(Expression name) {
        return name instanceof UnresolvedAttribute
                ? ScalaCollections.list(((UnresolvedAttribute) name).nameParts())
                : new ArrayList<String>();
    }
}
