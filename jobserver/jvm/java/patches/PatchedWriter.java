/*
 * Lets the analyzer see the options of `DataFrameWriter.insertInto`. Spark discards them before any extension point is called,
 * so an overwrite with the option replaceWhere would replace all rows.
 *
 * This file must not use DataFrameWriter or Dataset as a type, because the JVM could then load the original class.
 */
package jobserver;

import java.lang.invoke.MethodHandles;
import java.util.Collections;
import java.util.HashMap;
import java.util.Map;
import org.apache.spark.sql.catalyst.TableIdentifier;
import org.apache.spark.sql.catalyst.analysis.UnresolvedRelation;
import org.apache.spark.sql.catalyst.catalog.SessionCatalog;
import org.apache.spark.sql.catalyst.util.CaseInsensitiveMap;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;
import org.apache.xbean.asm9.ClassReader;
import org.apache.xbean.asm9.ClassVisitor;
import org.apache.xbean.asm9.ClassWriter;
import org.apache.xbean.asm9.MethodVisitor;
import org.apache.xbean.asm9.Opcodes;
import scala.collection.JavaConverters;

public final class PatchedWriter extends ClassVisitor {
    /** Marks the options of a relation as those of a writer. */
    private static final String MARKER = "__jobserver_writer__";

    private static final String RELATION = "org/apache/spark/sql/catalyst/analysis/UnresolvedRelation";

    private int calls = 0;

    private PatchedWriter(ClassVisitor next) {
        super(Opcodes.ASM9, next);
    }

    /** Loads the changed class in place of Spark's. Throws if that is loaded already, or has other code than expected. */
    static void install() throws Exception {
        String folder = "org/apache/spark/sql/classic/";
        if (PatchedWriter.class.getResource("/" + folder + "DataFrameWriter.class") == null) {
            folder = "org/apache/spark/sql/"; // Spark 3.5
        }
        Class<?> neighbor = Class.forName(
                folder.replace('/', '.') + "DataFrameReader", false, PatchedWriter.class.getClassLoader());
        ClassReader original = QuickClosures.read(neighbor, folder + "DataFrameWriter");
        ClassWriter changed = new ClassWriter(original, ClassWriter.COMPUTE_MAXS);
        PatchedWriter patch = new PatchedWriter(changed);
        original.accept(patch, 0);
        if (patch.calls != 1) {
            throw new IllegalStateException(
                    "DataFrameWriter cannot be patched: set spark.jobserver.bytecodePatches to false");
        }
        MethodHandles.privateLookupIn(neighbor, MethodHandles.lookup()).defineClass(changed.toByteArray());
    }

    /** The patched code calls this with the name of its target. */
    public static UnresolvedRelation withOptions(UnresolvedRelation table, Object writer) {
        Map<String, String> options = optionsOf(writer);
        if (options.isEmpty()) {
            return table;
        }
        options.put(MARKER, "");
        return (UnresolvedRelation) CaseClasses.with(table, "options", new CaseInsensitiveStringMap(options));
    }

    /** Before Spark 4.1, `saveAsTable` drops the old table before the analyzer runs. The patched code calls this first. */
    public static void beforeDrop(Object catalog, Object name, Object writer) {
        new TableOptions(optionsOf(writer))
                .checkOtherTable((SessionCatalog) catalog, (TableIdentifier) name, true, false);
    }

    private static Map<String, String> optionsOf(Object writer) {
        CaseInsensitiveMap given = (CaseInsensitiveMap) SparkInternals.WRITER_OPTIONS.get(writer);
        return new HashMap<>(JavaConverters.mapAsJavaMap(given.originalMap()));
    }

    /** The target as Spark would have named it. Returns `table` itself if it has no options of a writer. */
    static Object withoutOptions(Object table) {
        if (!(table instanceof UnresolvedRelation
                && ((UnresolvedRelation) table).options().containsKey(MARKER))) {
            return table;
        }
        String key = UnresolvedRelation.REQUIRED_WRITE_PRIVILEGES();
        Map<String, String> own = Collections.singletonMap(
                key, ((UnresolvedRelation) table).options().get(key));
        return CaseClasses.with(table, "options", new CaseInsensitiveStringMap(own));
    }

    public MethodVisitor visitMethod(int access, String name, String type, String signature, String[] thrown) {
        MethodVisitor next = super.visitMethod(access, name, type, signature, thrown);
        return name.matches("insertInto.*|saveAsTable") ? (MethodVisitor) new AddedCall(this, next) : next;
    }

    /** Turns `UnresolvedRelation(name)` into `withOptions(UnresolvedRelation(name), this)`, and calls `beforeDrop`. */
    static final class AddedCall extends MethodVisitor {
        private final PatchedWriter patch;

        AddedCall(PatchedWriter patch, MethodVisitor next) {
            super(Opcodes.ASM9, next);
            this.patch = patch;
        }

        public void visitMethodInsn(int instruction, String owner, String name, String type, boolean isInterface) {
            if (owner.endsWith("/SessionCatalog") && name.equals("dropTable")) {
                this.visitInsn(Opcodes.POP2); // the arguments true and false
                this.visitInsn(Opcodes.DUP2);
                this.visitVarInsn(Opcodes.ALOAD, 0);
                String hook = "(Ljava/lang/Object;Ljava/lang/Object;Ljava/lang/Object;)V";
                super.visitMethodInsn(Opcodes.INVOKESTATIC, "jobserver/PatchedWriter", "beforeDrop", hook, false);
                this.visitInsn(Opcodes.ICONST_1);
                this.visitInsn(Opcodes.ICONST_0);
            }
            super.visitMethodInsn(instruction, owner, name, type, isInterface);
            if (owner.equals(RELATION + "$") && name.equals("apply")) {
                this.patch.calls++;
                this.visitVarInsn(Opcodes.ALOAD, 0);
                String hook = "(L" + RELATION + ";Ljava/lang/Object;)L" + RELATION + ";";
                super.visitMethodInsn(Opcodes.INVOKESTATIC, "jobserver/PatchedWriter", "withOptions", hook, false);
            }
        }
    }
}
