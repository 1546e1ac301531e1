/*
 * The analyzed definition of a materialized view, and the plans that refresh it (driver/views/spark_plans.py).
 *
 * An append to a source is processed incrementally if every operator between that source and the view's aggregation, or the
 * view itself, handles each row independently of the source's other rows. Anything may follow the aggregation.
 * One thread uses an instance at a time.
 */
package jobserver;

import java.util.*;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.catalyst.expressions.Alias;
import org.apache.spark.sql.catalyst.expressions.Attribute;
import org.apache.spark.sql.catalyst.expressions.Expression;
import org.apache.spark.sql.catalyst.expressions.Literal$;
import org.apache.spark.sql.catalyst.optimizer.*;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.catalyst.types.DataTypeUtils;
import org.apache.spark.sql.execution.CommandExecutionMode;
import org.apache.spark.sql.execution.QueryExecution;
import org.apache.spark.sql.execution.SQLExecution$;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2ScanRelation;
import org.apache.spark.sql.internal.SQLConf$;
import org.apache.spark.sql.internal.SessionState;
import org.apache.spark.sql.types.StructType;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;

public final class ViewPlan {
    /** The option of a scan with the number of rows that the accelerator skips (Tables.scala). */
    private static final String SKIPPED = "jobserver.skipped";

    private static final String ROW_BY_ROW =
            "Project|Filter|SubqueryAlias|Generate|Expand|ResolvedHint|PipeOperator|Repartition\\w*|RebalancePartitions";
    /** The placeholder for a state. No source has this name, because the names of sources are in lower case. */
    private static final String STATE = "STATE";

    private final SparkSession spark;
    private final SessionState session;
    /** The name of the table with the contribution of expired rows, or null. */
    private final String history;

    private final String text;
    private final Map<String, LogicalPlan> inputs = new HashMap<>();
    private final Map<String, SqlDefinitions.Definition> used = new TreeMap<>();
    private final Map<String, String> digests = new TreeMap<>();
    private final Map<Object, LogicalPlan> updates = new HashMap<>();
    /** For each source, why its appends need a recomputation. Null if they do not. */
    private final Map<String, String> obstacles = new TreeMap<>();

    private LogicalPlan definition;
    private ViewSources sources;
    /** The definition without WITH and DISTINCT, and its first aggregation, if any. */
    private LogicalPlan simplified;

    private Aggregate aggregate;
    private ViewState state;
    private LocalRows.Grouping merger;
    /** Whether the view has a row for each group. Its files then hold the state as extra columns. */
    private boolean rowPerGroup;

    /**
     * Analyzes the query `text` in a new session. `schema` has the current catalog and the parts of the current schema.
     * `assumed` is `Lookup.assumed` as JSON.
     */
    public ViewPlan(Object session, String text, List<String> schema, String assumed, String history) {
        this.history = history;
        this.spark = (SparkSession) session;
        this.session = (SessionState) ((SparkSession) session).sessionState();
        this.text = text;
        this.session.analyzer(); // attaches the lookup
        NamedTables.Lookup lookup =
                (NamedTables.Lookup) Reflection.get(this.session.catalog().tempViews(), "lookup");
        lookup.assumed = TableDescription.parse(assumed);
        lookup.used = SqlDefinitions.areFollowed((SparkSession) session) ? this.used : null;
        this.session.catalogManager().setCurrentCatalog((String) schema.get(0));
        this.session.catalogManager().setCurrentNamespace((String[])
                schema.subList(1, schema.size()).toArray(new String[0]));
        this.withSettings(new Step() {
            Object run() throws Exception {
                ViewPlan.this.analyze();
                return null;
            }
        });
        lookup.assumed = null;
        lookup.used = null;
    }

    /** The JSON that `SparkViewPlan` reads. */
    public String description() {
        Map<String, Object> fields = new HashMap<>();
        fields.put("obstacles", this.obstacles);
        fields.put("other_input", this.sources.otherInput);
        fields.put("follows", this.digests);
        fields.put("tables", this.sources.tables);
        fields.put("schema", this.definition.schema().json());
        if (this.state != null) {
            boolean regroups = !AffectedGroups.tested(this.state.columns, this.state.keys.size())
                    .isEmpty();
            fields.put("regroups", Boolean.valueOf(regroups));
            fields.put("keys", Integer.valueOf(this.state.keys.size()));
            fields.put("unmergeable", this.state.unmergeable);
            fields.put("distinct_counts", Integer.valueOf(this.state.distinctCounts.size()));
            fields.put(
                    "state",
                    regroups || this.state.unmergeable == null
                            ? this.stateSchema().json()
                            : null);
        }
        if (this.history != null && this.obstacles.containsValue(null)) {
            fields.put(
                    "history",
                    this.planned("expired", null).schema().asNullable().json());
        }
        fields.put("row_per_group", Boolean.valueOf(this.rowPerGroup));
        return NamedTables.json(fields);
    }

    public Object schema() {
        return this.definition.schema();
    }

    public StructType stateSchema() {
        return this.stored().schema().asNullable();
    }

    public boolean accepts(String source, LogicalPlan input) {
        return this.sources.accepts(source, input);
    }

    /** Sets the rows of a source for the next plan. */
    public void bind(String name, LogicalPlan input) {
        this.inputs.put(name, input);
    }

    /** The definition as it was written, unless the view has a history. */
    public LogicalPlan all() {
        if (this.history == null) {
            return this.bound(this.definition);
        }
        return this.state == null
                ? this.groups()
                : this.result(ViewSources.bind(this.planned("all", null), this.inputs), false);
    }

    /** The state of all rows, including the history. */
    public LogicalPlan groups() {
        return this.bound(this.planned("all", null));
    }

    /** A stored version without its first `seen` rows. Only the accelerator may run it, because Spark would read them all. */
    public LogicalPlan after(LogicalPlan version, long seen) {
        if (version instanceof DataSourceV2Relation) {
            Object options = new CaseInsensitiveStringMap(Collections.singletonMap(SKIPPED, Long.toString(seen)));
            return (LogicalPlan) CaseClasses.with(version, "options", options);
        }
        Object input = this.after(child(version, 0), seen); // below the projection that pads CHAR columns
        return (LogicalPlan) version.withNewChildren(ScalaCollections.seq(Collections.singleton(input)));
    }

    /** The rows or the state that these rows of `source` contribute. */
    public LogicalPlan added(String source, LogicalPlan rows) {
        this.bind(source, rows);
        return this.bound(this.planned("added", source));
    }

    /** What the history must keep of the bound rows of `source`. */
    public LogicalPlan expired(String source) {
        return this.bound(this.planned("expired", source));
    }

    /** The keys of the groups that these rows of `source`, which may be the history, belong to. */
    public LogicalPlan keys(String source, LogicalPlan rows) {
        this.bind(source, rows);
        return this.bound(this.planned("keys", source));
    }

    /** The part of a state that the computed `keys` may affect, or the rest. */
    public LogicalPlan affected(LogicalPlan groups, LogicalPlan keys, boolean affected) {
        return this.simplest(AffectedGroups.filter(groups, this.state.keys.size(), keys, affected));
    }

    /**
     * The state that corrects the distinct count `number`, after `added` has been merged. That is the computed state of
     * `newRows`, which are the last of the bound rows of `source`.
     */
    public LogicalPlan repeats(int number, LogicalPlan added, String source, LogicalPlan newRows) {
        Object column = this.state.distinctCounts.keySet().toArray()[number];
        List<Attribute> pair = (List<Attribute>) this.state.distinctCounts.get(column);
        LogicalPlan all = this.state.arguments(this.rows()), fresh = this.state.arguments(newRows(this.rows(), source));
        all = DistinctCounts.select(pair, all, all);
        if (this.history != null) {
            all = LocalRows.union(all, DistinctCounts.select(pair, this.kept(), this.planned("summary", null)));
        }
        List<Alias> tested = AffectedGroups.named(
                AffectedGroups.tested(ScalaCollections.list(added.output()), this.state.keys.size()));
        all = this.affected(
                ViewSources.bind(all, this.inputs),
                this.simplest(new Project(ScalaCollections.seq(tested), added)),
                true);
        this.bind(source, newRows);
        this.bind(DistinctCounts.NEW, ViewSources.bind(DistinctCounts.select(pair, fresh, fresh), this.inputs));
        this.bind(DistinctCounts.ALL, all);
        return this.bound(DistinctCounts.repeats(this.state, column, pair));
    }

    /** Combines two states. */
    public LogicalPlan merged(LogicalPlan one, LogicalPlan other) {
        LogicalPlan both = LocalRows.union(one, other), merge = this.planned("merge", null);
        if (both instanceof LocalRelation && this.merger != null) {
            return this.merger.apply(both);
        }
        this.bind(STATE, LocalRows.inOneTask(both));
        return this.bound(merge);
    }

    /** The view's rows for a state. With `withState`, which requires `rowPerGroup`, the columns of the state follow. */
    public LogicalPlan result(LogicalPlan groups, boolean withState) {
        boolean isLocal = true;
        for (LogicalPlan plan = this.simplified; plan != this.aggregate; plan = child(plan, 0)) {
            isLocal &= plan.nodeName().matches("Project|Filter|SubqueryAlias");
        }
        this.bind(STATE, isLocal ? groups : LocalRows.inOneTask(groups));
        return this.bound(this.above(this.simplified, withState));
    }

    /**
     * The plan for the accelerator, which also needs an active session in the calling thread. Plans with the same `key`, unless
     * that is null, differ only in the rows that they scan. One with a single scan is optimized once, because that takes longer
     * than its execution.
     */
    public LogicalPlan optimized(LogicalPlan plan, String key) {
        SparkSession.setActiveSession(this.spark);
        List<LogicalPlan> leaves = ScalaCollections.list(plan.collectLeaves());
        if (key == null || this.obstacles.size() > 1 || leaves.size() > 1) {
            return this.optimize(plan);
        }
        if (!this.updates.containsKey(key)) {
            this.updates.put(key, scanning(this.optimize(plan), null)); // the scan would keep its files
        }
        return scanning((LogicalPlan) this.updates.get(key), leaves.get(0));
    }

    private static LogicalPlan scanning(LogicalPlan optimized, final Object relation) {
        return (LogicalPlan) optimized.transformUp(new Plans.Rewrite() {
            LogicalPlan rewrite(LogicalPlan node) {
                if (!(node instanceof DataSourceV2ScanRelation)) {
                    return node;
                }
                return (LogicalPlan) CaseClasses.with(CaseClasses.with(node, "scan", null), "relation", relation);
            }
        });
    }

    private LogicalPlan optimize(LogicalPlan plan) {
        if (this.obstacles.size() == 1) { // the source is read once, so the analyzer has no duplicate IDs to replace
            plan.setAnalyzed();
        }
        return this.session.executePlan(plan, CommandExecutionMode.SKIP()).optimizedPlan();
    }

    /** The rows of a plan as a LocalRelation. Null if there are more than `limit`, or if they take too much of the heap. */
    public LogicalPlan collect(LogicalPlan plan, int limit) {
        LogicalPlan local = this.simplest(plan);
        Object[] rows = local instanceof LocalRelation ? LocalRows.rowsOf(local) : this.execute(plan, limit);
        return rows == null || rows.length > limit ? null : LocalRows.of(plan.schema(), rows);
    }

    /** The rows of a plan that only filters and projects a LocalRelation. Otherwise the plan. */
    private LogicalPlan simplest(final LogicalPlan plan) {
        return (LogicalPlan) this.withSettings(new Step() {
            Object run() throws Exception {
                LogicalPlan local = LocalRows.evaluated(plan);
                return local == null ? plan : local;
            }
        });
    }

    private Object[] execute(LogicalPlan plan, int limit) {
        // A final top-k sort would collect its rows without the limit on their size.
        Map<String, String> settings = new HashMap<>();
        settings.put("spark.sql.execution.topKSortFallbackThreshold", "" + limit);
        settings.put(CollectLimit.SETTING, "64m");
        Map<String, String> current = this.session.conf().settings(), usual = new HashMap<>(current);
        current.putAll(settings);
        try {
            final QueryExecution query = this.session.executePlan(
                    (LogicalPlan) Limit$.MODULE$.apply(Literal$.MODULE$.apply(Integer.valueOf(limit + 1)), plan),
                    CommandExecutionMode.SKIP());
            return (Object[]) SQLExecution$.MODULE$.withNewExecutionId(query, scala.Option.empty(), new Step() {
                Object run() throws Exception {
                    return query.executedPlan().executeCollect();
                }
            });
        } catch (Exception error) {
            if (String.valueOf(error.getMessage()).matches("(?s).*max(Collect|Result)Size.*")) {
                return null;
            }
            throw Errors.rethrow(error);
        } finally {
            current.keySet().removeAll(settings.keySet());
            current.putAll(usual);
        }
    }

    private LogicalPlan stored() {
        return ViewSources.placeholder(STATE, ScalaCollections.seq(this.state.columns));
    }

    private LogicalPlan planned(final String step, final String source) {
        List<String> key = Arrays.asList(new String[] {step, source});
        if (!this.updates.containsKey(key)) {
            this.updates.put(key, (LogicalPlan) this.withSettings(new Step() {
                Object run() throws Exception {
                    return ViewPlan.this.plan(step, source);
                }
            }));
        }
        return (LogicalPlan) this.updates.get(key);
    }

    /** Forgets the inputs, which would keep their files from being deleted. */
    private LogicalPlan bound(LogicalPlan plan) {
        try {
            return ViewSources.bind(plan, this.inputs);
        } finally {
            this.inputs.clear();
        }
    }

    void analyze() throws Exception {
        LogicalPlan parsed = this.session.sqlParser().parsePlan(this.text);
        // `parseQuery` refuses commands, but ignores any text after a query.
        if (this.session.sqlParser().parseQuery(this.text).getClass() != parsed.getClass()) {
            throw Errors.refuse("The definition of a materialized view must be a query.");
        }
        this.definition = SqlDefinitions.inline(ViewSources.withPlaceholders(this.analyzed(parsed)), this.used);
        if (TimeTravel.isIn(this.definition)) {
            throw Errors.refuse("A materialized view cannot use time travel, because old versions expire. Copy the"
                    + " version with CREATE TABLE AS first.");
        }
        StringBuilder texts = new StringBuilder(this.text);
        for (String key : this.used.keySet()) {
            Map<String, Object> fields = ((SqlDefinitions.Definition) this.used.get(key)).fields;
            this.digests.put(key, (String) fields.get("digest"));
            texts.append('\n').append(fields.get("text"));
        }
        this.sources = new ViewSources(this.definition, texts.toString());
        for (String source : this.sources.reads.keySet()) {
            this.obstacles.put(source, this.sources.otherInput);
        }
        if (this.sources.otherInput == null) {
            this.simplify();
            this.findObstacles();
        }
    }

    private void simplify() {
        InlineCTE inline = (InlineCTE) CaseClasses.create(InlineCTE.class, new Object[] {Boolean.TRUE});
        LogicalPlan plan = ReplaceDistinctWithAggregate$.MODULE$.apply(inline.apply(this.definition));
        // The optimizer would apply this rule to the definition, and it changes how averages of decimals are rounded.
        this.simplified = DecimalAggregates$.MODULE$.apply(plan);
        boolean projected = true;
        for (plan = this.simplified; plan.children().size() == 1; plan = child(plan, 0)) {
            if (plan instanceof Aggregate) {
                this.aggregate = (Aggregate) plan;
                this.rowPerGroup = projected;
            }
            projected &= plan instanceof Project || plan instanceof SubqueryAlias;
        }
    }

    private void findObstacles() {
        Map<String, List<LogicalPlan>> reads = new ViewSources(this.simplified, "").reads;
        for (String source : this.sources.reads.keySet()) {
            try {
                require(reads.containsKey(source), "does not use the rows of " + source);
                require(((List<?>) reads.get(source)).size() == 1, "reads " + source + " more than once");
                newRows(this.rows(), source);
                if (this.aggregate != null && this.state == null) {
                    this.state = new ViewState(this.aggregate, this.session.sqlParser());
                }
            } catch (NotIncremental obstacle) {
                this.obstacles.put(source, obstacle.getMessage());
            }
        }
    }

    private LogicalPlan rows() {
        return this.aggregate == null ? this.simplified : this.aggregate.child();
    }

    /** The plan of one of the public methods, with placeholders. */
    LogicalPlan plan(String step, String source) {
        if (source != null && source.equals(this.history)) {
            return AffectedGroups.keysOf(this.kept(), this.state.keys.size());
        }
        if (step.equals("merge")) {
            LogicalPlan merge = this.analyzed(this.state.merged(this.stored()));
            this.merger = this.state.mergesLocally ? new LocalRows.Grouping((Aggregate) merge) : null;
            return merge;
        }
        LogicalPlan rows = source == null ? this.rows() : newRows(this.rows(), source);
        boolean withHistory = step.equals("all") && this.history != null;
        if (this.state == null) {
            return withHistory ? LocalRows.union(this.kept(), rows) : rows;
        }
        if (step.equals("keys")) {
            return AffectedGroups.keysOf(this.state.arguments(rows), this.state.keys.size());
        }
        if (step.matches("all|added") && !withHistory) {
            return this.analyzed(this.state.groups(this.state.arguments(rows), false));
        }
        LogicalPlan summary = this.analyzed(this.state.summary(rows));
        if (withHistory) {
            return this.analyzed(this.state.groups(LocalRows.union(summary, this.kept()), true));
        }
        return step.equals("expired") ? this.state.readable(summary) : summary;
    }

    private LogicalPlan kept() {
        StructType columns = this.planned("expired", null).schema().asNullable();
        return ViewSources.placeholder(this.history, DataTypeUtils.toAttributes(columns));
    }

    /** The part of `plan` from the aggregation upward, computed from the placeholder for the state. */
    private LogicalPlan above(LogicalPlan plan, boolean withState) {
        boolean aggregates = plan == this.aggregate;
        LogicalPlan input = aggregates ? this.stored() : this.above(child(plan, 0), withState);
        if (!aggregates && !(plan instanceof Project)) {
            return (LogicalPlan) plan.withNewChildren(ScalaCollections.seq(Collections.singleton(input)));
        }
        List<Expression> columns = new ArrayList<>(
                aggregates ? this.state.results : ScalaCollections.list(((Project) plan).projectList()));
        if (withState) {
            columns.addAll(this.state.columns);
        }
        return new Project(ScalaCollections.seq(columns), input);
    }

    /** The rows that `plan` gains when `source` gains the rows of its placeholder. Throws NotIncremental. */
    private static LogicalPlan newRows(LogicalPlan plan, String source) {
        if (source.equals(ViewSources.nameOf(plan))) {
            return plan;
        }
        List<LogicalPlan> children = ScalaCollections.list(plan.children());
        int side = -1;
        for (int i = 0; i < children.size(); i++) {
            if (new ViewSources(child(plan, i), "").reads.containsKey(source)) {
                side = i;
            } else if (plan instanceof Union) {
                children.set(i, ViewSources.empty(child(plan, i).output()));
            }
        }
        require(side >= 0, "reads " + source + " in a subquery");
        if (plan instanceof Join) {
            String type = ((Join) plan).joinType().sql();
            require(
                    type.matches("INNER|CROSS|" + (side == 0 ? "LEFT.*" : "RIGHT.*")),
                    "has a " + type + " JOIN in which new rows of " + source + " can change existing rows");
        } else {
            require(plan instanceof Union || plan.nodeName().matches(ROW_BY_ROW), "uses " + describe(plan));
        }
        children.set(side, newRows(child(plan, side), source));
        return (LogicalPlan) plan.withNewChildren(ScalaCollections.seq(children));
    }

    private static String describe(LogicalPlan plan) {
        String name = plan.nodeName();
        return plan instanceof Aggregate
                ? "an aggregation inside a join or union"
                : plan instanceof Window
                        ? "a window function"
                        : plan instanceof Sort
                                ? "ORDER BY"
                                : name.endsWith("Limit")
                                        ? "LIMIT"
                                        : name.replaceAll("(?<=[a-z])(?=[A-Z])", " ")
                                                .toUpperCase(Locale.ROOT);
    }

    static LogicalPlan child(LogicalPlan plan, int index) {
        return (LogicalPlan) ScalaCollections.list(plan.children()).get(index);
    }

    private LogicalPlan analyzed(LogicalPlan plan) {
        return this.session.executePlan(plan, CommandExecutionMode.SKIP()).analyzed();
    }

    /** Spark's parser and the constructors of its expressions read the settings of the calling thread. */
    private Object withSettings(Step step) {
        return SQLConf$.MODULE$.withExistingConf(this.session.conf(), step);
    }

    /** `obstacle` completes the sentence "The query ...". */
    static void require(boolean holds, String obstacle) {
        if (!holds) {
            throw new NotIncremental(obstacle);
        }
    }

    private abstract static class Step extends scala.runtime.AbstractFunction0 {
        abstract Object run() throws Exception;

        public Object apply() {
            try {
                return this.run();
            } catch (Exception error) {
                throw Errors.rethrow(error);
            }
        }
    }

    private static final class NotIncremental extends RuntimeException {
        NotIncremental(String obstacle) {
            super(obstacle, null, false, false);
        }
    }
}
