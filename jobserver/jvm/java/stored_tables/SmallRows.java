/* The rows of a small append, which the driver computes and encodes without a Spark job (tables/small_appends.py). */
package jobserver;

import java.io.File;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.Path;
import org.apache.parquet.hadoop.ParquetFileReader;
import org.apache.spark.paths.SparkPath;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.catalyst.InternalRow;
import org.apache.spark.sql.catalyst.expressions.Alias;
import org.apache.spark.sql.catalyst.expressions.BoundReference;
import org.apache.spark.sql.catalyst.expressions.Expression;
import org.apache.spark.sql.catalyst.expressions.InterpretedUnsafeProjection;
import org.apache.spark.sql.catalyst.expressions.Literal;
import org.apache.spark.sql.catalyst.expressions.UnsafeProjection;
import org.apache.spark.sql.catalyst.expressions.UnsafeRow;
import org.apache.spark.sql.catalyst.plans.logical.LocalRelation;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.OneRowRelation;
import org.apache.spark.sql.catalyst.plans.logical.Project;
import org.apache.spark.sql.execution.datasources.PartitionedFile;
import org.apache.spark.sql.execution.datasources.parquet.ParquetFileFormat;
import org.apache.spark.sql.execution.datasources.parquet.ParquetToSparkSchemaConverter;
import org.apache.spark.sql.types.StructField;
import org.apache.spark.sql.types.StructType;

public final class SmallRows {
    private static final int MAX_ROWS = 10000;
    private static final int MAX_BYTES = 1 << 20;

    final List<InternalRow> rows = new ArrayList<>();
    long bytes;

    /** Null unless Spark's optimizer computes all rows, and they are few. Throws Spark's errors, such as that of a cast. */
    public static SmallRows of(Dataset frame) {
        LogicalPlan plan = isLocal(frame.queryExecution().analyzed())
                ? frame.queryExecution().optimizedPlan()
                : null;
        if (plan instanceof LocalRelation) {
            return projected(
                    ScalaCollections.list(((LocalRelation) plan).data()), projection(columnsOf(plan.schema())));
        }
        if (!(plan instanceof Project && ((Project) plan).child() instanceof OneRowRelation)) {
            return null;
        }
        List<Expression> values = ScalaCollections.list(((Project) plan).projectList());
        for (Expression value : values) {
            if (!(value instanceof Alias && ((Alias) value).child() instanceof Literal)) {
                return null;
            }
        }
        return projected(Collections.singletonList(InternalRow.empty()), projection(values));
    }

    /** Reads a small Parquet file of this host in the calling thread. The DataFrame holds its rows. */
    public static Dataset read(SparkSession session, String file) throws Exception {
        Configuration conf = Plans.stateOf(session).newHadoopConf();
        Path path = new Path(new File(file).toURI());
        StructType schema = new ParquetToSparkSchemaConverter(
                        Plans.stateOf(session).conf())
                .convert(ParquetFileReader.readFooter(conf, path)
                        .getFileMetaData()
                        .getSchema())
                .asNullable();
        scala.collection.immutable.Map options =
                new scala.collection.immutable.Map.Map2("returning_batch", "false", "datetimeRebaseMode", "CORRECTED");
        scala.Function1 reader = new ParquetFileFormat()
                .buildReaderWithPartitionValues(
                        session,
                        schema,
                        new StructType(),
                        schema,
                        ScalaCollections.seq(new ArrayList<>()),
                        options,
                        conf);
        Long zero = Long.valueOf(0L), size = Long.valueOf(new File(file).length());
        Object[] whole = {InternalRow.empty(), SparkPath.fromPath(path), zero, size, new String[0], zero, size};
        scala.collection.Iterator found =
                (scala.collection.Iterator) reader.apply(CaseClasses.create(PartitionedFile.class, whole));
        UnsafeProjection copy = projection(columnsOf(schema));
        List<InternalRow> rows = new ArrayList<>();
        while (found.hasNext()) {
            rows.add(copy.apply((InternalRow) found.next()).copy());
        }
        return Plans.frame(
                session, (LogicalPlan) CaseClasses.with(Plans.noRows(schema), "data", ScalaCollections.seq(rows)));
    }

    /** Evaluates bound expressions without generating code. Not thread-safe. */
    static UnsafeProjection projection(List<Expression> expressions) {
        return InterpretedUnsafeProjection.createProjection(ScalaCollections.seq(expressions));
    }

    /** Null if there are no rows, or too many. */
    static SmallRows projected(List<InternalRow> input, UnsafeProjection projection) {
        if (input.isEmpty() || input.size() > MAX_ROWS) {
            return null;
        }
        SmallRows result = new SmallRows();
        for (int i = 0; i < input.size() && result.bytes <= MAX_BYTES; i++) {
            UnsafeRow row = projection.apply((InternalRow) input.get(i)).copy();
            result.rows.add(row);
            result.bytes += row.getSizeInBytes();
        }
        return result.bytes <= MAX_BYTES ? result : null;
    }

    /** The numbers of rows and of bytes, in one call. */
    public String sizes() {
        return this.rows.size() + " " + this.bytes;
    }

    private static List<Expression> columnsOf(StructType schema) {
        List<Expression> columns = new ArrayList<>();
        for (StructField field : schema.fields()) {
            columns.add(new BoundReference(columns.size(), field.dataType(), true));
        }
        return columns;
    }

    /** Saves other queries a second optimization. A load takes its table's columns from a LIMIT 0. */
    private static boolean isLocal(LogicalPlan plan) {
        boolean isLocal =
                plan.children().nonEmpty() || plan.nodeName().matches("(Local|OneRow)Relation|ResolvedInlineTable");
        for (Object child : ScalaCollections.list(plan.children())) {
            isLocal = isLocal && isLocal((LogicalPlan) child);
        }
        return isLocal
                || plan.nodeName().equals("GlobalLimit") && plan.maxRows().contains(Long.valueOf(0L));
    }
}
