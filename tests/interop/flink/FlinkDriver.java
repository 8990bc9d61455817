// A stateful Flink job with exactly-once sinks, during which brokers are killed with SIGKILL and the job
// restarts. NODE_COMMANDS has one line for each node of a stopped cluster, in the order of the node ids
// from 1. Their logs go to the temporary directory.

import java.io.File;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.CheckpointListener;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.kafka.clients.admin.ListTopicsOptions;
import org.apache.kafka.clients.admin.ListTransactionsOptions;
import org.apache.kafka.clients.admin.TransactionListing;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.IsolationLevel;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.TopicPartitionInfo;

final class FlinkDriver extends Checks {
    static final List<String> NODE_COMMANDS = System.getenv("NODE_COMMANDS").lines().toList();
    static final Map<Integer, Process> NODES = new HashMap<>();
    static final int PARTITIONS = 3;
    static final int KEYS = 12;
    static final int KILLED_STATUS = 128 + 9;
    static volatile long completedCheckpoint;

    final String group = unique("flink");
    final String input = create(PARTITIONS);
    /** The job has one sink for each strategy, because they find open transactions in different ways. */
    final List<Output> outputs =
            List.of(new Output(TransactionNamingStrategy.INCREMENTING), new Output(TransactionNamingStrategy.POOLING));
    final KafkaProducer<String, String> producer = producer(Map.of());
    final CompletableFuture<Void> sendFailure = new CompletableFuture<>();
    /** Every key has the inputs "KEY 1", "KEY 2" and so on, up to this number. */
    long sent;
    JobClient job;

    FlinkDriver() throws Exception {}

    static String key(String record) {
        return record.split(" ")[0];
    }

    /** Appends the number of inputs with this key so far, from Flink's state. */
    static final class Count extends RichMapFunction<String, String> {
        private static final long serialVersionUID = 1;

        @Override
        public String map(String record) throws Exception {
            var count = getRuntimeContext().getState(new ValueStateDescriptor<>("count", Types.LONG));
            count.update(count.value() == null ? 1 : count.value() + 1);
            return record + " " + count.value();
        }
    }

    /** Runs in the source's task, which a breakpoint does not pause. */
    static final class CheckpointObserver implements MapFunction<String, String>, CheckpointListener {
        private static final long serialVersionUID = 1;

        @Override
        public String map(String record) {
            return record;
        }

        @Override
        public void notifyCheckpointComplete(long checkpoint) {
            completedCheckpoint = checkpoint;
        }
    }

    /** A sink and its topic, whose name is also the prefix of its transactional ids. */
    static final class Output {
        final TransactionNamingStrategy strategy;
        final String topic;
        final KafkaConsumer<String, String> consumer =
                consumer(unique("flink"), Map.of("isolation.level", "read_committed"));
        final Map<String, Long> committed = new HashMap<>();

        Output(TransactionNamingStrategy strategy) throws Exception {
            this.strategy = strategy;
            topic = create(unique(strategy.name()), PARTITIONS, Map.of("min.insync.replicas", "2"));
            consumer.assign(partitions(topic));
            consumer.seekToBeginning(consumer.assignment());
        }

        KafkaSink<String> sink() {
            var serializer = KafkaRecordSerializationSchema.<String>builder().setTopic(topic)
                    .setKeySerializationSchema((String record) -> key(record).getBytes())
                    .setValueSerializationSchema(new SimpleStringSchema()).build();
            return KafkaSink.<String>builder().setBootstrapServers(BOOTSTRAP).setRecordSerializer(serializer)
                    .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                    .setTransactionalIdPrefix(topic).setTransactionNamingStrategy(strategy)
                    // Longer than the test, so that only Flink ends a transaction.
                    .setProperty("transaction.timeout.ms", "900000").build();
        }

        /** Each key's committed results must be "KEY 1 1", "KEY 2 2" and so on. */
        void read() {
            for (var record : consumer.poll(Duration.ofMillis(10))) {
                long next = committed.merge(record.key(), 1L, Long::sum);
                expect(record.value(), record.key() + " " + next + " " + next, "next result in " + topic);
            }
        }

        /** The number of results that every key has. */
        long progress() {
            return committed.size() < KEYS ? 0 : Collections.min(committed.values());
        }

        List<String> openTransactions(String idPrefix) throws Exception {
            return ADMIN.listTransactions(new ListTransactionsOptions().filterStates(List.of(TransactionState.ONGOING)))
                    .all().get().stream().map(TransactionListing::transactionalId)
                    .filter(id -> id.startsWith(topic + "-" + idPrefix)).toList();
        }

        /** Fails unless the paused subtask has an open transaction. */
        String openTransaction(Breakpoint.Position position) throws Exception {
            return openTransactions(position.subtask() + "-").stream().findFirst()
                    .orElseThrow(() -> new AssertionError("no open transaction in " + topic + " at " + position));
        }

        /** Includes aborted records. */
        List<String> written() throws Exception {
            List<String> records = new ArrayList<>();
            for (var partition : partitions(topic)) {
                records.addAll(values(partition, IsolationLevel.READ_UNCOMMITTED));
            }
            return records;
        }
    }

    static List<TopicPartition> partitions(String topic) {
        return numbers(PARTITIONS).stream().map(index -> new TopicPartition(topic, Integer.parseInt(index))).toList();
    }

    static List<TopicPartitionInfo> describe(String topic) throws Exception {
        return ADMIN.describeTopics(List.of(topic)).allTopicNames().get().get(topic).partitions();
    }

    static int coordinator(String transactionalId) throws Exception {
        return ADMIN.describeTransactions(List.of(transactionalId)).description(transactionalId).get().coordinatorId();
    }

    static void startNode(int node) throws Exception {
        var log = new File(System.getProperty("java.io.tmpdir"), "node-" + node + ".log");
        NODES.put(node, new ProcessBuilder(NODE_COMMANDS.get(node - 1).split(" "))
                .redirectErrorStream(true).redirectOutput(ProcessBuilder.Redirect.appendTo(log)).start());
    }

    static void killNode(int node) throws Exception {
        expect(NODES.remove(node).destroyForcibly().waitFor(), KILLED_STATUS, "exit status of node " + node);
    }

    void startJob() throws Exception {
        var configuration = LocalFlink.configuration();
        configuration.setString("restart-strategy.type", "fixed-delay");
        // The two forced restarts. The loss of a broker must not cause another.
        configuration.setString("restart-strategy.fixed-delay.attempts", "2");
        var flink = StreamExecutionEnvironment.createLocalEnvironment(2, configuration).enableCheckpointing(500);
        var source = KafkaSource.<String>builder().setBootstrapServers(BOOTSTRAP).setTopics(input).setGroupId(group)
                .setStartingOffsets(OffsetsInitializer.earliest()).setValueOnlyDeserializer(new SimpleStringSchema());
        var results = flink.fromSource(source.build(), WatermarkStrategy.noWatermarks(), "input")
                .map(new CheckpointObserver()).keyBy(FlinkDriver::key, Types.STRING).map(new Count())
                .transform("breakpoint", Types.STRING, new Breakpoint());
        outputs.forEach(output -> results.sinkTo(output.sink()));
        job = flink.executeAsync();
    }

    void readResults() {
        sendFailure.getNow(null);
        LocalFlink.expectRunning(job);
        outputs.forEach(Output::read);
    }

    /** Sends input and checks the results until a condition holds. */
    void runUntil(Callable<Boolean> condition, String what) throws Exception {
        until(() -> {
            sent++;
            for (int key = 0; key < KEYS; key++) {
                producer.send(new ProducerRecord<>(input, key % PARTITIONS, null, key + " " + sent), (metadata, error) -> {
                    if (error != null) {
                        sendFailure.completeExceptionally(error);
                    }
                });
            }
            readResults();
            return condition.call();
        }, what);
    }

    /** Runs until input that has not been sent yet has committed results. */
    void makeProgress(String when) throws Exception {
        long wanted = sent + 10;
        runUntil(() -> outputs.stream().allMatch(output -> output.progress() >= wanted), "new results " + when);
    }

    /** Waits until the paused subtask has an open transaction in each sink. */
    Breakpoint.Position reach(Breakpoint.Pause pause) throws Exception {
        runUntil(pause.position::isDone, "the breakpoint");
        var position = pause.position.get();
        if (pause.checkpointCompletes) {
            runUntil(() -> completedCheckpoint >= position.checkpoint(), "checkpoint " + position.checkpoint());
        }
        for (var output : outputs) {
            output.openTransaction(position);
        }
        return position;
    }

    /** The sink's own producer has to commit at a new coordinator, and the others have to find new leaders. */
    void killLeaderAndCoordinator() throws Exception {
        var pause = new Breakpoint.Pause(true);
        var output = outputs.get(0);
        int node = coordinator(output.openTransaction(reach(pause)));
        for (String topic : List.of(input, output.topic)) {
            expect(describe(topic).stream().anyMatch(partition -> partition.leader().id() == node), true,
                    "node " + node + " leads a partition of " + topic);
        }
        killNode(node);
        pause.end.complete(null);
        makeProgress("without node " + node);
        startNode(node);
        var topics = ADMIN.listTopics(new ListTopicsOptions().listInternal(true)).names().get();
        until(() -> ADMIN.describeTopics(topics).allTopicNames().get().values().stream()
                .flatMap(topic -> topic.partitions().stream())
                .allMatch(partition -> partition.isr().size() == partition.replicas().size()), "in-sync replicas");
        makeProgress("after node " + node + " has returned");
    }

    /** The restarted job has to abort the transactions of the failed checkpoint, and write their records again. */
    void failDuringCheckpoint() throws Exception {
        var pause = new Breakpoint.Pause(false);
        var position = reach(pause);
        pause.end.completeExceptionally(new Exception("forced failure during a checkpoint"));
        makeProgress("after a failed checkpoint");
        long restored = Breakpoint.restoredCheckpoint;
        expect(0 < restored && restored < position.checkpoint(), true, "restart from " + restored + " before " + position);
        expectCopies(position.lastRecord(), 2);
    }

    /** The restarted job has to commit the checkpoint's transactions with new producers, at a new coordinator. */
    void failBeforeCommitAndKillCoordinator() throws Exception {
        var pause = new Breakpoint.Pause(true);
        var position = reach(pause);
        int node = coordinator(outputs.get(1).openTransaction(position));
        killNode(node);
        // A restarted POOLING sink lists the transactions of every broker in the metadata, and fails if one is dead.
        until(() -> ADMIN.listTransactions(new ListTransactionsOptions().timeoutMs(2_000)).all().toCompletionStage()
                .handle((transactions, error) -> error == null).toCompletableFuture().get(), "metadata without node " + node);
        pause.end.completeExceptionally(new Exception("forced failure before a commit"));
        makeProgress("after a restart without node " + node);
        expect(Breakpoint.restoredCheckpoint, position.checkpoint(), "restored checkpoint");
        expectCopies(position.lastRecord(), 1);
    }

    void expectCopies(String record, int copies) throws Exception {
        for (var output : outputs) {
            expect(Collections.frequency(output.written(), record), copies,
                    "committed and aborted copies of '" + record + "' in " + output.topic);
        }
    }

    void expectExactResults() throws Exception {
        for (var output : outputs) {
            becomes(() -> {
                readResults();
                return output.progress();
            }, sent, "results of each key in " + output.topic);
        }
        for (var partition : partitions(input)) {
            becomes(() -> stableOffset(group, partition), sent * KEYS / PARTITIONS, "committed offset of " + partition);
        }

        // Nothing may follow the last results.
        LocalFlink.cancel(job);
        for (var output : outputs) {
            becomes(() -> output.openTransactions(""), List.of(), "open transactions");
            for (var partition : partitions(output.topic)) {
                long end = endOffset(partition, IsolationLevel.READ_UNCOMMITTED);
                until(() -> {
                    output.read();
                    return output.consumer.position(partition) >= end;
                }, "the end of " + partition);
            }
            expect(List.copyOf(output.committed.values()), Collections.nCopies(KEYS, sent), "results in " + output.topic);
        }
        NODES.forEach((node, process) -> expect(process.isAlive(), true, "node " + node + " is running"));
    }

    static void countThroughFaults() throws Exception {
        try {
            for (int node = 1; node <= NODE_COMMANDS.size(); node++) {
                startNode(node);
            }
            becomes(() -> ADMIN.describeCluster().nodes().get().size(), NODE_COMMANDS.size(), "brokers");
            var driver = new FlinkDriver();
            driver.startJob();
            driver.makeProgress("at the start");
            driver.killLeaderAndCoordinator();
            driver.failDuringCheckpoint();
            driver.failBeforeCommitAndKillCoordinator();
            driver.expectExactResults();
        } finally {
            for (var node : NODES.values()) {
                node.destroyForcibly().waitFor();
            }
        }
    }

    public static void main(String[] arguments) throws Exception {
        run("flink", Map.of("counts exactly once through two killed brokers and two restarts",
                FlinkDriver::countThroughFaults), arguments);
    }
}
