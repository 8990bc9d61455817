// Runs Kafka's performance tools one after another in one JVM, so that the client stays warm. A new JVM for each
// measurement would spend it compiling, and take that CPU from the brokers.
//
// Each line of input is "produce" or "consume" followed by the tool's arguments, separated by tabs. The next line
// stops the tool. The host prints "tool exited" when the tool returns, and "tool stopped" when it is ready again.
//
// This class is in the tools' package because only there can it get hold of their clients to stop them.

package org.apache.kafka.tools;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.OutputStream;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Arrays;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.utils.internals.Exit;

public final class ToolHost {
    private ToolHost() {}

    public static void main(String[] unused) throws IOException, InterruptedException {
        Exit.setExitProcedure((status, message) -> {});
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        PrintStream errors = System.err;
        for (String line; (line = input.readLine()) != null; ) {
            var stop = new CompletableFuture<Runnable>();
            String[] words = line.split("\t");
            var tool = new Thread(() -> run(words[0], Arrays.copyOfRange(words, 1, words.length), stop));
            tool.start();
            if (input.readLine() == null) {
                break;
            }
            // The producer prints a stack trace for each record that is still in flight.
            System.setErr(new PrintStream(OutputStream.nullOutputStream()));
            stop.join().run();
            tool.join();
            System.setErr(errors);
            System.gc();
            System.out.println("tool stopped");
        }
        System.exit(0);
    }

    // Completes `stop` with the action that makes the tool return.
    private static void run(String tool, String[] arguments, CompletableFuture<Runnable> stop) {
        try {
            if (tool.equals("consume")) {
                ConsumerPerformance.run(arguments, settings -> {
                    var consumer = new KafkaConsumer<byte[], byte[]>(settings);
                    stop.complete(consumer::wakeup);
                    return consumer;
                });
            } else {
                new ProducerPerformance() {
                    @Override
                    KafkaProducer<byte[], byte[]> createKafkaProducer(Properties settings) {
                        var producer = super.createKafkaProducer(settings);
                        stop.complete(() -> producer.close(Duration.ZERO));
                        return producer;
                    }
                }.start(arguments);
            }
        } catch (IOException | RuntimeException error) {
            error.printStackTrace();
        } finally {
            stop.complete(() -> {});
            System.out.println("tool exited");
        }
    }
}
