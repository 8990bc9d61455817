// Runs the main methods of Kafka's command-line tools in this JVM, which saves a JVM start per command.

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import java.util.List;
import java.util.function.Function;
import org.apache.kafka.common.utils.internals.Exit;

final class Tools {
    record Result(int status, String out, String err) {}

    private static final class Invocation {
        final ByteArrayOutputStream out = new ByteArrayOutputStream();
        final ByteArrayOutputStream err = new ByteArrayOutputStream();
        volatile Integer status;
    }

    /** Unwinds a tool that exits. */
    private static final class Exited extends Error {
        private static final long serialVersionUID = 1;
    }

    /** The command that this thread, or the thread that started it, is running. */
    private static final InheritableThreadLocal<Invocation> CURRENT = new InheritableThreadLocal<>();

    static {
        System.setOut(capture(System.out, invocation -> invocation.out));
        System.setErr(capture(System.err, invocation -> invocation.err));
        Exit.setExitProcedure((status, message) -> {
            // Some tools catch every Throwable and exit again. Only the first exit counts.
            if (CURRENT.get().status == null) {
                CURRENT.get().status = status;
            }
            throw new Exited();
        });
    }

    private static PrintStream capture(PrintStream original, Function<Invocation, OutputStream> buffer) {
        return new PrintStream(new OutputStream() {
            @Override
            public void write(int value) throws IOException {
                write(new byte[] {(byte) value}, 0, 1);
            }

            @Override
            public void write(byte[] bytes, int offset, int length) throws IOException {
                (CURRENT.get() == null ? original : buffer.apply(CURRENT.get())).write(bytes, offset, length);
            }
        }, true);
    }

    /** Runs a class of the package org.apache.kafka.tools. */
    static Result run(String tool, List<String> arguments) throws ReflectiveOperationException {
        var main = Class.forName("org.apache.kafka.tools." + tool).getMethod("main", String[].class);
        var invocation = new Invocation();
        CURRENT.set(invocation);
        int status = 0;
        try {
            main.invoke(null, (Object) arguments.toArray(String[]::new));
        } catch (InvocationTargetException error) {
            if (invocation.status == null) {
                error.getCause().printStackTrace();
                status = 1;
            }
        } finally {
            CURRENT.remove();
        }
        return new Result(invocation.status == null ? status : invocation.status,
                invocation.out.toString(), invocation.err.toString());
    }
}
