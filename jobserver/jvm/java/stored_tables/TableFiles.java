/*
 * Supports `_metadata`, `input_file_name()` and `inputFiles()` on stored tables. Caches and the accelerator know no files, so
 * such a query reads the version through Spark's own file relation.
 */
package jobserver;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.regex.Pattern;
import org.apache.spark.sql.catalyst.analysis.UnresolvedAttribute;
import org.apache.spark.sql.catalyst.expressions.Expression;
import org.apache.spark.sql.catalyst.expressions.NamedExpression;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.Project;
import org.apache.spark.sql.catalyst.plans.logical.SubqueryAlias;
import org.apache.spark.sql.catalyst.plans.logical.View;
import org.apache.spark.sql.catalyst.trees.TreeNode;
import org.apache.spark.sql.execution.datasources.HadoopFsRelation;
import org.apache.spark.sql.execution.datasources.LogicalRelation;
import org.apache.spark.sql.execution.datasources.LogicalRelation$;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.apache.spark.sql.sources.BaseRelation;
import org.apache.spark.sql.types.StructType;
import scala.Option;

final class TableFiles {
    private static final String METADATA = "_metadata";
    private static final Pattern METADATA_NAME = Pattern.compile("(?i)(.*\\.)?_metadata(\\..*)?");

    /** For the analyzer. If a node names `_metadata`, the tables below it get that hidden column. */
    static LogicalPlan resolveMetadata(LogicalPlan node) {
        if (!node.resolved()) {
            for (Expression leaf : expressionLeaves(node)) {
                if (leaf instanceof UnresolvedAttribute
                        && METADATA_NAME
                                .matcher(((UnresolvedAttribute) leaf).name())
                                .matches()) {
                    return exposeMetadata(node);
                }
            }
        }
        return node;
    }

    /** Neither a View nor its aliases pass on hidden columns, so the column is an ordinary one up to a projection above them. */
    static LogicalPlan exposeMetadata(LogicalPlan plan) {
        final LogicalPlan table = withoutAliases(plan);
        if (!(table instanceof View)) {
            return (LogicalPlan) plan.mapChildren(new Plans.Rewrite() {
                LogicalPlan rewrite(LogicalPlan child) {
                    return TableFiles.exposeMetadata(child);
                }
            });
        }
        if (!hasFiles(table) || hasMetadata(table)) {
            return plan;
        }
        LogicalPlan wider = asFiles(plan, true);
        LogicalPlan result = new Project(ScalaCollections.seq(ScalaCollections.list(plan.output())), wider);
        result.setTagValue(
                Project.hiddenOutputTag(), ScalaCollections.seq(Collections.singleton(Plans.column(wider, METADATA))));
        return result;
    }

    /** Adds `_metadata` to a version if `read` has it. */
    static LogicalPlan withMetadataFor(LogicalPlan read, LogicalPlan version) {
        return hasMetadata(read) && !hasMetadata(version) && StoredRows.rowsOf(version) != null
                ? asFiles(version, true)
                : version;
    }

    /** Makes an analyzed plan read files where it needs their names. */
    static LogicalPlan forFileNames(LogicalPlan plan) {
        return SparkInternals.isOnStack(SparkInternals.LISTING_FILES, Thread.currentThread())
                ? tablesAsFiles(plan)
                : forFileFunctions(plan);
    }

    static LogicalPlan forFileFunctions(LogicalPlan plan) {
        return (LogicalPlan) plan.transformDownWithSubqueries(new Plans.Rewrite() {
            LogicalPlan rewrite(LogicalPlan node) {
                for (Expression leaf : TableFiles.expressionLeaves(node)) {
                    if (leaf.getClass().getSimpleName().startsWith("InputFile")) {
                        return TableFiles.tablesAsFiles(node);
                    }
                }
                return node;
            }
        });
    }

    static LogicalPlan tablesAsFiles(LogicalPlan plan) {
        return (LogicalPlan) plan.transformDownWithSubqueries(new Plans.Rewrite() {
            LogicalPlan rewrite(LogicalPlan node) {
                return TableFiles.hasFiles(node) ? TableFiles.asFiles(node, false) : node;
            }
        });
    }

    static boolean hasFiles(LogicalPlan node) {
        return (TableReads.isTable(node) || TimeTravel.isBound(node)) && StoredRows.rowsOf(node) != null;
    }

    /** `plan` is a chain of nodes above stored rows. */
    static LogicalPlan asFiles(LogicalPlan plan, boolean addMetadata) {
        if (plan instanceof DataSourceV2Relation) {
            LogicalRelation read =
                    (LogicalRelation) CaseClasses.with(relation(StoredRows.rowsOf(plan)), "output", plan.output());
            LogicalPlan files = addMetadata ? (LogicalPlan) read.withMetadataColumns() : (LogicalPlan) read;
            files.setAnalyzed(); // CHAR columns are already padded above
            return files;
        }
        LogicalPlan child =
                asFiles((LogicalPlan) ScalaCollections.list(plan.children()).get(0), addMetadata);
        if (plan instanceof Project && addMetadata) {
            List<NamedExpression> columns = ScalaCollections.list(((Project) plan).projectList());
            columns.add(Plans.column(child, METADATA));
            return new Project(ScalaCollections.seq(columns), child);
        }
        return (LogicalPlan) plan.withNewChildren(ScalaCollections.seq(Collections.singleton(child)));
    }

    private static LogicalRelation relation(StoredRows.Rows rows) {
        HadoopFsRelation plain = (HadoopFsRelation) rows.get();
        scala.collection.immutable.Map options =
                ScalaCollections.updated(plain.options(), "ignoreCorruptFiles", "false");
        options = ScalaCollections.updated(options, "ignoreMissingFiles", "false");
        options = ScalaCollections.updated(options, "parquet.page.verify-checksum.enabled", "true");
        options = ScalaCollections.updated(options, "spark.sql.parquet.fieldId.read.enabled", "false");
        options = ScalaCollections.updated(options, "spark.sql.parquet.fieldId.read.ignoreMissing", "true");
        Object[] fields = {
            rows.index(), new StructType(), rows.schema(), Option.empty(), plain.fileFormat(), options, rows.session
        };
        return LogicalRelation$.MODULE$.apply(
                (BaseRelation) rows.track(CaseClasses.create(HadoopFsRelation.class, fields)), false);
    }

    static LogicalPlan withoutAliases(LogicalPlan plan) {
        return plan instanceof SubqueryAlias ? withoutAliases(((SubqueryAlias) plan).child()) : plan;
    }

    static List<Expression> expressionLeaves(LogicalPlan node) {
        List<Expression> leaves = new ArrayList<>();
        for (Object expression : ScalaCollections.list(node.expressions())) {
            leaves.addAll(ScalaCollections.list(((TreeNode) expression).collectLeaves()));
        }
        return leaves;
    }

    private static boolean hasMetadata(LogicalPlan plan) {
        for (String column : plan.schema().fieldNames()) {
            if (column.equalsIgnoreCase(METADATA)) {
                return true;
            }
        }
        return false;
    }
}
