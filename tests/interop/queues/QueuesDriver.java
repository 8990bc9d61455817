// The Java share consumer, dead letters, and Kafka's tools for share groups and Streams groups.

import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.IsolationLevel;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;

final class QueuesDriver extends Checks {
    static final String DEAD_LETTER_TOPIC = "errors.deadletterqueue.topic.name";
    static final Map<String, String> TAKES_DEAD_LETTERS = Map.of("errors.deadletterqueue.group.enable", "true");

    static void recordLimitAndRenewal() throws Exception {
        var queue = new Queue(3, Map.of("share.record.lock.duration.ms", "50000"));
        try (var consumer = queue.join(Map.of("share.acquire.mode", "record_limit", "max.poll.records", 1))) {
            expect(Queue.work(consumer, 1, record -> AcknowledgeType.RENEW), List.of("0/1"), "one record of the batch");
            expect(consumer.acquisitionLockTimeoutMs(), Optional.of(50_000), "the lock duration");
            expect(Queue.work(consumer, 3, record -> AcknowledgeType.ACCEPT), List.of("0/1", "1/1", "2/1"), "deliveries");
        }
        queue.awaitFinished();
    }

    static void readCommitted() throws Exception {
        var queue = new Queue(0, Map.of("share.isolation.level", "read_committed"));
        try (var producer = transactionalProducer(unique("share")); var consumer = queue.join(Map.of())) {
            for (String value : List.of("first", "aborted", "last")) {
                producer.beginTransaction();
                producer.send(new ProducerRecord<>(queue.topic, value)).get();
                if (value.equals("aborted")) {
                    producer.abortTransaction();
                } else {
                    producer.commitTransaction();
                }
            }
            expect(Queue.work(consumer, 2, record -> AcknowledgeType.ACCEPT), List.of("first/1", "last/1"), "deliveries");
        }
    }

    static void setByteRate(String clientId, Double rate) throws Exception {
        var entity = new ClientQuotaEntity(Map.of(ClientQuotaEntity.CLIENT_ID, clientId));
        var change = new ClientQuotaAlteration.Op("consumer_byte_rate", rate);
        ADMIN.alterClientQuotas(List.of(new ClientQuotaAlteration(entity, List.of(change)))).all().get();
    }

    /** Differs from Kafka, where the acknowledgement waits for the debt, which outlasts the lock. */
    static void byteRate() throws Exception {
        String clientId = unique("slow");
        setByteRate(clientId, 1.0);
        var queue = new Queue(1, Map.of());
        try (var consumer = queue.join(Map.of("client.id", clientId))) {
            expect(Queue.work(consumer, 1, record -> AcknowledgeType.ACCEPT), List.of("0/1"), "deliveries");
        } finally {
            setByteRate(clientId, null);
        }
        queue.awaitFinished();
    }

    /** Expects exactly `count` dead letters, and returns them in the order of their source offsets. */
    static List<ConsumerRecord<String, String>> letters(String topic, int count) throws Exception {
        var partition = new TopicPartition(topic, 0);
        expect(endOffset(partition, IsolationLevel.READ_UNCOMMITTED), (long) count, "dead letters");
        try (var consumer = consumer(unique("letters"), Map.of())) {
            consumer.assign(List.of(partition));
            return read(consumer, count).stream()
                    .sorted((left, right) -> headers(left).get("offset").compareTo(headers(right).get("offset"))).toList();
        }
    }

    static Map<String, String> headers(ConsumerRecord<String, String> letter) {
        Map<String, String> found = new HashMap<>();
        letter.headers().forEach(header ->
                found.put(header.key().replace("__dlq.errors.", ""), new String(header.value(), StandardCharsets.UTF_8)));
        return found;
    }

    static void expectOrigin(ConsumerRecord<String, String> letter, Queue queue, int offset, int deliveries) {
        var found = headers(letter);
        expect(found.remove("message") != null, true, "the header with the cause");
        expect(found, Map.of("topic", queue.topic, "partition", "0", "offset", "" + offset, "group", queue.group,
                "delivery.count", "" + deliveries), "headers");
    }

    static void deadLetters(boolean copies) throws Exception {
        String topic = create(unique("dlq.letters"), 1, TAKES_DEAD_LETTERS);
        var queue = new Queue(3, Map.of(DEAD_LETTER_TOPIC, topic, "share.delivery.count.limit", "2",
                "errors.deadletterqueue.copy.record.enable", "" + copies));
        var types = List.of(AcknowledgeType.REJECT, AcknowledgeType.ACCEPT, AcknowledgeType.RELEASE);
        try (var consumer = queue.join(Map.of())) {
            var deliveries = Queue.work(consumer, 4, record -> types.get((int) record.offset()));
            expect(deliveries, List.of("0/1", "1/1", "2/1", "2/2"), "deliveries");
        }
        queue.awaitFinished();
        var letters = letters(topic, 2);
        expectOrigin(letters.get(0), queue, 0, 1);
        expectOrigin(letters.get(1), queue, 2, 2);
        expect(letters.stream().map(letter -> letter.key() + "=" + letter.value()).toList(),
                copies ? List.of("key-0=0", "key-2=2") : List.of("null=null", "null=null"), "keys and values");
    }

    /** Differs from Kafka, which drops the record. */
    static void missingDeadLetterTopic() throws Exception {
        String topic = unique("dlq.missing");
        var queue = new Queue(2, Map.of(DEAD_LETTER_TOPIC, topic, "errors.deadletterqueue.copy.record.enable", "true"));
        var seen = new AtomicInteger();
        try (var consumer = queue.join(Map.of()); var producer = producer(Map.of())) {
            Queue.work(consumer, 2, record -> seen.getAndIncrement() == 0 ? AcknowledgeType.REJECT : AcknowledgeType.ACCEPT);
            producer.send(new ProducerRecord<>(queue.topic, "later")).get();
            expect(Queue.work(consumer, 1, record -> AcknowledgeType.ACCEPT), List.of("later/1"), "deliveries");
            expect(Queue.lag(queue.group, queue.partition), 1L, "the lag");
        }
        // No consumer is needed to write the letter.
        create(topic, 1, TAKES_DEAD_LETTERS);
        queue.awaitFinished();
        var letter = letters(topic, 1).get(0);
        expectOrigin(letter, queue, 0, 1);
        expect(letter.value(), "0", "value");
    }

    public static void main(String[] arguments) throws Exception {
        Map<String, Check> checks = new LinkedHashMap<>();
        GroupToolChecks.addTo(checks);
        checks.put("acquires an exact number of records and renews a lock", QueuesDriver::recordLimitAndRenewal);
        checks.put("skips aborted records with read_committed", QueuesDriver::readCommitted);
        checks.put("acknowledges in time under a byte rate", QueuesDriver::byteRate);
        checks.put("writes dead letters for rejected and undeliverable records", () -> deadLetters(false));
        checks.put("copies records into their dead letters", () -> deadLetters(true));
        checks.put("keeps a rejected record until its dead-letter topic exists", QueuesDriver::missingDeadLetterTopic);
        run("queues", checks, arguments);
    }
}
