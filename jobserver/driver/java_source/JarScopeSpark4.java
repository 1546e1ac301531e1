/*
 * Only drivers of releases 190e955 and b4d756d use this file: one that outlives an upgrade of the package compiles it at its
 * first JVM job. Newer drivers use JarScope.java.
 *
 * Makes some jars known to sessions of Spark 4: they are artifacts of one session, which the others join. Compiled like
 * JobCalls.java.
 */
package jobserver;

import java.io.File;
import java.lang.ref.WeakReference;
import java.lang.reflect.Field;
import java.util.List;
import org.apache.spark.sql.artifact.ArtifactManager;
import org.apache.spark.sql.classic.SparkSession;
import org.apache.spark.sql.internal.SessionState;
import scala.Function0;

public final class JarScope {
    private final Jars jars;
    private final ArtifactManager first; // kept here, as the session's jars are removed when this is collected

    /** `session`: a new one, with artifacts of its own. `paths`: the jars; no other jar may have one of their file names. */
    public JarScope(Object session, List paths) throws Exception {
        this.first = ((SparkSession) session).artifactManager();
        this.jars = new Jars((SparkSession) session);
        this.join(session);
        for (int i = 0; i < paths.size(); i++) {
            ((SparkSession) session).addArtifact(new File((String) paths.get(i)).toURI());
        }
        this.jars.complete = true;
    }

    /** Makes a session know the jars. Spark has no function for that. */
    public void join(Object session) throws Exception {
        SessionState state = ((SparkSession) session).sessionState();
        state.artifactManager(); // makes this lazy value now, so that it cannot replace ours later
        Field field = SessionState.class.getDeclaredField("artifactManager");
        field.setAccessible(true);
        field.set(state, this.jars);
    }

    /** The class loader for the jars. */
    public ClassLoader classloader() {
        return this.jars.classloader();
    }

    /** Runs `body` and returns its result. Spark tasks that it starts find the jars' classes, too. */
    public Object within(Function0 body) {
        return this.jars.withResources(body);
    }

    /**
     * Shared by all sessions that have joined, and by their clones: Spark clones a session for each cached DataFrame and each
     * streaming query. A copy for a clone would have its own class loader, and all other tasks would fetch its jars, too.
     */
    private static final class Jars extends ArtifactManager {
        private boolean complete;
        private WeakReference loader = new WeakReference(null);

        Jars(SparkSession session) {
            super(session);
        }

        public ArtifactManager clone(SparkSession other) {
            return this;
        }

        /** Lives as long as somebody uses it, or the driver keeps it (jvm_jobs.py). Later it is made again from the same jars. */
        public synchronized ClassLoader classloader() {
            if (!this.complete) {
                return super.classloader();
            }
            ClassLoader known = (ClassLoader) this.loader.get();
            if (known == null) {
                known = super.classloader();
                this.loader = new WeakReference(known);
                this.cachedClassLoader_$eq(scala.Option.empty());
            }
            return known;
        }

        public void addLocalArtifacts(scala.collection.immutable.Seq artifacts) {
            if (this.complete) {
                throw new UnsupportedOperationException(
                    "a JVM job cannot add artifacts: jobs of the same jars share them. Name further jars in `cp` of the job, or "
                        + "in `cp` or `dependent-jar-uris` of the context");
            }
            super.addLocalArtifacts(artifacts);
        }

        public void close() {}
    }
}
