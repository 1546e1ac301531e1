/*
 * Limits the bytes in a batch of Spark's vectorized Parquet reader. Spark limits only its rows, so 4,096 strings of 100 KB take
 * 400 MB in each task. Runs in the tasks, which have their own copy of the reader factory.
 */
package jobserver;

import java.io.IOException;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.Path;
import org.apache.parquet.HadoopReadOptions;
import org.apache.parquet.hadoop.ParquetFileReader;
import org.apache.parquet.hadoop.metadata.BlockMetaData;
import org.apache.parquet.hadoop.metadata.ColumnChunkMetaData;
import org.apache.parquet.hadoop.util.HadoopInputFile;

final class ReaderBatches {
    private static final long BATCH_BYTES = 8L << 20;
    private static final int MAX_REMEMBERED = 20000;
    /** By path, the uncompressed bytes of a row. Stored files never change. */
    private static final Map<String, Long> ROW_BYTES = new ConcurrentHashMap<>();

    /** Lowers the batch size of a ParquetPartitionReaderFactory if the rows of this file are long. Reads `source` for it. */
    static void fit(Object factory, Path file, Path source, Configuration conf) throws IOException {
        long rows = Math.max(1L, BATCH_BYTES / rowBytes(file, source, conf));
        if (rows < ((Integer) SparkInternals.READER_BATCH_ROWS.get(factory)).intValue()) {
            SparkInternals.READER_BATCH_ROWS.set(factory, Integer.valueOf((int) rows));
        }
    }

    /** The average in the row group with the longest rows. */
    private static long rowBytes(Path file, Path source, Configuration conf) throws IOException {
        Long known = (Long) ROW_BYTES.get(file.toString());
        if (known != null) {
            return known.longValue();
        }
        long longest = 1L;
        // Parquet's default options would parse Hadoop's XML files for each file.
        ParquetFileReader reader = ParquetFileReader.open(
                HadoopInputFile.fromPath(source, conf),
                HadoopReadOptions.builder(new Configuration(false)).build());
        try {
            for (BlockMetaData group : reader.getRowGroups()) {
                long bytes = 0L;
                for (ColumnChunkMetaData column : group.getColumns()) {
                    bytes += column.getTotalUncompressedSize();
                }
                longest = Math.max(longest, bytes / Math.max(1L, group.getRowCount()));
            }
        } finally {
            reader.close();
        }
        if (ROW_BYTES.size() > MAX_REMEMBERED) {
            ROW_BYTES.clear();
        }
        ROW_BYTES.put(file.toString(), Long.valueOf(longest));
        return longest;
    }
}
