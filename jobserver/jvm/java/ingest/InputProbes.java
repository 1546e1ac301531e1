/* Examines and removes input files for ingest/folder.py, many at a time. ingest/file_facts.py describes the results. */
package jobserver;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.*;
import java.util.*;
import java.util.concurrent.*;
import org.apache.commons.io.IOUtils;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.LocalFileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.io.compress.CompressionCodecFactory;

public final class InputProbes {
    private static final int THREADS = 16;

    private final Configuration conf;
    private final CompressionCodecFactory codecs;

    public InputProbes(Configuration conf, boolean isParquet) {
        this.conf = conf;
        this.codecs = isParquet ? null : new CompressionCodecFactory(conf);
    }

    /** Each request is an array that begins with a path. Its result is an array, an error message, or null if the file changed. */
    public String run(final String action, String requests) throws Exception {
        ExecutorService pool = Executors.newFixedThreadPool(THREADS); // new threads inherit the caller's Hadoop user
        try {
            List results = new ArrayList();
            for (Object each : NamedTables.JSON.readTree(requests)) {
                final JsonNode request = (JsonNode) each;
                results.add(pool.submit(new Callable() {
                    public Object call() throws IOException {
                        return InputProbes.this.serve(
                                action, request.required(0).asText(), request);
                    }
                }));
            }
            for (int i = 0; i < results.size(); i++) {
                results.set(i, ((Future) results.get(i)).get());
            }
            return NamedTables.JSON.writeValueAsString(results);
        } finally {
            pool.shutdownNow();
        }
    }

    Object serve(String action, String path, JsonNode request) throws IOException {
        InputFile file = null;
        try {
            if (action.equals("remove")) {
                return this.remove(
                        path, request.required(1), request.required(2).textValue());
            }
            if (action.equals("head")) {
                Boolean isOpen = Boolean.valueOf(this.isOpen(path));
                file = new InputFile(path, this.conf, this.codecs);
                byte[] head = file.read(0L, request.required(1).asLong());
                return new Object[] {file.stat, head, Boolean.valueOf(file.codec != null), isOpen};
            }
            file = new InputFile(path, this.conf, this.codecs);
            TreeSet offsets = new TreeSet();
            for (Object offset : request.required(3)) {
                offsets.add(Long.valueOf(((JsonNode) offset).asLong()));
            }
            Object scan = file.codec == null
                    ? this.scan(file, request.required(2).binaryValue(), offsets)
                    : unpack(file, offsets);
            List after = InputFile.stat(path, this.conf);
            return after != null && after.contains(file.stat.get(2)) && file.hasKey(request.required(1)) ? scan : null;
        } catch (IOException error) {
            List after = InputFile.stat(path, this.conf);
            return after == null || (file != null && !after.equals(file.stat)) ? null : error.toString();
        } finally {
            IOUtils.closeQuietly((Closeable) file);
        }
    }

    private boolean isOpen(String path) throws IOException {
        FileSystem system = InputFile.local(path) == null ? new Path(path).getFileSystem(this.conf) : null;
        return system instanceof DistributedFileSystem
                && !((DistributedFileSystem) system).isFileClosed(new Path(path));
    }

    private Object scan(InputFile file, byte[] terminator, TreeSet offsets) throws IOException {
        long length = file.length();
        if (this.codecs == null
                && (length < 12 || !new String(file.read(length - 4, 4L), "UTF-8").matches("PAR[1E]"))) {
            throw new IOException("it has no Parquet footer");
        }
        Long end = Long.valueOf(this.codecs == null ? length : file.lastBoundary(terminator, 0L, length));
        offsets.add(end);
        offsets.add(Long.valueOf(length));
        Map marks = new HashMap();
        for (Object offset : offsets.headSet(Long.valueOf(length), true)) {
            marks.put(offset, file.mark(((Long) offset).longValue()));
        }
        return new Object[] {file.stat, Long.valueOf(length), end, marks};
    }

    /** Reads a compressed file to its end, which also proves that it is complete. */
    private static Object unpack(InputFile file, TreeSet offsets) throws IOException {
        byte[] head = file.read(0L, InputFile.WINDOW), buffer = new byte[2 * InputFile.WINDOW];
        InputStream content = file.from(0L);
        Map marks = new HashMap();
        offsets.add(Long.valueOf(Long.MAX_VALUE));
        long position = 0;
        int kept = 0, read = 1;
        for (Object each : offsets) {
            long offset = ((Long) each).longValue();
            while (position < offset && read > 0) {
                read = IOUtils.read(content, buffer, kept, (int) Math.min((long) InputFile.WINDOW, offset - position));
                position += read;
                int dropped = Math.max(0, kept + read - InputFile.WINDOW);
                kept += read - dropped;
                System.arraycopy(buffer, dropped, buffer, 0, kept);
            }
            marks.put(Long.valueOf(position), InputFile.mark(head, Arrays.copyOf(buffer, kept)));
        }
        return new Object[] {file.stat, Long.valueOf(position), Long.valueOf(position), marks};
    }

    /** Deletes a file that still has this stat, or moves it to its own path below `archive`. */
    private Object remove(String name, JsonNode stat, String archive) throws IOException {
        Path path = new Path(name), target = null;
        FileSystem system = path.getFileSystem(this.conf);
        system = system instanceof LocalFileSystem ? ((LocalFileSystem) system).getRaw() : system;
        if (archive != null) {
            target = new Path(archive + path.toUri().getPath());
            system.mkdirs(target.getParent());
            if (system.exists(target)) {
                target = new Path(target.getParent() + "/" + UUID.randomUUID() + "-" + path.getName());
            }
        }
        String expected = stat.toString().replace(",", ", ");
        if (this.isOpen(name) || !expected.equals(String.valueOf(InputFile.stat(name, this.conf)))) {
            return null;
        }
        if (!(target == null ? system.delete(path, false) : system.rename(path, target))) {
            throw new IOException("the file system refused it");
        }
        if (InputFile.local(name) != null) {
            new File(InputFile.local(name).getParent(), "." + path.getName() + ".crc").delete();
        }
        return new Object[0];
    }
}
