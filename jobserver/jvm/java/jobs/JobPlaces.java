/*
 * The places of job processes in the driver's JVM. Each has a py4j server of its own, with an object table that ends with it.
 * All threads of a place are in one thread group and carry its tag, so `close` finds them and their Spark jobs.
 *
 * Compiled like JobCalls.java: no lambdas, no generics that need a cast.
 */
package jobserver;

import java.io.ByteArrayOutputStream;
import java.io.DataOutputStream;
import java.io.File;
import java.lang.reflect.Proxy;
import java.net.InetAddress;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.spark.api.java.JavaRDD;
import org.apache.spark.api.java.JavaSparkContext;
import org.apache.spark.api.python.PythonAccumulatorV2;
import org.apache.spark.scheduler.SparkListenerInterface;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.catalyst.trees.TreeNodeTag;
import org.apache.spark.sql.streaming.StreamingQuery;
import org.apache.spark.storage.StorageLevel;
import org.apache.spark.util.AccumulatorV2;
import org.apache.spark.util.Utils;

public final class JobPlaces {
    private final JavaSparkContext context;
    private final SparkSession root;
    private final boolean isolates;
    private final Map shared = new ConcurrentHashMap();
    private volatile Object profiles;

    /** `isolates`: whether sessions of this Spark have jars and files of their own unless they are told not to. */
    public JobPlaces(Object context, Object root, Object isolates) {
        this.context = (JavaSparkContext) context;
        this.root = (SparkSession) root;
        this.isolates = ((Boolean) isolates).booleanValue();
    }

    /** Starts the py4j server for one more process. The tag must be new. */
    public Place open(String tag, String token) throws Exception {
        Place place = new Place(this, tag, token);
        Thread opener = new Thread(place.group, place, tag + "-opener");
        opener.start();
        opener.join();
        return place;
    }

    /** Lets the driver and all processes have a Java object by a key: a DataFrame, an RDD, a session. */
    public void share(String key, Object data) {
        this.shared.put(key, data);
    }

    public Object shared(String key) {
        Object found = this.shared.get(key);
        if (found == null) {
            throw new IllegalStateException("nothing is shared under " + key);
        }
        if (found instanceof Dataset) { // see NamedTables.keepingCache
            ((Dataset) found).queryExecution().analyzed().setTagValue(new TreeNodeTag("jobserver.named"), "");
        }
        return found;
    }

    /** The listener that records the profiles of jobs, or null. */
    public void setProfiles(Object profiles) {
        this.profiles = profiles;
    }

    public Object taken(String key) {
        return this.shared.remove(key);
    }

    public static final class Place implements Runnable {
        final ThreadGroup group;
        private final JobPlaces places;
        private final String tag;
        private final String token;
        private final Updates updates = new Updates();
        private final List sessions = new ArrayList();
        private final List cached = new ArrayList();
        private final List folders = new ArrayList();
        private py4j.ClientServer server;
        private SparkSession session;
        private PooledSession state;
        private volatile String jobs;
        private boolean lasting = false;

        Place(JobPlaces places, String tag, String token) {
            this.places = places;
            this.tag = tag;
            this.token = token;
            this.group = new ThreadGroup(tag);
            places.context.sc().register(this.updates);
        }

        /** Runs in the place's thread group: each thread that py4j starts later inherits what is set here. */
        public void run() {
            SparkSession.clearActiveSession();
            this.setProperties(null, null, null);
            this.server = new py4j.ClientServer.ClientServerBuilder()
                .entryPoint(this).javaPort(0).javaAddress(InetAddress.getLoopbackAddress()).authToken(this.token).build();
            this.server.startServer();
        }

        private void setProperties(String jobs, String description, String pool) {
            this.places.context.sc().setLocalProperties(new Properties());
            if (jobs != null) {
                this.places.context.sc().setJobGroup(jobs, description, true);
                this.places.context.sc().setLocalProperty("spark.scheduler.pool", pool);
            }
            this.setTags(jobs);
        }

        private void setTags(String jobs) {
            this.jobs = jobs;
            this.places.context.sc().setLocalProperty("spark.job.tags", jobs == null ? this.tag : this.tag + "," + jobs);
        }

        /** Removes the tags that the job has given to the calling thread. Those by which its Spark jobs are found stay. */
        public void clearTags() {
            this.setTags(this.jobs);
        }

        public int port() {
            return this.server.getJavaServer().getListeningPort();
        }

        public JavaSparkContext context() {
            return this.places.context;
        }

        public PythonAccumulatorV2 updates() {
            return this.updates;
        }

        /** What the accumulators received since the last call: length, pickle, length, pickle... */
        public byte[] takeUpdates() throws Exception {
            return this.updates.take();
        }

        /** A folder with the files of the process's broadcasts. It goes with the place, unless functions that last read them. */
        public synchronized void ownFolder(String folder) {
            this.folders.add(folder);
        }

        /** Lets the calling thread work for a job: in its session, and with none of the properties of an earlier job. */
        public void enter(String jobs, String description, String pool) throws Exception {
            this.setProperties(jobs, description, pool);
            SparkSession.setActiveSession(this.session());
            SessionRelease.noteOwners(this.places.root.sharedState());
        }

        /** A statement of a Livy session begins. */
        public synchronized void refresh() throws Exception {
            for (Object made : this.sessions) {
                SessionRefresh.refresh((SparkSession) made);
            }
        }

        /** The session of the process's next job. One that no job has changed serves again. */
        public synchronized SparkSession session() throws Exception {
            if (this.session == null) {
                this.session = this.newSession();
                this.state = new PooledSession(this.session, Reflection.call(this.session, "sessionState"), this.places.context.sc());
            }
            return this.session;
        }

        /** Another session, that the process must not use again. */
        public synchronized SparkSession newSession() {
            SparkSession made = this.places.root.newSession();
            if (this.places.isolates) {
                made.conf().set("spark.sql.artifact.isolation.enabled", "false");
            }
            this.sessions.add(made);
            return made;
        }

        /** The process's jobs work in a session that all jobs of the context share. */
        public synchronized void joinSession(String key) {
            this.session = (SparkSession) this.places.shared(key);
            this.state = null;
        }

        /** A shared DataFrame for a session of this place: it has the same plan, and so the same cache. */
        public Dataset frame(String key, SparkSession session) throws Exception {
            Object data = this.places.shared(key);
            Object plan = Reflection.call(Reflection.call(data, "queryExecution"), "analyzed");
            return (Dataset) Reflection.call(data, "ofRows", new Object[] {session, plan});
        }

        public Object shared(String key) {
            return this.places.shared(key);
        }

        public Object profiles() {
            return this.places.profiles;
        }

        /** Gives an object to the driver, which takes it by the key. Its functions may read broadcasts of this process later. */
        public synchronized void give(String key, Object data) {
            this.lasting = true;
            this.cached.remove(data);
            if (data instanceof Dataset) {
                SessionRelease.keepUsable((Dataset) data);
            }
            this.places.share(key, data);
        }

        /** Remembers what the job caches now, to free it when the job ends. What was cached before belongs to somebody else. */
        public synchronized void caches(Object data) throws Exception {
            if (data instanceof Dataset && !((Dataset) data).storageLevel().equals(StorageLevel.NONE())) {
                return;
            }
            this.cached.add(data);
        }

        /** The job has freed this cache itself. A reference to the data would retain the files that it reads. */
        public synchronized void uncached(Object data) {
            this.cached.remove(data);
        }

        /** Frees what one job leaves behind: streams, caches, catalogs, listeners that call Python. Whether its session serves
         * again: not if it has changed, or if the job may have left what cannot be found. */
        public synchronized boolean leave(boolean found) throws Exception {
            for (Iterator i = this.sessions.iterator(); i.hasNext();) {
                SparkSession made = (SparkSession) i.next();
                if (made != this.session) {
                    made.listenerManager().clear();
                }
            }
            this.stopStreams();
            for (Iterator i = this.cached.iterator(); i.hasNext();) {
                Object data = i.next();
                if (data instanceof Dataset) {
                    ((Dataset) data).unpersist(false);
                } else if (data instanceof JavaRDD) {
                    ((JavaRDD) data).unpersist(false);
                }
            }
            this.cached.clear();
            this.removeListeners();
            this.updates.take();
            boolean joined = this.state == null && this.session != null;
            boolean again = found && this.state != null && this.state.left().equals("");
            if (this.state != null && !again) {
                this.session = null;
                this.state = null;
            }
            for (Iterator i = this.sessions.iterator(); i.hasNext();) {
                SparkSession made = (SparkSession) i.next();
                if (made != this.session) {
                    i.remove();
                    SessionRelease.release(made, false);
                }
            }
            return again || joined;
        }

        /** Stops the streams whose threads are in this place's group, whichever session started them. */
        private void stopStreams() throws Exception {
            Object state = Reflection.call(this.places.root, "sharedState");
            for (Iterator i = ((Map) Reflection.call(state, "activeStreamingQueries")).values().iterator(); i.hasNext();) {
                StreamingQuery query = (StreamingQuery) i.next();
                if (((Thread) Reflection.call(query, "queryExecutionThread")).getThreadGroup() == this.group) {
                    StreamMonitor.leftBehind(query);
                    query.stop();
                }
            }
        }

        public void cancelJobs() {
            this.places.context.sc().cancelJobsWithTag(this.tag);
        }

        /** Ends everything of a process that is gone. Returns how many of its threads were still there after the time. */
        public int close(long millis) throws Exception {
            long end = System.currentTimeMillis() + millis;
            this.updates.close();
            this.server.shutdown();
            int rounds = 0;
            int left = this.threads().size();
            while (left > 0 && System.currentTimeMillis() < end) {
                this.cancelJobs();
                if (rounds++ > 5) {
                    for (Iterator i = this.threads().iterator(); i.hasNext();) {
                        ((Thread) i.next()).interrupt();
                    }
                }
                Thread.sleep(10 * Math.min(rounds, 10));
                left = this.threads().size();
            }
            this.cancelJobs();
            this.leave(false);
            this.server.getJavaServer().getGateway().getBindings().clear();
            for (int i = 0; i < this.folders.size() && !this.lasting; i++) {
                Utils.deleteRecursively(new File((String) this.folders.get(i)));
            }
            return left;
        }

        public int threadsLeft() {
            return this.threads().size();
        }

        /** The py4j threads of this place. Spark's pools may have put threads of their own into the group. */
        private List threads() {
            Thread[] all = new Thread[this.group.activeCount() + 100];
            List mine = new ArrayList();
            int count = this.group.enumerate(all);
            for (int i = 0; i < count; i++) {
                StackTraceElement[] frames = all[i].getStackTrace();
                if (frames.length > 1 && frames[frames.length - 2].getClassName().startsWith("py4j.")) {
                    mine.add(all[i]);
                }
            }
            return mine;
        }

        /** A listener in a process that is gone would fail at each event; one in a stopped process would block them all. */
        private void removeListeners() throws Exception {
            for (Iterator q = ((List) SparkInternals.LISTENER_QUEUES.get(this.places.context.sc().listenerBus())).iterator(); q.hasNext();) {
                for (Iterator i = new ArrayList((List) Reflection.call(q.next(), "listeners")).iterator(); i.hasNext();) {
                    Object listener = i.next();
                    if (Proxy.isProxyClass(listener.getClass()) && this.isOurs(Proxy.getInvocationHandler(listener))) {
                        this.places.context.sc().removeSparkListener((SparkListenerInterface) listener);
                    }
                }
            }
        }

        private boolean isOurs(Object handler) throws Exception {
            if (!(handler instanceof py4j.reflection.PythonProxyHandler)) {
                return false;
            }
            return SparkInternals.PROXY_GATEWAY.get(handler) == this.server.getJavaServer().getGateway();
        }
    }

    /**
     * Keeps accumulators' updates in the JVM until the process asks for them. Spark's own class sends them to Python from the
     * scheduler's only thread, and waits for the answer: one process that hangs would stop all jobs of the context.
     */
    public static final class Updates extends PythonAccumulatorV2 {
        private final List waiting = new ArrayList();
        private boolean open = true;

        public Updates() {
            super("localhost", 1, "");
        }

        /** Executors get Spark's own class, since they do not know this one. */
        public PythonAccumulatorV2 copyAndReset() {
            return new PythonAccumulatorV2("localhost", 1, "");
        }

        public synchronized void merge(AccumulatorV2 other) {
            if (this.open) {
                this.waiting.addAll((List) other.value());
            }
        }

        synchronized byte[] take() throws Exception {
            ByteArrayOutputStream bytes = new ByteArrayOutputStream();
            DataOutputStream out = new DataOutputStream(bytes);
            for (Iterator i = this.waiting.iterator(); i.hasNext();) {
                byte[] update = (byte[]) i.next();
                out.writeInt(update.length);
                out.write(update);
            }
            this.waiting.clear();
            return bytes.toByteArray();
        }

        synchronized void close() {
            this.open = false;
            this.waiting.clear();
        }
    }
}
