// Consumers with group.protocol=consumer (KIP-848). Each step takes up to one heartbeat interval of 5 s.

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.admin.ConsumerGroupDescription;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.GroupType;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.InvalidRegularExpression;
import org.apache.kafka.common.errors.UnreleasedInstanceIdException;

final class ConsumerProtocolChecks extends Checks {
    static final Map<String, Object> CONSUMER = Map.of("group.protocol", "consumer");

    static void addTo(Map<String, Check> checks) {
        checks.put("migrates a classic group to the consumer protocol and back", ConsumerProtocolChecks::migration);
        checks.put("subscribes with a server-side regular expression", ConsumerProtocolChecks::regex);
        for (String assignor : List.of("uniform", "range")) {
            checks.put("rebalances with the consumer protocol (" + assignor + ")", () -> rebalance(assignor));
        }
        checks.put("keeps a static member of a consumer group across a restart", ConsumerProtocolChecks::staticMember);
        checks.put("commits and resumes with the consumer protocol", ConsumerProtocolChecks::resume);
        checks.put("reports an invalid regular expression", ConsumerProtocolChecks::invalidRegex);
    }

    static ConsumerGroupDescription describe(String group) throws Exception {
        return ADMIN.describeConsumerGroups(List.of(group)).all().get().get(group);
    }

    static void rebalance(String assignor) throws Exception {
        String topic = create(4);
        String group = unique("java");
        Map<String, Object> config = Map.of("group.protocol", "consumer", "group.remote.assignor", assignor);
        try (var first = new Member(group, config, topic)) {
            Member.awaitShares(4, first);
            try (var second = new Member(group, config, topic)) {
                Member.awaitShares(2, first, second);
                var described = describe(group);
                expect(described.type(), GroupType.CONSUMER, "type");
                expect(described.partitionAssignor(), assignor, "assignor");
                expect(described.members().size(), 2, "members");
            }
            Member.awaitShares(4, first);
        }
    }

    static void regex() throws Exception {
        String prefix = unique("java");
        var early = new TopicPartition(create(prefix + "-1", 1, Map.of()), 0);
        // The expression must match the whole name.
        create(prefix + "-1-other", 1, Map.of());
        var pattern = new SubscriptionPattern(prefix + "-\\d+");
        try (var member = new Member(unique("java"), CONSUMER, consumer -> consumer.subscribe(pattern))) {
            becomes(member::assignment, Set.of(early), "assignment");
            var late = new TopicPartition(create(prefix + "-2", 1, Map.of()), 0);
            becomes(member::assignment, Set.of(early, late), "assignment with a new topic");
        }
    }

    static void invalidRegex() {
        try (var consumer = consumer(unique("java"), CONSUMER)) {
            consumer.subscribe(new SubscriptionPattern("orders-("));
            fails(InvalidRegularExpression.class, () -> read(consumer, 1));
        }
    }

    static void migration() throws Exception {
        String topic = create(4);
        String group = unique("java");
        try (var classic = new Member(group, Map.of("group.protocol", "classic"), topic)) {
            Member.awaitShares(4, classic);
            expect(describe(group).type(), GroupType.CLASSIC, "type at first");
            try (var upgraded = new Member(group, CONSUMER, topic)) {
                Member.awaitShares(2, classic, upgraded);
                var described = describe(group);
                expect(described.type(), GroupType.CONSUMER, "type with both members");
                expect(described.members().stream().map(member -> member.upgraded().orElseThrow()).sorted().toList(),
                        List.of(false, true), "upgraded members");
            }
            Member.awaitShares(4, classic);
            becomes(() -> describe(group).type(), GroupType.CLASSIC, "type after the new member left");
        }
    }

    static void staticMember() throws Exception {
        String topic = create(2);
        String group = unique("java");
        Map<String, Object> config = Map.of("group.protocol", "consumer", "group.instance.id", "one");
        int epoch;
        try (var member = new Member(group, config, topic); var duplicate = consumer(group, config)) {
            Member.awaitShares(2, member);
            epoch = describe(group).groupEpoch().orElseThrow();
            duplicate.subscribe(List.of(topic));
            fails(UnreleasedInstanceIdException.class, () -> read(duplicate, 1));
        }
        expect(describe(group).members().size(), 1, "members after close");
        try (var member = new Member(group, config, topic)) {
            Member.awaitShares(2, member);
            expect(describe(group).groupEpoch().orElseThrow(), epoch, "group epoch after the restart");
        }
    }

    static void resume() throws Exception {
        String topic = create(1);
        String group = unique("java");
        try (var producer = producer(Map.of())) {
            for (String value : numbers(2)) {
                producer.send(new ProducerRecord<>(topic, value)).get();
                try (var consumer = consumer(group, CONSUMER)) {
                    consumer.subscribe(List.of(topic));
                    expect(read(consumer, 1).get(0).value(), value, "first value");
                    consumer.commitSync(Duration.ofSeconds(60));
                }
            }
        }
        expect(stableOffset(group, new TopicPartition(topic, 0)), 2L, "committed offset");
    }
}
