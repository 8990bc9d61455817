// The load of scripts/compare-link. Prints one metric per line, as its name, a tab and its value.
//
//   java LinkLoad PARTS MEGABYTES SECONDS PARTITIONS KAFKA KAFKA_PID [OTTLA OTTLA_PID [WORKER_URL WORKER_PID]]
//
// Without OTTLA, it only writes the source's topics. With a worker it measures MirrorMaker, otherwise a link.

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executors;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.ByteBufferDeserializer;

final class LinkLoad {
    private static final int RECORD_BYTES = 1000;
    private static final int RECORDS_PER_MB = 1_000_000 / RECORD_BYTES;
    private static final int PARTITIONS = 6;
    private static final int LIVE_RECORDS_PER_SECOND = 10 * RECORDS_PER_MB;
    private static final List<String> CODECS = List.of("none", "lz4");
    private static final List<byte[]> VALUES = values();

    private record Node(String bootstrap, Admin admin, long pid) {
        Node(String bootstrap, String pid) {
            this(bootstrap, Admin.create(Map.of("bootstrap.servers", bootstrap, "enable.metrics.push", false)),
                    Long.parseLong(pid));
        }

        long records(String topic, int partitions) throws Exception {
            var request = partitions(topic, partitions).stream()
                    .collect(Collectors.toMap(partition -> partition, partition -> OffsetSpec.latest()));
            return admin.listOffsets(request).all().get().values().stream().mapToLong(info -> info.offset()).sum();
        }

        void await(String topic, int partitions, long records) throws Exception {
            CoordinatorLoad.until(() -> admin.listTopics().names().get().contains(topic)
                    && records(topic, partitions) >= records, records + " records in " + topic + " at " + bootstrap);
        }
    }

    /** The records at the destination, and the CPU seconds that each process has used. */
    private record Sample(long nanos, long records, double source, double destination, double worker) {}

    private final int backlog;
    private final int seconds;
    private final int idlePartitions;
    private final Node source;
    private final Node destination;
    /** 0 for a link. */
    private final long workerPid;
    private final LinkCopier copier;

    private LinkLoad(String[] arguments) {
        backlog = Integer.parseInt(arguments[1]) * RECORDS_PER_MB;
        seconds = Integer.parseInt(arguments[2]);
        idlePartitions = Integer.parseInt(arguments[3]);
        source = new Node(arguments[4], arguments[5]);
        destination = arguments.length > 6 ? new Node(arguments[6], arguments[7]) : null;
        workerPid = arguments.length > 8 ? Long.parseLong(arguments[9]) : 0;
        copier = destination == null ? null
                : workerPid == 0 ? new LinkCopier.Link(arguments[4], arguments[6])
                : new LinkCopier.MirrorMaker(arguments[4], arguments[6], arguments[8]);
    }

    /** JSON-like text with random fields. The values do not repeat within a batch. */
    private static List<byte[]> values() {
        var random = new Random(1);
        return IntStream.range(0, 4096).mapToObj(index -> {
            var text = new StringBuilder();
            while (text.length() < RECORD_BYTES) {
                text.append("{\"order\":").append(random.nextInt(1 << 30)).append(",\"customer\":\"")
                        .append(Long.toHexString(random.nextLong())).append("\",\"currency\":\"EUR\",\"amount\":")
                        .append(random.nextInt(10_000)).append(",\"status\":\"shipped\"}");
            }
            return text.substring(0, RECORD_BYTES).getBytes(StandardCharsets.UTF_8);
        }).toList();
    }

    private static List<TopicPartition> partitions(String topic, int count) {
        return IntStream.range(0, count).mapToObj(index -> new TopicPartition(topic, index)).toList();
    }

    private static double cpuSeconds(long pid) {
        return ProcessHandle.of(pid).orElseThrow().info().totalCpuDuration().orElseThrow().toMillis() / 1e3;
    }

    private Sample sample(long records) {
        return new Sample(System.nanoTime(), records, cpuSeconds(source.pid), cpuSeconds(destination.pid),
                workerPid == 0 ? 0 : cpuSeconds(workerPid));
    }

    /** Reports the CPU seconds between two samples, multiplied by `scale`. */
    private void reportCpu(String measure, Sample from, Sample to, double scale) {
        double node = (to.destination - from.destination) * scale;
        double worker = (to.worker - from.worker) * scale;
        CoordinatorLoad.report(measure + ": Ottla and MirrorMaker together", node + worker);
        CoordinatorLoad.report(measure + ": Ottla", node);
        if (workerPid != 0) {
            CoordinatorLoad.report(measure + ": MirrorMaker", worker);
        }
        CoordinatorLoad.report(measure + ": Kafka", (to.source - from.source) * scale);
    }

    /** Has the Java client's default batch size and linger time. */
    private KafkaProducer<byte[], byte[]> producer(String codec) {
        return new KafkaProducer<>(Map.of("bootstrap.servers", source.bootstrap, "compression.type", codec),
                new ByteArraySerializer(), new ByteArraySerializer());
    }

    private void write(String topic, int partitions, String codec, int records) throws Exception {
        CoordinatorLoad.progress("writing " + topic);
        source.admin.createTopics(List.of(new NewTopic(topic, partitions, (short) 1))).all().get();
        source.await(topic, partitions, 0);
        try (var producer = producer(codec)) {
            for (int index = 0; index < records; index++) {
                producer.send(new ProducerRecord<>(topic, index % partitions, null, VALUES.get(index % VALUES.size())));
            }
        }
        source.await(topic, partitions, records);
    }

    private void writeTopics(List<String> parts) throws Exception {
        if (parts.contains("catch-up")) {
            for (String codec : CODECS) {
                write("warm-up-" + codec, PARTITIONS, codec, backlog / 4);
                write("backlog-" + codec, PARTITIONS, codec, backlog);
            }
        }
    }

    private void finish(String topic) throws Exception {
        copier.stop(topic);
        destination.admin.deleteTopics(List.of(topic)).all().get();
    }

    /** Measures from the first tenth of the backlog on, which excludes the start of the connector or link. */
    private void catchUp(String codec) throws Exception {
        String topic = "backlog-" + codec;
        CoordinatorLoad.progress("copying " + topic);
        copier.start(topic, codec, false);
        destination.await(topic, PARTITIONS, 0);
        Sample from = null;
        Sample to = sample(0);
        while (to.records < backlog) {
            Thread.sleep(25);
            long records = destination.records(topic, PARTITIONS);
            if (records > to.records) {
                to = sample(records);
            } else if (CoordinatorLoad.secondsSince(to.nanos) > CoordinatorLoad.TIMEOUT.toSeconds()) {
                throw new IllegalStateException("the copy of " + topic + " stalled at " + records + " records");
            }
            if (from == null && to.records >= backlog / 10) {
                from = to;
            }
        }
        if (from == to || to.records != backlog) {
            throw new IllegalStateException(from == to ? "the copy was too short to measure; raise MEGABYTES"
                    : "the mirror of " + topic + " has " + to.records + " records instead of " + backlog);
        }
        double megabytes = (double) (to.records - from.records) / RECORDS_PER_MB;
        String name = codec.equals("none") ? "Uncompressed backlog" : "Backlog with " + codec;
        CoordinatorLoad.report(name + ", MB/s", megabytes / ((to.nanos - from.nanos) / 1e9));
        reportCpu(name + ", CPU s/GB", from, to, 1000 / megabytes);
        finish(topic);
    }

    /** The time at which a consumer first received each record, by the index at the start of its value. */
    private static long[] receive(Node node, String topic, int count, CountDownLatch ready) {
        long[] nanos = new long[count];
        try (var consumer = new KafkaConsumer<>(Map.of("bootstrap.servers", node.bootstrap, "max.poll.records", 10_000),
                new ByteBufferDeserializer(), new ByteBufferDeserializer())) {
            consumer.assign(partitions(topic, PARTITIONS));
            consumer.assignment().forEach(consumer::position);
            ready.countDown();
            for (int received = 0; received < count; ) {
                var records = consumer.poll(CoordinatorLoad.TIMEOUT);
                long now = System.nanoTime();
                if (records.isEmpty()) {
                    throw new IllegalStateException(node.bootstrap + " returned " + received + " of " + count + " records");
                }
                for (var record : records) {
                    int index = record.value().getInt();
                    if (nanos[index] == 0) {
                        nanos[index] = now;
                        received++;
                    }
                }
            }
        }
        return nanos;
    }

    private static void reportDelays(String measure, long[] from, long[] to, int skipped) {
        long[] delays = IntStream.range(skipped, from.length).mapToLong(index -> to[index] - from[index]).sorted().toArray();
        for (int percentile : new int[] {50, 99}) {
            CoordinatorLoad.report(measure + ", p" + percentile + " ms", delays[delays.length / 100 * percentile] / 1e6);
        }
    }

    /** Logs each second's longest lag, which shows whether the p99 comes from one stall or from many. */
    private static void logLongestLags(long[] from, long[] to, int skipped) {
        var longest = new StringBuilder("longest lag in each second, ms:");
        for (int first = skipped; first < from.length; first += LIVE_RECORDS_PER_SECOND) {
            var second = IntStream.range(first, first + LIVE_RECORDS_PER_SECOND);
            longest.append(' ').append(second.mapToLong(index -> to[index] - from[index]).max().orElseThrow() / 1_000_000);
        }
        CoordinatorLoad.progress(longest.toString());
    }

    /** The first third of the records warms up the clients. */
    private void lag() throws Exception {
        String topic = "live-" + destination.pid;
        int measured = seconds * LIVE_RECORDS_PER_SECOND;
        int warmUp = measured / 2;
        long[] due = new long[warmUp + measured];
        write(topic, PARTITIONS, "none", PARTITIONS);
        copier.start(topic, "none", true);
        destination.await(topic, PARTITIONS, PARTITIONS);
        var pool = Executors.newCachedThreadPool();
        var ready = new CountDownLatch(2);
        var atSource = pool.submit(() -> receive(source, topic, due.length, ready));
        var atMirror = pool.submit(() -> receive(destination, topic, due.length, ready));
        CoordinatorLoad.until(() -> ready.getCount() == 0, "the consumers of " + topic);
        try (var producer = producer("none")) {
            producer.partitionsFor(topic);
            long start = System.nanoTime();
            for (int index = 0; index < due.length; index++) {
                due[index] = start + index * 1_000_000_000L / LIVE_RECORDS_PER_SECOND;
                if (due[index] > System.nanoTime()) {
                    LockSupport.parkNanos(1_000_000);
                }
                byte[] value = VALUES.get(index % VALUES.size()).clone();
                ByteBuffer.wrap(value).putInt(index);
                producer.send(new ProducerRecord<>(topic, index % PARTITIONS, null, value));
            }
        }
        // On an overloaded machine the producer falls behind, and the lag is that of a lower rate.
        long elapsedNanos = atSource.get()[due.length - 1] - due[warmUp];
        CoordinatorLoad.report("Lag at 10 MB/s, MB/s reached", measured * 1e9 / RECORDS_PER_MB / elapsedNanos);
        reportDelays("Lag at 10 MB/s, from readable in Kafka to readable in Ottla", atSource.get(), atMirror.get(), warmUp);
        reportDelays("Lag at 10 MB/s, from the producer to readable in Ottla", due, atMirror.get(), warmUp);
        logLongestLags(atSource.get(), atMirror.get(), warmUp);
        finish(topic);
    }

    private void idle() throws Exception {
        String topic = "idle";
        if (!source.admin.listTopics().names().get().contains(topic)) {
            write(topic, idlePartitions, "none", idlePartitions);
        }
        CoordinatorLoad.progress("copying " + topic);
        copier.start(topic, "none", true);
        destination.await(topic, idlePartitions, idlePartitions);
        Thread.sleep(seconds * 500L);
        Sample from = sample(0);
        Thread.sleep(seconds * 1000L);
        Sample to = sample(0);
        String name = String.format(Locale.ROOT, "%,d idle partitions", idlePartitions);
        String owner = "pid=" + (workerPid == 0 ? destination.pid : workerPid) + ",";
        CoordinatorLoad.report(name + ", connections to Kafka", LinkCopier.run("ss", "-Htnp", "state", "established",
                "dport", "=", ":" + source.bootstrap.split(":")[1]).lines().filter(line -> line.contains(owner)).count());
        reportCpu(name + ", CPU ms/s", from, to, 1e12 / (to.nanos - from.nanos));
    }

    private void measure(List<String> parts) throws Exception {
        if (parts.contains("catch-up")) {
            for (String codec : CODECS) {
                String topic = "warm-up-" + codec;
                CoordinatorLoad.progress("copying " + topic);
                copier.start(topic, codec, false);
                destination.await(topic, PARTITIONS, backlog / 4);
                finish(topic);
            }
            for (String codec : CODECS) {
                catchUp(codec);
            }
        }
        if (parts.contains("lag")) {
            lag();
        }
        if (parts.contains("idle")) {
            idle();
        }
    }

    public static void main(String[] arguments) {
        try {
            var load = new LinkLoad(arguments);
            var parts = List.of(arguments[0].split(","));
            if (load.destination == null) {
                load.writeTopics(parts);
            } else {
                load.measure(parts);
            }
            System.exit(0);
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }
}
