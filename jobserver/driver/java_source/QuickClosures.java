/*
 * Before Spark sends a Scala function to executors, it looks whether that has a `return`. To do so it reads the code of every
 * method of the class around it, several times for each query: a fifth of all work for a small one. With this change it skips
 * the methods in which it would ignore a `return` anyway, so it finds and refuses the same. Compiled like JobCalls.java.
 */
package jobserver;

import java.io.InputStream;
import java.lang.invoke.MethodHandles;
import org.apache.spark.util.Utils;
import org.apache.xbean.asm9.ClassReader;
import org.apache.xbean.asm9.ClassVisitor;
import org.apache.xbean.asm9.ClassWriter;
import org.apache.xbean.asm9.FieldVisitor;
import org.apache.xbean.asm9.Label;
import org.apache.xbean.asm9.MethodVisitor;
import org.apache.xbean.asm9.Opcodes;

public final class QuickClosures {
    static final String FINDER = "org/apache/spark/util/ReturnStatementFinder";
    static final String TARGET = "targetMethodName";
    static final String OPTION = "Lscala/Option;";

    /** Loads the changed class in place of Spark's. Throws, and changes nothing, if that is in use or is not as we know it. */
    public QuickClosures() throws Exception {
        InputStream file = Utils.class.getResourceAsStream("/" + FINDER + ".class");
        ClassReader plain = new ClassReader(file);
        file.close();
        ClassWriter changed = new ClassWriter(ClassWriter.COMPUTE_MAXS);
        Finder finder = new Finder(changed);
        plain.accept(finder, 0);
        if (!finder.fields.equals(TARGET + OPTION)) {
            throw new IllegalStateException(FINDER + " has other fields in this Spark: " + finder.fields);
        }
        MethodHandles.privateLookupIn(Utils.class, MethodHandles.lookup()).defineClass(changed.toByteArray());
    }

    static final class Finder extends ClassVisitor {
        String fields = "";

        Finder(ClassVisitor next) {
            super(Opcodes.ASM9, next);
        }

        public FieldVisitor visitField(int access, String name, String type, String signature, Object value) {
            this.fields = this.fields + name + type;
            return super.visitField(access, name, type, signature, value);
        }

        public MethodVisitor visitMethod(int access, String name, String type, String signature, String[] thrown) {
            MethodVisitor next = super.visitMethod(access, name, type, signature, thrown);
            if (name.equals("visitMethod")) {
                return new Skipping(next);
            }
            return next;
        }
    }

    /** Puts first: `if (target.isDefined() && !target.get().startsWith(name)) return null`. A target may end in "$adapted". */
    static final class Skipping extends MethodVisitor {
        Skipping(MethodVisitor next) {
            super(Opcodes.ASM9, next);
        }

        public void visitCode() {
            super.visitCode();
            Label read = new Label();
            this.askTarget("isDefined", "()Z");
            this.visitJumpInsn(Opcodes.IFEQ, read);
            this.askTarget("get", "()Ljava/lang/Object;");
            this.visitTypeInsn(Opcodes.CHECKCAST, "java/lang/String");
            this.visitVarInsn(Opcodes.ALOAD, 2);
            this.visitMethodInsn(Opcodes.INVOKEVIRTUAL, "java/lang/String", "startsWith", "(Ljava/lang/String;)Z", false);
            this.visitJumpInsn(Opcodes.IFNE, read);
            this.visitInsn(Opcodes.ACONST_NULL);
            this.visitInsn(Opcodes.ARETURN);
            this.visitLabel(read);
            this.visitFrame(Opcodes.F_SAME, 0, null, 0, null);
            this.visitInsn(Opcodes.NOP); // Spark's code may begin with a frame of its own
        }

        private void askTarget(String method, String type) {
            this.visitVarInsn(Opcodes.ALOAD, 0);
            this.visitFieldInsn(Opcodes.GETFIELD, FINDER, TARGET, OPTION);
            this.visitMethodInsn(Opcodes.INVOKEVIRTUAL, "scala/Option", method, type, false);
        }
    }
}
