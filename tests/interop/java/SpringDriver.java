// Spring Kafka's transactional template and listener container.

import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.kafka.common.IsolationLevel;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.KafkaMessageListenerContainer;
import org.springframework.kafka.listener.MessageListener;
import org.springframework.kafka.transaction.KafkaTransactionManager;

final class SpringDriver extends Checks {
    static DefaultKafkaProducerFactory<String, String> producers() {
        var factory = new DefaultKafkaProducerFactory<>(
                Map.of("bootstrap.servers", BOOTSTRAP), new StringSerializer(), new StringSerializer());
        factory.setTransactionIdPrefix(unique("spring"));
        return factory;
    }

    static void template() throws Exception {
        var partition = new TopicPartition(create(1), 0);
        var template = new KafkaTemplate<>(producers());
        template.executeInTransaction(operations -> operations.send(partition.topic(), "first"));
        fails(ArithmeticException.class, () -> template.executeInTransaction(operations -> {
            operations.send(partition.topic(), "rolled back").join();
            throw new ArithmeticException("a failure in the application");
        }));
        template.executeInTransaction(operations -> operations.send(partition.topic(), "last"));
        expect(committedValues(partition), List.of("first", "last"), "values");
    }

    static void listener(String protocol) throws Exception {
        var input = new TopicPartition(create(1), 0);
        var output = new TopicPartition(create(1), 0);
        String group = unique("spring");
        var producers = producers();
        var template = new KafkaTemplate<>(producers);
        template.executeInTransaction(
                operations -> numbers(20).stream().map(value -> operations.send(input.topic(), value)).toList());

        var failed = new AtomicBoolean();
        var properties = new ContainerProperties(input.topic());
        properties.setKafkaAwareTransactionManager(new KafkaTransactionManager<>(producers));
        properties.setMessageListener((MessageListener<String, String>) record -> {
            template.send(output.topic(), record.value()).join();
            if (record.value().equals("7") && !failed.getAndSet(true)) {
                throw new IllegalStateException("a planned failure, after which the record is delivered again");
            }
        });
        var container = new KafkaMessageListenerContainer<>(new DefaultKafkaConsumerFactory<>(
                Map.of("bootstrap.servers", BOOTSTRAP, "group.id", group, "group.protocol", protocol,
                        "auto.offset.reset", "earliest", "isolation.level", "read_committed"),
                new StringDeserializer(), new StringDeserializer()), properties);
        container.start();
        try {
            until(() -> stableOffset(group, input) >= 20, "the offset of the last record");
        } finally {
            container.stop();
        }
        expect(committedValues(output), numbers(20), "committed output");
        expect(values(output, IsolationLevel.READ_UNCOMMITTED).size(), 21, "records with the aborted one");
    }

    public static void main(String[] arguments) throws Exception {
        // Spring would print the planned failures.
        System.setProperty("org.apache.commons.logging.Log", "org.apache.commons.logging.impl.NoOpLog");
        run("spring", Map.of(
                "commits and rolls back with KafkaTemplate", SpringDriver::template,
                "processes each record once despite a rollback (classic group)", () -> listener("classic"),
                "processes each record once despite a rollback (consumer group)", () -> listener("consumer")),
                arguments);
    }
}
