// The topics and ACLs that Kafka has before the link is created.

import static org.apache.kafka.common.IsolationLevel.READ_COMMITTED;
import static org.apache.kafka.common.IsolationLevel.READ_UNCOMMITTED;

import java.util.List;
import java.util.Map;
import java.util.Random;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourceType;

final class SourceData extends Checks {
    /** In the order of their IDs in a batch's attributes. */
    static final List<String> CODECS = List.of("none", "gzip", "snappy", "lz4", "zstd");
    static final int ORDERS_PER_PARTITION = 100;
    /** The offsets of the records and markers that compaction works on. */
    static final int COMPACTED_OFFSETS = 177;
    static final int SCHEMA_ID = 42;
    static final String SCHEMA = """
            {"type":"record","name":"Order","fields":[{"name":"id","type":"long"}]}""";
    static final List<AclBinding> COPIED_ACLS = List.of(
            allow(ResourceType.TOPIC, "orders", AclOperation.READ),
            allow(ResourceType.TOPIC, "orders", AclOperation.WRITE),
            allow(ResourceType.GROUP, "billing", AclOperation.READ));
    static final List<AclBinding> OTHER_ACLS = List.of(
            allow(ResourceType.TOPIC, "scratch.taken", AclOperation.READ),
            allow(ResourceType.TRANSACTIONAL_ID, "legacy", AclOperation.WRITE),
            allow(ResourceType.CLUSTER, "kafka-cluster", AclOperation.ALTER));

    private final LinkedCluster kafka;
    /** Has an open transaction of five records in each partition of `transactions`. */
    KafkaProducer<byte[], byte[]> undecided;

    SourceData(LinkedCluster kafka) {
        this.kafka = kafka;
    }

    static AclBinding allow(ResourceType type, String name, AclOperation operation) {
        return new AclBinding(new ResourcePattern(type, name, PatternType.LITERAL),
                new AccessControlEntry("User:billing", "*", operation, AclPermissionType.ALLOW));
    }

    List<Check> writers() {
        return List.of(this::codecs, this::appendTime, this::large, this::transactions, this::trimmed, this::schemas,
                this::orders, () -> compacted("compacted", false), () -> compacted("expired", true));
    }

    /** One partition per codec, each with 200 records in 8 batches. */
    private void codecs() throws Exception {
        create("codecs", CODECS.size(), Map.of("retention.ms", "-1"));
        for (int partition = 0; partition < CODECS.size(); partition++) {
            try (var producer = kafka.producer(Map.of("compression.type", CODECS.get(partition)))) {
                for (int index = 0; index < 200; index++) {
                    String key = index % 5 == 0 ? null : "k".repeat(index % 3);
                    String value = index % 7 == 0 ? null : ("välue " + index).repeat(index % 11);
                    long timestamp = 1_600_000_000_000L + index * 7919 % 1000;
                    var record = new ProducerRecord<>("codecs", partition, timestamp, LinkedCluster.bytes(key),
                            LinkedCluster.bytes(value));
                    if (index % 2 == 0) {
                        record.headers().add("trace", new byte[] {0, (byte) index}).add("trace", new byte[0])
                                .add("null", null);
                    }
                    producer.send(record);
                    if (index % 25 == 24) {
                        producer.flush();
                    }
                }
            }
        }
    }

    private void appendTime() throws Exception {
        create("append-time", 1, Map.of("message.timestamp.type", "LogAppendTime"));
        for (String codec : List.of("none", "lz4")) {
            try (var producer = kafka.producer(Map.of("compression.type", codec))) {
                LinkedCluster.send(producer, new TopicPartition("append-time", 0), codec, 20);
            }
        }
    }

    /** The record exceeds the usual fetch size, and the topic's final max.message.bytes. */
    private void large() throws Exception {
        var partition = new TopicPartition(create("large", 1, Map.of("max.message.bytes", "4000000")), 0);
        byte[] value = new byte[3_000_000];
        new Random(1).nextBytes(value);
        try (var producer = kafka.producer(Map.of("max.request.size", 4_000_000))) {
            LinkedCluster.send(producer, partition, "before", 1);
            producer.send(new ProducerRecord<>("large", value));
            LinkedCluster.send(producer, partition, "after", 1);
        }
        kafka.configure("large", "max.message.bytes", null);
    }

    /** Per partition: 30 committed and 30 aborted records interleaved, 5 open ones, and 5 plain ones. */
    private void transactions() throws Exception {
        var partitions = kafka.partitions(create("transactions", 2, Map.of()));
        undecided = kafka.transactionalProducer("first");
        try (var second = kafka.transactionalProducer("second")) {
            for (int round = 0; round < 3; round++) {
                var commits = round % 2 == 0 ? undecided : second;
                var aborts = round % 2 == 0 ? second : undecided;
                commits.beginTransaction();
                aborts.beginTransaction();
                for (int half = 0; half < 2; half++) {
                    for (var partition : partitions) {
                        LinkedCluster.send(commits, partition, "committed", 5);
                        LinkedCluster.send(aborts, partition, "aborted", 5);
                    }
                }
                aborts.abortTransaction();
                commits.commitTransaction();
            }
        }
        awaitMarkers("transactions");
        undecided.beginTransaction();
        for (var partition : partitions) {
            LinkedCluster.send(undecided, partition, "open", 5);
            kafka.write(partition, "plain", 5);
        }
    }

    void awaitMarkers(String topic) throws Exception {
        until(() -> kafka.ends(topic, READ_COMMITTED).equals(kafka.ends(topic)), "the markers in " + topic);
    }

    /** Partition 0 starts in the middle of a batch, 1 is deleted up to its end, and 2 never had a record. */
    private void trimmed() throws Exception {
        var partitions = kafka.partitions(create("trimmed", 3, Map.of()));
        for (int batch = 0; batch < 3; batch++) {
            kafka.write(partitions.get(0), "batch" + batch + "-", 10);
        }
        kafka.write(partitions.get(1), "deleted", 10);
        kafka.deleteBefore(partitions.get(0), 15);
        kafka.deleteBefore(partitions.get(1), 10);
    }

    /** Neither the ID nor the version is one that a new registry would assign. */
    private void schemas() throws Exception {
        var partition = new TopicPartition(create("_schemas", 1, Map.of("cleanup.policy", "compact")), 0);
        try (var producer = kafka.producer(Map.of())) {
            producer.send(LinkedCluster.record(partition, "{\"keytype\":\"NOOP\",\"magic\":0}", null));
            producer.send(LinkedCluster.record(partition,
                    "{\"keytype\":\"SCHEMA\",\"subject\":\"orders-value\",\"version\":3,\"magic\":1}",
                    "{\"subject\":\"orders-value\",\"version\":3,\"id\":" + SCHEMA_ID + ",\"schema\":\""
                            + SCHEMA.replace("\"", "\\\"") + "\",\"deleted\":false}"));
        }
    }

    private void orders() throws Exception {
        create("scratch.taken", 1, Map.of());
        try (var producer = kafka.producer(Map.of())) {
            for (var partition : kafka.partitions(create("orders", 3, Map.of("retention.bytes", "1073741824")))) {
                LinkedCluster.send(producer, partition, "order", ORDERS_PER_PARTITION);
            }
        }
        ADMIN.createAcls(COPIED_ACLS).all().get();
        ADMIN.createAcls(OTHER_ACLS).all().get();
    }

    /**
     * Lets Kafka's cleaner reduce 174 records to the newest of each key. With `expires`, it also removes the
     * tombstones and the markers of empty transactions. An aborted transaction follows the cleaned segment.
     */
    private void compacted(String topic, boolean expires) throws Exception {
        String noCompaction = "86400000";
        var partition = new TopicPartition(create(topic, 1, Map.of("cleanup.policy", "compact",
                "min.cleanable.dirty.ratio", "0", "min.compaction.lag.ms", noCompaction,
                "delete.retention.ms", expires ? "0" : "86400000")), 0);
        try (var plain = kafka.producer(Map.of("compression.type", "lz4"));
                var transactional = kafka.transactionalProducer(topic)) {
            LinkedCluster.send(plain, partition, "first", 50);
            for (int count : new int[] {20, 40, 30}) {
                transactional.beginTransaction();
                LinkedCluster.send(transactional, partition, "transaction" + count + "-", count);
                if (count == 30) {
                    transactional.abortTransaction();
                } else {
                    transactional.commitTransaction();
                }
            }
            awaitMarkers(topic);
            LinkedCluster.send(plain, partition, "last", 30);
            for (int key : new int[] {3, 35, 36, 45}) {
                plain.send(LinkedCluster.record(partition, "key-" + key, null));
            }
            plain.flush();
            kafka.configure(topic, "segment.ms", "1");
            kafka.configure(topic, "min.compaction.lag.ms", null);
            // The cleaner skips the active segment, and expires a tombstone only on a later pass.
            becomes(() -> {
                plain.send(LinkedCluster.record(partition, "roll", "roll"));
                plain.flush();
                return kafka.values(topic, READ_UNCOMMITTED).stream().filter(value -> !"roll".equals(value)).count();
            }, expires ? 46L : 50L, "the records that compaction leaves in " + topic);
            kafka.configure(topic, "min.compaction.lag.ms", noCompaction);
            // The first copy must fit into it.
            kafka.configure(topic, "delete.retention.ms", noCompaction);
            kafka.configure(topic, "segment.ms", null);
            transactional.beginTransaction();
            LinkedCluster.send(transactional, partition, "aborted", 5);
            transactional.abortTransaction();
            awaitMarkers(topic);
        }
    }
}
