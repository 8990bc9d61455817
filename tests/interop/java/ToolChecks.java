// Kafka's tools for transactions, groups and client metrics. These checks need open transactions and
// live members; driver_kafka_tools.sh has the others.

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.common.IsolationLevel;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.ProducerFencedException;

final class ToolChecks extends Checks {
    static final String TRANSACTIONS = "TransactionsCommand";
    static final String CONSUMER_GROUPS = "consumer.group.ConsumerGroupCommand";
    static final String GROUPS = "GroupsCommand";
    static final String CLIENT_METRICS = "ClientMetricsCommand";
    static final String CONFIGS = "ConfigCommand";

    static void addTo(Map<String, Check> checks) {
        checks.put("kafka-consumer-groups and kafka-groups manage a consumer group", ToolChecks::consumerGroup);
        checks.put("kafka-transactions lists, describes and searches transactions", ToolChecks::inspect);
        checks.put("kafka-transactions aborts a transaction on a partition", ToolChecks::abort);
        checks.put("kafka-transactions terminates a transactional id", ToolChecks::terminate);
        checks.put("kafka-client-metrics manages a subscription", ToolChecks::clientMetrics);
        checks.put("kafka-configs manages group configs", ToolChecks::groupConfigs);
        checks.put("kafka-configs manages broker loggers", ToolChecks::brokerLoggers);
    }

    /** Runs a tool with arguments that are separated by spaces. */
    static Tools.Result run(String tool, String arguments) throws Exception {
        List<String> words = new ArrayList<>(List.of("--bootstrap-server", BOOTSTRAP));
        words.addAll(List.of(arguments.split(" ")));
        return Tools.run(tool, words);
    }

    static String succeeds(String tool, String arguments) throws Exception {
        var result = run(tool, arguments);
        expect(result.status(), 0, arguments + ": " + result);
        return result.out();
    }

    static void rejects(String tool, String arguments, String error) throws Exception {
        var result = run(tool, arguments);
        expect(result.status() != 0 && (result.out() + result.err()).contains(error), true, error + " in " + result);
    }

    /** Repeats a command until its output matches. A space in the pattern matches any padding. */
    static void shows(String tool, String arguments, String pattern) throws Exception {
        awaitOutput(tool, arguments, pattern, true);
    }

    static void omits(String tool, String arguments, String pattern) throws Exception {
        awaitOutput(tool, arguments, pattern, false);
    }

    static void awaitOutput(String tool, String arguments, String pattern, boolean present) throws Exception {
        var compiled = Pattern.compile(pattern.replace(" ", "\\h+"), Pattern.MULTILINE);
        String wanted = (present ? "output with " : "output without ") + pattern;
        becomes(() -> {
            var result = run(tool, arguments);
            if (result.status() == 0 && compiled.matcher(result.out()).find() == present) {
                return wanted;
            }
            Thread.sleep(250);
            return result;
        }, wanted, tool + " " + arguments);
    }

    static void inspect() throws Exception {
        String topic = create(1);
        String id = unique("tools");
        String producers = "describe-producers --topic " + topic + " --partition 0";
        try (var producer = transactionalProducer(id)) {
            producer.beginTransaction();
            TransactionChecks.write(producer, new TopicPartition(topic, 0), "open");
            long producerId = ADMIN.describeTransactions(List.of(id)).description(id).get().producerId();
            shows(TRANSACTIONS, "list", "^" + id + " \\d+ " + producerId + " Ongoing");
            shows(TRANSACTIONS, "list --transactional-id-pattern " + id.substring(0, 14) + ".*", id);
            omits(TRANSACTIONS, "list --transactional-id-pattern other-.*", id);
            omits(TRANSACTIONS, "list --duration-filter 3600000", id);
            shows(TRANSACTIONS, "describe --transactional-id " + id,
                    id + " " + producerId + " \\d+ Ongoing 60000 \\d+ \\d+ " + topic + "-0");
            shows(TRANSACTIONS, producers, "^" + producerId + " \\d+ -?\\d+ 0 \\d+ 0\\b");
            // With a limit of 0 the transaction is a candidate, and the coordinator's state clears it.
            String hanging = succeeds(TRANSACTIONS, "find-hanging --max-transaction-timeout 0 --topic " + topic);
            expect(hanging.lines().map(line -> line.split("\\s")[0]).toList(), List.of("Topic"), "hanging");
            producer.commitTransaction();
            shows(TRANSACTIONS, "describe --transactional-id " + id, "CompleteCommit");
            shows(TRANSACTIONS, producers, "^" + producerId + " .* None");
        }
        rejects(TRANSACTIONS, "describe --transactional-id " + unique("tools"), "Failed to describe");
    }

    static void abort() throws Exception {
        var partition = new TopicPartition(create(1), 0);
        String abort = "abort --topic " + partition.topic() + " --partition 0 --start-offset ";
        try (var plain = producer(Map.of()); var producer = producer(
                Map.of("transactional.id", unique("tools"), "transaction.timeout.ms", 600_000))) {
            producer.initTransactions();
            producer.beginTransaction();
            TransactionChecks.write(producer, partition, "stuck");
            TransactionChecks.write(plain, partition, "blocked");
            rejects(TRANSACTIONS, abort + 1, "Could not find any open transactions");
            expect(endOffset(partition, IsolationLevel.READ_COMMITTED), 0L, "last stable offset");
            succeeds(TRANSACTIONS, abort + 0);
            expect(committedValues(partition), List.of("blocked"), "values");
            producer.abortTransaction();
        }
    }

    static void terminate() throws Exception {
        var partition = new TopicPartition(create(1), 0);
        String id = unique("tools");
        try (var producer = transactionalProducer(id)) {
            producer.beginTransaction();
            TransactionChecks.write(producer, partition, "open");
            succeeds(TRANSACTIONS, "forceTerminateTransaction --transactionalId " + id);
            expect(TransactionChecks.state(id), TransactionState.EMPTY, "state");
            fails(ProducerFencedException.class, producer::commitTransaction);
        }
        expect(committedValues(partition), List.of(), "values");
    }

    static void consumerGroup() throws Exception {
        String topic = create(1);
        String group = unique("tools");
        String describe = "--describe --group " + group;
        try (var producer = producer(Map.of())) {
            for (String value : numbers(3)) {
                TransactionChecks.write(producer, new TopicPartition(topic, 0), value);
            }
        }
        Map<String, Object> config = Map.of("group.protocol", "consumer", "client.id", "reader",
                "enable.auto.commit", true, "auto.commit.interval.ms", 200);
        try (var member = new Member(group, config, topic)) {
            Member.awaitShares(1, member);
            shows(CONSUMER_GROUPS, describe, group + " " + topic + " 0 3 3 0 .* reader");
            shows(CONSUMER_GROUPS, describe + " --state", group + " .* uniform Stable 1");
            shows(CONSUMER_GROUPS, describe + " --members --verbose", "reader 1 \\d+ " + topic + ":0 \\d+ " + topic);
            shows(CONSUMER_GROUPS, "--list --type consumer --state stable", group + " Consumer Stable");
            omits(CONSUMER_GROUPS, "--list --type classic", group);
            shows(GROUPS, "--list", group + " Consumer consumer");
            shows(GROUPS, "--list --consumer", group);
            omits(GROUPS, "--list --group-type classic", group);
            var deletion = run(CONSUMER_GROUPS, "--delete --group " + group);
            expect(deletion.toString().contains("GroupNotEmptyException"), true, deletion.toString());
        }
        shows(CONSUMER_GROUPS, describe + " --state", "Empty 0");
        succeeds(CONSUMER_GROUPS, "--reset-offsets --to-offset 1 --execute --group " + group + " --topic " + topic);
        shows(CONSUMER_GROUPS, describe, topic + " 0 1 3 2");
        succeeds(CONSUMER_GROUPS, "--delete-offsets --group " + group + " --topic " + topic);
        expect(stableOffset(group, new TopicPartition(topic, 0)), -1L, "deleted offset");
        succeeds(CONSUMER_GROUPS, "--delete --group " + group);
        omits(GROUPS, "--list", group);
    }

    static void clientMetrics() throws Exception {
        String name = unique("tools");
        succeeds(CLIENT_METRICS, "--alter --name " + name
                + " --metrics org.apache.kafka.producer. --interval 60000 --match client_id=" + name);
        shows(CLIENT_METRICS, "--list", name);
        shows(CLIENT_METRICS, "--describe --name " + name, "interval.ms=60000");
        shows(CONFIGS, "--describe --entity-type client-metrics --entity-name " + name, "match=client_id=" + name);
        rejects(CLIENT_METRICS, "--alter --interval 1 --name " + name, "interval.ms");
        // The tool deletes the keys that it can describe, on a broker that may not have them yet.
        until(() -> {
            succeeds(CLIENT_METRICS, "--delete --name " + name);
            return !succeeds(CLIENT_METRICS, "--list").contains(name);
        }, "the deletion of " + name);
    }

    static void groupConfigs() throws Exception {
        String entity = " --entity-type groups --entity-name " + unique("tools");
        succeeds(CONFIGS, "--alter --add-config consumer.session.timeout.ms=50000" + entity);
        shows(CONFIGS, "--describe" + entity, "consumer.session.timeout.ms=50000");
        shows(CONFIGS, "--describe --entity-type groups", "consumer.session.timeout.ms=50000");
        shows(CONFIGS, "--describe --all" + entity, "consumer.heartbeat.interval.ms=5000");
        rejects(CONFIGS, "--alter --add-config consumer.heartbeat.interval.ms=1" + entity,
                "InvalidConfigurationException");
        succeeds(CONFIGS, "--alter --delete-config consumer.session.timeout.ms" + entity);
        shows(CONFIGS, "--describe --all" + entity, "consumer.session.timeout.ms=45000");
    }

    static void brokerLoggers() throws Exception {
        String entity = " --entity-type broker-loggers --entity-name "
                + ADMIN.describeCluster().nodes().get().iterator().next().id();
        // Logger names differ between brokers, so take the last one that is listed.
        var logger = Pattern.compile("^ +(?!root=)(\\S+)=([A-Z]+) ", Pattern.MULTILINE)
                .matcher(succeeds(CONFIGS, "--describe" + entity)).results().reduce((first, last) -> last)
                .orElseThrow(() -> new AssertionError("no logger is listed"));
        String name = logger.group(1);
        String level = logger.group(2).equals("WARN") ? "ERROR" : "WARN";
        succeeds(CONFIGS, "--alter --add-config " + name + "=" + level + entity);
        shows(CONFIGS, "--describe" + entity, " " + Pattern.quote(name) + "=" + level);
        rejects(CONFIGS, "--alter --add-config " + name + "=LOUD" + entity, "InvalidConfigurationException");
        succeeds(CONFIGS, "--alter --delete-config " + name + entity);
        shows(CONFIGS, "--describe" + entity, " " + Pattern.quote(name) + "=" + logger.group(2));
    }
}
