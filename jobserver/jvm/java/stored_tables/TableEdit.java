/* A change of a stored table that the driver commits (catalog/table_edits.py). The driver calls the public methods. */
package jobserver;

import java.util.Collections;
import java.util.Map;
import java.util.TreeMap;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.connector.ExternalCommandRunner;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;

public class TableEdit implements ExternalCommandRunner {
    final NamedRelation target;
    /** The rows to write, or null. */
    volatile LogicalPlan rows;

    private final Map<String, Object> arguments = Collections.synchronizedMap(new TreeMap<>());

    /** `operation` is a value of `checkpoint.contents.Operation`. */
    TableEdit(NamedRelation target, String operation) {
        this.target = target;
        this.arguments.put("operation", operation);
    }

    TableEdit with(String argument, Object value) {
        this.arguments.put(argument, value);
        return this;
    }

    /** The Spark command that calls `run`. */
    LogicalPlan command() {
        return new DriverCommand(
                this, (String) this.arguments.get("operation"), scala.collection.immutable.Map$.MODULE$.empty());
    }

    void run() {
        WriteRequest request = new WriteRequest(this.target, null, false, null);
        request.edit = this;
        request.send();
    }

    public String[] executeCommand(String operation, CaseInsensitiveStringMap options) {
        this.run();
        return new String[0];
    }

    /** A JSON object. */
    public String arguments() {
        return NamedTables.json(this.arguments);
    }

    public Dataset rows() {
        if (this.rows == null) {
            return null;
        }
        boolean hasNewValues = ((String) this.arguments.get("operation")).matches("UPDATE|MERGE|REPLACE WHERE");
        return Plans.frame(this.target.session, hasNewValues ? Check.enforced(this.target, this.rows) : this.rows);
    }

    public String toString() {
        return "table " + this.target.name;
    }
}
