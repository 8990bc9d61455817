// Runs Kafka's tools for driver_kafka_tools.sh, one at a time.
//
// The argument is a directory with two named pipes. `request` takes a tool's class and arguments,
// each ended by NUL. The server writes the files `stdout` and `stderr`, and then the exit status to
// `status`. It exits after an empty request.

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.AlterConfigOp.OpType;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.common.config.ConfigResource;

final class ToolServer extends Checks {
    /** A dynamic config whose value has no effect as long as it is huge. */
    static final String BARRIER_KEY = "max.connections";

    static void alterBarrier(OpType type, String value) throws Exception {
        var operation = new AlterConfigOp(new ConfigEntry(BARRIER_KEY, value), type);
        ADMIN.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.BROKER, ""), List.of(operation)))
                .all().get();
    }

    /** Waits until every broker has applied all earlier metadata, so that the next tool sees it on any broker. */
    static void awaitMetadata(int sequence) throws Exception {
        String value = Integer.toString(Integer.MAX_VALUE - sequence);
        alterBarrier(OpType.SET, value);
        for (var node : ADMIN.describeCluster().nodes().get()) {
            var broker = new ConfigResource(ConfigResource.Type.BROKER, node.idString());
            becomes(() -> ADMIN.describeConfigs(List.of(broker)).all().get().get(broker).get(BARRIER_KEY).value(),
                    value, "metadata on broker " + node.id());
        }
    }

    public static void main(String[] arguments) throws Exception {
        Path directory = Path.of(arguments[0]);
        for (int sequence = 1; ; sequence++) {
            String request = Files.readString(directory.resolve("request"));
            if (request.isEmpty()) {
                break;
            }
            var words = List.of(request.split("\0"));
            var result = Tools.run(words.get(0), words.subList(1, words.size()));
            if (words.contains("--bootstrap-server")) {
                awaitMetadata(sequence);
            }
            Files.writeString(directory.resolve("stdout"), result.out());
            Files.writeString(directory.resolve("stderr"), result.err());
            Files.writeString(directory.resolve("status"), result.status() + "\n");
        }
        alterBarrier(OpType.DELETE, "");
        System.exit(0);
    }
}
