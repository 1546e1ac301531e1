/*
 * Gives the tasks of a new executor the application's delegation tokens. Spark adds them to the Hadoop user of the executor's main
 * thread, and on Java 25 other threads do not inherit that user (HADOOP-19906).
 */
package jobserver;

import java.util.Collections;
import java.util.Map;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.spark.SparkContext;
import org.apache.spark.api.plugin.DriverPlugin;
import org.apache.spark.api.plugin.ExecutorPlugin;
import org.apache.spark.api.plugin.PluginContext;
import org.apache.spark.api.plugin.SparkPlugin;
import org.apache.spark.deploy.SparkHadoopUtil;
import org.apache.spark.scheduler.cluster.CoarseGrainedSchedulerBackend;

public final class ExecutorTokens implements SparkPlugin {
    public DriverPlugin driverPlugin() {
        return new OnDriver();
    }

    public ExecutorPlugin executorPlugin() {
        return new OnExecutor();
    }

    static final class OnDriver implements DriverPlugin {
        private volatile SparkContext context;

        public Map<String, String> init(SparkContext context, PluginContext plugin) {
            this.context = context;
            return Collections.emptyMap();
        }

        /** Returns the tokens that Spark gives to every new executor, or an empty array. */
        public Object receive(Object request) {
            byte[] tokens = ((CoarseGrainedSchedulerBackend) this.context.schedulerBackend()).currentDelegationTokens();
            return tokens == null ? new byte[0] : tokens;
        }
    }

    static final class OnExecutor implements ExecutorPlugin {
        /** Spark calls this in the thread that also applies renewed tokens, so it cannot overwrite newer ones. */
        public void init(PluginContext plugin, Map<String, String> extra) {
            if (!UserGroupInformation.isSecurityEnabled()) {
                return;
            }
            byte[] tokens;
            try {
                tokens = (byte[]) plugin.ask("tokens");
            } catch (Exception error) {
                throw new IllegalStateException("cannot get the delegation tokens from the driver", error);
            }
            if (tokens.length > 0) {
                SparkHadoopUtil.get().addDelegationTokens(tokens, plugin.conf());
            }
        }
    }
}
