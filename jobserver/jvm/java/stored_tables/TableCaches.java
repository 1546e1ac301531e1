/*
 * Moves the entries of CACHE TABLE to the current version of a stored table. An entry's plan names its
 * version, so an outdated entry never gives wrong rows. It would only be unused, and keep memory and old files.
 * Those of `Dataset.cache` are removed instead, because `unpersist` looks for the old plan and could never free a moved entry.
 */
package jobserver;

import java.util.Collections;
import java.util.List;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.catalyst.plans.logical.LeafNode;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.RenameTable;
import org.apache.spark.sql.execution.CacheManager;
import org.apache.spark.sql.execution.CachedData;
import org.apache.spark.sql.execution.columnar.CachedRDDBuilder;
import org.apache.spark.storage.StorageLevel;
import org.slf4j.LoggerFactory;

final class TableCaches {
    /** Set while an entry is rebuilt. Its other tables are no inputs of the running query, which must not look them up. */
    private static final ThreadLocal<Boolean> REBUILDING = new ThreadLocal<>();

    static final ThreadLocal<Boolean> RENAMING = new ThreadLocal<>();

    static boolean isRebuilding() {
        return REBUILDING.get() != null;
    }

    /**
     * Call it after a write, and before a read, because compaction and REST requests also create versions. `seen` is the version
     * that is read, or null. As in Spark, entries are filled again on first use, and are removed if the columns have changed.
     */
    static void refresh(NamedTables names, SparkSession session, String key, LogicalPlan seen) {
        CacheManager manager = session.sharedState().cacheManager();
        List<CachedData> entries = entries(manager);
        Collections.reverse(entries); // oldest first, because a newer entry may read an older one
        for (CachedData entry : entries) {
            try {
                if (!(entry.plan() instanceof LeafNode) && isOutdated(entry, rebound(entry, key, seen))) {
                    LogicalPlan current = rebound(entry, key, (LogicalPlan) names.requests.getPlan("", key));
                    CachedRDDBuilder old = entry.cachedRepresentation().cacheBuilder();
                    if (isOutdated(entry, current)
                            && remove(manager, entry)
                            && current != null
                            && old.tableName().isDefined()) {
                        add(session, current, old);
                    }
                }
            } catch (Exception error) { // a committed write must not fail because of a cache
                LoggerFactory.getLogger("jobserver.TableCaches").warn("failed to refresh a cache of " + key, error);
            }
        }
    }

    /** Runs the statement, and caches the table under its new name. Null if the table is not cached. */
    static TableEdit renaming(final NamedRelation table, final RenameTable statement) {
        final StorageLevel level = table.description.isTable ? levelOf(table.session, table.name) : null;
        if (level == null || RENAMING.get() != null) {
            return null;
        }
        return new TableEdit(table, "RENAME") {
            void run() {
                TableCaches.RENAMING.set(Boolean.TRUE);
                try {
                    Plans.frame(table.session, statement);
                } finally {
                    TableCaches.RENAMING.remove();
                }
                List<String> name = ScalaCollections.list(statement.newName());
                name.add(0, table.description.schema);
                String quoted = String.join("`.`", name.subList(name.size() - 2, name.size()));
                table.session.catalog().cacheTable(NamedTables.CATALOG + ".`" + quoted + "`", level);
            }
        };
    }

    private static StorageLevel levelOf(SparkSession session, String key) {
        for (CachedData each : entries(session.sharedState().cacheManager())) {
            if (key.equals(TableReads.keyOf(TableFiles.withoutAliases(each.plan())))) {
                return each.cachedRepresentation().cacheBuilder().storageLevel();
            }
        }
        return null;
    }

    private static boolean isOutdated(CachedData entry, LogicalPlan current) {
        return current == null || !current.sameResult(entry.plan());
    }

    /** The entry's plan on `version`. Null if it reads the table, and `version` is null or has other columns. */
    private static LogicalPlan rebound(CachedData entry, final String key, final LogicalPlan version) {
        final boolean[] fits = {true};
        LogicalPlan plan = (LogicalPlan) entry.plan().transformDownWithSubqueries(new Plans.Rewrite() {
            LogicalPlan rewrite(LogicalPlan node) {
                if (!TableReads.isTable(node) || !key.equals(TableReads.keyOf(node))) {
                    return node;
                }
                if (version == null
                        || !TableReads.readsSameRows(node, version)
                                && !TableFiles.withMetadataFor(node, version)
                                        .schema()
                                        .sameType(node.schema())) {
                    fits[0] = false;
                }
                return TableReads.rebind(node, version);
            }
        });
        return fits[0] ? TableFiles.forFileFunctions(plan) : null;
    }

    /** False if another thread has removed the entry. Spark changes its entries under the same monitor. */
    static boolean remove(CacheManager manager, CachedData entry) {
        synchronized (manager) {
            List<CachedData> entries = entries(manager);
            if (!entries.remove(entry)) {
                return false;
            }
            SparkInternals.CACHED_DATA.set(manager, ((scala.collection.Seq) ScalaCollections.seq(entries)).toVector());
        }
        entry.cachedRepresentation().cacheBuilder().clearCache(false);
        return true;
    }

    /** The instance of the storage level identifies the entry's owner (SessionRelease.java). */
    private static void add(SparkSession session, LogicalPlan plan, CachedRDDBuilder old) throws Exception {
        REBUILDING.set(Boolean.TRUE);
        try {
            plan.setAnalyzed();
            Object[] arguments = {session, plan, old.tableName(), old.storageLevel()};
            SparkInternals.CACHE.call(session.sharedState().cacheManager(), arguments);
        } finally {
            REBUILDING.remove();
        }
    }

    static List<CachedData> entries(CacheManager manager) {
        return ScalaCollections.list(SparkInternals.CACHED_DATA.get(manager));
    }
}
