/*
 * DELETE, UPDATE, MERGE and partial overwrites. Spark has rewritten the statement into a query that returns the new contents of
 * whatever part of the table it reads. This class finds the files that have a matching row, and makes the query read only those.
 */
package jobserver;

import org.apache.spark.sql.catalyst.util.CharVarcharUtils;
import org.apache.spark.sql.catalyst.trees.TreePattern;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.catalyst.expressions.Alias;
import org.apache.spark.sql.catalyst.expressions.And;
import org.apache.spark.sql.catalyst.expressions.Attribute;
import org.apache.spark.sql.catalyst.expressions.AttributeSet;
import org.apache.spark.sql.catalyst.expressions.EqualNullSafe;
import org.apache.spark.sql.catalyst.expressions.Expression;
import org.apache.spark.sql.catalyst.expressions.InputFileName;
import org.apache.spark.sql.catalyst.expressions.Literal;
import org.apache.spark.sql.catalyst.expressions.NamedExpression;
import org.apache.spark.sql.catalyst.expressions.Not;
import org.apache.spark.sql.catalyst.expressions.SubqueryExpression;
import org.apache.spark.sql.catalyst.plans.LeftSemi$;
import org.apache.spark.sql.catalyst.plans.logical.Distinct;
import org.apache.spark.sql.catalyst.plans.logical.Filter;
import org.apache.spark.sql.catalyst.plans.logical.Join;
import org.apache.spark.sql.catalyst.plans.logical.JoinHint;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.MergeRows;
import org.apache.spark.sql.catalyst.plans.logical.OverwriteByExpression;
import org.apache.spark.sql.catalyst.plans.logical.Project;
import org.apache.spark.sql.catalyst.plans.logical.ReplaceData;
import org.apache.spark.sql.catalyst.plans.logical.Union;
import org.apache.spark.sql.catalyst.plans.logical.V2WriteCommand;
import org.apache.spark.sql.catalyst.types.DataTypeUtils;
import org.apache.spark.sql.execution.QueryExecution;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2ScanRelation;
import scala.Option;

public final class RowChange extends TableEdit {
    private final StoredTable table;
    private final StatementInputs statement;
    private final Subqueries subqueries;
    /** For REPLACE WHERE: its condition. */
    private Expression replaced;

    private RowCounter counter;
    private boolean writesOutside;

    /** The files whose rows all meet the condition of a DELETE or an overwrite. They are not read. */
    private final List<StoredFiles.Planned> dropped = new ArrayList<>();

    private RowChange(StoredTable table, StatementInputs statement, String operation) {
        super(table.relation, operation);
        this.table = table;
        this.statement = statement;
        this.subqueries = new Subqueries(this.target.session);
    }

    static TableEdit of(StoredTable table, LogicalPlan plan) {
        StatementInputs statement = new StatementInputs(table.relation, plan, table.responses);
        LogicalPlan write = statement.plan;
        if (write instanceof ReplaceData) {
            return new RowChange(
                    table,
                    statement,
                    ((ReplaceData) write).operation().command().name());
        } else if (write.nodeName().equals("OverwritePartitionsDynamic")) {
            StatementInputs rows =
                    new StatementInputs(table.relation, ((V2WriteCommand) write).query(), table.responses);
            return new PartitionOverwrite(table.relation, rows, null, false);
        } else if (!write.nodeName().matches("OverwriteByExpression|AppendData|InsertOnlyMerge")) {
            throw table.unsupported();
        }
        return new RowChange(table, statement, write instanceof OverwriteByExpression ? "REPLACE WHERE" : "MERGE");
    }

    void run() {
        try {
            super.run();
        } finally {
            this.subqueries.free();
        }
        if (this.writesOutside) {
            this.target.lookup.warn("Some rows that were written to " + this.target.name
                    + " do not meet the condition of the overwrite, so a repetition would store them twice.");
        }
    }

    /** Gets the plan of the new files, before they are committed. */
    public void inspect(LogicalPlan written) {
        if (this.replaced != null) {
            LogicalPlan all = this.scan(StoredRows.rowsOf(written), this.replaced.references());
            this.writesOutside =
                    Plans.frame(this.target.session, others(this.replaced, all)).count() > this.counter.getKept();
        }
    }

    /** Computes `rows` and the argument "files" for the plan of the table's current version. */
    public void prepare(LogicalPlan version) throws Exception {
        this.target.requireColumnsOf(version);
        this.dropped.clear();
        this.counter = new RowCounter(this);
        StoredRows.Rows all = StoredRows.rowsOf(version);
        LogicalPlan write = this.statement.boundTo(version);
        LogicalPlan query = ((V2WriteCommand) write).query();
        StoredFiles files = new StoredFiles(all);
        if (write instanceof OverwriteByExpression) {
            this.replaced = ((OverwriteByExpression) write).deleteExpr();
            files = this.matching(this.withoutCovered(files, this.replaced), this.replaced, null);
            StoredRows.Rows rewritten = files.toRewrite();
            LogicalPlan kept = others(this.replaced, this.scan(rewritten, this.replaced.references()));
            query = this.counter.overwrite(kept, query, rewritten != null);
        } else if (write instanceof ReplaceData && SubqueryExpression.hasSubquery(((ReplaceData) write).condition())) {
            Expression condition = this.subqueries.computed(((ReplaceData) write).condition());
            files = this.matching(files, condition, null);
            query = this.withCondition(write, condition, files.toRewrite());
        } else if (write instanceof ReplaceData && query instanceof MergeRows) {
            MergeRows merge = this.withStoredSource((MergeRows) query);
            // The last clause for rows without a match is Spark's own, and keeps them.
            if (ScalaCollections.list(merge.notMatchedBySourceInstructions()).size() <= 1) {
                Join join = MergeOrder.joinOf(merge);
                files = this.matching(files, (Expression) join.condition().get(), join);
            }
            StoredRows.Rows rewritten = files.toRewrite();
            query = this.reading(RowCounter.marked(merge), rewritten);
            if (files.areLarge()) {
                query = MergeOrder.restored(
                        (MergeRows) query,
                        TaskPlanner.tasksOf(rewritten, FileFilter.ALL, true).size());
            }
            query = this.counter.counted(query);
        } else if (write instanceof ReplaceData) {
            Expression condition = ((ReplaceData) write).condition();
            boolean deletes = ((ReplaceData) write).operation().command().name().equals("DELETE");
            files = this.matching(deletes ? this.withoutCovered(files, condition) : files, condition, null);
            if (((ReplaceData) write).operation().command().name().equals("UPDATE")) {
                query = this.counter.updateWhere(condition, query);
            }
            query = this.reading(query, files.toRewrite());
        } else { // a MERGE that only inserts
            files = files.only(Collections.emptySet());
            query = this.reading(query, all);
        }
        this.rows = this.tableColumns(query);
        this.with("files", files.rowCountsWith(new StoredFiles(all).with(this.dropped)));
    }

    /** Fills `dropped`, and returns the other files that may have a matching row. */
    private StoredFiles withoutCovered(StoredFiles files, Expression condition) {
        if (!files.hasIndex() || SubqueryExpression.hasSubquery(condition) || !condition.deterministic()) {
            return files;
        }
        LogicalPlan rows = new Filter(condition, this.scan(files.table(), condition.references()));
        Expression simple = optimizedCondition(
                (QueryExecution) Plans.frame(this.target.session, rows).queryExecution());
        FileFilter filter = FileFilter.of(simple);
        if (filter == FileFilter.ALL) {
            return files;
        }
        List<StoredFiles.Planned> others = new ArrayList<>();
        for (StoredFiles.Planned each : files.list(filter)) {
            (FileFilter.covers(simple, each.file) ? this.dropped : others).add(each);
        }
        return this.dropped.isEmpty() ? files : files.with(others);
    }

    /** For a filter of stored rows, its condition with the constants computed. TRUE stands for any other result. */
    static Expression optimizedCondition(QueryExecution filtered) {
        LogicalPlan plan = filtered.optimizedPlan();
        while (plan instanceof Project) {
            plan = ((Project) plan).child();
        }
        boolean isWhole = plan instanceof Filter && ((Filter) plan).child() instanceof DataSourceV2ScanRelation;
        return isWhole ? ((Filter) plan).condition() : (Expression) Literal.TrueLiteral();
    }

    /** The new contents of `files` for a DELETE or an UPDATE, with `condition` in place of the one in Spark's plan. */
    private LogicalPlan withCondition(LogicalPlan write, Expression condition, StoredRows.Rows files) {
        LogicalPlan query = ((ReplaceData) write).query();
        LogicalPlan rows = read(
                files,
                ((LogicalPlan) ScalaCollections.list(query.collectLeaves()).get(0)).output());
        if (((ReplaceData) write).operation().command().name().equals("DELETE")) {
            return others(condition, rows);
        }
        // The first branch has the updated rows. Spark 4.0 and 4.1 put a projection above the union.
        LogicalPlan branches = query instanceof Union ? query : ((Project) query).child();
        if (this.subqueries.varyByRow) { // both branches must agree about each row
            Alias matches = Plans.named(condition, "matches");
            List<NamedExpression> columns = ScalaCollections.list(rows.output());
            columns.add(0, matches);
            rows = this.subqueries.store(new Project(ScalaCollections.seq(columns), rows));
            condition = matches.toAttribute();
        }
        Object updated = CaseClasses.with(
                ScalaCollections.list(((Union) branches).children()).get(0), "child", new Filter(condition, rows));
        return this.counter.update(
                this.tableColumns((LogicalPlan) updated), this.tableColumns(others(condition, rows)));
    }

    private LogicalPlan tableColumns(LogicalPlan rows) {
        List<Attribute> columns = new ArrayList<>();
        for (String name : this.target.schema().fieldNames()) {
            columns.add(Plans.column(rows, name));
        }
        return new Project(ScalaCollections.seq(columns), rows);
    }

    /** The rows for which the condition is false or null. */
    static LogicalPlan others(Expression condition, LogicalPlan rows) {
        return new Filter(new Not(new EqualNullSafe(condition, Literal.TrueLiteral())), rows);
    }

    static LogicalPlan union(LogicalPlan first, LogicalPlan second) {
        return new Union(ScalaCollections.seq(Arrays.asList(new Object[] {first, second})), false, false);
    }

    /** If the source gave other rows the second time, the merge would miss their matches and insert duplicates. */
    private Join withStoredSource(Join join) {
        return (Join) CaseClasses.with(join, "right", this.subqueries.store(join.right()));
    }

    /** Computes only the columns that the statement uses, as Spark would. */
    private MergeRows withStoredSource(MergeRows merge) {
        Join join = MergeOrder.joinOf(merge);
        AttributeSet used = merge.references().$plus$plus(join.references());
        LogicalPlan source = this.subqueries.store(join.right(), used);
        return MergeOrder.withJoin(merge, (Join) CaseClasses.with(join, "right", source));
    }

    /** The files with a row for which the condition is true. `merge` is null unless it is the condition of that join. */
    private StoredFiles matching(StoredFiles files, Expression condition, Join merge) throws Exception {
        StoredRows.Rows scanned = files.table();
        if (scanned == null || Literal.TrueLiteral().equals(condition)) {
            return files;
        }
        AttributeSet own = merge == null
                ? condition.references()
                : condition.references().intersect(merge.left().outputSet());
        LogicalPlan rows = withSimpleFilters(this.scan(scanned, own), condition);
        if (merge != null) {
            rows = KeyRanges.restrict(rows, merge.right(), condition, this.target.session);
        }
        Alias file = Plans.named(new InputFileName(), "file");
        List<NamedExpression> columns = ScalaCollections.list(own.toSeq());
        columns.add(file);
        rows = new Project(ScalaCollections.seq(columns), rows);
        rows = merge == null
                ? (LogicalPlan) new Filter(condition, rows)
                : new Join(rows, merge.right(), LeftSemi$.MODULE$, Option.apply(condition), JoinHint.NONE());
        rows = new Distinct(new Project(ScalaCollections.seq(Collections.singleton(file.toAttribute())), rows));
        Dataset search = Plans.frame(this.target.session, rows);
        List<String> found =
                this.dropped.isEmpty() ? AcceleratedWrites.findFiles(search, scanned, files.version) : null;
        if (found != null) {
            return files.only(new HashSet<>(found));
        }
        Set<String> names = new HashSet<>();
        for (Object row : search.collectAsList()) {
            String url = ((Row) row).getString(0);
            names.add(url.substring(url.lastIndexOf('/') + 1));
        }
        return files.only(names);
    }

    /** Lets the scan skip files. Spark pushes no filter through `input_file_name`. */
    private static LogicalPlan withSimpleFilters(LogicalPlan scan, Expression condition) {
        if (condition instanceof And) {
            return withSimpleFilters(withSimpleFilters(scan, ((And) condition).left()), ((And) condition).right());
        }
        // Python functions read ahead, so the rows that pass them could get the name of a later file.
        boolean simple = !condition.containsPattern(TreePattern.PYTHON_UDF())
                && condition.references().subsetOf(scan.outputSet())
                && !SubqueryExpression.hasSubquery(condition);
        return simple ? (LogicalPlan) new Filter(condition, scan) : scan;
    }

    /** All columns of `rows`. Those in `known` keep their IDs. */
    private LogicalPlan scan(StoredRows.Rows rows, AttributeSet known) {
        List<Attribute> columns = ScalaCollections.list(DataTypeUtils.toAttributes(this.target.schema()));
        for (Object each : ScalaCollections.list(known.toSeq())) {
            // A reference has the spelling of the statement.
            Attribute column = (Attribute) ViewSources.empty(ScalaCollections.seq(columns))
                    .resolve(
                            ScalaCollections.seq(Collections.singleton(((NamedExpression) each).name())),
                            Plans.stateOf(this.target.session).conf().resolver())
                    .get();
            for (int i = 0; i < columns.size(); i++) {
                if (column.semanticEquals((Expression) columns.get(i))) {
                    columns.set(i, ((Attribute) columns.get(i)).withExprId(((NamedExpression) each).exprId()));
                }
            }
        }
        return read(rows, ScalaCollections.seq(columns));
    }

    private LogicalPlan reading(LogicalPlan query, final StoredRows.Rows rows) {
        final StoredTable table = this.table;
        return (LogicalPlan) query.transformUpWithSubqueries(new Plans.Rewrite() {
            LogicalPlan rewrite(LogicalPlan node) {
                return StoredTable.of(node) == table ? RowChange.read(rows, node.output()) : node;
            }
        });
    }

    /** `rows` is null if there are no files. CHAR columns are padded here, because the analyzer would give them new IDs. */
    static LogicalPlan read(StoredRows.Rows rows, Object columns) {
        if (rows == null) {
            return ViewSources.empty(columns);
        }
        LogicalPlan files = StoredRows.relationOf(
                rows, DataTypeUtils.toAttributes(rows.schema().asNullable()));
        files.setAnalyzed();
        List<Attribute> stored = ScalaCollections.list(files.output());
        List<Alias> padded = new ArrayList<>();
        List<Attribute> all = ScalaCollections.list(columns);
        for (Attribute wanted : all) { // a write may add columns and fields that the files lack
            Attribute column = all.size() == stored.size()
                    ? (Attribute) stored.get(padded.size())
                    : Plans.column(files, wanted.name());
            Expression value = column == null
                    ? SchemaEvolution.nullOf(wanted.dataType())
                    : SchemaEvolution.fitted(CharVarcharUtils.addPaddingForScan(column), wanted.dataType(), true, null);
            padded.add(ViewSources.alias(value, wanted));
        }
        return new Project(ScalaCollections.seq(padded), files);
    }
}
