/*
 * Tells the driver whether a statement changes exactly one stored table (tables/tracked_writes.py). It is a check rule, so it
 * sees the whole analyzed statement before any part of it runs.
 */
package jobserver;

import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.SparkSessionExtensions;
import org.apache.spark.sql.catalyst.analysis.ResolvedIdentifier;
import org.apache.spark.sql.catalyst.catalog.CatalogTable;
import org.apache.spark.sql.catalyst.plans.logical.Command;
import org.apache.spark.sql.catalyst.plans.logical.DropTable;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.V2WriteCommand;
import org.apache.spark.sql.catalyst.plans.logical.WithCTE;
import org.apache.spark.sql.connector.catalog.TableCatalog;
import org.apache.spark.sql.execution.command.AlterTableDropPartitionCommand;
import org.apache.spark.sql.execution.command.CreateTableLikeCommand;
import org.apache.spark.sql.execution.command.TruncateTableCommand;
import org.apache.spark.sql.execution.datasources.LogicalRelation;

public final class WriteTargets extends scala.runtime.AbstractFunction1 {
    /** The job group of the attempt that waits for this thread's next command. */
    private static final ThreadLocal<String> WATCHER = new ThreadLocal<>();

    private final NamedTables names;
    private final SparkSession session;

    WriteTargets(NamedTables names, SparkSession session) {
        this.names = names;
        this.session = session;
    }

    static void install(final NamedTables names, SparkSessionExtensions extensions) {
        extensions.injectCheckRule(new scala.runtime.AbstractFunction1() {
            public Object apply(Object session) {
                return new WriteTargets(names, (SparkSession) session);
            }
        });
    }

    /** Reports the calling thread's next command to the attempt with this job group. Null cancels that. */
    public static void watch(String group) {
        WATCHER.set(group);
    }

    public Object apply(Object plan) {
        String group = (String) WATCHER.get();
        if (group != null && hasCommand((LogicalPlan) plan)) {
            WATCHER.remove();
            if (!this.names.requests.beforeStatement("job " + group, this.isStored((LogicalPlan) plan))) {
                throw Errors.refuse("The statement must not run twice.");
            }
        }
        return scala.runtime.BoxedUnit.UNIT;
    }

    private static boolean hasCommand(LogicalPlan plan) {
        if (plan instanceof Command) {
            return true;
        }
        for (Object child : ScalaCollections.list(plan.children())) {
            if (hasCommand((LogicalPlan) child)) {
                return true;
            }
        }
        return false;
    }

    /** False for a multi-insert, whose root is a Union, and for every command that is not known here. */
    private boolean isStored(LogicalPlan plan) {
        if (plan instanceof WithCTE) {
            return this.isStored(((WithCTE) plan).plan());
        }
        if (plan instanceof V2WriteCommand) {
            return StoredTable.of(((V2WriteCommand) plan).table()) != null;
        }
        if (plan instanceof CreateTableLikeCommand) {
            CreateTableLikeCommand like = (CreateTableLikeCommand) plan;
            scala.Option format = like.provider().isDefined()
                    ? like.provider()
                    : Plans.stateOf(this.session)
                            .catalog()
                            .getTempViewOrPermanentTableMetadata(like.sourceTable())
                            .provider();
            return DefaultSource.NAME.equalsIgnoreCase((String) SessionParts.orNull(format))
                    && like.fileFormat().locationUri().isEmpty();
        }
        if (plan instanceof TruncateTableCommand || plan instanceof AlterTableDropPartitionCommand) {
            return PartitionCommands.of(new TableCommands(this.names, this.session), plan) != null;
        }
        Object target = plan instanceof Command && plan.productArity() > 0 ? plan.productElement(0) : null;
        if (plan instanceof DropTable && target instanceof ResolvedIdentifier) { // without a table, it has no effect
            ResolvedIdentifier name = (ResolvedIdentifier) target;
            return name.catalog().name().equalsIgnoreCase(NamedTables.CATALOG)
                    && !((TableCatalog) name.catalog()).tableExists(name.identifier());
        }
        return plan instanceof DriverCommand
                || StoredTable.of(target) != null
                || target instanceof LogicalRelation && ((LogicalRelation) target).relation() instanceof NamedRelation
                || target instanceof CatalogTable
                        && ((CatalogTable) target).properties().contains(TableCreation.MARKER);
    }
}
