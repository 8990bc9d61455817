// Regenerates the outputs in kafka.txt with the original classes. Its header has the command.

import com.fasterxml.jackson.databind.*;
import com.fasterxml.jackson.databind.node.*;
import java.nio.charset.StandardCharsets;
import java.nio.file.*;
import java.util.*;
import org.apache.kafka.common.record.TimestampType;
import org.apache.kafka.connect.connector.ConnectRecord;
import org.apache.kafka.connect.data.*;
import org.apache.kafka.connect.json.JsonConverter;
import org.apache.kafka.connect.sink.SinkRecord;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.transforms.Transformation;
import org.apache.kafka.connect.transforms.predicates.Predicate;

public class RecordTransforms {
    static final ObjectMapper MAPPER = new ObjectMapper();
    static final JsonConverter JSON = new JsonConverter();
    static final Map<String, String> DATA = new HashMap<>();

    static SchemaAndValue read(String name) {
        if (name.equals("null")) return SchemaAndValue.NULL;
        return JSON.toConnectData("t", DATA.get(name).getBytes(StandardCharsets.UTF_8));
    }

    static JsonNode write(Schema schema, Object value) throws Exception {
        // JsonConverter rejects a date without a schema, so the fixture holds its milliseconds.
        if (schema == null && value instanceof java.util.Date date) value = date.getTime();
        byte[] bytes = JSON.fromConnectData("t", schema, value);
        return bytes == null ? NullNode.instance : MAPPER.readTree(bytes);
    }

    static ObjectNode describe(ConnectRecord<?> record) throws Exception {
        ObjectNode node = MAPPER.createObjectNode().put("topic", record.topic());
        node.set("key", write(record.keySchema(), record.key()));
        node.set("value", write(record.valueSchema(), record.value()));
        ArrayNode headers = node.putArray("headers");
        for (var h : record.headers()) headers.addArray().add(h.key()).add(write(h.schema(), h.value()));
        return node;
    }

    @SuppressWarnings({"unchecked", "rawtypes"})
    static String apply(Object plugin, String input) {
        String[] names = (input.contains("/") ? input : "null/" + input).split("/");
        try {
            SchemaAndValue key = read(names[0]), value = read(names[1]);
            // The outbox router removes the partition, which a sink's record must have.
            ConnectRecord record = plugin.getClass().getName().endsWith("EventRouter")
                ? new SourceRecord(null, null, "shop.public.orders", 3, key.schema(), key.value(),
                    value.schema(), value.value(), 1700000000123L)
                : new SinkRecord("shop.public.orders", 3, key.schema(), key.value(),
                    value.schema(), value.value(), 42, 1700000000123L, TimestampType.CREATE_TIME);
            record.headers().addString("h1", "a").addString("h2", "b").addString("h1", "c");
            if (plugin instanceof Predicate) return "" + ((Predicate) plugin).test(record);
            ObjectNode before = describe(record);
            ConnectRecord result = ((Transformation) plugin).apply(record);
            if (result == null) return "\"dropped\"";
            ObjectNode after = describe(result);
            for (String part : List.of("topic", "key", "value", "headers")) {
                if (before.get(part).equals(after.get(part))) after.remove(part);
            }
            return after.toString();
        } catch (Exception error) {
            System.err.println(plugin.getClass().getName() + " " + input + ": " + error);
            return "\"error\"";
        }
    }

    @SuppressWarnings("unchecked")
    public static void main(String[] arguments) throws Exception {
        TimeZone.setDefault(TimeZone.getTimeZone("UTC"));
        Locale.setDefault(Locale.US);
        JSON.configure(Map.of("replace.null.with.default", "false"), false);
        List<String> out = new ArrayList<>();
        Object plugin = null;
        for (String line : Files.readAllLines(Path.of(arguments[0]))) {
            String[] parts = line.split(" ", 3);
            if (parts[0].equals("invalid")) continue;
            if (parts[0].equals("on")) {
                out.add("on " + parts[1] + " " + apply(plugin, parts[1]));
                continue;
            }
            out.add(line);
            if (parts[0].equals("data")) DATA.put(parts[1], parts[2]);
            if (!parts[0].equals("use")) continue;
            String prefix = parts[1].matches("(io|org)\\..*") ? "" : "org.apache.kafka.connect.transforms.";
            plugin = Class.forName(prefix + parts[1]).getConstructor().newInstance();
            try {
                ((org.apache.kafka.common.Configurable) plugin).configure(MAPPER.readValue(parts[2], Map.class));
            } catch (RuntimeException error) {
                out.add("invalid");
            }
        }
        Files.write(Path.of(arguments[0]), out);
    }
}
