// The Java client on a tiered topic whose records are only in the object store.

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.IsolationLevel;
import org.apache.kafka.common.TopicPartition;

final class TieredDriver extends Checks {
    private static final TopicPartition PARTITION = new TopicPartition("java", 0);
    private static final int TRANSACTIONS = 6;
    private static final int RECORDS = 200;
    /** Each transaction also has a marker. */
    private static final long END = TRANSACTIONS * (RECORDS + 1);
    private static final long FIRST_TIMESTAMP = System.currentTimeMillis() - 3_600_000;
    private static final List<String> ALL = new ArrayList<>();
    private static final List<String> COMMITTED = new ArrayList<>();

    public static void main(String[] arguments) throws Exception {
        configureGroup("java",
                Map.of("share.auto.offset.reset", "earliest", "share.isolation.level", "read_committed"));
        write();
        becomes(() -> offset(OffsetSpec.earliestLocal()), END, "the local start");
        run("java", Map.of("isolation levels", TieredDriver::isolationLevels, "ListOffsets", TieredDriver::listOffsets,
                "a lookup by time", TieredDriver::byTime, "a share group", TieredDriver::shareGroup), arguments);
    }

    /** Aborts every other transaction. Each value is its record's offset. */
    private static void write() throws Exception {
        create(PARTITION.topic(), 1, Map.of("remote.storage.enable", "true", "local.retention.ms", "1"));
        try (var producer = transactionalProducer("java")) {
            for (int transaction = 0; transaction < TRANSACTIONS; transaction++) {
                producer.beginTransaction();
                for (int index = 0; index < RECORDS; index++) {
                    int offset = transaction * (RECORDS + 1) + index;
                    ALL.add(Integer.toString(offset));
                    producer.send(new ProducerRecord<>(PARTITION.topic(), 0, FIRST_TIMESTAMP + offset, "k".repeat(1000),
                            Integer.toString(offset)));
                }
                producer.flush();
                if (transaction % 2 == 0) {
                    producer.abortTransaction();
                } else {
                    producer.commitTransaction();
                    COMMITTED.addAll(ALL.subList(ALL.size() - RECORDS, ALL.size()));
                }
            }
        }
    }

    private static long offset(OffsetSpec spec) throws Exception {
        return ADMIN.listOffsets(Map.of(PARTITION, spec)).partitionResult(PARTITION).get().offset();
    }

    private static void isolationLevels() throws Exception {
        expect(committedValues(PARTITION), COMMITTED, "the committed values");
        expect(values(PARTITION, IsolationLevel.READ_UNCOMMITTED), ALL, "all values");
    }

    private static void listOffsets() throws Exception {
        expect(offset(OffsetSpec.earliest()), 0L, "the log start");
        expect(offset(OffsetSpec.latestTiered()), END - 1, "the last offset in the store");
    }

    /** The time is inside the first transaction, which is aborted. */
    private static void byTime() throws Exception {
        try (var consumer = consumer(unique("java"), Map.of("isolation.level", "read_committed"))) {
            long found = consumer.offsetsForTimes(Map.of(PARTITION, FIRST_TIMESTAMP + 50)).get(PARTITION).offset();
            expect(found, 50L, "the offset for a time");
            consumer.assign(Set.of(PARTITION));
            consumer.seek(PARTITION, found);
            expect(read(consumer, 1).get(0).value(), COMMITTED.get(0), "the next committed value");
        }
    }

    private static void shareGroup() throws Exception {
        try (var consumer = Queue.shareConsumer("java", PARTITION.topic(), Map.of())) {
            var deliveries = Queue.work(consumer, COMMITTED.size(), record -> AcknowledgeType.ACCEPT);
            expect(deliveries, COMMITTED.stream().map(value -> value + "/1").sorted().toList(), "the deliveries");
        }
    }
}
