// Regenerates the outputs in kafka.txt with Kafka's own converters. Its header has the command.

import com.fasterxml.jackson.databind.ObjectMapper;
import java.nio.charset.StandardCharsets;
import java.nio.file.*;
import java.util.*;
import org.apache.kafka.connect.data.SchemaAndValue;
import org.apache.kafka.connect.json.JsonConverter;
import org.apache.kafka.connect.storage.*;

public class Record {
    static JsonConverter json(Map<String, String> config) {
        JsonConverter converter = new JsonConverter();
        converter.configure(config, false);
        return converter;
    }

    static String text(byte[] bytes) {
        return bytes == null ? "(none)" : new String(bytes, StandardCharsets.UTF_8);
    }

    static String quoted(byte[] bytes) throws Exception {
        return bytes == null ? "(none)" : new ObjectMapper().writeValueAsString(text(bytes));
    }

    public static void main(String[] arguments) throws Exception {
        TimeZone.setDefault(TimeZone.getTimeZone("UTC"));
        JsonConverter standard = json(Map.of());
        JsonConverter keeping = json(Map.of("replace.null.with.default", "false"));
        JsonConverter plain = json(Map.of("schemas.enable", "false", "decimal.format", "NUMERIC",
            "replace.null.with.default", "false"));
        SimpleHeaderConverter header = new SimpleHeaderConverter();
        List<String> out = new ArrayList<>();
        for (String line : Files.readAllLines(Path.of(arguments[0]))) {
            String[] parts = line.split(" ", 2);
            if (parts[0].equals("#")) {
                out.add(line);
            } else if (parts[0].equals("data")) {
                SchemaAndValue data = keeping.toConnectData("t", parts[1].getBytes(StandardCharsets.UTF_8));
                out.addAll(List.of("", line));
                out.add("json " + text(standard.fromConnectData("t", data.schema(), data.value())));
                out.add("plain " + text(plain.fromConnectData("t", data.schema(), data.value())));
                out.add("header " + quoted(header.fromConnectHeader("t", "h", data.schema(), data.value())));
                String string = quoted(new StringConverter().fromConnectData("t", data.schema(), data.value()));
                // Java prints the address of a byte array.
                if (!string.contains("[B@")) out.add("string " + string);
            } else if (parts[0].equals("infer")) {
                SchemaAndValue data = header.toConnectHeader("t", "h", parts[1].getBytes(StandardCharsets.UTF_8));
                out.addAll(List.of("", line));
                out.add("json " + text(data == null ? null : standard.fromConnectData("t", data.schema(), data.value())));
            }
        }
        Files.write(Path.of(arguments[0]), out);
    }
}
