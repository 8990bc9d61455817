// Runs Kafka's performance tools one after another in one JVM, so that the client stays warm. A new JVM for each
// measurement would spend it compiling, and take that CPU from the brokers.
//
// Each line of input is "produce", "consume" or "share" followed by the tool's arguments, separated by tabs. The next
// line stops the tool. The host prints "tool exited" when the tool returns, and "tool stopped" when it is ready again.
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
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.common.utils.internals.Exit;

public final class ToolHost {
    // Two heartbeat intervals, after which every member of a new share group has its final assignment.
    private static final Duration JOIN_TIME = Duration.ofSeconds(11);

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
            } else if (tool.equals("share")) {
                share(arguments, stop);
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

    // The tool's own reports mix the totals of its threads, so the host prints "progress RECORDS" for all of them.
    private static void share(String[] arguments, CompletableFuture<Runnable> stop) {
        var records = new AtomicLong();
        var stopped = new AtomicBoolean();
        List<KafkaShareConsumer<byte[], byte[]>> consumers = new ArrayList<>();
        var reports = Executors.newSingleThreadScheduledExecutor();
        reports.scheduleAtFixedRate(() -> System.out.println("progress " + records), 0, 100, TimeUnit.MILLISECONDS);
        stop.complete(() -> stopped.set(true));
        try {
            ShareConsumerPerformance.run(arguments, settings -> {
                consumers.add(new KafkaShareConsumer<>(settings) {
                    private boolean joined;

                    @Override
                    public ConsumerRecords<byte[], byte[]> poll(Duration timeout) {
                        if (stopped.get()) {
                            throw new WakeupException();
                        }
                        var polled = super.poll(timeout);
                        if (!joined) {
                            // Otherwise the first members could finish the backlog alone.
                            Utils.sleep(JOIN_TIME.toMillis());
                            joined = true;
                        }
                        records.addAndGet(polled.count());
                        return polled;
                    }
                });
                return consumers.get(consumers.size() - 1);
            });
        } finally {
            reports.shutdownNow();
            // The tool leaves them open after an exception.
            consumers.forEach(KafkaShareConsumer::close);
        }
    }
}
