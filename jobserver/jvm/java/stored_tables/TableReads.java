/*
 * The analyzer rule that binds each read of a StoredTable to a version. The result is a View node, from which access checks,
 * the result cache and materialized views learn what a query reads.
 */
package jobserver;

import java.util.Collections;
import java.util.Map;
import java.util.Set;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.catalyst.TableIdentifier;
import org.apache.spark.sql.connector.catalog.SupportsRead;
import org.apache.spark.sql.connector.catalog.TableCapability;
import org.apache.spark.sql.connector.read.ScanBuilder;
import org.apache.spark.sql.execution.QueryExecution;
import org.apache.spark.sql.types.StructType;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import org.apache.spark.sql.catalyst.analysis.ResolvedTable;
import org.apache.spark.sql.catalyst.catalog.CatalogTable;
import org.apache.spark.sql.catalyst.expressions.Alias;
import org.apache.spark.sql.catalyst.expressions.Attribute;
import org.apache.spark.sql.catalyst.expressions.Cast;
import org.apache.spark.sql.catalyst.expressions.Expression;
import org.apache.spark.sql.catalyst.expressions.Literal;
import org.apache.spark.sql.catalyst.expressions.NamedExpression;
import org.apache.spark.sql.catalyst.plans.logical.Command;
import org.apache.spark.sql.catalyst.plans.logical.Filter;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.Project;
import org.apache.spark.sql.catalyst.plans.logical.View;
import org.apache.spark.sql.catalyst.rules.Rule;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.connector.catalog.V1Table;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.apache.spark.sql.types.DataType;
import org.apache.spark.sql.types.Metadata;
import scala.Option;

public final class TableReads extends Rule {
    /** Properties of such a node. The first has the name of the object, and the second marks a table that SQL has created. */
    static final String OBJECT = "jobserver.object", TABLE = "jobserver.table";

    public TreeNode apply(TreeNode plan) {
        return ((LogicalPlan) plan).resolveOperatorsUp(new Plans.Rewrite() {
            LogicalPlan rewrite(LogicalPlan node) {
                StoredTable table = node instanceof DataSourceV2Relation ? StoredTable.of(node) : null;
                if (table != null && !table.isTarget && ((DataSourceV2Relation) node).table() == table) {
                    return TableReads.bind(table.relation, node);
                }
                if (node instanceof DataSourceV2Relation
                        && ((DataSourceV2Relation) node).table() instanceof TimeTravel) {
                    return ((TimeTravel) ((DataSourceV2Relation) node).table()).bind(node);
                }
                if (ForeignTable.of(node) != null) {
                    return ForeignReads.detached((DataSourceV2Relation) node);
                }
                if (InformationSchema.isReadBy(node)) {
                    return InformationSchema.detached((DataSourceV2Relation) node);
                }
                TableSource.refuseLocation(node);
                return node instanceof Command ? TableReads.describing(node) : TableFiles.resolveMetadata(node);
            }
        });
    }

    /** The name of the object that a node reads. Null unless the node is a result of this rule. */
    static String keyOf(Object node) {
        return node instanceof View
                ? (String) SessionParts.orNull(
                        ((scala.collection.Map) ((View) node).desc().properties()).get(OBJECT))
                : null;
    }

    static boolean isTable(Object node) {
        return node instanceof View && ((View) node).desc().properties().contains(TABLE);
    }

    /** Makes a result of this rule read the plan `version`. Keeps it if that is null or lacks a column. */
    static LogicalPlan rebind(LogicalPlan view, LogicalPlan version) {
        LogicalPlan rows = version == null || readsSameRows(view, version) ? null : withColumnsOf(view, version);
        return rows == null ? view : (LogicalPlan) CaseClasses.with(view, "child", rows);
    }

    /**
     * Makes a result of this rule read the current rows. `versions` collects them by name, so that a query reads only one version.
     * If the table is gone or has other columns, the result fails when it is scanned, because Spark also normalizes a plan to
     * uncache it. A standby warms up with recorded plans, which stay as they are.
     */
    static LogicalPlan current(
            LogicalPlan view,
            String key,
            Map<String, LogicalPlan> versions,
            NamedTables.Lookup lookup,
            SparkSession session) {
        if (!versions.containsKey(key)) {
            versions.put(key, isTable(view) && lookup.exists(key) ? null : lookup.version(key));
        }
        LogicalPlan version = (LogicalPlan) versions.get(key);
        if (version == null ? !lookup.names.isActive : readsSameRows(view, version)) {
            return view;
        }
        TableIdentifier name = ((View) view).desc().identifier();
        if (version == null && lookup.catalog.tableExists(name)) { // it has become a file table
            version = ((QueryExecution) session.table(name.quotedString()).queryExecution()).analyzed();
        }
        LogicalPlan rows = version == null ? null : withColumnsOf(view, version);
        return (LogicalPlan) CaseClasses.with(
                view,
                "child",
                rows == null ? StoredRows.relationOf(new Outdated(key, view.schema()), view.output()) : rows);
    }

    static boolean readsSameRows(LogicalPlan one, LogicalPlan other) {
        StoredRows.Rows rows = StoredRows.rowsOf(one);
        return rows != null && rows.equals(StoredRows.rowsOf(other));
    }

    static LogicalPlan bind(NamedRelation table, LogicalPlan read) {
        LogicalPlan version = table.lookup.version(table.name);
        LogicalPlan rows = version == null ? null : withColumnsOf(read, version);
        if (rows == null) {
            throw Errors.refuse(
                    table.name + " was dropped or got other columns while the statement was analyzed. Try again.");
        }
        TableDescription found = table.description;
        String[] properties = {"jobserver.named", "true", OBJECT, found.key, found.isTable ? TABLE : OBJECT, found.key};
        return viewOf(found, rows, properties);
    }

    static LogicalPlan viewOf(TableDescription found, LogicalPlan rows, String[] properties) {
        Object view = SqlSessionState.view(found.schema, found.name, rows.schema(), null, properties);
        view = CaseClasses.with(view, "identifier", found.identifier());
        return (LogicalPlan) CaseClasses.create(View.class, new Object[] {view, Boolean.FALSE, rows});
    }

    /**
     * The rows of `version` with the column IDs of `read`, or null if the columns do not fit. The plan always differs from
     * `version`, so that UNCACHE does not free the cache that all jobs share.
     */
    static LogicalPlan withColumnsOf(LogicalPlan read, LogicalPlan version) {
        version = TableFiles.withMetadataFor(read, version);
        boolean same = Arrays.equals((Object[]) read.schema().fieldNames(), (Object[])
                version.schema().fieldNames());
        boolean direct =
                version instanceof DataSourceV2Relation && same && read.schema().sameType(version.schema());
        List<Attribute> given = ScalaCollections.list(version.output());
        List<NamedExpression> columns = new ArrayList<>();
        for (Object each : ScalaCollections.list(read.output())) {
            NamedExpression wanted = (NamedExpression) each;
            Attribute column = same ? (Attribute) given.get(columns.size()) : Plans.column(version, wanted.name());
            DataType type = ((Expression) each).dataType();
            if (column == null
                    || !(column.dataType().sameType(type) || Cast.canUpCast(column.dataType(), type))
                    || column.nullable() && !((Expression) each).nullable()) {
                return null;
            }
            Object value = column.dataType().sameType(type) ? (Object) column : Plans.cast(column, type);
            columns.add(direct ? (NamedExpression) column.withExprId(wanted.exprId()) : analyzedAlias(value, wanted));
        }
        if (direct) {
            return new Filter(Literal.TrueLiteral(), (LogicalPlan)
                    CaseClasses.with(version, "output", ScalaCollections.seq(columns)));
        }
        return new Project(ScalaCollections.seq(columns), version);
    }

    /**
     * An alias as the analyzer leaves it, with explicit metadata. Spark 4.0 compares plans by that too, so it would not find a
     * cached table with a CHAR column again after a write.
     */
    private static Alias analyzedAlias(Object value, NamedExpression column) {
        Alias alias = ViewSources.alias(value, column);
        Option metadata = Option.apply(alias.metadata().equals(Metadata.empty()) ? null : alias.metadata());
        return new Alias(
                alias.child(),
                alias.name(),
                alias.exprId(),
                alias.qualifier(),
                metadata,
                alias.nonInheritableMetadataKeys());
    }

    /** Gives DESCRIBE, SHOW, ANALYZE and the like the catalog's entry, so that their output is that of Spark's own tables. */
    static LogicalPlan describing(LogicalPlan command) {
        final String kind = command.nodeName();
        final boolean needsFolders = kind.matches("SetTable(Location|SerDeProperties)");
        if (!needsFolders
                && !kind.matches("(Describe|Show|Analyze|Refresh|Repair|Recover).*|CreateTableLike|.*Partitions?")) {
            return command;
        }
        StoredTable named = kind.equals("ShowCreateTable") ? StoredTable.of(CaseClasses.get(command, "child")) : null;
        if (named != null && named.relation.description.isDerived()) {
            return DerivedStatements.showCreate(named.relation);
        }
        return (LogicalPlan) command.mapChildren(new Plans.Rewrite() {
            LogicalPlan rewrite(LogicalPlan child) {
                StoredTable table = child instanceof ResolvedTable ? StoredTable.of(child) : null;
                if (table == null || needsFolders && table.relation.folders().isEmpty()) {
                    return child;
                }
                NamedRelation found = table.relation;
                if (kind.matches(".*Partitions?|RepairTable")
                        && found.description.hasPartitions()
                        && found.folders().isEmpty()) {
                    throw Errors.refuse("The partitions of " + found.name + " have no names, because it has a transform"
                            + " or is a streaming table. Use SELECT, DELETE or UPDATE with a condition instead.");
                }
                CatalogTable entry = found.lookup.entry(found.description, kind.equals("ShowCreateTable"));
                Object shown = CaseClasses.with(entry, "schema", found.description.declared(found.schema()));
                return (LogicalPlan) CaseClasses.with(child, "table", new V1Table((CatalogTable) shown));
            }
        });
    }

    static final class Outdated implements SupportsRead {
        private final String name;
        private final StructType schema;

        Outdated(String name, StructType schema) {
            this.name = name;
            this.schema = schema;
        }

        public String name() {
            return this.name;
        }

        public StructType schema() {
            return this.schema;
        }

        public Set<TableCapability> capabilities() {
            return Collections.singleton(TableCapability.BATCH_READ);
        }

        public ScanBuilder newScanBuilder(CaseInsensitiveStringMap options) {
            throw Errors.refuse("The table " + this.name
                    + " was dropped, renamed or given other columns after this query, DataFrame"
                    + " or temporary view was created. Create that again.");
        }
    }
}
