/*
 * Finds the targets of writes to named DataFrames and stored tables, under any of their names. This analyzer rule runs before
 * Spark looks them up. It turns appends and overwrites into an INSERT into a NamedRelation, so Spark resolves and casts the
 * columns with the same code as for a Parquet table. Other changes of rows get a StoredTable, and a stream gets a NamedSink.
 */
package jobserver;

import org.apache.spark.sql.catalyst.analysis.UnresolvedTableOrView;
import org.apache.spark.sql.catalyst.catalog.TemporaryViewRelation;
import java.util.Arrays;
import org.apache.spark.sql.catalyst.AliasIdentifier;
import org.apache.spark.sql.catalyst.TableIdentifier;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.util.List;
import java.util.Locale;
import org.apache.spark.sql.SaveMode;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.SparkSessionExtensions;
import org.apache.spark.sql.catalyst.analysis.Analyzer;
import org.apache.spark.sql.catalyst.analysis.RelationTimeTravel;
import org.apache.spark.sql.catalyst.analysis.UnresolvedIdentifier;
import org.apache.spark.sql.catalyst.analysis.UnresolvedRelation;
import org.apache.spark.sql.catalyst.analysis.UnresolvedTableValuedFunction;
import org.apache.spark.sql.catalyst.catalog.CatalogTable;
import org.apache.spark.sql.catalyst.expressions.Literal;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.catalyst.rules.Rule;
import org.apache.spark.sql.catalyst.streaming.WriteToStreamStatement;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.connector.catalog.CatalogManager;
import org.apache.spark.sql.connector.catalog.TableCatalog;
import org.apache.spark.sql.execution.command.CreateTableLikeCommand;
import org.apache.spark.sql.internal.SessionState;

public final class NamedWrites extends Rule {
    private final SparkSession session;
    private final SessionState state;
    private final NamedTables.Lookup lookup;
    private volatile boolean installed;

    NamedWrites(NamedTables names, SparkSession session) {
        this.session = session;
        this.state = (SessionState) session.sessionState();
        this.lookup = names.lookupOf(this.state.catalog());
    }

    /** Adds the rule to all sessions that have these extensions. */
    static void install(final NamedTables names, SparkSessionExtensions extensions) throws Exception {
        scala.Function1 rule = new scala.runtime.AbstractFunction1() {
            public Object apply(Object session) {
                return new NamedWrites(names, (SparkSession) session);
            }
        };
        // This position is for a target such as IDENTIFIER(:name), which has no name when the analysis starts.
        extensions.injectResolutionRule(rule);
        if (names.context.version().startsWith("3.")) {
            extensions.injectParser(new EarlyRuleInstaller(names));
        } else {
            SparkInternals.ADD_HINT_RULE.call(extensions, new Object[] {rule});
        }
    }

    public TreeNode apply(TreeNode plan) {
        if (!this.installed) { // only now does the analyzer exist, which has the session's catalogs
            StoredCatalog.install(this.lookup, this.session);
            this.installed = true;
        }
        if (plan instanceof UnresolvedTableOrView) {
            this.lookup.names.responses().put(StoredCatalog.ONLY_DESCRIBES, plan);
        }
        final NamedWrites rule = this;
        return ((LogicalPlan) plan).resolveOperators(new scala.runtime.AbstractPartialFunction() {
            public boolean isDefinedAt(Object node) {
                return node instanceof Command
                        || node instanceof UnresolvedRelation
                        || node instanceof RelationTimeTravel
                        || node instanceof UnresolvedTableValuedFunction
                        || node instanceof InsertIntoStatement
                        || node instanceof WriteToStreamStatement
                        || node instanceof org.apache.spark.sql.execution.datasources.CreateTable;
            }

            public Object applyOrElse(Object node, scala.Function1 otherwise) {
                return this.isDefinedAt(node) ? (Object) rule.rewrite((LogicalPlan) node) : otherwise.apply(node);
            }
        });
    }

    LogicalPlan rewrite(LogicalPlan write) {
        ForeignReads.refuseChange(write, this.lookup, this.state.catalogManager());
        if (write instanceof UnresolvedRelation) {
            NamedRelation read = TableOptions.of(write).isEmpty() ? null : this.targetOf(write);
            LogicalPlan chosen = read == null ? write : TimeTravel.withOptions((UnresolvedRelation) write, read);
            if (chosen != write) {
                return chosen;
            }
            NamedRelation hidden = this.hidden((UnresolvedRelation) write);
            return hidden == null
                    ? write
                    : new StoredTable(NamedRelation.forReading(this.lookup, this.session, hidden.description), false)
                            .plan();
        }
        if (write instanceof V2CreateTablePlan && write.nodeName().matches("(Create|Replace)Table(AsSelect)?")) {
            return TableCreation.markParsed(this.lookup, this.session, write);
        }
        if (write instanceof InsertIntoStatement) {
            return this.rewriteInsert((InsertIntoStatement) write);
        }
        if (write instanceof AppendData
                || write instanceof OverwriteByExpression
                || write instanceof OverwritePartitionsDynamic) {
            return this.rewriteWriteTo(write);
        }
        if (write instanceof DeleteFromTable || write instanceof UpdateTable || write instanceof MergeIntoTable) {
            return this.rewriteChange(write);
        }
        if (write instanceof DropTable && ((DropTable) write).child() instanceof UnresolvedIdentifier) {
            return this.rewriteDrop((DropTable) write);
        }
        if (write instanceof WriteToStreamStatement) {
            return NamedSink.rewrite((WriteToStreamStatement) write, this.lookup, this.session);
        }
        if (write instanceof RelationTimeTravel) { // its table is not a child
            LogicalPlan table = ((RelationTimeTravel) write).relation();
            NamedRelation read = TableOptions.of(table).isEmpty() ? null : this.targetOf(table);
            if (read != null) {
                TableOptions.of(table).finishRead(read, false);
            }
        }
        if (write instanceof UnresolvedTableValuedFunction) {
            TableRefusals.checkFunction((UnresolvedTableValuedFunction) write, this.lookup);
        }
        Object constrained = ConstraintStatements.tableOf(write);
        if (constrained != null) {
            return ConstraintStatements.alteration(write, this.targetOf(constrained));
        }
        if (write instanceof CreateTableLikeCommand) {
            return TableCreation.markLike(this.lookup, (CreateTableLikeCommand) write);
        }
        boolean creates = write instanceof org.apache.spark.sql.execution.datasources.CreateTable
                || SparkInternals.SAVE_COMMAND.hasClass(write.getClass().getName());
        Object mode = creates ? CaseClasses.get(write, "mode") : null;
        LogicalPlan result =
                mode == SaveMode.Append || mode == SaveMode.Overwrite ? this.rewriteSaveAsTable(write) : write;
        return result instanceof org.apache.spark.sql.execution.datasources.CreateTable
                ? TableCreation.mark(
                        this.lookup, this.session, (org.apache.spark.sql.execution.datasources.CreateTable) result)
                : result;
    }

    private LogicalPlan rewriteInsert(InsertIntoStatement insert) {
        TableOptions options = TableOptions.of(insert.table());
        NamedRelation target = this.targetOf(insert.table());
        target = target == null ? this.behindTemporaryView(insert.table()) : target;
        if (target == null) {
            Object plain = PatchedWriter.withoutOptions(insert.table());
            if (plain != insert.table()) {
                List<String> parts = ScalaCollections.list(((UnresolvedRelation) plain).multipartIdentifier());
                String schema = parts.size() > 1 ? (String) parts.get(parts.size() - 2) : null;
                TableIdentifier name =
                        new TableIdentifier((String) parts.get(parts.size() - 1), scala.Option.apply(schema));
                options.checkOtherTable(this.lookup.catalog, name, insert.overwrite(), true);
            }
            return plain == insert.table() ? insert : (LogicalPlan) CaseClasses.with(insert, "table", plain);
        }
        boolean replacesRows = CaseClasses.getOrNull(insert, "replaceCriteriaOpt") instanceof scala.Some;
        boolean isWhole = insert.overwrite()
                && !replacesRows
                && insert.partitionSpec().isEmpty()
                && insert.userSpecifiedCols().isEmpty();
        String condition = isWhole ? options.take(TableOptions.REPLACE_WHERE) : null;
        Object mode = target.description.overwriteMode() == null
                ? this.state.conf().partitionOverwriteMode()
                : (Object) target.description.overwriteMode();
        boolean hasPartitions = target.description.hasPartitions();
        boolean isDynamic = insert.overwrite() && hasPartitions && options.takeIsDynamic(mode);
        // In Delta Lake, overwriteSchema only adds columns here, because the others are matched by position.
        if (insert.partitionSpec().isEmpty()
                && insert.userSpecifiedCols().isEmpty()
                && (options.takeFlag(TableOptions.MERGE_SCHEMA) | SchemaEvolution.hasClause(insert)
                        || insert.overwrite() && options.takeFlag(TableOptions.OVERWRITE_SCHEMA))) {
            LogicalPlan rows = SchemaEvolution.fit(target, insert.query(), insert.byName());
            insert = (InsertIntoStatement) CaseClasses.with(SchemaEvolution.withoutClause(insert), "query", rows);
        }
        options.finishWrite(target, insert.overwrite());
        if (condition != null) {
            return target.replaceWhere(condition, insert.query(), insert.byName());
        }
        if (hasPartitions
                && !replacesRows
                && (isDynamic || insert.partitionSpec().nonEmpty())) {
            return PartitionInsert.rewrite(target, insert, isDynamic);
        }
        return (LogicalPlan)
                CaseClasses.with(insert, "table", replacesRows ? new StoredTable(target, true).plan() : target.plan());
    }

    private LogicalPlan rewriteChange(LogicalPlan change) {
        String field = change instanceof MergeIntoTable ? "targetTable" : "table";
        LogicalPlan table = (LogicalPlan) CaseClasses.get(change, field);
        NamedRelation target = this.targetOf(table);
        if (target == null) {
            return change instanceof MergeIntoTable ? MergeEvolution.resumed((MergeIntoTable) change) : change;
        }
        TableOptions.of(TableFiles.withoutAliases(table)).finishWrite(target, true);
        List<String> qualifier = Arrays.asList(new String[] {NamedTables.CATALOG, target.description.schema});
        AliasIdentifier name = table instanceof SubqueryAlias
                ? ((SubqueryAlias) table).identifier()
                : new AliasIdentifier(target.description.name, ScalaCollections.seq(qualifier));
        change = (LogicalPlan)
                CaseClasses.with(change, field, new SubqueryAlias(name, new StoredTable(target, true).plan()));
        return SchemaEvolution.hasClause(change) ? MergeEvolution.postponed((MergeIntoTable) change) : change;
    }

    /** Leaves the statement to Spark if it names a real table or a global view. */
    private LogicalPlan rewriteDrop(DropTable drop) {
        List<String> parts = ScalaCollections.list(((UnresolvedIdentifier) drop.child()).nameParts());
        if (parts.size() == 2 && this.lookup.names.global.equalsIgnoreCase((String) parts.get(0))) {
            return drop;
        }
        Object[] name = {ScalaCollections.seq(parts)};
        NamedRelation target = this.targetOf(CaseClasses.create(UnresolvedRelation.class, name));
        return target == null || this.isShadowing(target)
                ? (LogicalPlan) drop
                : target.drop(drop.purge()).command();
    }

    private LogicalPlan rewriteWriteTo(LogicalPlan plan) {
        V2WriteCommand write = (V2WriteCommand) plan;
        NamedRelation target = this.targetOf(write.table());
        if (target == null) {
            return plan;
        }
        boolean overwrites = !(plan instanceof AppendData);
        boolean isPartial = plan instanceof OverwritePartitionsDynamic && target.description.hasPartitions()
                || plan instanceof OverwriteByExpression
                        && !Literal.TrueLiteral().equals(((OverwriteByExpression) plan).deleteExpr());
        TableOptions options = TableOptions.of(write.table()).add(CaseClasses.get(plan, "writeOptions"));
        String condition = overwrites && !isPartial ? options.take(TableOptions.REPLACE_WHERE) : null;
        if (overwrites && !isPartial) {
            options.refuseDynamic(target, target.description.hasPartitions());
        }
        if (options.takeFlag(TableOptions.MERGE_SCHEMA) | SchemaEvolution.hasClause(plan)) {
            LogicalPlan rows = SchemaEvolution.fit(target, write.query(), write.isByName());
            plan = (LogicalPlan) CaseClasses.with(SchemaEvolution.withoutClause(plan), "query", rows);
            write = (V2WriteCommand) plan;
        }
        options.finishWrite(target, overwrites);
        if (isPartial) {
            return (LogicalPlan) CaseClasses.with(plan, "table", new StoredTable(target, true).plan());
        }
        return condition == null
                ? target.insert(write.query(), overwrites, write.isByName())
                : target.replaceWhere(condition, write.query(), write.isByName());
    }

    /** `write` is a CreateTable or, since Spark 4.1, a SaveAsV1TableCommand. */
    private LogicalPlan rewriteSaveAsTable(LogicalPlan write) {
        CatalogTable table = (CatalogTable) CaseClasses.get(write, "tableDesc");
        Object given = CaseClasses.get(write, "query");
        LogicalPlan query = (LogicalPlan) (given instanceof scala.Option ? SessionParts.orNull(given) : given);
        String schema = (String) SessionParts.orNull(table.identifier().database());
        String name = table.identifier().table().toLowerCase(Locale.ROOT);
        TableDescription found =
                this.lookup.find(schema == null ? this.lookup.catalog.getCurrentDatabase() : schema, name);
        TableOptions options = new TableOptions(table.storage().properties());
        boolean overwrites = CaseClasses.get(write, "mode") == SaveMode.Overwrite;
        if (found == null) {
            options.checkOtherTable(this.lookup.catalog, table.identifier(), overwrites, false);
        }
        String condition = overwrites ? options.take(TableOptions.REPLACE_WHERE) : null;
        String leftOver = TableCreation.leftOver(this.lookup, found);
        boolean keepsRows = overwrites ? condition != null : !"append".equals(leftOver);
        boolean keepsColumns = overwrites
                && !"replace".equals(leftOver)
                && TableCreation.staysStored(found, (String) table.provider().get())
                && options.takeKeepsColumns();
        NamedRelation target = found != null && query != null && (keepsRows || keepsColumns)
                ? NamedRelation.find(this.lookup, this.session, found.key)
                : null;
        if (target == null) {
            return write;
        }
        if (!TableLayout.of(table).isAbsentOr(found.overwritten(), found.layout())
                || table.bucketSpec().isDefined()
                || table.storage().locationUri().isDefined()) {
            throw Errors.refuse(name + " is a " + (found.isTable ? "stored table" : "named DataFrame")
                    + ", which does not have the partitions, clustering, buckets or path of this writer."
                    + " Remove these options from the writer.");
        }
        boolean merges = options.takeFlag(TableOptions.MERGE_SCHEMA);
        query = merges || keepsColumns ? SchemaEvolution.fit(target, query, true) : query;
        if (!merges && target.former != null) {
            throw Errors.refuse(
                    "The rows have columns or fields that " + name + " lacks. Set mergeSchema to true to add"
                            + " them, or overwriteSchema to replace the table's columns.");
        }
        if (!keepsRows) {
            options.refuseDynamic(target, found.hasPartitions());
            SchemaEvolution.refuseNarrowing(target, query);
        }
        options.finishWrite(target, overwrites);
        target.checkSameColumns(query);
        return condition == null ? target.insert(query, overwrites, true) : target.replaceWhere(condition, query, true);
    }

    /** The named DataFrame that a query would read under the name of `table`; null if the name means something else. */
    private NamedRelation targetOf(Object table) {
        if (table instanceof SubqueryAlias) {
            return this.targetOf(((SubqueryAlias) table).child());
        }
        StoredTable loaded = StoredTable.of(table); // a writer with a V2 format looks its target up itself
        if (loaded != null && !loaded.isTarget) {
            return NamedRelation.find(this.lookup, this.session, loaded.relation.name);
        }
        if (!(table instanceof UnresolvedRelation)) {
            return null;
        }
        NamedRelation hidden = this.hidden((UnresolvedRelation) table);
        String key = hidden == null ? this.keyOf((UnresolvedRelation) table) : null;
        return key == null ? hidden : NamedRelation.find(this.lookup, this.session, key);
    }

    /** Spark lets INSERT write through a temporary view that was made of a whole table. */
    private NamedRelation behindTemporaryView(Object table) {
        Object view = table instanceof UnresolvedRelation
                ? SessionParts.orNull(this.lookup.catalog.getRawLocalOrGlobalTempView(
                        ((UnresolvedRelation) table).multipartIdentifier()))
                : null;
        Object plan = view == null ? null : SessionParts.orNull(((TemporaryViewRelation) view).plan());
        plan = plan == null ? null : TableFiles.withoutAliases((LogicalPlan) plan);
        boolean isTable = TableReads.isTable(plan) && !this.lookup.exists(TableReads.keyOf(plan));
        return isTable ? NamedRelation.find(this.lookup, this.session, TableReads.keyOf(plan)) : null;
    }

    /** The DataFrame of a name with the prefix HIDDEN, or of a reported location. Null for other names. */
    private NamedRelation hidden(UnresolvedRelation table) {
        List<String> parts = ScalaCollections.list(table.multipartIdentifier());
        String located = TableLocations.keyOf(parts);
        if (located != null) {
            return NamedRelation.require(this.lookup, this.session, located);
        }
        String name = ((String) parts.get(0)).toLowerCase(Locale.ROOT);
        boolean isHidden = parts.size() == 1 && name.startsWith(NamedTables.HIDDEN);
        return isHidden
                ? NamedRelation.require(this.lookup, this.session, name.substring(NamedTables.HIDDEN.length()))
                : null;
    }

    private String keyOf(UnresolvedRelation table) {
        CatalogManager catalogs = this.state.catalogManager();
        List<String> parts = ScalaCollections.list(table.multipartIdentifier());
        String spelled = (String) parts.get(parts.size() - 1), first = (String) parts.get(0);
        String name = spelled.toLowerCase(Locale.ROOT);
        boolean inCatalog = catalogs.currentCatalog().name().equalsIgnoreCase(NamedTables.CATALOG);
        if (parts.size() == 2 && first.equalsIgnoreCase(this.lookup.names.global)) {
            NamedTables.Globals views = (NamedTables.Globals) this.lookup.catalog.globalTempViewManager();
            return this.lookup.exists(name) && views.meansNamed(name) ? name : null;
        }
        if (parts.size() > 1) {
            boolean isOurs = parts.size() == 2
                    ? inCatalog && !catalogs.isCatalogRegistered(first)
                    : parts.size() == 3 && first.equalsIgnoreCase(NamedTables.CATALOG);
            return isOurs ? this.visible((String) parts.get(parts.size() - 2), name) : null;
        }
        if (this.lookup.catalog.tempViews().contains(this.state.conf().caseSensitiveAnalysis() ? spelled : name)) {
            return null;
        }
        String key = inCatalog ? this.visible(this.lookup.catalog.getCurrentDatabase(), name) : null;
        boolean meansFrame = key == null
                && (inCatalog && this.lookup.shadows(name)
                        || NamedTables.startsElsewhere(this.state)
                                && new NamedTables.Qualify(this.lookup, catalogs, true).isDefinedAt(table));
        return meansFrame ? name : key;
    }

    /** Whether the schema `default` also has a file table with the DataFrame's name. */
    private boolean isShadowing(NamedRelation frame) {
        return !frame.description.isTable && this.lookup.tables().isTaken(frame.name);
    }

    /** The object's name. Null also if a plugin for the session catalog, such as Iceberg's, hides it behind a table of its own. */
    private String visible(String schema, String name) {
        TableDescription found = this.lookup.find(schema, name);
        Object catalog = this.state.catalogManager().v2SessionCatalog();
        if (found == null || catalog instanceof StoredCatalog) {
            return found == null ? null : found.key;
        }
        try {
            return ((TableCatalog) catalog).loadTable(SessionParts.identifier(new String[] {schema}, name))
                            instanceof StoredTable
                    ? found.key
                    : null;
        } catch (Exception error) {
            throw Errors.rethrow(error);
        }
    }

    /**
     * Spark 3.5 has no extension point for a rule that runs before tables are resolved, so the rule is attached to one of Spark's
     * early rules. That needs the finished analyzer. Every write parses its target's name first, so the parser does it.
     */
    static final class EarlyRuleInstaller extends scala.runtime.AbstractFunction2 {
        private final NamedTables names;

        EarlyRuleInstaller(NamedTables names) {
            this.names = names;
        }

        public Object apply(Object session, Object parser) {
            return ForwardingParser.to(new InstallingParser(this.names, (SparkSession) session, parser));
        }
    }

    static final class InstallingParser implements InvocationHandler {
        private final NamedTables names;
        private final SparkSession session;
        private final Object parser;
        private volatile boolean installed;

        InstallingParser(NamedTables names, SparkSession session, Object parser) {
            this.names = names;
            this.session = session;
            this.parser = parser;
        }

        public Object invoke(Object proxy, Method method, Object[] given) throws Throwable {
            if (!this.installed && method.getName().matches("parsePlan|parseMultipartIdentifier")) {
                Analyzer analyzer = ((SessionState) this.session.sessionState()).analyzer();
                Rule writes = new NamedWrites(this.names, this.session);
                SparkInternals.FUNCTION_LOOKUP.set(analyzer, new EarlyRule(analyzer, writes));
                this.installed = true;
            }
            try {
                return method.invoke(this.parser, given);
            } catch (InvocationTargetException failure) {
                throw failure.getCause();
            }
        }
    }

    static final class EarlyRule extends Analyzer.LookupFunctions$ {
        private final Rule writes;

        EarlyRule(Analyzer analyzer, Rule writes) {
            analyzer.super();
            this.writes = writes;
        }

        public LogicalPlan apply(LogicalPlan plan) {
            return (LogicalPlan) this.writes.apply((TreeNode) super.apply(plan));
        }
    }
}
