/*
 * Finds the ways in which a streaming query loses or repeats rows although Spark reports nothing: input files that change after
 * they were read, a repeated batch of `foreachBatch`, and the effects of a restore (RestoredStreams.java).
 */
package jobserver;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.*;
import java.net.URI;
import java.util.*;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.catalyst.util.CaseInsensitiveMap;
import org.apache.spark.sql.execution.streaming.*;
import org.apache.spark.sql.execution.streaming.runtime.*; // since Spark 4.1
import org.apache.spark.sql.execution.streaming.sources.ForeachBatchSink;
import org.slf4j.LoggerFactory;

final class StreamWarnings extends Thread {
    private static final long INTERVAL_MILLIS = 5000;

    /** How many of a source's latest files are checked. Each costs a request, and a file that grows is among the latest. */
    private static final int MAX_FILES = 20;

    /** The warnings so far. Any thread may read them. */
    final List<String> found = new CopyOnWriteArrayList<>();

    /** A warning for the job alone, or null. It needs no alert, because most such functions are safe to repeat. */
    String repetition;

    private final StreamExecution query;
    private final Path checkpoint;
    private final Configuration hadoop;

    /** By the folder of a source's log: the number of the last entry that was read, and the JSON lines of its latest files. */
    private final Map<Path, Long> lastEntries = new HashMap<>();

    private final Map<Path, List<String>> latestFiles = new HashMap<>();
    private boolean watches;

    StreamWarnings(Object query) {
        super("stream-warnings");
        this.query = (StreamExecution) query;
        this.checkpoint = new Path(this.query.resolvedCheckpointRoot());
        this.hadoop = Plans.stateOf((SparkSession) this.query.sparkSession()).newHadoopConf();
        this.setDaemon(true);
    }

    /** Call it before the first batch. Checks what earlier runs have left, and then follows the input files in the background. */
    void begin() {
        String copyId = RestoredStreams.unconfirmed((SparkSession) this.query.sparkSession());
        String confirm = " set " + RestoredStreams.SETTING + "=" + copyId + " with `jobserver configure`.";
        for (Object leaf : ScalaCollections.list(this.query.analyzedPlan().collectLeaves())) {
            CaseInsensitiveMap options = RestoredStreams.fileOptions(leaf);
            this.watches |= options != null;
            if (options != null && options.contains(RestoredStreams.SUSPENDED) && this.found.isEmpty()) {
                this.found.add(
                        "cleanSource is suspended, because this context is a restored copy. The rows of files that"
                                + " the original has removed since the copy was made are missing. If no other stream reads the"
                                + " folder, resume it:" + confirm);
            }
        }
        try {
            TreeMap<Long, Path> commits = this.entriesOf(new Path(this.checkpoint, "commits"));
            TreeMap<Long, Path> offsets = this.entriesOf(new Path(this.checkpoint, "offsets"));
            if (this.query.sink() instanceof ForeachBatchSink
                    && !offsets.isEmpty()
                    && !commits.containsKey(offsets.lastKey())) {
                this.repetition =
                        "Batch " + offsets.lastKey() + " was interrupted, so foreachBatch gets it again. Any rows"
                                + " that the function had already appended are then stored twice, unless it sets the"
                                + " options txnAppId and txnVersion.";
            }
            if (copyId != null && !this.checkpoint.toString().contains("/" + copyId + "/") && !commits.isEmpty()) {
                this.found.add(
                        "This context is a restored copy, but the checkpoint " + this.checkpoint + " was not restored."
                                + " If the original has used it since the copy was made, the tables here lack the rows of those"
                                + " batches, and the original will lack those that are read here. When you have checked that,"
                                + confirm);
            }
        } catch (Exception error) { // the query must start nevertheless
            this.failed(error);
        }
        this.checkFiles();
        if (this.watches) {
            this.start();
        }
    }

    public void run() {
        try {
            while (this.watches && !this.query.awaitTermination(INTERVAL_MILLIS)) {
                this.checkFiles();
            }
        } catch (Exception ended) {
            // `awaitTermination` throws the query's error, which the monitor reports.
        }
    }

    private void checkFiles() {
        try {
            for (FileStatus log : this.watches ? this.list(new Path(this.checkpoint, "sources")) : new FileStatus[0]) {
                for (String line : this.latestFilesOf(log.getPath())) {
                    JsonNode entry = NamedTables.JSON.readTree(line);
                    if (this.watches && entry.has("path") && entry.has("timestamp")) {
                        this.check(
                                new Path(new URI(entry.get("path").asText())),
                                entry.get("timestamp").asLong());
                    }
                }
            }
        } catch (Exception error) { // the query itself reports a damaged log or an unavailable store
            this.failed(error);
        }
    }

    private void check(Path file, long modified) throws IOException {
        try {
            if (file.getFileSystem(this.hadoop).getFileStatus(file).getModificationTime() > modified) {
                this.watches = false;
                this.found.add(
                        "The file " + file + " has changed since the stream found it. Spark reads each path only once,"
                                + " so rows may be missing. Deliver complete files under new names, or use a streaming table.");
            }
        } catch (FileNotFoundException removed) {
            // `cleanSource` or the file's writer has removed it.
        }
    }

    /** Reads the new entries of a source's log. Each has a line for each file, oldest first, and a compacted one has all files. */
    private LinkedList<String> latestFilesOf(Path log) throws IOException {
        TreeMap<Long, Path> entries = this.entriesOf(log);
        LinkedList<String> lines = new LinkedList<>();
        Long last = (Long) this.lastEntries.getOrDefault(log, Long.valueOf(-1));
        for (Path each : entries.tailMap(last, false).descendingMap().values()) {
            lines.addAll(0, this.lastLines(each));
            if (lines.size() >= MAX_FILES || each.getName().endsWith(".compact")) {
                this.latestFiles.remove(log);
                break;
            }
        }
        lines.addAll(0, (List<String>) this.latestFiles.getOrDefault(log, Collections.emptyList()));
        lines.subList(0, Math.max(0, lines.size() - MAX_FILES)).clear();
        this.lastEntries.put(log, entries.isEmpty() ? last : (Long) entries.lastKey());
        this.latestFiles.put(log, lines);
        return lines;
    }

    /** The files of a log, by batch number. */
    private TreeMap<Long, Path> entriesOf(Path log) throws IOException {
        TreeMap<Long, Path> entries = new TreeMap<>();
        for (FileStatus entry : this.list(log)) {
            if (entry.getPath().getName().matches("\\d+(\\.compact)?")) {
                entries.put(Long.valueOf(entry.getPath().getName().replace(".compact", "")), entry.getPath());
            }
        }
        return entries;
    }

    private List<String> lastLines(Path entry) throws IOException {
        LinkedList<String> lines = new LinkedList<>();
        BufferedReader text = new BufferedReader(
                new InputStreamReader(entry.getFileSystem(this.hadoop).open(entry), "UTF-8"));
        try {
            for (String line = text.readLine(); line != null; line = text.readLine()) {
                if (line.startsWith("{") && lines.add(line) && lines.size() > MAX_FILES) {
                    lines.removeFirst();
                }
            }
        } finally {
            text.close();
        }
        return lines;
    }

    private FileStatus[] list(Path folder) throws IOException {
        try {
            return folder.getFileSystem(this.hadoop).listStatus(folder);
        } catch (FileNotFoundException missing) {
            return new FileStatus[0];
        }
    }

    private void failed(Exception error) {
        LoggerFactory.getLogger(StreamWarnings.class)
                .warn("could not check the stream at " + this.checkpoint + ": " + error);
    }
}
