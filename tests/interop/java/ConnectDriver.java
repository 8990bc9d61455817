// A distributed Kafka Connect worker with an exactly-once source connector (KIP-618).

import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.LongStream;
import org.apache.kafka.common.IsolationLevel;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.cli.ConnectDistributed;
import org.apache.kafka.connect.connector.Task;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.source.ExactlyOnceSupport;
import org.apache.kafka.connect.source.SourceConnector;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.source.SourceTask;

public final class ConnectDriver extends Checks {
    /** Writes the numbers below `limit` to `topic`. */
    public static final class CounterConnector extends SourceConnector {
        private Map<String, String> config;

        @Override
        public String version() {
            return "1";
        }

        @Override
        public ConfigDef config() {
            return new ConfigDef();
        }

        @Override
        public ExactlyOnceSupport exactlyOnceSupport(Map<String, String> proposed) {
            return ExactlyOnceSupport.SUPPORTED;
        }

        @Override
        public void start(Map<String, String> properties) {
            config = properties;
        }

        @Override
        public Class<? extends Task> taskClass() {
            return CounterTask.class;
        }

        @Override
        public List<Map<String, String>> taskConfigs(int maxTasks) {
            return List.of(config);
        }

        @Override
        public void stop() {}
    }

    public static final class CounterTask extends SourceTask {
        private static final Map<String, String> SOURCE = Map.of("source", "counter");
        private String topic;
        private long next;
        private long limit;

        @Override
        public String version() {
            return "1";
        }

        @Override
        public void start(Map<String, String> config) {
            topic = config.get("topic");
            limit = Long.parseLong(config.get("limit"));
            var offset = context.offsetStorageReader().offset(SOURCE);
            next = offset == null ? 0 : (Long) offset.get("next");
        }

        @Override
        public List<SourceRecord> poll() throws InterruptedException {
            Thread.sleep(20);
            var records = LongStream.range(next, Math.min(next + 10, limit)).mapToObj(number -> new SourceRecord(
                    SOURCE, Map.of("next", number + 1), topic, Schema.STRING_SCHEMA, Long.toString(number))).toList();
            next += records.size();
            return records;
        }

        @Override
        public void stop() {}
    }

    static Map<String, String> workerConfig(String group) {
        String converter = "org.apache.kafka.connect.storage.StringConverter";
        Map<String, String> config = new HashMap<>(Map.of("bootstrap.servers", BOOTSTRAP, "group.id", group,
                "exactly.once.source.support", "enabled", "listeners", "http://127.0.0.1:0",
                "plugin.discovery", "service_load", "key.converter", converter, "value.converter", converter));
        for (String store : List.of("config", "offset", "status")) {
            config.put(store + ".storage.topic", group + "-" + store);
            config.put(store + ".storage.replication.factor", Short.toString(REPLICAS));
        }
        return config;
    }

    static void configure(URI worker, String topic, int limit) throws Exception {
        String body = """
                {"connector.class": "%s", "exactly.once.support": "required", "topic": "%s", "limit": "%d"}"""
                .formatted(CounterConnector.class.getName(), topic, limit);
        var request = HttpRequest.newBuilder(worker.resolve("/connectors/counter/config")).timeout(TIMEOUT)
                .header("Content-Type", "application/json").PUT(HttpRequest.BodyPublishers.ofString(body)).build();
        var client = HttpClient.newHttpClient();
        // The worker rejects requests while it starts or rebalances.
        becomes(() -> {
            var response = client.send(request, HttpResponse.BodyHandlers.ofString());
            return response.statusCode() < 300 ? "accepted" : response.body();
        }, "accepted", "the connector's config");
    }

    /** Each new config fences the task and starts another, which resumes from the committed source offset. */
    static void exactlyOnceSource() throws Exception {
        var partition = new TopicPartition(create(1), 0);
        var worker = new ConnectDistributed().startConnect(workerConfig(unique("connect")));
        try {
            configure(worker.rest().serverUrl(), partition.topic(), 999);
            until(() -> endOffset(partition, IsolationLevel.READ_COMMITTED) > 100, "the first records");
            configure(worker.rest().serverUrl(), partition.topic(), 1000);
            until(() -> committedValues(partition).contains("999"), "the last record");
        } finally {
            worker.stop();
        }
        expect(committedValues(partition), numbers(1000), "values");
    }

    public static void main(String[] arguments) throws Exception {
        run("connect", Map.of("an exactly-once source writes each record once across a task restart",
                ConnectDriver::exactlyOnceSource), arguments);
    }
}
