import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serde;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.kstream.TimeWindows;
import org.apache.kafka.streams.kstream.WindowedSerdes;

/** The topologies of benchmark.py in Kafka Streams. Arguments: TOPOLOGY INPUT OUTPUT KEY=VALUE… */
public final class StreamsBenchmark {
    public record Event(long id, int amount, String page, String note) {}

    public record User(String region) {}

    public record Totals(long events, long total) {}

    public record Enriched(long id, int amount, String region) {}

    private static final ObjectMapper JSON = new ObjectMapper();
    private static final Duration WINDOW = Duration.ofMinutes(1);

    private StreamsBenchmark() {}

    private static <T> Serde<T> json(Class<T> type) {
        var reader = JSON.readerFor(type);
        return Serdes.serdeFrom(
                (topic, value) -> {
                    try {
                        return value == null ? null : JSON.writeValueAsBytes(value);
                    } catch (IOException error) {
                        throw new UncheckedIOException(error);
                    }
                },
                (topic, bytes) -> {
                    try {
                        return bytes == null ? null : reader.<T>readValue(bytes);
                    } catch (IOException error) {
                        throw new UncheckedIOException(error);
                    }
                });
    }

    public static void main(String[] args) {
        var builder = new StreamsBuilder();
        var text = Serdes.String();
        KStream<String, Event> events = builder.stream(args[1], Consumed.with(text, json(Event.class)));
        switch (args[0]) {
            case "filter" -> events.filter((user, event) -> event.amount() >= 500)
                    .to(args[2], Produced.with(text, json(Event.class)));
            case "aggregate" -> events.groupByKey()
                    .windowedBy(TimeWindows.ofSizeAndGrace(WINDOW, WINDOW))
                    .aggregate(
                            () -> new Totals(0, 0),
                            (user, event, sum) -> new Totals(sum.events() + 1, sum.total() + event.amount()),
                            Materialized.with(text, json(Totals.class)))
                    .toStream()
                    .to(args[2], Produced.with(
                            WindowedSerdes.timeWindowedSerdeFrom(String.class, WINDOW.toMillis()), json(Totals.class)));
            case "join" -> events.join(
                            builder.table("users", Consumed.with(text, json(User.class))),
                            (event, user) -> new Enriched(event.id(), event.amount(), user.region()))
                    .to(args[2], Produced.with(text, json(Enriched.class)));
            default -> throw new IllegalArgumentException("unknown topology " + args[0]);
        }
        var settings = new Properties();
        for (int index = 3; index < args.length; index++) {
            String[] pair = args[index].split("=", 2);
            settings.put(pair[0], pair[1]);
        }
        new KafkaStreams(builder.build(), settings).start();
    }
}
