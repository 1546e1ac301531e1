/*
 * Runs SQL for users with the access level `query`. Everything that is not on a list (driver/queries/query_check.py) is refused.
 *
 * The analyzed plan decides, because it tells what each name means. But analysis already has effects: it lists files, evaluates
 * constants and runs commands. So the parsed plan must pass first. It is taken from Spark's own call of the parser, after
 * parameters have been substituted, so the statement that is checked is the statement that runs.
 *
 * Works with Spark 3.5 and 4.
 */
package jobserver;

import java.util.*;
import java.util.concurrent.ConcurrentHashMap;
import java.util.regex.Pattern;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.catalyst.QueryPlanningTracker;
import org.apache.spark.sql.catalyst.TableIdentifier;
import org.apache.spark.sql.catalyst.analysis.*;
import org.apache.spark.sql.catalyst.catalog.CatalogTable;
import org.apache.spark.sql.catalyst.catalog.HiveTableRelation;
import org.apache.spark.sql.catalyst.expressions.Literal;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.UnresolvedWith;
import org.apache.spark.sql.catalyst.plans.logical.View;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.connector.catalog.CatalogPlugin;
import org.apache.spark.sql.connector.catalog.Identifier;
import org.apache.spark.sql.execution.CommandExecutionMode;
import org.apache.spark.sql.execution.QueryExecution;
import org.apache.spark.sql.execution.command.ExplainCommand;
import org.apache.spark.sql.execution.datasources.DataSource;
import org.apache.spark.sql.execution.datasources.LogicalRelation;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.apache.spark.sql.internal.SessionState;
import org.apache.spark.sql.types.DataType;
import scala.Function0;
import scala.Option;
import scala.Product;
import scala.Tuple2;
import scala.Tuple3;
import scala.collection.Seq;

public final class QueryCheck {
    /** Some catalogs build a path from a table's name. */
    static final Pattern PATH = Pattern.compile("[/\\\\:%]|\\.\\.");

    static final List<String> DEFAULT_SCHEMA = Arrays.asList(new String[] {NamedTables.CATALOG, NamedTables.SCHEMA});

    final PlanJudge lists;
    final Set<String> settings;
    final Map<String, Integer> argumentLimits;
    /** Qualifiers of table names that are known not to be data sources such as `parquet`. Looking one up takes milliseconds. */
    final Map<String, String> notSources = new ConcurrentHashMap<>();

    /** The arguments are described in driver/queries/query_check.py. Names are separated by blanks. */
    public QueryCheck(String functions, String classes, String settings, Map<String, Integer> argumentLimits) {
        this.lists = new PlanJudge(functions, classes);
        this.settings = new HashSet<>(Arrays.asList(settings.split(" ")));
        this.argumentLimits = new HashMap<>(argumentLimits);
    }

    /**
     * Like `session.sql`, but throws an AnalysisException if the statement is not allowed. `args` is a Map, a List or null.
     * `tables` has the granted names, separated by commas. USE and SET are allowed only if the session is the user's own.
     */
    public Object sql(SparkSession session, String text, Object args, String tables, boolean ownSession)
            throws Throwable {
        Statement statement = new Statement(this, (SessionState) session.sessionState(), tables, ownSession);
        Object values = args instanceof Map
                ? scala.collection.immutable.Map$.MODULE$.empty()
                : (Object) (args == null ? new Object[0] : ((List<?>) args).toArray());
        for (Object name : args instanceof Map ? ((Map<?, ?>) args).keySet() : Collections.emptySet()) {
            values = ((scala.collection.immutable.Map) values).$plus(new Tuple2(name, ((Map<?, ?>) args).get(name)));
        }
        Class<?>[] types = {
            String.class,
            args instanceof Map ? scala.collection.immutable.Map.class : Object.class,
            QueryPlanningTracker.class
        };
        Dataset frame;
        try {
            frame = (Dataset) session.getClass()
                    .getMethod(SparkInternals.SQL.member, types)
                    .invoke(session, new Object[] {text, values, statement});
        } catch (java.lang.reflect.InvocationTargetException error) {
            throw error.getCause();
        }
        require(statement.isChecked, "statements with this version of Spark");
        if (statement.isQuery) {
            statement.walk(((QueryExecution) frame.queryExecution()).analyzed(), null);
        }
        return statement.listedCatalog == null ? (Object) frame : statement.filtered(session, frame);
    }

    static void require(boolean holds, String what) {
        if (!holds) {
            throw Errors.refuse("The access level query does not allow " + what + ".");
        }
    }

    /** The check of one statement. Spark reports each phase of a statement to its tracker, which gives access to the parsed plan. */
    static final class Statement extends QueryPlanningTracker {
        private final QueryCheck rules;
        private final SessionState state;
        private final List<String> tables;
        private final boolean ownSession;
        private final Map<Object, Object> seen = new IdentityHashMap<>();
        boolean isChecked;
        boolean isQuery;
        /** The catalog whose tables or schemas the statement lists; otherwise null. */
        String listedCatalog;

        Statement(QueryCheck rules, SessionState state, String tables, boolean ownSession) {
            super(Option.empty());
            this.rules = rules;
            this.state = state;
            this.tables = Arrays.asList(tables.split(","));
            this.ownSession = ownSession;
        }

        public Object measurePhase(String phase, Function0 work) {
            boolean isParsing = phase.equals(QueryPlanningTracker.PARSING());
            QueryCheck.require(isParsing || this.isChecked, "statements with this version of Spark");
            Object result = super.measurePhase(phase, work);
            if (isParsing) {
                this.checkStatement((Product) result);
                this.isChecked = true;
            }
            return result;
        }

        private void checkStatement(Product plan) {
            String kind = plan.getClass().getName().startsWith("org.apache.spark.sql.") ? plan.productPrefix() : "";
            // Which parser takes such a statement depends on the table, so the refusals must not differ.
            boolean isAboutHistory = plan instanceof DriverCommand
                    ? ((DriverCommand) plan).command().equals("HISTORY")
                    : plan.productPrefix()
                            .matches("DescribeDelta.*|RestoreTableStatement|(Vacuum|Optimize)TableCommand");
            QueryCheck.require(!isAboutHistory, "the history of tables");
            if (kind.equals("NameParameterizedQuery") || kind.equals("PosParameterizedQuery")) {
                this.checkStatement((Product) CaseClasses.get(plan, "child")); // the other fields hold literals
            } else if (plan instanceof DriverCommand) {
                DriverCommand command = (DriverCommand) plan;
                QueryCheck.require(command.command().matches("SHOW|DESCRIBE"), command.command());
                if (command.command().equals("DESCRIBE")) {
                    List<String> name = new ArrayList<>(QueryCheck.DEFAULT_SCHEMA);
                    name.add(command.call().target.name);
                    this.requireGranted(name);
                }
                command.call().tables = String.join(",", this.tables);
            } else if (plan instanceof ExplainCommand) {
                String mode = ((ExplainCommand) plan).mode().name();
                QueryCheck.require(
                        mode.matches("simple|extended|formatted"), "EXPLAIN " + mode.toUpperCase(Locale.ROOT));
                LogicalPlan query = ((ExplainCommand) plan).logicalPlan();
                this.walk(query, Collections.emptyList());
                this.walk(
                        this.state
                                .executePlan(query, CommandExecutionMode.SKIP())
                                .analyzed(),
                        null);
            } else if (kind.equals("DescribeRelation")
                    && CaseClasses.get(plan, "relation") instanceof UnresolvedTableOrView) {
                Object partition = CaseClasses.getOrNull(plan, "partitionSpec");
                QueryCheck.require(
                        !((Boolean) CaseClasses.get(plan, "isExtended")).booleanValue()
                                && (partition == null || ((scala.collection.Map) partition).isEmpty()),
                        "this form of DESCRIBE");
                this.checkName(ScalaCollections.list(
                        ((UnresolvedTableOrView) CaseClasses.get(plan, "relation")).multipartIdentifier()));
            } else if (kind.matches("ShowTables|ShowViews|ShowNamespaces(Command)?")) {
                List<String> schema = this.schemaIn(plan);
                boolean hasCatalog =
                        !schema.isEmpty() && this.state.catalogManager().isCatalogRegistered((String) schema.get(0));
                this.listedCatalog = hasCatalog
                        ? (String) schema.get(0)
                        : this.state.catalogManager().currentCatalog().name();
            } else if (this.ownSession && kind.equals("SetCatalogAndNamespace")) {
                this.schemaIn(plan);
            } else if (this.ownSession && kind.equals("SetCommand")) {
                Option pair = (Option) CaseClasses.get(plan, "kv");
                QueryCheck.require(
                        pair.isDefined() && this.rules.settings.contains(((Tuple2) pair.get())._1()), "this setting");
            } else {
                this.walk(plan, Collections.emptyList());
                this.isQuery = true;
            }
        }

        /** The name in a SHOW or USE statement. Refuses an expression in its place, which Spark would evaluate. */
        private List<String> schemaIn(Product command) {
            Product schema =
                    (Product) CaseClasses.get(command, CaseClasses.has(command, "child") ? "child" : "namespace");
            if (schema.productPrefix().equals("CurrentNamespace")) {
                return Collections.emptyList();
            }
            QueryCheck.require(schema instanceof UnresolvedNamespace, "a computed name");
            List<String> parts = ScalaCollections.list(((UnresolvedNamespace) schema).multipartIdentifier());
            QueryCheck.require(!QueryCheck.PATH.matcher(parts.toString()).find(), "paths");
            return parts;
        }

        /**
         * Checks all fields of a plan, because `children` omits subqueries and the tables of WITH.
         * `ctes` has the names that WITH clauses define at this point of a parsed plan, and is null in an analyzed plan.
         */
        void walk(Object part, List<String> ctes) {
            if (part instanceof TreeNode) {
                boolean isDone = ctes == null
                        ? this.seen.put(part, part) != null || this.checkRelation(part)
                        : this.checkParsed(part, ctes);
                if (isDone) {
                    return;
                }
                try {
                    this.rules.lists.checkClass(part);
                } catch (RuntimeException unlisted) {
                    QueryCheck.require(false, part.getClass().getSimpleName());
                }
            }
            if (part instanceof DataType || part instanceof Literal) {
                return;
            }
            scala.collection.Iterator fields = part instanceof scala.collection.Iterable
                    ? ((scala.collection.Iterable) part).iterator()
                    : part instanceof Product ? ((Product) part).productIterator() : null;
            while (fields != null && fields.hasNext()) {
                this.walk(fields.next(), ctes);
            }
        }

        /** Checks the names in a node of a parsed plan. Returns whether its fields have been checked, too. */
        private boolean checkParsed(Object node, List<String> ctes) {
            if (node instanceof UnresolvedWith) {
                UnresolvedWith clause = (UnresolvedWith) node;
                boolean isRecursive = Boolean.TRUE.equals(CaseClasses.getOrNull(clause, "allowRecursion"));
                for (Object cte : ScalaCollections.list(clause.cteRelations())) {
                    List<String> extended = new ArrayList<>(ctes);
                    Object name = cte instanceof Tuple2 ? ((Tuple2) cte)._1() : ((Tuple3) cte)._1();
                    extended.add((String) name);
                    this.walk(cte, isRecursive ? extended : ctes);
                    ctes = extended;
                }
                this.walk(clause.child(), ctes);
                return true;
            }
            if (node instanceof UnresolvedRelation) {
                UnresolvedRelation table = (UnresolvedRelation) node;
                QueryCheck.require(table.options().isEmpty() && !table.isStreaming(), "table options or streams");
                List<String> name = ScalaCollections.list(table.multipartIdentifier());
                for (Object cte : name.size() == 1 ? ctes : Collections.emptyList()) {
                    if (Boolean.TRUE.equals(this.state.conf().resolver().apply((String) cte, (String) name.get(0)))) {
                        return true;
                    }
                }
                if (NamedTables.startsElsewhere(this.state) && this.fallsBackToNamed(table)) {
                    name.addAll(0, QueryCheck.DEFAULT_SCHEMA);
                }
                this.checkName(name);
            } else if (node instanceof UnresolvedFunction) {
                this.checkCall(((UnresolvedFunction) node).nameParts(), ((UnresolvedFunction) node).arguments());
            } else if (node instanceof UnresolvedGenerator) {
                List<String> name = Collections.singletonList(
                        ((UnresolvedGenerator) node).name().unquotedString());
                this.checkCall(ScalaCollections.seq(name), (Seq) ((UnresolvedGenerator) node).children());
            } else if (node instanceof UnresolvedTableValuedFunction) {
                UnresolvedTableValuedFunction call = (UnresolvedTableValuedFunction) node;
                if (!call.name().mkString(".").equalsIgnoreCase("range")) {
                    this.checkCall(call.name(), call.functionArgs());
                }
            }
            return false;
        }

        /** Whether the current schema lacks the name, so that it means a named DataFrame. */
        private boolean fallsBackToNamed(UnresolvedRelation table) {
            this.state.analyzer(); // attaches the lookup to a new session
            NamedTables.Lookup lookup =
                    (NamedTables.Lookup) Reflection.get(this.state.catalog().tempViews(), "lookup");
            return new NamedTables.Qualify(lookup, this.state.catalogManager(), true).isDefinedAt(table);
        }

        private void checkCall(Seq nameParts, Seq arguments) {
            String name = nameParts.mkString(".").toLowerCase(Locale.ROOT);
            try {
                this.rules.lists.checkFunction(nameParts);
            } catch (RuntimeException unlisted) {
                QueryCheck.require(false, "the function " + name);
            }
            Integer limit = (Integer) this.rules.argumentLimits.get(name);
            if (limit != null && arguments.size() > 1) {
                QueryCheck.require(arguments.size() <= limit.intValue(), "options in " + name);
                Object type = arguments.size() == limit.intValue()
                        ? ScalaCollections.list(arguments).get(arguments.size() - 1)
                        : null;
                QueryCheck.require(
                        type == null
                                || type instanceof Literal
                                        && !String.valueOf(((Literal) type).value())
                                                .contains("{"),
                        "a type in " + name + " that is not a DDL string");
            }
        }

        /** Checks a table's name as the user wrote it, before Spark looks it up. */
        private void checkName(List<String> name) {
            List<String> full = this.qualified(name);
            QueryCheck.require(!QueryCheck.PATH.matcher(full.toString()).find(), "paths");
            if (full.size() != 3
                    || !NamedTables.CATALOG.equalsIgnoreCase((String) full.get(0))
                    || !InformationSchema.isMeantBy((String) full.get(1), this.state.catalog())) {
                this.requireGranted(full);
            }
            // If there is no table `text`.`logs`, Spark reads the folder `logs` as text.
            if (name.size() == 2 && this.isDataSource((String) name.get(0))) {
                TableIdentifier table = new TableIdentifier((String) name.get(1), Option.apply((String) name.get(0)));
                QueryCheck.require(
                        full.equals(Arrays.asList(new Object[] {NamedTables.CATALOG, name.get(0), name.get(1)}))
                                && this.state.catalog().tableExists(table),
                        "paths");
            }
        }

        private boolean isDataSource(String name) {
            if (this.rules.notSources.containsKey(name)) {
                return false;
            }
            try {
                return DataSource.lookupDataSource(name, this.state.conf()) != null;
            } catch (Exception error) {
                if (error instanceof ClassNotFoundException && this.rules.notSources.size() < 1000) {
                    this.rules.notSources.put(name, name);
                }
                return !(error instanceof ClassNotFoundException);
            }
        }

        /** Adds the catalog and the schema. A temporary view counts as a table of `default`, whatever the current schema is. */
        private List<String> qualified(List<String> name) {
            List<String> full = new ArrayList<>();
            if (name.size() > 1 && ((String) name.get(0)).equalsIgnoreCase("global_temp")) {
                full.add(NamedTables.CATALOG);
            } else if (name.size() == 1 || !this.state.catalogManager().isCatalogRegistered((String) name.get(0))) {
                full.add(this.state.catalogManager().currentCatalog().name());
            }
            if (name.size() == 1) {
                full.addAll(Arrays.asList(this.state.catalogManager().currentNamespace()));
                if (!full.equals(QueryCheck.DEFAULT_SCHEMA)
                        && this.state
                                .catalog()
                                .getRawTempView((String) name.get(0))
                                .isDefined()) {
                    full = new ArrayList<>(QueryCheck.DEFAULT_SCHEMA);
                }
            }
            full.addAll(name);
            // Such a name can also mean an Iceberg table's metadata. The analyzed plan shows which grant it needs.
            return ForeignReads.isForeign(name, this.state.catalogManager()) && !this.isGranted(full) ? name : full;
        }

        /** Returns whether a node of an analyzed plan is a granted table or view. A granted view may read any current rows. */
        private boolean checkRelation(Object node) {
            Object table = null;
            if (InformationSchema.isReadBy(node)) { // its scan applies the grants
                return true;
            } else if (ForeignTable.of(node) != null) {
                this.requireGranted(ForeignTable.of(node).parts);
                return true;
            } else if (node instanceof View) {
                table = ((View) node).desc();
                QueryCheck.require(!TimeTravel.isIn((View) node), "time travel");
                if (((View) node).desc().properties().contains(SqlDefinitions.ON_REPLICA)) {
                    ViewSources sources = new ViewSources(ViewSources.withPlaceholders((View) node), "");
                    QueryCheck.require(!sources.reachesOutside, "this view on a replica");
                }
            } else if (node instanceof HiveTableRelation) {
                table = ((HiveTableRelation) node).tableMeta();
            } else if (node instanceof LogicalRelation) {
                QueryCheck.require(((LogicalRelation) node).catalogTable().isDefined(), "paths");
                table = ((LogicalRelation) node).catalogTable().get();
            } else if (!(node instanceof DataSourceV2Relation)) {
                return false;
            }
            List<String> name = new ArrayList<>();
            if (table == null) {
                DataSourceV2Relation relation = (DataSourceV2Relation) node;
                QueryCheck.require(
                        relation.catalog().isDefined() && relation.identifier().isDefined(), "paths");
                name.add(((CatalogPlugin) relation.catalog().get()).name());
                name.addAll(Arrays.asList(((Identifier) relation.identifier().get()).namespace()));
                name.add(((Identifier) relation.identifier().get()).name());
            } else {
                TableIdentifier identifier = ((CatalogTable) table).identifier();
                if (identifier.database().isDefined()) {
                    name.add(
                            identifier.catalog().isDefined()
                                    ? (String) identifier.catalog().get()
                                    : NamedTables.CATALOG);
                    name.add((String) identifier.database().get());
                }
                name.add(identifier.table());
            }
            this.requireGranted(name.size() == 1 ? this.qualified(name) : name);
            return true;
        }

        private void requireGranted(List<String> name) {
            QueryCheck.require(
                    this.isGranted(name), "the table or view " + this.spelled(name) + ", which is not granted");
        }

        private boolean isGranted(List<String> name) {
            String text = this.spelled(name);
            int table = text.lastIndexOf('.') + 1;
            return this.covers(text.substring(0, table), text.substring(table));
        }

        private String spelled(List<String> name) {
            List<String> parts = new ArrayList<>();
            for (String part : name) {
                parts.add(part.replace('.', '`')); // a dot inside a part is not a separator
            }
            return String.join(".", (Iterable<String>) parts);
        }

        /** The same rule as `covers` in model/access/table_names.py. `schema` starts with the catalog and ends with a dot. */
        private boolean covers(String schema, String table) {
            return this.tables.contains("*")
                    || this.tables.contains((schema + "*").toLowerCase(Locale.ROOT))
                    || this.tables.contains((schema + table).toLowerCase(Locale.ROOT));
        }

        /** The result of a SHOW statement, without the tables and schemas that are not granted. */
        Object filtered(SparkSession session, Dataset listing) throws Exception {
            List<Row> shown = new ArrayList<>();
            for (Object each : listing.collectAsList()) {
                Row row = (Row) each;
                String schema = this.listedCatalog + "."
                        + (row.getString(0).isEmpty() ? NamedTables.SCHEMA : row.getString(0)) + ".";
                boolean isShown = this.covers(
                        schema, row.size() == 1 ? "*" : row.getString(1).replace('.', '`'));
                for (Object table : row.size() == 1 ? this.tables : Collections.emptyList()) {
                    isShown |= ((String) table).startsWith(schema.toLowerCase(Locale.ROOT));
                }
                if (isShown) {
                    shown.add(row);
                }
            }
            return session.createDataFrame(shown, listing.schema());
        }
    }
}
