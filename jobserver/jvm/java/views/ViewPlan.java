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
import org.apache.spark.sql.catalyst.expressions.UnsafeRow;
import org.apache.spark.sql.catalyst.optimizer.*;
import org.apache.spark.sql.catalyst.plans.logical.*;
import org.apache.spark.sql.catalyst.types.DataTypeUtils;
import org.apache.spark.sql.execution.CommandExecutionMode;
import org.apache.spark.sql.execution.QueryExecution;
import org.apache.spark.sql.execution.SQLExecution$;
import org.apache.spark.sql.internal.SQLConf$;
import org.apache.spark.sql.internal.SessionState;
import org.apache.spark.sql.types.StructType;
import org.apache.spark.util.SizeEstimator;

public final class ViewPlan {
    private static final String ROW_BY_ROW =
            "Project|Filter|SubqueryAlias|Generate|Expand|ResolvedHint|PipeOperator|Repartition\\w*|RebalancePartitions";

    private final SessionState session;
    private final String text;
    private final Map inputs = new HashMap();
    private final Map used = new TreeMap();
    private final Map digests = new TreeMap();
    private final Map updates = new HashMap();
    /** For each source, why its appends need a recomputation. Null if they do not. */
    private final Map obstacles = new TreeMap();

    private LogicalPlan definition;
    private ViewSources sources;
    /** The definition without WITH and DISTINCT, and its first aggregation, if any. */
    private LogicalPlan simplified;

    private Aggregate aggregate;
    private ViewState state;
    /** Whether the view has a row for each group. Its files then hold the state as extra columns. */
    private boolean rowPerGroup;

    /**
     * Analyzes the query `text` in a new session. `schema` has the current catalog and the parts of the current schema.
     * `assumed` is `Lookup.assumed` as JSON.
     */
    public ViewPlan(Object session, String text, List schema, String assumed) {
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
        Map fields = new HashMap();
        fields.put("obstacles", this.obstacles);
        fields.put("other_input", this.sources.otherInput);
        fields.put("follows", this.digests);
        fields.put("tables", this.sources.tables);
        fields.put("schema", this.definition.schema().json());
        fields.put(
                "state",
                this.state == null
                        ? null
                        : this.state.stored().schema().asNullable().json());
        fields.put("row_per_group", Boolean.valueOf(this.rowPerGroup));
        return NamedTables.json(fields);
    }

    public Object schema() {
        return this.definition.schema();
    }

    public Object stateSchema() {
        return this.state.stored().schema().asNullable();
    }

    public boolean accepts(String source, LogicalPlan input) {
        return this.sources.accepts(source, input);
    }

    /** Sets the rows of a source, or the stored state, for the next plan. */
    public void bind(String name, LogicalPlan input) {
        this.inputs.put(name, input);
    }

    /** The definition as it was written. */
    public LogicalPlan all() {
        return this.bound(this.definition);
    }

    /**
     * The effect of the new rows of `source`: the rows to append, or the merged state. If `source` is null, the state of all rows.
     * With `rowPerGroup`, the view's columns precede the state. `single` runs the last stage as one task.
     */
    public LogicalPlan update(String source, boolean single) {
        return this.bound(this.planned(source, single));
    }

    /** Like `update`, with only the view's columns: the rows to append, or all rows if the view has a state. */
    public LogicalPlan refreshed(String source, boolean single) {
        LogicalPlan rows = this.planned(source, single);
        if (this.state != null && !this.rowPerGroup) {
            rows = this.above(this.simplified, rows);
        }
        List columns = SessionParts.list(rows.output())
                .subList(0, this.definition.schema().length());
        return this.bound(new Project(NamedTables.seq(columns), rows));
    }

    /** Runs a query, and returns a plan that has its rows and reveals nothing else about it. */
    public Object collect(final QueryExecution query, StructType schema) {
        Object rows = SQLExecution$.MODULE$.withNewExecutionId(query, scala.Option.empty(), new Step() {
            Object run() throws Exception {
                return query.executedPlan().executeCollect();
            }
        });
        return CaseClasses.create(LocalRelation.class, new Object[] {
            DataTypeUtils.toAttributes(schema), NamedTables.seq(Arrays.asList((Object[]) rows))
        });
    }

    /** The approximate bytes of the rows that `collect` returned. */
    public long heapSize(LocalRelation collected) {
        long size = 0L;
        for (Iterator rows = SessionParts.list(collected.data()).iterator(); rows.hasNext(); ) {
            Object row = rows.next();
            size += row instanceof UnsafeRow
                    ? ((UnsafeRow) row).getSizeInBytes() + CollectLimit.ROW_OVERHEAD
                    : SizeEstimator.estimate(row);
        }
        return size;
    }

    private LogicalPlan planned(final String source, final boolean single) {
        List key = Arrays.asList(new Object[] {source, Boolean.valueOf(single)});
        if (!this.updates.containsKey(key)) {
            this.updates.put(key, this.withSettings(new Step() {
                Object run() throws Exception {
                    return ViewPlan.this.planUpdate(source, single);
                }
            }));
        }
        return (LogicalPlan) this.updates.get(key);
    }

    /** The view's rows, computed from the stored state. */
    public LogicalPlan fromState() {
        return this.bound(this.above(this.simplified, this.state.stored()));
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
            throw NamedRelation.refuse("The definition of a materialized view must be a query.");
        }
        this.definition = SqlDefinitions.inline(ViewSources.withPlaceholders(this.analyzed(parsed)), this.used);
        StringBuilder texts = new StringBuilder(this.text);
        for (Object key : this.used.keySet()) {
            Map fields = ((SqlDefinitions.Definition) this.used.get(key)).fields;
            this.digests.put(key, fields.get("digest"));
            texts.append('\n').append(fields.get("text"));
        }
        this.sources = new ViewSources(this.definition, texts.toString());
        for (Object source : this.sources.reads.keySet()) {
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
        Map reads = new ViewSources(this.simplified, "").reads;
        for (Object source : this.sources.reads.keySet()) {
            try {
                require(reads.containsKey(source), "does not use the rows of " + source);
                require(((List) reads.get(source)).size() == 1, "reads " + source + " more than once");
                newRows(this.rows(), (String) source);
                if (this.aggregate != null && this.state == null) {
                    this.state = new ViewState(this.aggregate);
                }
            } catch (NotIncremental obstacle) {
                this.obstacles.put(source, obstacle.getMessage());
            }
        }
    }

    private LogicalPlan rows() {
        return this.aggregate == null ? this.simplified : this.aggregate.child();
    }

    LogicalPlan planUpdate(String source, boolean single) throws Exception {
        LogicalPlan rows = source == null ? this.rows() : newRows(this.rows(), source);
        if (this.state == null) {
            return single ? (LogicalPlan) new Repartition(1, false, rows) : rows;
        }
        LogicalPlan merged = this.analyzed(this.state.merged(rows, source != null, single, this.session.sqlParser()));
        return this.rowPerGroup ? this.above(this.simplified, merged) : merged;
    }

    /** The part of `plan` from the aggregation upward, computed from `groups`, which is the state. */
    private LogicalPlan above(LogicalPlan plan, LogicalPlan groups) {
        boolean aggregates = plan == this.aggregate;
        LogicalPlan input = aggregates ? groups : this.above(child(plan, 0), groups);
        if (!aggregates && !(plan instanceof Project)) {
            return (LogicalPlan) plan.withNewChildren(NamedTables.seq(Collections.singleton(input)));
        }
        List columns =
                new ArrayList(aggregates ? this.state.results : SessionParts.list(((Project) plan).projectList()));
        if (this.rowPerGroup) {
            columns.addAll(this.state.columns);
        }
        return new Project(NamedTables.seq(columns), input);
    }

    /** The rows that `plan` gains when `source` gains the rows of its placeholder. Throws NotIncremental. */
    private static LogicalPlan newRows(LogicalPlan plan, String source) {
        if (source.equals(ViewSources.nameOf(plan))) {
            return plan;
        }
        List children = new ArrayList(SessionParts.list(plan.children()));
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
        return (LogicalPlan) plan.withNewChildren(NamedTables.seq(children));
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

    private static LogicalPlan child(LogicalPlan plan, int index) {
        return (LogicalPlan) SessionParts.list(plan.children()).get(index);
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
                throw NamedRelation.rethrow(error);
            }
        }
    }

    private static final class NotIncremental extends RuntimeException {
        NotIncremental(String obstacle) {
            super(obstacle, null, false, false);
        }
    }
}
