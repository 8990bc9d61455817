// Reports what Kafka Streams computes, for the tests of src/sql/operators.
//
// The input file has many cases. A case is a line that describes a topology, one line for each record
// (topic, key, value, timestamp), and "end". A null is "-". For each case, the output has one line for
// each update (the index of the record that caused it, key, window, value, timestamp), and "end".
// src/sql/operators/tests/cases.rs describes the topologies.

import java.io.BufferedOutputStream;
import java.io.IOException;
import java.io.PrintStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.KeyValue;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.TestInputTopic;
import org.apache.kafka.streams.TopologyConfig;
import org.apache.kafka.streams.TopologyTestDriver;
import org.apache.kafka.streams.kstream.EmitStrategy;
import org.apache.kafka.streams.kstream.JoinWindows;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.KTable;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.SessionWindows;
import org.apache.kafka.streams.kstream.TimeWindows;
import org.apache.kafka.streams.kstream.ValueJoiner;
import org.apache.kafka.streams.kstream.Windowed;
import org.apache.kafka.streams.processor.StateStore;
import org.apache.kafka.streams.processor.api.FixedKeyProcessor;
import org.apache.kafka.streams.processor.api.FixedKeyProcessorSupplier;
import org.apache.kafka.streams.state.BuiltInDslStoreSuppliers;

// ksqlDB's joins without GRACE PERIOD have the semantics of the deprecated JoinWindows.of.
@SuppressWarnings("deprecation")
public class StreamsOracle {
    private static final Duration DEFAULT_LIFETIME = Duration.ofHours(24);
    private static final ValueJoiner<String, String, String> JOIN = (l, r) -> text(l) + "|" + text(r);
    private static final ValueJoiner<String, String, String> FLIPPED = (r, l) -> JOIN.apply(l, r);
    private static final PrintStream OUT = new PrintStream(new BufferedOutputStream(System.out));

    private final Properties properties;
    private final StreamsBuilder builder;
    private int recordIndex;

    private StreamsOracle(Properties properties) {
        this.properties = properties;
        builder = new StreamsBuilder(new TopologyConfig(new StreamsConfig(properties)));
    }

    public static void main(String[] arguments) throws IOException {
        Path input = Path.of(arguments[0]);
        Properties properties = new Properties();
        properties.put(StreamsConfig.APPLICATION_ID_CONFIG, "oracle");
        properties.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, "127.0.0.1:0");
        properties.put(StreamsConfig.STATE_DIR_CONFIG, input.resolveSibling("state").toString());
        properties.put(StreamsConfig.DEFAULT_KEY_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        properties.put(StreamsConfig.DEFAULT_VALUE_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        properties.put(StreamsConfig.STATESTORE_CACHE_MAX_BYTES_CONFIG, 0);
        properties.put(
                StreamsConfig.DSL_STORE_SUPPLIERS_CLASS_CONFIG,
                BuiltInDslStoreSuppliers.InMemoryDslStoreSuppliers.class);
        // By default, windows close at most once per second of wall-clock time.
        properties.put(StreamsConfig.InternalConfig.EMIT_INTERVAL_MS_KSTREAMS_OUTER_JOIN_SPURIOUS_RESULTS_FIX, 0L);
        properties.put(StreamsConfig.InternalConfig.EMIT_INTERVAL_MS_KSTREAMS_WINDOWED_AGGREGATION, 0L);

        List<String> lines = Files.readAllLines(input);
        while (!lines.isEmpty()) {
            int end = lines.indexOf("end");
            new StreamsOracle(properties).run(lines.get(0).split(" "), lines.subList(1, end));
            OUT.println("end");
            lines = lines.subList(end + 1, lines.size());
        }
        OUT.flush();
    }

    private void run(String[] topology, List<String> records) {
        print(build(topology));
        try (TopologyTestDriver driver = new TopologyTestDriver(builder.build(), properties)) {
            Map<String, TestInputTopic<String, String>> topics = new HashMap<>();
            for (String record : records) {
                String[] fields = record.split(" ");
                topics.computeIfAbsent(
                                fields[0],
                                name -> driver.createInputTopic(name, new StringSerializer(), new StringSerializer()))
                        .pipeInput(nullable(fields[1]), nullable(fields[2]), Long.parseLong(fields[3]));
                recordIndex++;
            }
        }
    }

    private KStream<?, String> build(String[] words) {
        return switch (words[0]) {
            case "group" -> having(stream("L").groupByKey().aggregate(() -> "", StreamsOracle::add));
            case "regroup" -> table("L")
                    .groupBy((key, value) -> KeyValue.pair(reference(value), value))
                    .aggregate(() -> "", StreamsOracle::add, (key, value, sum) -> sum + "~" + value)
                    .toStream();
            case "hopping" -> {
                Duration size = duration(words[1]);
                TimeWindows windows =
                        TimeWindows.ofSizeAndGrace(size, grace(words[3], size)).advanceBy(duration(words[2]));
                yield having(stream("L")
                        .groupByKey()
                        .windowedBy(windows)
                        .emitStrategy(emitStrategy(words[5]))
                        .aggregate(() -> "", StreamsOracle::add, retention(words[4])));
            }
            case "session" -> {
                Duration gap = duration(words[1]);
                yield stream("L")
                        .groupByKey()
                        .windowedBy(SessionWindows.ofInactivityGapAndGrace(gap, grace(words[2], gap)))
                        .emitStrategy(emitStrategy(words[4]))
                        .aggregate(() -> "", StreamsOracle::add, (key, one, two) -> one + two, retention(words[3]))
                        .toStream();
            }
            case "streams" -> joinStreams(words);
            case "streams-table" -> joinStreams(words).leftJoin(table("T"), JOIN);
            case "stream-table" -> words[1].equals("Inner")
                    ? stream("L").join(table("R"), JOIN)
                    : stream("L").leftJoin(table("R"), JOIN);
            case "tables" -> joinTables(words[1]).toStream();
            case "foreign-key" -> words[1].equals("Inner")
                    ? table("L").join(table("R"), StreamsOracle::reference, JOIN).toStream()
                    : table("L").leftJoin(table("R"), StreamsOracle::reference, JOIN).toStream();
            default -> throw new IllegalArgumentException("unknown topology " + words[0]);
        };
    }

    private KStream<String, String> joinStreams(String[] words) {
        Duration before = duration(words[2]);
        Duration after = duration(words[3]);
        Duration half = before.plus(after).dividedBy(2);
        JoinWindows base = words[4].equals("-")
                ? JoinWindows.of(half)
                : JoinWindows.ofTimeDifferenceAndGrace(half, duration(words[4]));
        JoinWindows windows = base.before(before).after(after);
        return switch (words[1]) {
            case "Inner" -> stream("L").join(stream("R"), JOIN, windows);
            case "Left" -> stream("L").leftJoin(stream("R"), JOIN, windows);
            case "Right" -> stream("R").leftJoin(stream("L"), FLIPPED, base.before(after).after(before));
            default -> stream("L").outerJoin(stream("R"), JOIN, windows);
        };
    }

    private KTable<String, String> joinTables(String kind) {
        return switch (kind) {
            case "Inner" -> table("L").join(table("R"), JOIN);
            case "Left" -> table("L").leftJoin(table("R"), JOIN);
            case "Right" -> table("R").leftJoin(table("L"), FLIPPED);
            default -> table("L").outerJoin(table("R"), JOIN);
        };
    }

    private <K> void print(KStream<K, String> results) {
        FixedKeyProcessor<K, String, Void> printer = record -> {
            String key = record.key() instanceof Windowed<?> windowed
                    ? windowed.key() + " " + windowed.window().start() + ".." + windowed.window().end()
                    : text(record.key()) + " -";
            String value = record.value() == null ? "deleted" : record.value();
            OUT.println(recordIndex + " " + key + " " + value + " " + record.timestamp());
        };
        // Kafka Streams requires a new processor from each call.
        FixedKeyProcessorSupplier<K, String, Void> supplier = () -> printer::process;
        results.processValues(supplier);
    }

    private KStream<String, String> stream(String topic) {
        return builder.stream(topic);
    }

    private KTable<String, String> table(String topic) {
        return builder.table(topic);
    }

    private static <K> KStream<K, String> having(KTable<K, String> table) {
        return table.filter((key, sum) -> !sum.endsWith("7")).toStream();
    }

    private static String add(String key, String value, String sum) {
        return sum + "+" + value;
    }

    /** A value's first character is its foreign key or group, and "_" is null. */
    private static String reference(String value) {
        return value.startsWith("_") ? null : value.substring(0, 1);
    }

    private static Duration grace(String word, Duration length) {
        return word.equals("-") ? DEFAULT_LIFETIME.minus(length) : duration(word);
    }

    private static <S extends StateStore> Materialized<String, String, S> retention(String word) {
        Materialized<String, String, S> materialized = Materialized.with(Serdes.String(), Serdes.String());
        return word.equals("-") ? materialized : materialized.withRetention(duration(word));
    }

    private static EmitStrategy emitStrategy(String word) {
        return word.equals("final") ? EmitStrategy.onWindowClose() : EmitStrategy.onWindowUpdate();
    }

    private static Duration duration(String milliseconds) {
        return Duration.ofMillis(Long.parseLong(milliseconds));
    }

    private static String nullable(String word) {
        return word.equals("-") ? null : word;
    }

    private static String text(Object value) {
        return value == null ? "-" : value.toString();
    }
}
