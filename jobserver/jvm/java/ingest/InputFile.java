/*
 * The content of one input file of a streaming table: its decompressed bytes, after any leading hole. A writer without O_APPEND
 * leaves such a hole of NUL bytes when its log is truncated. All offsets refer to the content.
 *
 * Local files bypass Hadoop, whose checksum files break with colons in names and with files that grow.
 */
package jobserver;

import java.io.*;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.NoSuchFileException;
import java.nio.file.attribute.BasicFileAttributes;
import java.util.*;
import java.util.concurrent.TimeUnit;
import java.util.zip.CRC32;
import java.util.zip.CRC32C;
import org.apache.commons.compress.compressors.bzip2.BZip2CompressorInputStream;
import org.apache.commons.compress.compressors.gzip.GzipCompressorInputStream;
import org.apache.commons.io.IOUtils;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.EtagSource;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.client.HdfsDataInputStream;
import org.apache.hadoop.io.compress.CompressionCodec;
import org.apache.hadoop.io.compress.CompressionCodecFactory;

final class InputFile implements Closeable {
    /** A mark covers this many bytes at the start of the content, and as many before its offset. Marks are stored. */
    static final int WINDOW = 1 << 16;

    /** Text in UTF-32 can begin with three NUL bytes. */
    private static final int MIN_HOLE = 4;

    /** The lengths of large holes, by path and inode, so that a poll need not read them again. */
    private static final Map HOLES = new Hashtable();

    final List stat;
    final CompressionCodec codec;
    private final String path;
    private final InputStream raw;
    private long size;
    private long hole = -1;

    /** Throws FileNotFoundException if the file is gone. `codecs` is null for Parquet. */
    InputFile(String path, Configuration conf, CompressionCodecFactory codecs) throws IOException {
        Path parsed = new Path(path);
        this.path = path;
        this.codec = codecs == null ? null : codecs.getCodec(parsed);
        this.stat = stat(path, conf);
        if (this.stat == null) {
            throw new FileNotFoundException(path + " does not exist");
        }
        this.size = ((Long) this.stat.get(0)).longValue();
        this.raw = local(path) != null
                ? (InputStream) new FileInputStream(local(path))
                : (InputStream) parsed.getFileSystem(conf).open(parsed);
        if (this.raw instanceof HdfsDataInputStream) { // the NameNode's length of an open file is stale
            this.size = ((HdfsDataInputStream) this.raw).getVisibleLength();
        }
    }

    static File local(String path) {
        return path.startsWith("file:") ? new File(path.substring("file:".length())) : null;
    }

    /** The fields of `Stat` in ingest/file_facts.py. Empty for a folder, and null if there is neither a file nor a folder. */
    static List stat(String path, Configuration conf) throws IOException {
        try {
            if (local(path) == null) {
                return stat(new Path(path).getFileSystem(conf).getFileStatus(new Path(path)));
            }
            return stat(local(path).toPath());
        } catch (FileNotFoundException gone) {
            return null;
        }
    }

    static List stat(java.nio.file.Path path) throws IOException {
        try {
            BasicFileAttributes found =
                    (BasicFileAttributes) Files.readAttributes(path, BasicFileAttributes.class, new LinkOption[0]);
            if (!found.isRegularFile()) {
                return found.isDirectory() ? Collections.emptyList() : null;
            }
            String key = String.valueOf(found.fileKey()); // the device, which differs between hosts, and the inode
            long micros = found.lastModifiedTime().to(TimeUnit.MICROSECONDS);
            return stat(found.size(), micros, key.substring(key.indexOf(',') + 1));
        } catch (NoSuchFileException gone) {
            return null;
        }
    }

    static List stat(FileStatus found) {
        if (found.isDirectory()) {
            return Collections.emptyList();
        }
        if (found instanceof EtagSource) { // only listings have milliseconds
            String tag = String.valueOf(((EtagSource) found).getEtag()).replace("\"", "");
            return stat(found.getLen(), found.getModificationTime() / 1000 * 1000000, tag);
        }
        return stat(found.getLen(), found.getModificationTime() * 1000, "");
    }

    private static List stat(long size, long micros, String tag) {
        return Arrays.asList(new Object[] {Long.valueOf(size), Long.valueOf(micros), Long.valueOf(tag.hashCode())});
    }

    /** The content from `offset` on, until the next call of any method. */
    InputStream from(long offset) throws IOException {
        if (this.codec == null) {
            return this.seek(this.hole() + offset);
        }
        InputStream packed = new BufferedInputStream(this.seek(0L), WINDOW), content;
        if (this.path.endsWith(".gz")) { // unlike Hadoop's codecs, these two notice every truncation
            content = new GzipCompressorInputStream(packed, true);
        } else if (this.path.endsWith(".bz2")) {
            content = new BZip2CompressorInputStream(packed, true);
        } else {
            content = this.codec.createInputStream(packed, this.codec.createDecompressor());
        }
        content = new BufferedInputStream(content);
        skipHole(content);
        IOUtils.skipFully(content, offset);
        return content;
    }

    /** Up to `count` bytes of the content. */
    byte[] read(long offset, long count) throws IOException {
        byte[] bytes =
                new byte[(int) Math.max(0L, Math.min(count, this.codec == null ? this.length() - offset : count))];
        int read = bytes.length == 0 || this.size == 0 ? 0 : IOUtils.read(this.from(offset), bytes);
        return read == bytes.length ? bytes : Arrays.copyOf(bytes, read);
    }

    /** This method and the next three are for uncompressed files. */
    long length() throws IOException {
        return Math.max(0L, this.size - this.hole());
    }

    String mark(long offset) throws IOException {
        byte[] head = this.read(0L, Math.min(offset, (long) WINDOW));
        return mark(head, offset <= WINDOW ? head : this.read(offset - WINDOW, WINDOW));
    }

    /** The offset after the last terminator that ends in (`floor`, `limit`], or else `floor`. */
    long lastBoundary(byte[] terminator, long floor, long limit) throws IOException {
        int width = terminator.length;
        for (long end = limit; width > 0 && end > floor; end -= WINDOW) {
            long start = Math.max(floor, end - WINDOW - width);
            byte[] bytes = this.read(start, end - start);
            for (int at = bytes.length; at >= width; at--) {
                if (Arrays.equals(bytes, at - width, at, terminator, 0, width)) {
                    return start + at;
                }
            }
        }
        return floor;
    }

    private long hole() throws IOException {
        if (this.hole < 0) {
            this.hole = 0;
            if (this.isNul(0L)) {
                String key = this.path + this.stat.get(2);
                Long known = (Long) HOLES.get(key);
                long start = known != null && this.isNul(known.longValue()) ? known.longValue() : 0L;
                this.hole = start + skipHole(new BufferedInputStream(this.seek(start)));
                if (HOLES.size() > 1000) {
                    HOLES.clear();
                }
                HOLES.put(key, Long.valueOf(Math.max(0L, this.hole - MIN_HOLE)));
            }
        }
        return this.hole;
    }

    private boolean isNul(long position) throws IOException {
        return position + MIN_HOLE <= this.size
                && Arrays.equals(this.seek(position).readNBytes(MIN_HOLE), new byte[MIN_HOLE]);
    }

    private static long skipHole(InputStream buffered) throws IOException {
        byte[] zeros = new byte[4096];
        for (long total = 0; ; total += zeros.length) {
            buffered.mark(zeros.length + 1);
            int count = Arrays.mismatch(buffered.readNBytes(zeros.length), zeros);
            if (count >= 0) {
                buffered.reset();
                return total + count < MIN_HOLE ? 0L : total + buffered.skip((long) count);
            }
        }
    }

    static String mark(byte[] head, byte[] tail) {
        CRC32C last = new CRC32C();
        last.update(tail, 0, tail.length);
        return tail.length == 0 ? "" : Long.toHexString(crc(head, tail.length) << 32 | last.getValue());
    }

    static long crc(byte[] bytes, int count) {
        CRC32 crc = new CRC32();
        crc.update(bytes, 0, Math.min(count, bytes.length));
        return crc.getValue();
    }

    /** Whether the content has this key, which is a length and the CRC-32 of that many first bytes. */
    boolean hasKey(com.fasterxml.jackson.databind.JsonNode key) throws IOException {
        return crc(this.read(0L, key.required(0).asLong()), WINDOW)
                == key.required(1).asLong();
    }

    private InputStream seek(long position) throws IOException {
        if (this.raw instanceof FileInputStream) {
            ((FileInputStream) this.raw).getChannel().position(position);
        } else {
            ((FSDataInputStream) this.raw).seek(position);
        }
        return this.raw;
    }

    public void close() throws IOException {
        this.raw.close();
    }
}
