/*
 * The Spark command that runs a statement of DerivedStatements.java, or a TableEdit. Java cannot define a command, so this
 * extends one, which Spark copies through the constructor. javac cannot check this file (scripts/jvm_compile.py), so it
 * holds nothing else.
 */
package jobserver;

import com.fasterxml.jackson.databind.DeserializationFeature;
import java.util.ArrayList;
import java.util.List;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.RowFactory;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.connector.ExternalCommandRunner;
import org.apache.spark.sql.execution.command.ExternalCommandExecutor;
import scala.collection.immutable.Seq;

public final class DriverCommand extends ExternalCommandExecutor {
    public DriverCommand(ExternalCommandRunner call, String verb, scala.collection.immutable.Map options) {
        super(call, verb, options);
    }

    DerivedStatements.Call call() {
        return (DerivedStatements.Call) this.runner();
    }

    public Seq output() {
        return this.runner() instanceof TableEdit ? ScalaCollections.seq(new ArrayList<>()) : this.call().columns;
    }

    public Seq run(SparkSession session) {
        List<Row> rows = new ArrayList<>();
        for (String row : this.runner().executeCommand(this.command(), null)) {
            try {
                Object[] values = (Object[]) NamedTables.JSON
                        .readerFor(Object[].class)
                        .with(DeserializationFeature.USE_LONG_FOR_INTS)
                        .readValue(row);
                rows.add(RowFactory.create(
                        this.runner() instanceof TableEdit
                                ? values
                                : this.call().withTimes(values)));
            } catch (java.io.IOException error) {
                throw new IllegalStateException(error);
            }
        }
        return ScalaCollections.seq(rows);
    }
}
