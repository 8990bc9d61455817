// Transactions of the Java producer, which uses transaction version 2 (KIP-890).

import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.IsolationLevel;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.ProducerFencedException;

final class TransactionChecks extends Checks {
    static void addTo(Map<String, Check> checks) {
        checks.put("aborts a transaction that times out", TransactionChecks::timeout);
        for (String protocol : List.of("classic", "consumer")) {
            checks.put("commits and aborts offsets in transactions (" + protocol + " group)", () -> offsets(protocol));
        }
        checks.put("commits and aborts transactions across partitions", TransactionChecks::commitAndAbort);
        checks.put("holds read_committed at an open transaction", TransactionChecks::lastStableOffset);
        checks.put("fences the previous producer of a transactional id", TransactionChecks::fencing);
        checks.put("rejects a transaction timeout above the maximum", TransactionChecks::excessiveTimeout);
    }

    /** Writes one record and returns its offset. */
    static long write(KafkaProducer<String, String> producer, TopicPartition partition, String value)
            throws Exception {
        return producer.send(new ProducerRecord<>(partition.topic(), partition.partition(), null, value))
                .get().offset();
    }

    static TransactionState state(String id) throws Exception {
        return ADMIN.describeTransactions(List.of(id)).description(id).get().state();
    }

    static void commitAndAbort() throws Exception {
        String topic = create(3);
        var partitions = List.of(0, 1, 2).stream().map(index -> new TopicPartition(topic, index)).toList();
        try (var producer = transactionalProducer(unique("java"))) {
            for (String value : numbers(6)) {
                producer.beginTransaction();
                for (var partition : partitions) {
                    write(producer, partition, value);
                }
                if (Integer.parseInt(value) % 2 == 0) {
                    producer.commitTransaction();
                } else {
                    producer.abortTransaction();
                }
            }
        }
        for (var partition : partitions) {
            expect(committedValues(partition), List.of("0", "2", "4"), "read_committed of " + partition);
            expect(values(partition, IsolationLevel.READ_UNCOMMITTED), numbers(6), "read_uncommitted");
        }
    }

    static void lastStableOffset() throws Exception {
        var partition = new TopicPartition(create(1), 0);
        try (var plain = producer(Map.of()); var producer = transactionalProducer(unique("java"));
                var consumer = consumer(unique("java"), Map.of("isolation.level", "read_committed"))) {
            write(plain, partition, "before");
            producer.beginTransaction();
            write(producer, partition, "open");
            write(plain, partition, "after");
            expect(endOffset(partition, IsolationLevel.READ_UNCOMMITTED), 3L, "high watermark");
            expect(endOffset(partition, IsolationLevel.READ_COMMITTED), 1L, "last stable offset");
            consumer.assign(List.of(partition));
            expect(read(consumer, 1).size(), 1, "records below the last stable offset");
            producer.commitTransaction();
            expect(read(consumer, 2).stream().map(record -> record.value()).toList(), List.of("open", "after"),
                    "records after the commit");
        }
    }

    static void offsets(String protocol) throws Exception {
        var input = new TopicPartition(create(1), 0);
        var output = new TopicPartition(create(1), 0);
        String group = unique("java");
        try (var plain = producer(Map.of()); var producer = transactionalProducer(unique("java"))) {
            write(plain, input, "first");
            write(plain, input, "second");
            var consumer = consumer(group, Map.of("group.protocol", protocol));
            consumer.subscribe(List.of(input.topic()));
            var records = read(consumer, 2);
            var member = consumer.groupMetadata();
            for (var record : records) {
                producer.beginTransaction();
                write(producer, output, record.value());
                producer.sendOffsetsToTransaction(Map.of(input, new OffsetAndMetadata(record.offset() + 1)), member);
                if (record.offset() == 0) {
                    producer.commitTransaction();
                } else {
                    producer.abortTransaction();
                }
                expect(stableOffset(group, input), 1L, "offset after " + record.value());
            }
            consumer.close();

            // A member that has left the group cannot commit its offsets.
            producer.beginTransaction();
            write(producer, output, "zombie");
            fails(CommitFailedException.class,
                    () -> producer.sendOffsetsToTransaction(Map.of(input, new OffsetAndMetadata(2)), member));
            producer.abortTransaction();
        }
        expect(stableOffset(group, input), 1L, "final offset");
        expect(committedValues(output), List.of("first"), "output");
    }

    static void fencing() throws Exception {
        var partition = new TopicPartition(create(1), 0);
        String id = unique("java");
        try (var zombie = transactionalProducer(id)) {
            zombie.beginTransaction();
            write(zombie, partition, "zombie");
            try (var successor = transactionalProducer(id)) {
                successor.beginTransaction();
                write(successor, partition, "successor");
                fails(ProducerFencedException.class, zombie::commitTransaction);
                successor.commitTransaction();
            }
        }
        expect(committedValues(partition), List.of("successor"), "values");
    }

    static void timeout() throws Exception {
        var partition = new TopicPartition(create(1), 0);
        String id = unique("java");
        try (var producer = producer(Map.of("transactional.id", id, "transaction.timeout.ms", 5_000))) {
            producer.initTransactions();
            producer.beginTransaction();
            write(producer, partition, "abandoned");
            becomes(() -> state(id), TransactionState.COMPLETE_ABORT, "state");
            fails(KafkaException.class, producer::commitTransaction);
        }
        expect(committedValues(partition), List.of(), "values");
    }

    static void excessiveTimeout() {
        try (var producer = producer(Map.of("transactional.id", unique("java"), "transaction.timeout.ms", 900_001))) {
            producer.initTransactions();
        } catch (KafkaException error) {
            // The client reports INVALID_TRANSACTION_TIMEOUT only by its text.
            expect(error.getMessage().contains("transaction timeout is larger"), true, error.getMessage());
            return;
        }
        throw new AssertionError("the timeout was accepted");
    }
}
