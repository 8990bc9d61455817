import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.kafka.common.security.kerberos.KerberosName;
import org.apache.kafka.common.security.kerberos.KerberosShortNamer;
import org.apache.kafka.common.security.ssl.SslPrincipalMapper;

/** Prints Java's result for each line of a file. A line has a pattern and a text, in hexadecimal. */
public class PatternOracle {
    public static void main(String[] arguments) throws Exception {
        StringBuilder results = new StringBuilder();
        for (String line : Files.readAllLines(Path.of(arguments[1]))) {
            List<String> fields = Arrays.stream(line.split(" ", -1))
                    .map(field -> new String(HexFormat.of().parseHex(field), StandardCharsets.UTF_8))
                    .toList();
            try {
                results.append(evaluate(arguments[0], fields.get(0), fields.get(1)));
            } catch (Exception rejected) {
                results.append("rejected");
            }
            results.append('\0');
        }
        System.out.write(results.toString().getBytes(StandardCharsets.UTF_8));
        System.out.flush();
    }

    static String evaluate(String kind, String pattern, String text) throws Exception {
        if (kind.equals("ssl")) {
            return SslPrincipalMapper.fromRules(pattern).getName(text);
        }
        if (kind.equals("kerberos")) {
            return KerberosShortNamer.fromUnparsedRules("R", List.of(pattern)).shortName(KerberosName.parse(text));
        }
        Matcher matcher = Pattern.compile(pattern).matcher(text);
        return matcher.matches() + " " + matcher.replaceAll(matcher.groupCount() > 0 ? "<$0|$1>" : "<$0>");
    }
}
