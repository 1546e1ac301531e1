/*
 * Only drivers of releases 190e955 and b4d756d use this file: one that outlives an upgrade of the package compiles it at its
 * first JVM job. Newer drivers use JarScope.java.
 *
 * Makes some jars known to sessions of Spark 3.5. These have no artifacts of their own; but executors have a class loader for
 * the jars of each "artifact state", and this class keeps one on the driver. Compiled like JobCalls.java.
 */
package jobserver;

import java.lang.ref.WeakReference;
import java.net.URL;
import java.net.URLClassLoader;
import java.util.List;
import org.apache.spark.JobArtifactSet$;
import org.apache.spark.JobArtifactState;
import org.apache.spark.SparkContext;
import scala.Function0;
import scala.Option;
import scala.runtime.AbstractFunction0;

public final class JarScope {
    private final JobArtifactState state;
    private final URL[] urls;
    private WeakReference loader = new WeakReference(null);

    /** `name`: a name for these jars only. `paths`: the jars; no other jar may have one of their file names. */
    public JarScope(final Object context, String name, final List paths) throws Exception {
        this.state = new JobArtifactState(name, Option.empty());
        this.urls = new URL[paths.size()];
        for (int i = 0; i < this.urls.length; i++) {
            this.urls[i] = new java.io.File((String) paths.get(i)).toURI().toURL();
        }
        this.within(
            new AbstractFunction0() {
                public Object apply() {
                    for (int i = 0; i < paths.size(); i++) {
                        ((SparkContext) context).addJar((String) paths.get(i));
                    }
                    return null;
                }
            });
    }

    /** Makes a session know the jars. Nothing to do here: with Spark 3.5 they belong to the thread that submits a query. */
    public void join(Object session) {}

    /** The class loader for the jars. It lives as long as somebody uses it, or the driver keeps it (jvm_jobs.py). */
    public synchronized ClassLoader classloader() {
        ClassLoader known = (ClassLoader) this.loader.get();
        if (known == null) {
            known = new URLClassLoader(this.urls, SparkContext.class.getClassLoader());
            this.loader = new WeakReference(known);
        }
        return known;
    }

    /** Runs `body` and returns its result. Spark tasks that it starts find the jars' classes, too. */
    public Object within(Function0 body) {
        return JobArtifactSet$.MODULE$.withActiveJobArtifactState(this.state, body);
    }
}
