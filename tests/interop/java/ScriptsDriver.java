// Compares the scripts in OTTLA_BIN with Kafka's tools.
//
// The arguments are the transcript that the default tests check Ottla's scripts against, and a new
// node on which Kafka's tools must reproduce it. Both then describe the cluster at BOOTSTRAP.

import java.io.ByteArrayInputStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.kafka.clients.producer.ProducerRecord;

final class ScriptsDriver extends Checks {
    static final Map<String, String> CLASSES = Map.of(
            "kafka-acls", "AclCommand",
            "kafka-broker-api-versions", "BrokerApiVersionsCommand",
            "kafka-cluster", "ClusterTool",
            "kafka-configs", "ConfigCommand",
            "kafka-console-consumer", "consumer.ConsoleConsumer",
            "kafka-console-producer", "ConsoleProducer",
            "kafka-consumer-groups", "consumer.group.ConsumerGroupCommand",
            "kafka-get-offsets", "GetOffsetShell",
            "kafka-metadata-quorum", "MetadataQuorumCommand",
            "kafka-topics", "TopicCommand");

    /** Commands that change nothing. NAME is a topic, and a group with an active member. */
    static final List<String> QUERIES = List.of(
            "kafka-broker-api-versions @",
            "kafka-cluster api-versions @",
            "kafka-cluster cluster-id @",
            "kafka-cluster list-endpoints @",
            "kafka-topics @ --list",
            "kafka-topics @ --list --exclude-internal",
            "kafka-topics @ --describe --topic NAME",
            "kafka-configs @ --describe --all --topic NAME",
            "kafka-configs @ --describe --all --broker 1",
            "kafka-configs @ --describe --broker-logger 1",
            "kafka-get-offsets @ --topic NAME --time max-timestamp",
            "kafka-get-offsets @ --topic NAME --partitions 0,2",
            "kafka-console-consumer @ --topic NAME --partition 0 --offset earliest --max-messages 2"
                    + " --formatter-property print.timestamp=true --formatter-property print.key=true",
            "kafka-consumer-groups @ --list --state stable",
            "kafka-consumer-groups @ --describe --group NAME",
            "kafka-consumer-groups @ --describe --group NAME --members",
            "kafka-consumer-groups @ --describe --group NAME --state",
            "kafka-consumer-groups @ --delete --group NAME",
            "kafka-consumer-groups @ --reset-offsets --group NAME --all-topics --to-earliest --execute",
            "kafka-consumer-groups @ --reset-offsets --group new --topic NAME:0 --dry-run"
                    + " --to-datetime 2020-01-01T00:00:00.000");

    static List<String> words(String command, String address) {
        return List.of(command.replace("@", "--bootstrap-server " + address).split(" "));
    }

    /** One at a time, because the tools share standard input and static counters. */
    static synchronized Tools.Result kafka(List<String> words, String input) throws Exception {
        System.setIn(new ByteArrayInputStream(input.getBytes(StandardCharsets.UTF_8)));
        var arguments = new ArrayList<>(words.subList(1, words.size()));
        // Otherwise the producer waits for its records only when the JVM exits.
        if (words.get(0).equals("kafka-console-producer")) {
            arguments.add("--sync");
        }
        return Tools.run(CLASSES.get(words.get(0)), arguments);
    }

    static Tools.Result ottla(List<String> words) throws Exception {
        var command = Stream.concat(Stream.of(System.getenv("OTTLA_BIN")), words.stream()).toList();
        var process = new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT).start();
        String out = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        return new Tools.Result(process.waitFor(), out, "");
    }

    static Stream<String> lines(Tools.Result result) {
        return result.out().lines().filter(line -> !line.contains(" is deprecated ")).map(String::stripTrailing);
    }

    static List<String> marked(String block, String mark) {
        return block.lines().filter(line -> line.startsWith(mark)).map(line -> line.replaceFirst(". ?", "")).toList();
    }

    static void replay(Path transcript, String address) throws Exception {
        var differences = new ArrayList<String>();
        for (String block : Stream.of(Files.readString(transcript).split("\n\n")).skip(1).toList()) {
            var result = kafka(words(marked(block, "$").get(0), address), String.join("\n", marked(block, "<")));
            var expected = marked(block, ">").stream();
            var found = lines(result);
            if (marked(block, ">").isEmpty()) {
                expected = marked(block, "~").stream().sorted();
                found = found.map(String::strip).sorted();
            }
            String pattern = Pattern.quote(text(expected)).replace("\u2026", "\\E.*\\Q");
            int status = marked(block, "?").stream().mapToInt(Integer::parseInt).findFirst().orElse(0);
            if (result.status() != status || !text(found).matches(pattern)
                    || !marked(block, "!").stream().allMatch(result.err()::contains)) {
                differences.add(block + "\n" + result);
            }
        }
        expect(differences, List.of(), "differences from the transcript");
    }

    static String text(Stream<String> lines) {
        return lines.map(line -> line + "\n").collect(Collectors.joining());
    }

    /** Kafka prints brokers, partitions and a topic's configs in the order of a hash table. */
    static String sorted(Tools.Result result) {
        var parts = lines(result).flatMap(
                line -> line.startsWith("Topic: ") ? Stream.of(line.split("Configs: |,")) : Stream.of(line));
        return text(parts.sorted()) + "exit code " + result.status();
    }

    static void compare() throws Exception {
        String name = create(unique("scripts"), 3, Map.of("message.timestamp.type", "LogAppendTime"));
        try (var producer = producer(Map.of()); var member = consumer(name, Map.of("group.instance.id", "one"))) {
            for (String value : numbers(3)) {
                producer.send(new ProducerRecord<>(name, 0, null, value)).get();
            }
            member.subscribe(List.of(name));
            read(member, 3);
            member.commitSync();
            var differences = new ArrayList<String>();
            for (String query : QUERIES) {
                var words = words(query.replace("NAME", name), BOOTSTRAP);
                String expected = sorted(kafka(words, ""));
                String found = sorted(ottla(words));
                // Leaders may have moved between the two calls.
                if (!found.equals(expected) && !found.equals(sorted(kafka(words, "")))) {
                    differences.add(query + "\nKafka:\n" + expected + "\nOttla:\n" + found);
                }
            }
            expect(differences, List.of(), "differences from Kafka's tools");
        }
    }

    public static void main(String[] arguments) throws Exception {
        Map<String, Check> checks = new LinkedHashMap<>();
        checks.put("Kafka's tools reproduce the transcript", () -> replay(Path.of(arguments[0]), arguments[1]));
        checks.put("both describe a cluster alike", ScriptsDriver::compare);
        run("kafka-scripts", checks, new String[0]);
    }
}
