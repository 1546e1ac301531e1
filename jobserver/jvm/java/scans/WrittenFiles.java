/*
 * Computes the index entries of Parquet files (checkpoint/index.py), as lines of JSON. The task that has written a file does so,
 * and TableCommitProtocol brings the result to the driver. Other files are read when their entries are needed: those of the
 * accelerator, of older releases, of retried tasks, and of committers whose files appear only with the job's commit.
 */
package jobserver;

import com.fasterxml.jackson.core.json.JsonWriteFeature;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.security.DigestInputStream;
import java.security.MessageDigest;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.LinkedList;
import java.util.List;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.parquet.HadoopReadOptions;
import org.apache.parquet.hadoop.ParquetFileReader;
import org.apache.parquet.hadoop.metadata.BlockMetaData;
import org.apache.parquet.hadoop.metadata.ParquetMetadata;
import org.apache.parquet.hadoop.util.HadoopInputFile;
import org.apache.spark.SparkContext;
import org.apache.spark.TaskContext;
import org.apache.spark.api.java.JavaSparkContext;
import org.apache.spark.api.java.function.Function;
import org.apache.spark.broadcast.Broadcast;
import org.apache.spark.util.SerializableConfiguration;

final class WrittenFiles {
    /** The option of a write whose tasks describe their files. */
    static final String OPTION = "jobserver.describeFiles";
    /** The option of a write with a layout (LayoutWrites.java). Its value is a JSON list of the columns that need bounds. */
    static final String LAYOUT = "jobserver.layoutColumns";

    /** The driver reads up to so many files and bytes itself, which is faster than a Spark job. */
    private static final int DRIVER_FILES = 16;

    private static final long DRIVER_BYTES = 64L << 20;
    private static final int MAX_WRITES = 32;
    /** For recent writes, the entries that nobody has asked for yet, by `<size> <name>`. Spark's file names are unique. */
    private static final LinkedList<Map<String, String>> RECENT = new LinkedList<>();

    /** For a task that is about to commit. The files of a later attempt have the same names, and may not be those that remain. */
    static HashMap<String, String> describeInTask(List<String> urls, Configuration conf) {
        HashMap<String, String> entries = new HashMap<>();
        if (TaskContext.get().attemptNumber() == 0 && TaskContext.get().stageAttemptNumber() == 0) {
            for (String url : urls) {
                Path path = new Path(url);
                try {
                    FileStatus file = path.getFileSystem(conf).getFileStatus(path);
                    if (file.getLen() > 0) {
                        entries.put(file.getLen() + " " + path.getName(), entryOf(path, file.getLen(), conf));
                    }
                } catch (FileNotFoundException notVisibleYet) {
                    break;
                } catch (IOException error) {
                    throw Errors.rethrow(error);
                }
            }
        }
        return entries;
    }

    /** Keeps the results of `describeInTask` for a write that has committed. */
    static void remember(Map<String, String> entries) {
        synchronized (RECENT) {
            RECENT.addFirst(entries);
            if (RECENT.size() > MAX_WRITES) {
                RECENT.removeLast();
            }
        }
    }

    /** The entries of some files of a folder, in any order. Each of `files` is `<size> <name>`. `layout` is as LAYOUT. */
    static List<String> describe(SparkContext context, Path folder, String[] files, String layout) throws IOException {
        List<String> entries = new ArrayList<>(), unknown = new ArrayList<>();
        long bytes = 0L;
        for (String file : files) {
            String entry = take(file);
            if (entry == null) {
                unknown.add(file);
                bytes += Long.parseLong(file.split(" ", 2)[0]);
            } else {
                entries.add(entry);
            }
        }
        if (unknown.isEmpty()) {
            return entries;
        }
        Configuration own = new Configuration(context.hadoopConfiguration());
        own.set(LAYOUT, layout);
        if (unknown.size() <= DRIVER_FILES && bytes <= DRIVER_BYTES) {
            for (String file : unknown) {
                entries.add(entryOf(folder.toString(), file, own));
            }
            return entries;
        }
        JavaSparkContext java = JavaSparkContext.fromSparkContext(context);
        Broadcast conf = java.broadcast(new SerializableConfiguration(own));
        int tasks = Math.min(unknown.size(), 4 * context.defaultParallelism());
        entries.addAll(java.parallelize(unknown, tasks)
                .map(new Describe(folder.toString(), conf))
                .collect());
        return entries;
    }

    private static String take(String file) {
        synchronized (RECENT) {
            for (Iterator<Map<String, String>> writes = RECENT.iterator(); writes.hasNext(); ) {
                Map<String, String> write = (Map<String, String>) writes.next();
                String entry = (String) write.remove(file);
                if (write.isEmpty()) {
                    writes.remove();
                }
                if (entry != null) {
                    return entry;
                }
            }
        }
        return null;
    }

    static String entryOf(String folder, String file, Configuration conf) throws IOException {
        String[] fields = file.split(" ", 2);
        return entryOf(new Path(folder, fields[1]), Long.parseLong(fields[0]), conf);
    }

    private static String entryOf(Path path, long size, Configuration conf) throws IOException {
        ParquetMetadata footer = footerOf(path, size, conf);
        MessageDigest digest = Checksums.newDigest();
        DigestInputStream input = new DigestInputStream(Checksums.open(path, conf), digest);
        Map<String, Object> entry = new LinkedHashMap<>();
        try {
            entry.put("blocks", VerifiedFile.blocksOf(input, footer, size));
        } finally {
            input.close();
        }
        entry.put("name", path.getName());
        entry.put("sha256", Checksums.hex(digest.digest()));
        entry.put("size", Long.valueOf(size));
        entry.put("rows", Long.valueOf(rowsIn(footer)));
        entry.put("bounds", FooterBounds.of(footer, (String[])
                IndexEntry.JSON.readValue(conf.get(LAYOUT, "[]"), String[].class)));
        return IndexEntry.JSON
                .writer()
                .with(JsonWriteFeature.ESCAPE_NON_ASCII.mappedFeature())
                .writeValueAsString(entry);
    }

    static ParquetMetadata footerOf(Path path, long size, Configuration conf) throws IOException {
        FileStatus file = new FileStatus(size, false, 1, 0L, 0L, path);
        // Parquet's default options would parse Hadoop's XML files for each file.
        ParquetFileReader reader = ParquetFileReader.open(
                HadoopInputFile.fromStatus(file, conf),
                HadoopReadOptions.builder(new Configuration(false)).build());
        try {
            return reader.getFooter();
        } finally {
            reader.close();
        }
    }

    static long rowsIn(ParquetMetadata footer) {
        long rows = 0L;
        for (BlockMetaData group : footer.getBlocks()) {
            rows += group.getRowCount();
        }
        return rows;
    }

    private static final class Describe implements Function {
        private static final long serialVersionUID = 1L;

        private final String folder;
        private final Broadcast conf;

        Describe(String folder, Broadcast conf) {
            this.folder = folder;
            this.conf = conf;
        }

        public Object call(Object file) throws IOException {
            return WrittenFiles.entryOf(
                    this.folder, (String) file, ((SerializableConfiguration) this.conf.value()).value());
        }
    }
}
