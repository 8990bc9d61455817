// Starts and stops the copying of one topic, by a cluster link or by MirrorMaker 2.

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;

interface LinkCopier {
    /** `codec` is the topic's compression. A live topic is copied for low latency instead of throughput. */
    void start(String topic, String codec, boolean isLive) throws Exception;

    void stop(String topic) throws Exception;

    static String run(String... command) throws IOException, InterruptedException {
        var process = new ProcessBuilder(command).redirectErrorStream(true).start();
        String output = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        if (process.waitFor() != 0) {
            throw new IOException(String.join(" ", command) + " failed: " + output);
        }
        return output;
    }

    /** One link per topic, with the default settings. */
    record Link(String source, String destination) implements LinkCopier {
        @Override
        public void start(String topic, String codec, boolean isLive) throws Exception {
            run(System.getenv("OTTLA_BIN"), "-b", destination, "link", "create", topic, "--source", source,
                    "--topics", topic, "--no-schemas", "--no-acls");
        }

        @Override
        public void stop(String topic) throws Exception {
            run(System.getenv("OTTLA_BIN"), "-b", destination, "link", "pause", topic);
        }
    }

    /** One MirrorSourceConnector per topic. The checkpoint and heartbeat connectors do not run. */
    record MirrorMaker(String source, String destination, String workerUrl) implements LinkCopier {
        private static final HttpClient HTTP = HttpClient.newBuilder().proxy(HttpClient.Builder.NO_PROXY)
                .version(HttpClient.Version.HTTP_1_1).build();

        @Override
        public void start(String topic, String codec, boolean isLive) throws Exception {
            Map<String, String> config = new HashMap<>(Map.of(
                    "connector.class", "org.apache.kafka.connect.mirror.MirrorSourceConnector",
                    "replication.policy.class", "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
                    "source.cluster.alias", "kafka",
                    "source.cluster.bootstrap.servers", source,
                    "target.cluster.bootstrap.servers", destination,
                    "topics", topic,
                    "replication.factor", "1",
                    "offset-syncs.topic.replication.factor", "1",
                    "sync.topic.acls.enabled", "false"));
            config.putAll(Map.of(
                    "tasks.max", Integer.toString(Runtime.getRuntime().availableProcessors()),
                    "offset.lag.max", "10000",
                    "source.consumer.max.poll.records", "5000",
                    "source.consumer.receive.buffer.bytes", "-1"));
            // Connect's own default is one request in flight, without idempotence.
            Map.of("enable.idempotence", "true",
                    "max.in.flight.requests.per.connection", "5",
                    "compression.type", codec,
                    "batch.size", isLive ? "65536" : "524288",
                    "linger.ms", isLive ? "0" : "20",
                    "max.request.size", "4194304",
                    "buffer.memory", "134217728",
                    "send.buffer.bytes", "-1").forEach((key, value) -> config.put("producer.override." + key, value));
            request("PUT", topic + "/config", new ObjectMapper().writeValueAsString(config));
        }

        @Override
        public void stop(String topic) throws Exception {
            request("DELETE", topic, "");
        }

        private void request(String method, String path, String body) throws IOException, InterruptedException {
            var response = HTTP.send(HttpRequest.newBuilder(URI.create(workerUrl + "/connectors/" + path))
                    .header("Content-Type", "application/json").timeout(CoordinatorLoad.TIMEOUT)
                    .method(method, BodyPublishers.ofString(body)).build(), BodyHandlers.ofString());
            if (response.statusCode() >= 300) {
                throw new IOException(method + " of connector " + path + " failed: " + response.body());
            }
        }
    }
}
