/*
 * The options of one read or write of a stored table. Each is applied, refused, or reported as ignored. An option is refused if
 * it selects rows in Delta Lake, Iceberg or a file table, because ignoring it would read or store the wrong ones.
 */
package jobserver;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.apache.spark.sql.catalyst.TableIdentifier;
import org.apache.spark.sql.catalyst.analysis.UnresolvedRelation;
import org.apache.spark.sql.catalyst.catalog.CatalogTable;
import org.apache.spark.sql.catalyst.catalog.SessionCatalog;
import org.apache.spark.sql.internal.SQLConf;
import scala.collection.JavaConverters;

final class TableOptions {
    static final String REPLACE_WHERE = "replaceWhere";
    static final String MERGE_SCHEMA = "mergeSchema|merge-schema", OVERWRITE_SCHEMA = "overwriteSchema";

    private static final String REPLACING = "replace(Where|Using|On)";
    private static final int MAX_APPLICATION_LENGTH = 256;
    private static final String PARTITION_MODE = "partitionOverwriteMode|overwrite-mode";
    private static final String VERSIONS = "(version|timestamp)AsOf|(starting|ending)(Version|Timestamp)|branch|tag"
            + "|((start|end|validate-from)-)?snapshot-id|(as-of|start|end|stream-from)-timestamp";
    private static final String NO_VERSIONS =
            "Only a batch read can choose a version, with one of versionAsOf, timestampAsOf and AS OF.";

    /** The patterns of refused options, each with its advice. */
    private static final String[][] REFUSED_IN_READS = {
        {VERSIONS, NO_VERSIONS},
        {"readChange(Feed|Data)", "There is no change feed. readStream.table delivers the appended rows."},
        {
            "excludeRegex|pathGlobFilter|fileNameFilter|modified(Before|After)|.*scan-task-set-id",
            "Filter its rows instead."
        }
    };

    private static final String[][] REFUSED_IN_WRITES = {
        {VERSIONS, NO_VERSIONS},
        {"replace(Using|On)|targetAlias|.*scan-task-set-id", "Use MERGE, or the option replaceWhere."}
    };

    private static final String[] SESSION_OPTIONS = {
        "spark.databricks.delta.write.txnAppId",
        "spark.databricks.delta.schema.autoMerge.enabled",
        "spark.wap.branch",
        "spark.wap.id"
    };

    /** These options say nothing about files, so they do not ask for a file table. */
    private static final String WITHOUT_FILES = REPLACING + "|" + MERGE_SCHEMA + "|" + PARTITION_MODE
            + "|overwriteSchema|targetAlias|txn(AppId|Version)|userMetadata|optimizeWrite|dataChange|snapshot-property\\..*";

    /** Properties that control a table elsewhere. Others are only labels. */
    private static final String BEHAVIOR =
            "(?i)retention(\\..*)?|(delta|pipelines|hoodie|parquet|orc|option|skip|write|read"
                    + "|commit|history|gc|compatibility|schema|identifier-fields|format-version|sort-order|transactional|immutable"
                    + "|auto\\.purge|external\\.table\\.purge|table_type)(\\..*)?";

    private final Map<String, String> options = new TreeMap<>(String.CASE_INSENSITIVE_ORDER);

    /** `given` is a map of Java or Scala. Spark's own entries begin with two underscores. */
    TableOptions(Object given) {
        this.add(given);
    }

    /** The options of a table's name in a statement, or of the reader or writer that has named it. */
    static TableOptions of(Object table) {
        return table instanceof UnresolvedRelation
                ? new TableOptions(((UnresolvedRelation) table).options().asCaseSensitiveMap())
                : new TableOptions(new TreeMap<>());
    }

    TableOptions add(Object given) {
        Map<String, String> all = given instanceof Map
                ? (Map<String, String>) given
                : JavaConverters.mapAsJavaMap((scala.collection.Map) given);
        for (String name : all.keySet()) {
            if (!name.startsWith("__")) {
                this.options.put(name, all.get(name));
            }
        }
        return this;
    }

    boolean isEmpty() {
        return this.options.isEmpty();
    }

    boolean describesFiles() {
        return this.named(WITHOUT_FILES).size() < this.options.size();
    }

    /** Removes the options with this pattern, which the caller applies. Returns the value of one, or null. */
    String take(String pattern) {
        Object value = null;
        for (String name : this.named(pattern)) {
            value = this.options.remove(name);
        }
        return (String) value;
    }

    /** Null if the option is absent. */
    Boolean flag(String pattern) {
        for (String name : this.named(pattern)) {
            String value = (String) this.options.get(name);
            if (!String.valueOf(value).matches("(?i)true|false")) {
                throw invalid(name, "true or false", value);
            }
            return Boolean.valueOf(value);
        }
        return null;
    }

    /** False if the option is absent. */
    boolean takeFlag(String pattern) {
        boolean isOn = Boolean.TRUE.equals(this.flag(pattern));
        this.take(pattern);
        return isOn;
    }

    /** Whether an overwrite by `saveAsTable` keeps the table's columns. Without either option, it replaces them. */
    boolean takeKeepsColumns() {
        boolean keeps = this.flag(OVERWRITE_SCHEMA) == null
                ? Boolean.TRUE.equals(this.flag(MERGE_SCHEMA))
                : this.isOff(OVERWRITE_SCHEMA);
        this.take(keeps ? OVERWRITE_SCHEMA : "");
        return keeps;
    }

    void takeIfTrue(String name) {
        if (!this.isOff(name)) {
            this.options.remove(name);
        }
    }

    /** Whether an overwrite replaces only the partitions that it has rows for. `session` is the session's mode. */
    boolean takeIsDynamic(Object session) {
        String mode = this.takeOverwriteMode();
        return "dynamic".equalsIgnoreCase(mode == null ? session.toString() : mode);
    }

    /** Null if the option is absent. */
    String takeOverwriteMode() {
        String mode = this.take(PARTITION_MODE);
        if (mode != null && !mode.matches("(?i)static|dynamic")) {
            throw invalid("partitionOverwriteMode", "static or dynamic", mode);
        }
        return mode;
    }

    /** For a write that replaces all rows. */
    void refuseDynamic(NamedRelation table, boolean hasPartitions) {
        if (hasPartitions && this.takeIsDynamic("static")) {
            throw refusal(table, "partitionOverwriteMode", "Use insertInto, or writeTo with overwritePartitions.");
        }
    }

    /** Refuses the options that remain, or warns about them. */
    void finishRead(NamedRelation table, boolean isStream) {
        this.take(isStream ? "max(Files|Bytes)PerTrigger" : "");
        this.finish(table, REFUSED_IN_READS);
    }

    void finishWrite(NamedRelation table, boolean overwrites) {
        if (overwrites && this.options.containsKey(REPLACE_WHERE)) {
            throw refusal(table, REPLACE_WHERE, "This write has its own condition, or replaces the whole table.");
        }
        this.takeTransaction(table);
        this.finish(table, REFUSED_IN_WRITES);
        for (String name : SESSION_OPTIONS) { // the session may have set them for its other tables
            if (!Plans.stateOf(table.session)
                    .conf()
                    .getConfString(name, "false")
                    .equalsIgnoreCase("false")) {
                table.lookup.warn("The setting " + name + " has no effect on the stored table " + table.name + ".");
            }
        }
    }

    private void takeTransaction(NamedRelation table) {
        String application = this.take("txnAppId"), version = this.take("txnVersion");
        if (application == null && version == null) {
            return;
        } else if (application == null || version == null) {
            throw Errors.refuse("The option txnAppId needs txnVersion, and the reverse. Set both, or neither.");
        } else if (application.length() > MAX_APPLICATION_LENGTH) {
            throw invalid("txnAppId", "at most " + MAX_APPLICATION_LENGTH + " characters long", application);
        } else if (!version.matches("\\d{1,19}") || Long.parseUnsignedLong(version) < 0) {
            throw invalid("txnVersion", "a bigint that is not negative", version);
        }
        table.options.put("application", application);
        table.options.put("version", Long.valueOf(version));
    }

    /** For a write to another kind of table. */
    void refuseTransaction(CatalogTable table) {
        List<String> given = this.named("txn(AppId|Version)");
        if (!given.isEmpty() && TableRefusals.isFileTable(table)) {
            throw Errors.refuse("Spark would ignore the option " + given.get(0) + " for the file table "
                    + table.identifier().table() + ", and store a repeated write twice. Use a stored table.");
        }
    }

    /** For another kind of table, whose overwrite would ignore the options that keep some of its rows. */
    void checkOtherTable(SessionCatalog catalog, TableIdentifier name, boolean overwrites, boolean isInsert) {
        CatalogTable table = this.isEmpty() || !catalog.tableExists(name)
                ? null
                : catalog.getTempViewOrPermanentTableMetadata(catalog.qualifyIdentifier(name));
        if (table == null || DefaultSource.NAME.equals(SessionParts.orNull(table.provider()))) {
            return;
        }
        this.refuseTransaction(table);
        List<String> ignored = this.named(REPLACING);
        if (overwrites
                && TableRefusals.isFileTable(table)
                && table.partitionColumnNames().nonEmpty()
                && this.takeIsDynamic("static")) {
            Object session = SQLConf.get().partitionOverwriteMode();
            if (!(isInsert && new TableOptions(table.storage().properties()).takeIsDynamic(session))) {
                ignored.add("partitionOverwriteMode");
            }
        }
        if (overwrites && !ignored.isEmpty()) {
            throw Errors.refuse("Spark would ignore the option " + ignored.get(0) + " and replace all rows of "
                    + name.table() + ". For a file table, set spark.sql.sources.partitionOverwriteMode=dynamic and use"
                    + " insertInto. For a Delta Lake table, add format('delta').");
        }
    }

    static void warnAboutProperties(NamedRelation table, Iterable<String> names) {
        for (String name : names) {
            if (name.matches(BEHAVIOR)) {
                String advice = name.matches("(?i)retention.*")
                        ? " No rows expire. Set a retention period with ALTER STREAMING TABLE, or with the REST API."
                        : "";
                table.lookup.warn(
                        "The property " + name + " of " + table.name + " is stored, but has no effect." + advice);
            }
        }
    }

    private void finish(NamedRelation table, String[][] refused) {
        for (String[] rule : refused) {
            for (String name : this.named(rule[0])) {
                if (!(name.matches("(?i)readChange.*") && this.isOff(name))) {
                    throw refusal(table, name, rule[1]);
                }
            }
        }
        for (String name : this.options.keySet()) {
            table.lookup.warn("The option " + name + " has no effect on the stored table " + table.name + ".");
        }
    }

    private boolean isOff(Object name) {
        return "false".equalsIgnoreCase((String) this.options.get(name));
    }

    private List<String> named(String pattern) {
        List<String> found = new ArrayList<>();
        for (String name : this.options.keySet()) {
            if (name.matches("(?i)" + pattern)) {
                found.add(name);
            }
        }
        return found;
    }

    static RuntimeException invalid(String option, String expected, String value) {
        return Errors.refuse("The option " + option + " must be " + expected + ", not '" + value + "'.");
    }

    static RuntimeException refusal(NamedRelation table, Object option, String advice) {
        return Errors.refuse(
                "The option " + option + " is not supported for the stored table " + table.name + ". " + advice);
    }
}
