/*
 * Adds the statements for materialized views, streaming tables, table history and OPTIMIZE to Spark's parser, for every kind of session.
 * The driver parses and executes them (catalog/statements.py).
 */
package jobserver;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.regex.Pattern;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.SparkSessionExtensions;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.TableIdentifier;
import org.apache.spark.sql.catalyst.types.DataTypeUtils;
import org.apache.spark.sql.connector.ExternalCommandRunner;
import org.apache.spark.sql.internal.SessionState;
import org.apache.spark.sql.types.StructType;
import org.apache.spark.sql.types.TimestampType;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;
import scala.Option;
import scala.collection.JavaConverters;
import scala.collection.immutable.Map$;
import scala.collection.immutable.Seq;
import scala.collection.mutable.Buffer;

public final class DerivedStatements extends scala.runtime.AbstractFunction2 {
    /** The driver is not asked about a statement without these words. A comment or a variable may follow the first. */
    static final Pattern KEYWORDS = Pattern.compile("(?iU)(materialized|streaming)\\s*(view|table|/\\*|--|\\$\\{)"
            + "|\\b(undrop|restore|vacuum|optimize|clone|begin|transaction|commit|rollback)\\b"
            + "|(desc|describe|tables|\\*/|\\n)\\s*(history|detail|dropped)\\b");

    private final NamedTables names;

    DerivedStatements(NamedTables names) {
        this.names = names;
    }

    /**
     * The parsers of other extensions wrap this one, because Iceberg requires its own to be the outermost. Delta Lake's does not,
     * because it would claim the history statements of all tables.
     */
    static void install(NamedTables names, SparkSessionExtensions extensions) {
        extensions.injectParser(new DerivedStatements(names));
        Buffer builders = (Buffer) SparkInternals.PARSER_BUILDERS.get(extensions);
        List<Object> all = JavaConverters.bufferAsJavaList(builders);
        int position = all.size() - 1;
        while (position > 0 && !isDelta(all.get(position - 1))) {
            position--;
        }
        Collections.rotate(all.subList(position, all.size()), 1);
    }

    static boolean isDelta(Object part) {
        return part.getClass().getName().startsWith("io.delta.");
    }

    /** The command for SHOW CREATE TABLE. Spark has parsed that statement, so its Call has no text. */
    static LogicalPlan showCreate(NamedRelation table) {
        StructType result = StructType.fromDDL("createtab_stmt string");
        Call call = new Call(new NamedRelation(table.lookup, table.session, table.name, result), null);
        return new DriverCommand(call, "SHOW CREATE", Map$.MODULE$.empty());
    }

    public Object apply(Object session, Object parser) {
        return ForwardingParser.to(new Parser(this.names, (SparkSession) session, parser));
    }

    static final class Parser implements InvocationHandler {
        private final NamedTables names;
        private final SparkSession session;
        private final Object parser;

        Parser(NamedTables names, SparkSession session, Object parser) {
            this.names = names;
            this.session = session;
            this.parser = parser;
        }

        public Object invoke(Object proxy, Method method, Object[] given) throws Throwable {
            if (method.getName().startsWith("parsePlan")
                    && DerivedStatements.KEYWORDS.matcher((String) given[0]).find()) {
                String text = Variables.substitute((String) given[0]);
                String[] parsed = this.names.requests.parseStatement(text);
                if (parsed != null && !parsed[0].equals("HISTORY")) {
                    return this.command(text, parsed);
                }
                if (parsed != null && !this.isForDelta(parsed) && !this.describesColumn(parsed)) {
                    return this.historyCommand(text, parsed);
                }
            }
            return ConstraintStatements.parse(this.parser, method, given);
        }

        /** After its first element, `parsed` has either a syntax error, or the result's columns and the parts of a name. */
        private Object historyCommand(String text, String[] parsed) {
            if (parsed.length == 2) {
                throw Errors.refuse(parsed[1]);
            }
            return this.command(text, new String[] {parsed[0], parsed[parsed.length - 1], parsed[1]});
        }

        /** DESCRIBE DETAIL x describes a column if there is a table `detail`, unless x is a stored table. */
        private boolean describesColumn(String[] parsed) {
            if (!parsed[1].startsWith("format ")) { // the first column of its result
                return false;
            }
            NamedTables.Lookup lookup =
                    this.names.lookupOf(Plans.stateOf(this.session).catalog());
            String schema = parsed.length > 3 ? parsed[parsed.length - 2] : lookup.catalog.getCurrentDatabase();
            return lookup.find(schema, parsed[parsed.length - 1]) == null
                    && (lookup.catalog.getRawTempView("detail").isDefined()
                            || lookup.catalog.tableExists(new TableIdentifier("detail")));
        }

        /** Delta Lake gets its own syntax, paths, other catalogs, and every existing table that is not a stored table. */
        private boolean isForDelta(String[] parsed) {
            if (!DerivedStatements.isDelta(this.parser)) {
                return false;
            }
            int parts = parsed.length - 2;
            String catalog = parts > 2 ? parsed[2] : this.session.catalog().currentCatalog();
            if (parts == 0 || !catalog.equalsIgnoreCase(NamedTables.CATALOG)) {
                return true;
            }
            NamedTables.Lookup lookup =
                    this.names.lookupOf(Plans.stateOf(this.session).catalog());
            String schema = parts > 1 ? parsed[parts] : lookup.catalog.getCurrentDatabase();
            String table = parsed[parts + 1];
            return table.contains("/")
                    || lookup.find(schema, table) == null
                            && lookup.catalog.databaseExists(schema)
                            && lookup.catalog.tableExists(new TableIdentifier(table, Option.apply(schema)));
        }

        /** `parsed` is either a syntax error, or the verb, the DataFrame's name and the columns of the result. */
        private Object command(String text, String[] parsed) {
            if (parsed.length == 1) {
                throw Errors.refuse(parsed[0]);
            }
            NamedTables.Lookup lookup = this.names.lookupOf(((SessionState) this.session.sessionState()).catalog());
            StructType columns = parsed[2].isEmpty() ? new StructType() : StructType.fromDDL(parsed[2]);
            NamedRelation target = new NamedRelation(lookup, this.session, parsed[1], columns);
            return new DriverCommand(new Call(target, text), parsed[0], Map$.MODULE$.empty());
        }
    }

    /** One statement. The driver reads its fields, and sets its result. */
    public static final class Call implements ExternalCommandRunner {
        final NamedRelation target;
        final Seq columns;
        private final String text;
        /** The granted names, separated by commas, if the caller has the access level `query`. */
        volatile String tables;

        private volatile String[] rows;

        Call(NamedRelation target, String text) {
            this.target = target;
            this.text = text;
            Object attributes = DataTypeUtils.toAttributes(target.schema());
            this.columns = ScalaCollections.seq(ScalaCollections.list((scala.collection.Seq) attributes));
        }

        /** Returns each row as a JSON array. */
        public String[] executeCommand(String verb, CaseInsensitiveStringMap options) {
            WriteRequest request = new WriteRequest(this.target, null, false, null);
            request.statement = this;
            request.send();
            return this.rows;
        }

        public String text() {
            return this.text;
        }

        public String tables() {
            return this.tables;
        }

        public SparkSession session() {
            return this.target.session;
        }

        /** For OPTIMIZE of the object `name`. */
        public Optimization optimization(String name, String condition) {
            NamedRelation table =
                    NamedRelation.require(this.target.lookup, this.target.session, name.toLowerCase(Locale.ROOT));
            return new Optimization(table, condition);
        }

        /** The driver sends a timestamp as milliseconds. */
        Object[] withTimes(Object[] row) {
            for (int i = 0; i < row.length; i++) {
                if (row[i] != null && this.target.schema().fields()[i].dataType() instanceof TimestampType) {
                    row[i] = java.time.Instant.ofEpochMilli(((Long) row[i]).longValue());
                }
            }
            return row;
        }

        public void setRows(String json) {
            this.rows = NamedTables.strings(json);
        }

        /** Plans show this. They omit the text, which may contain a password. */
        public String toString() {
            return "named DataFrame " + this.target.name;
        }
    }
}
