// Read-process-write transactions with the Java client. Each reads one record of 100 bytes, writes
// one, and commits its offset. Each producer has its own input and output partition.

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

final class TransactionLoad {
    static final int PRODUCERS = 16;
    /** A worker that reaches the end of its input starts over. */
    static final int INPUT_RECORDS = 2_000;
    static final String INPUT = "input";
    static final String OUTPUT = "output";

    private final int partition;
    private final KafkaProducer<String, String> producer;
    private final KafkaConsumer<String, String> consumer;
    private long commits;

    private TransactionLoad(String bootstrap, int partition) {
        this.partition = partition;
        producer = new KafkaProducer<>(Map.of("bootstrap.servers", bootstrap, "transactional.id", "worker-" + partition),
                new StringSerializer(), new StringSerializer());
        consumer = new KafkaConsumer<>(Map.of("bootstrap.servers", bootstrap, "group.id", "workers",
                "isolation.level", "read_committed", "enable.auto.commit", false, "max.poll.records", 1),
                new StringDeserializer(), new StringDeserializer());
        producer.initTransactions();
        consumer.assign(List.of(new TopicPartition(INPUT, partition)));
        consumer.seek(new TopicPartition(INPUT, partition), 0);
    }

    /** Returns the duration of each transaction in milliseconds. */
    private List<Double> work(int seconds) {
        var input = new TopicPartition(INPUT, partition);
        List<Double> latencies = new ArrayList<>();
        for (long start = System.nanoTime(); CoordinatorLoad.secondsSince(start) < seconds || latencies.isEmpty(); ) {
            for (var record : consumer.poll(Duration.ofMillis(100))) {
                long began = System.nanoTime();
                producer.beginTransaction();
                producer.send(new ProducerRecord<>(OUTPUT, partition, null, record.value().toUpperCase(Locale.ROOT)));
                producer.sendOffsetsToTransaction(
                        Map.of(input, new OffsetAndMetadata(record.offset() + 1)), consumer.groupMetadata());
                producer.commitTransaction();
                latencies.add(CoordinatorLoad.secondsSince(began) * 1000);
                commits++;
                if (record.offset() == INPUT_RECORDS - 1) {
                    consumer.seek(input, 0);
                }
            }
            if (latencies.isEmpty() && CoordinatorLoad.secondsSince(start) > CoordinatorLoad.TIMEOUT.toSeconds()) {
                throw new IllegalStateException("no records arrive from " + input);
            }
        }
        return latencies;
    }

    /** Checks that the output has one committed record per commit, and closes the clients. */
    private void verifyAndClose() throws Exception {
        producer.close();
        var output = new TopicPartition(OUTPUT, partition);
        consumer.assign(List.of(output));
        consumer.seek(output, 0);
        CoordinatorLoad.until(() -> {
            while (commits > 0 && !consumer.poll(Duration.ofSeconds(1)).isEmpty()) {
                commits--;
            }
            return commits == 0;
        }, "the committed records of " + output);
        consumer.close();
    }

    private static <T> List<T> concurrently(List<Callable<T>> tasks) throws Exception {
        var pool = Executors.newFixedThreadPool(tasks.size());
        List<T> results = new ArrayList<>();
        for (var result : pool.invokeAll(tasks)) {
            results.add(result.get());
        }
        pool.shutdown();
        return results;
    }

    private static List<Double> workAll(List<TransactionLoad> workers, int seconds) throws Exception {
        return concurrently(workers.stream().<Callable<List<Double>>>map(worker -> () -> worker.work(seconds)).toList())
                .stream().flatMap(List::stream).sorted().toList();
    }

    static void run(CoordinatorLoad.Cluster cluster, int seconds) throws Exception {
        CoordinatorLoad.progress("writing the input");
        short replicas = (short) cluster.pids().size();
        cluster.admin().createTopics(List.of(
                new NewTopic(INPUT, PRODUCERS, replicas), new NewTopic(OUTPUT, PRODUCERS, replicas))).all().get();
        try (var filler = new KafkaProducer<>(Map.of("bootstrap.servers", cluster.bootstrap(),
                "max.in.flight.requests.per.connection", 1), new StringSerializer(), new StringSerializer())) {
            for (int index = 0; index < PRODUCERS * INPUT_RECORDS; index++) {
                filler.send(new ProducerRecord<>(INPUT, index % PRODUCERS, null, "x".repeat(100)));
            }
        }
        List<Callable<TransactionLoad>> constructors = new ArrayList<>();
        for (int index = 0; index < PRODUCERS; index++) {
            int partition = index;
            constructors.add(() -> new TransactionLoad(cluster.bootstrap(), partition));
        }
        var workers = concurrently(constructors);
        // A warm-up for the JIT compilers of the client and of Kafka.
        CoordinatorLoad.progress("warming up");
        workAll(workers, 2 * seconds);
        for (int producers : List.of(1, PRODUCERS)) {
            double cpuMs = cluster.totalCpuMs();
            long start = System.nanoTime();
            var latencies = workAll(workers.subList(0, producers), seconds);
            String name = producers == 1 ? "1 producer: " : producers + " producers: ";
            CoordinatorLoad.report(name + "commits/s", latencies.size() / CoordinatorLoad.secondsSince(start));
            CoordinatorLoad.report(name + "p50 ms", latencies.get(latencies.size() / 2));
            CoordinatorLoad.report(name + "p99 ms", latencies.get(latencies.size() * 99 / 100));
            CoordinatorLoad.report(name + "broker CPU ms per commit", (cluster.totalCpuMs() - cpuMs) / latencies.size());
        }
        CoordinatorLoad.progress("verifying the output");
        concurrently(workers.stream().<Callable<Void>>map(worker -> () -> {
            worker.verifyAndClose();
            return null;
        }).toList());
    }
}
