// Reports what Java Avro makes of schemas and payloads, for the tests of src/schema/format/avro.
//
// Each line of the input file is a JSON object. "reader" and "writer" are lists of schema texts, in
// which the last text refers to the others. "payload" is a value of the writer, in base64. Only
// "reader" is required. Each line of the output is the result for one line of the input.

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.BufferedOutputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.Decoder;
import org.apache.avro.io.DecoderFactory;
import org.apache.avro.io.Encoder;
import org.apache.avro.io.EncoderFactory;

public class AvroOracle {
    private static final ObjectMapper JSON = new ObjectMapper();

    public static void main(String[] arguments) throws IOException {
        try (OutputStream out = new BufferedOutputStream(System.out)) {
            for (String line : Files.readAllLines(Path.of(arguments[0]))) {
                ObjectNode result = JSON.createObjectNode();
                try {
                    evaluate(JSON.readTree(line), result);
                } catch (RuntimeException | IOException e) {
                    result.put("error", e.toString());
                }
                out.write(JSON.writeValueAsBytes(result));
                out.write('\n');
            }
        }
    }

    private static void evaluate(JsonNode request, ObjectNode result) throws IOException {
        Schema reader = parse(request.get("reader"));
        result.put("resolved", reader.toString());
        if (!request.hasNonNull("writer")) {
            return;
        }
        Schema writer = parse(request.get("writer"));
        var verdict = SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getResult();
        ArrayNode found = result.putArray("incompatibilities");
        verdict.getIncompatibilities().forEach(each -> found.add(each.getType() + " " + each.getLocation()));
        if (request.hasNonNull("payload")) {
            result.put("decoded", decode(writer, request.get("payload").binaryValue()));
        }
    }

    private static Schema parse(JsonNode texts) {
        Schema.Parser parser = new Schema.Parser();
        Schema last = null;
        for (JsonNode text : texts) {
            last = parser.parse(text.asText());
        }
        return last;
    }

    private static String decode(Schema schema, byte[] payload) throws IOException {
        Decoder decoder = DecoderFactory.get().binaryDecoder(payload, null);
        Object value = new GenericDatumReader<Object>(schema).read(null, decoder);
        ByteArrayOutputStream json = new ByteArrayOutputStream();
        Encoder encoder = EncoderFactory.get().jsonEncoder(schema, json);
        new GenericDatumWriter<Object>(schema).write(value, encoder);
        encoder.flush();
        return json.toString(StandardCharsets.UTF_8);
    }
}
