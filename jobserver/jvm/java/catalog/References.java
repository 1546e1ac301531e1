/*
 * Tells which stored data the objects in this JVM can still read. A query plan or an RDD that reads files of the checkpoint is
 * tracked by a weak reference, so the garbage collector finds everything that depends on it: derived DataFrames and RDDs, views,
 * cached data and running queries. The driver deletes no files that are referenced (storage/references.py).
 */
package jobserver;

import java.lang.ref.Reference;
import java.lang.ref.ReferenceQueue;
import java.lang.ref.WeakReference;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.spark.SparkContext;

public final class References {
    static final ReferenceQueue<Object> CLEARED = new ReferenceQueue<>();
    /** The location that each weak reference stands for. */
    private static final Map<Reference<Object>, String> LOCATIONS = new ConcurrentHashMap<>();

    /** Marks `location`, a URL or a version ID, as referenced for as long as `reader` is reachable. Returns `reader`. */
    public static Object track(String location, Object reader) {
        forgetCleared();
        LOCATIONS.put(new WeakReference<>(reader, CLEARED), location);
        return reader;
    }

    /** The referenced locations, one per line. They include those of garbage that has not been collected yet. */
    public static String locations() {
        forgetCleared();
        HashSet<String> found = new HashSet<>();
        for (Map.Entry<Reference<Object>, String> entry : LOCATIONS.entrySet()) {
            if (((Reference<Object>) entry.getKey()).get() != null) {
                found.add((String) entry.getValue());
            }
        }
        return String.join("\n", (Iterable<String>) found);
    }

    /** Collects garbage. An idle listener queue keeps its last event, which can have a query's plan, so this posts another one. */
    public static void collect(SparkContext context) {
        context.listenerBus().post(new JobProfiles.Barrier());
        System.gc();
    }

    private static void forgetCleared() {
        for (Reference<?> cleared = CLEARED.poll(); cleared != null; cleared = CLEARED.poll()) {
            LOCATIONS.remove(cleared);
            if (cleared instanceof Cache) {
                ((Cache) cleared).entries.clear();
            }
        }
    }

    /** A cache that is emptied after its owner has been collected, so that an idle thread keeps no plans and their files. */
    static final class Cache extends WeakReference<Object> {
        final Map<Object, Object> entries = new HashMap<>();

        Cache(Object owner) {
            super(owner, References.CLEARED);
        }
    }
}
