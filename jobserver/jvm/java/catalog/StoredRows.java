/*
 * Reads the Parquet files of a named DataFrame or of saved progress as a read-only table that keeps the order of its rows.
 * Spark's own file relation accepts INSERT, and reads the largest files first. This table delegates column pruning, filter
 * pushdown and reading to Spark's Parquet source (OrderedScan.java).
 * A version that was appended to is still one table, over the files of all its segments (see SegmentCaches.java).
 * Works with Spark 3.5 and 4.
 */
package jobserver;

import java.nio.charset.StandardCharsets;
import java.util.*;
import java.util.function.Supplier;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.catalyst.expressions.Literal;
import org.apache.spark.sql.catalyst.plans.logical.Filter;
import org.apache.spark.sql.catalyst.plans.logical.LogicalPlan;
import org.apache.spark.sql.catalyst.plans.logical.Project;
import org.apache.spark.sql.catalyst.plans.logical.View;
import org.apache.spark.sql.catalyst.types.DataTypeUtils;
import org.apache.spark.sql.connector.catalog.SupportsRead;
import org.apache.spark.sql.connector.catalog.Table;
import org.apache.spark.sql.connector.catalog.TableCapability;
import org.apache.spark.sql.connector.read.ScanBuilder;
import org.apache.spark.sql.execution.QueryExecution;
import org.apache.spark.sql.execution.datasources.HadoopFsRelation;
import org.apache.spark.sql.execution.datasources.InMemoryFileIndex;
import org.apache.spark.sql.execution.datasources.LogicalRelation;
import org.apache.spark.sql.execution.datasources.parquet.ParquetFileFormat;
import org.apache.spark.sql.execution.datasources.v2.DataSourceV2Relation;
import org.apache.spark.sql.types.StructType;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;
import py4j.Py4JJavaServer;
import scala.Option;
import scala.collection.Seq;

public final class StoredRows {
    /** The condition that marks a version whose rows are not read from the checkpoint (storage/frames.py). */
    private static final Pattern MARKER = Pattern.compile("(?s)\\((.*)/(\\d+-\\d+) = \\1/\\2\\)");

    /** The option that holds the revisions of the segments in a saved plan. */
    private static final String REVISION = "jobserver.revision";

    /** The one instance in this JVM, for `restored`. */
    private static volatile StoredRows instance;

    private final SparkSession session;
    private volatile String checkpoint;

    /** All scans use the settings of `session`, whichever session runs the query. */
    public StoredRows(Object session) {
        this.session = (SparkSession) session;
        instance = this;
    }

    /**
     * The DataFrame of the folder or file at `url`. The other arguments are as in `DataSegment`. Accesses the store only if both
     * `checksums` and `index` are empty.
     */
    public Object relation(String url, StructType schema, String checksums, String revision, String index)
            throws Exception {
        Path path = this.qualified(url);
        SegmentFiles files = this.filesOf(
                path.getName().endsWith(".parquet") && checksums.endsWith(" " + path.getName() + "\n")
                        ? path.getParent()
                        : path,
                checksums,
                index);
        return frameOf(new Rows(this.session, path.toString(), Collections.singletonList(files), schema, revision));
    }

    /** Gives a result of `relation` another description of the same files. */
    public void setFiles(Object frame, String checksums, String index) throws Exception {
        Rows rows = tableOf(frame);
        Path folder = ((SegmentFiles) rows.parts().get(0)).folder;
        rows.own = Collections.singletonList(this.filesOf(folder, checksums, index));
    }

    private SegmentFiles filesOf(Path folder, String checksums, String index) throws Exception {
        return filesOf(folder, checksums, index, this.session.sparkContext().hadoopConfiguration());
    }

    static SegmentFiles filesOf(Path folder, String checksums, String index, Configuration conf) throws Exception {
        if (!index.isEmpty()) {
            return new SegmentFiles(folder, IndexEntry.parse(index), conf);
        } else if (!checksums.isEmpty()) {
            return SegmentFiles.listed(folder, Checksums.entries(checksums), conf);
        }
        List<IndexEntry> files = new ArrayList<>();
        for (FileStatus file : FileListings.list(folder, conf)) {
            files.add(new IndexEntry(file.getPath().getName(), null, file.getLen()));
        }
        return SegmentFiles.listed(folder, files, conf);
    }

    /** The index entries of files in the folder at `url`, as lines. Each line of `files` is `<size> <name>`. */
    public String describe(String url, String files, String layout) throws Exception {
        List<String> entries =
                WrittenFiles.describe(this.session.sparkContext(), this.qualified(url), files.split("\n"), layout);
        return String.join("\n", (Iterable<String>) entries);
    }

    /** Caches the contents of an index file that has just been stored. */
    public void rememberIndex(String contents) throws Exception {
        SegmentFiles.remember(contents.getBytes(StandardCharsets.US_ASCII));
    }

    /** Makes a result of `concatenation` give each file that is not small its own task. */
    public void keepFilesApart(Object frame) {
        tableOf(frame).separateBytes = StoredFiles.SEPARATE_BYTES;
    }

    /**
     * The DataFrame that reads segments one after the other. `frames` has the IDs of results of `relation`, so nothing is listed.
     * `location` identifies the table. Tasks read `taskBytes` each, or as much as Spark chooses if that is 0.
     */
    public Object concatenation(
            String location, Py4JJavaServer server, String frames, StructType schema, long taskBytes) throws Exception {
        List<Dataset> segments = ObjectLists.of(server, frames);
        return frameOf(new Rows(this.session, this.qualified(location).toString(), segments, schema, taskBytes));
    }

    private Path qualified(String url) throws Exception {
        Path path = new Path(url);
        return path.getFileSystem(this.session.sparkContext().hadoopConfiguration())
                .makeQualified(path);
    }

    /** Spark's analyzer would take milliseconds, and changes such a plan only to pad CHAR columns. */
    static Object frameOf(Rows rows) {
        LogicalPlan plan = relationOf(rows, DataTypeUtils.toAttributes(rows.schema()));
        if (!rows.schema().json().contains("char(")) {
            plan.setAnalyzed();
        }
        return Plans.frame(rows.session, plan);
    }

    /** The versions of the named DataFrame `name` that a plan or its subqueries read, as lines. `parent` is its folder. */
    public String tablesRead(LogicalPlan plan, String name, String parent) throws Exception {
        List<String> names = new ArrayList<>();
        addTables(plan, name, this.qualified(parent) + "/", names);
        return String.join("\n", (Iterable<String>) names);
    }

    private static void addTables(LogicalPlan plan, String name, String prefix, List<String> names) {
        if (TimeTravel.isBound(plan)) { // an overwrite with a chosen version is meant to undo later changes
            return;
        }
        Matcher marker = MARKER.matcher(
                plan instanceof Filter ? ((Filter) plan).condition().toString() : "");
        if (marker.matches()) { // the plan below computes this version, so what it reads does not count
            if (marker.group(1).equals(name)) {
                names.add(marker.group(2));
            }
            return;
        }
        Object table = plan instanceof DataSourceV2Relation ? (Object) ((DataSourceV2Relation) plan).table() : null;
        if (table instanceof Rows && table.toString().startsWith(prefix)) {
            names.add(table.toString().substring(prefix.length()));
        }
        List<LogicalPlan> parts = ScalaCollections.list(plan.children());
        parts.addAll(ScalaCollections.list(plan.subqueries()));
        for (LogicalPlan part : parts) {
            addTables(part, name, prefix, names);
        }
    }

    static Rows tableOf(Object frame) {
        return rowsOf(((QueryExecution) ((Dataset) frame).queryExecution()).analyzed());
    }

    /** The table of a version's plan, or null if that is not stored. The analyzer adds a projection to pad CHAR columns. */
    static Rows rowsOf(LogicalPlan version) {
        if (version instanceof DataSourceV2Relation) {
            Object table = ((DataSourceV2Relation) version).table();
            return table instanceof Rows ? (Rows) table : null;
        }
        boolean keepsRows = version instanceof View
                || version instanceof Project
                || version instanceof Filter && Literal.TrueLiteral().equals(((Filter) version).condition());
        return keepsRows
                ? rowsOf((LogicalPlan) ScalaCollections.list(version.children()).get(0))
                : null;
    }

    /** A name for the rows in these folders, in this order. It has the same parent as the folders. */
    static String locationOf(List<Path> folders) {
        StringBuilder location = new StringBuilder(folders.get(0).toString());
        for (Path folder : folders.subList(1, folders.size())) {
            location.append('+').append(folder.getName());
        }
        return location.toString();
    }

    /** Sets the URL of the context's checkpoint folder, for `restored`. */
    public void setCheckpoint(String url) throws Exception {
        Path path = new Path(url);
        FileSystem files = path.getFileSystem(this.session.sessionState().newHadoopConf());
        this.checkpoint = files.makeQualified(path).toString();
    }

    static boolean isInCheckpoint(String url) {
        return instance != null && url.startsWith(instance.checkpoint + "/");
    }

    /** A saved plan describes stored rows as a plain read of files. Returns their table, and any other read unchanged. */
    public static Object restored(LogicalRelation read) throws Exception {
        String checkpoint = instance == null ? null : instance.checkpoint;
        if (checkpoint == null || !(read.relation() instanceof HadoopFsRelation)) {
            return read;
        }
        HadoopFsRelation files = (HadoopFsRelation) read.relation();
        Seq roots = files.location().rootPaths();
        String root = roots.length() > 0 ? roots.apply(0).toString() : "";
        boolean stored = root.startsWith(checkpoint + "/objects/") || root.startsWith(checkpoint + "/progress/");
        for (int i = 1; stored && i < roots.length(); i++) { // segments of one object, which may have been renamed
            Path folder = (Path) roots.apply(i);
            stored = files.options().contains(REVISION)
                    || folder.getParent().equals(((Path) roots.apply(0)).getParent());
        }
        if (!stored || read.output().length() != files.dataSchema().length()) { // the table has no _metadata column
            return read;
        }
        Option saved = ((scala.collection.Map) files.options()).get(Checksums.OPTION);
        String checksums = saved.isEmpty() ? "" : (String) saved.get();
        Option revision = ((scala.collection.Map) files.options()).get(REVISION);
        List<Path> folders = ScalaCollections.list(roots);
        List<FileStatus> found = ScalaCollections.list(((InMemoryFileIndex) files.location()).allFiles());
        for (FileStatus file : found) {
            if (!folders.contains(file.getPath().getParent())) { // a user's read of single files
                return read;
            }
        }
        Configuration conf = instance.session.sparkContext().hadoopConfiguration();
        Rows rows = new Rows(
                instance.session,
                locationOf(folders),
                FileListings.segmentsOf(folders, found, checksums, conf),
                files.dataSchema(),
                revision.isEmpty() ? "" : (String) revision.get());
        return relationOf(rows, read.output());
    }

    /** The constructor has more optional parameters since Spark 4.1. */
    static LogicalPlan relationOf(Table table, Object output) {
        Object[] given = {table, output, Option.empty(), Option.empty(), CaseInsensitiveStringMap.empty()};
        return (LogicalPlan) CaseClasses.create(DataSourceV2Relation.class, given);
    }

    /**
     * The table. It has no write capability, so Spark's analyzer refuses every write. PlanJudge, QueryShapes and PlanWriter
     * recognize it by its class name, and get the URL of its files from `toString`.
     */
    public static final class Rows implements SupportsRead, Supplier<Object>, StoredFileSet {
        final SparkSession session;
        /** A DataFrame for each segment. Empty if the table has its `own` files. */
        final List<Dataset> segments;

        final long taskBytes;
        /** A file of this size shares no task, and a task that has this many bytes takes no further file. */
        volatile long separateBytes = Long.MAX_VALUE;
        /** If set, gets the files that scans have planned, by name. The table is then a part of a row change. */
        volatile Map<String, StoredFiles.Planned> planned;
        /** For a table that stands for a part of another one's scan: what that scan skips, and whether it `keepsTasks`. */
        volatile FileFilter filter = FileFilter.ALL;

        volatile boolean keepsTasks;
        /** Further Hadoop settings that its scans need. */
        volatile Map<String, String> options = Collections.emptyMap();

        volatile List<SegmentFiles> own = Collections.emptyList();
        private final StructType schema;
        private final String location;
        private String revision = "";
        private InMemoryFileIndex index;

        Rows(SparkSession session, String folders, List<SegmentFiles> files, StructType schema, String revision) {
            this(session, folders + (revision.isEmpty() ? "" : "/" + revision), Collections.emptyList(), schema, 0L);
            this.own = files;
            this.revision = revision;
            this.track(this); // a table of segments refers to their tables, so it needs no entries of its own
        }

        Rows(SparkSession session, String location, List<Dataset> segments, StructType schema, long taskBytes) {
            this.session = session;
            this.location = location;
            this.segments = segments;
            this.schema = schema;
            this.taskBytes = taskBytes;
        }

        /** Keeps the files for as long as `reader` is reachable. Returns `reader`. */
        Object track(Object reader) {
            for (Dataset segment : this.segments) {
                StoredRows.tableOf(segment).track(reader);
            }
            boolean isRevised = this.own.size() == 1 && this.revision.matches("\\w+"); // see `DataSegment.key`
            for (SegmentFiles files : this.own) {
                References.track(files.folder + (isRevised ? "#" + this.revision : ""), reader);
            }
            return reader;
        }

        /** The files of each folder, in the order of the rows. */
        List<SegmentFiles> parts() {
            List<SegmentFiles> parts = new ArrayList<>(this.own);
            for (Dataset segment : this.segments) {
                parts.addAll(StoredRows.tableOf(segment).parts());
            }
            return parts;
        }

        /** Whether each segment has the tasks that it would have on its own. */
        boolean separatesSegments() {
            return this.taskBytes == 0 && this.planned == null;
        }

        /** The files for Spark's own relation. The first call lists each folder. */
        synchronized InMemoryFileIndex index() {
            if (this.index == null) {
                List<FileStatus> files = new ArrayList<>();
                for (SegmentFiles part : this.own) {
                    files.addAll(FileListings.statusesOf(
                            part, this.session.sparkContext().hadoopConfiguration()));
                }
                for (Dataset segment : this.segments) {
                    files.addAll(ScalaCollections.list(
                            StoredRows.tableOf(segment).index().allFiles()));
                }
                this.index = FileListings.index(this.session, files, this.schema);
            }
            return this.index;
        }

        public long bytes() {
            long bytes = 0L;
            for (SegmentFiles part : this.parts()) {
                bytes += this.filter == FileFilter.ALL ? part.root.size : new IndexEntry(part.files(this.filter)).size;
            }
            return bytes;
        }

        public int files() {
            int files = 0;
            for (SegmentFiles part : this.parts()) {
                files += part.root.files;
            }
            return files;
        }

        public String checksums() {
            StringBuilder all = new StringBuilder();
            for (SegmentFiles part : this.parts()) {
                for (IndexEntry file : part.files(this.filter)) {
                    all.append(file.checksumLine());
                }
            }
            return all.toString();
        }

        public String name() {
            return "read-only named DataFrame";
        }

        public StructType schema() {
            return this.schema;
        }

        public Set<TableCapability> capabilities() {
            return Collections.singleton(TableCapability.BATCH_READ);
        }

        public ScanBuilder newScanBuilder(CaseInsensitiveStringMap ignored) {
            return new OrderedScanBuilder(this);
        }

        /** The same files as a plain read, which is how PlanWriter saves the table. */
        public Object get() {
            StringBuilder revisions = new StringBuilder(this.revision);
            for (Dataset segment : this.segments) {
                revisions.append(StoredRows.tableOf(segment).revision);
            }
            return new HadoopFsRelation(
                    this.index(),
                    new StructType(),
                    this.schema,
                    Option.empty(),
                    new ParquetFileFormat(),
                    new scala.collection.immutable.Map.Map2(
                            Checksums.OPTION, this.checksums(), StoredRows.REVISION, revisions.toString()),
                    this.session);
        }

        /** Spark finds cached rows by comparing plans. */
        public boolean equals(Object other) {
            return other instanceof Rows && ((Rows) other).location.equals(this.location);
        }

        public int hashCode() {
            return this.location.hashCode();
        }

        public String toString() {
            return this.location;
        }
    }
}
