// Runs every code block of the manual's page on Flink, which PAGE names. The plain cluster is at BOOTSTRAP,
// and SECURE_DIR is the directory of an `ottla dev --secure`.

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.regex.Pattern;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.api.TableResult;
import org.apache.flink.util.ExceptionUtils;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.TransactionListing;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;

final class FlinkSqlDriver extends Checks {
    static final Pattern BLOCK = Pattern.compile("(?ms)^```\\w+\n(.*?)^```$");
    static final Pattern SET = Pattern.compile("SET '(.+)' = '(.+)'");
    static final String TIMEOUT_ERROR = "The transaction timeout is larger than the maximum value allowed by the broker";

    /** The page's code blocks, in order. */
    record Page(String text, String input, String job, String consume, String results, String acls, String security) {
        static Page read() throws Exception {
            String text = Files.readString(Path.of(System.getenv("PAGE")));
            var blocks = BLOCK.matcher(text).results().map(block -> block.group(1)).toList();
            expect(blocks.size(), 6, "code blocks in the page");
            return new Page(text, blocks.get(0), blocks.get(1), blocks.get(2), blocks.get(3), blocks.get(4), blocks.get(5));
        }
    }

    final Page page = Page.read();
    final Path directory = Files.createTempDirectory("example");
    final Path settingsFile;
    final Properties settings = new Properties();

    FlinkSqlDriver(Path settingsFile) throws Exception {
        this.settingsFile = settingsFile;
        try (var reader = Files.newBufferedReader(settingsFile)) {
            settings.load(reader);
        }
    }

    /** Runs commands as the cluster's administrator, and returns their standard output. */
    String shell(String commands) throws Exception {
        var shell = new ProcessBuilder("bash", "-euc", "ottla() { \"$OTTLA_BIN\" \"$@\"; }\n" + commands)
                .directory(directory.toFile()).redirectError(ProcessBuilder.Redirect.INHERIT);
        shell.environment().put("OTTLA_COMMAND_CONFIG", settingsFile.toString());
        shell.environment().keySet().removeAll(List.of("OTTLA_BOOTSTRAP", "OTTLA_PROFILE"));
        var process = shell.start();
        String output = new String(process.getInputStream().readAllBytes());
        expect(process.waitFor(), 0, "exit status of " + commands);
        return output;
    }

    /** Runs a script as Flink's SQL client does, and returns the job of its last statement. */
    JobClient submit(String script) {
        var configuration = LocalFlink.configuration();
        configuration.setString("restart-strategy.type", "none");
        var tables = TableEnvironment.create(configuration);
        String addressed = script.replace("127.0.0.1:9092", settings.getProperty("bootstrap.servers"));
        TableResult result = null;
        for (String statement : addressed.split(";\n+")) {
            var set = SET.matcher(statement);
            if (set.matches()) {
                tables.getConfig().set(set.group(1), set.group(2));
            } else {
                result = tables.executeSql(statement);
            }
        }
        return result.getJobClient().orElseThrow();
    }

    void expectResults(String script) throws Exception {
        var job = submit(script);
        try (var admin = Admin.create(settings)) {
            // Flink only logs a failure to commit offsets.
            becomes(() -> {
                LocalFlink.expectRunning(job);
                return admin.listConsumerGroupOffsets("dedup").partitionsToOffsetAndMetadata().get().values().stream()
                        .map(OffsetAndMetadata::offset).toList();
            }, List.of(3L), "offsets of the source's group");
            becomes(() -> {
                LocalFlink.expectRunning(job);
                return shell(page.consume());
            }, page.results(), "results");
            var ids = admin.listTransactions().all().get().stream().map(TransactionListing::transactionalId).toList();
            expect(ids.contains("dedup-0-0"), true, "the sink's first pooled id is in " + ids);
        } finally {
            LocalFlink.cancel(job);
        }
    }

    void expectDefaultTimeoutToFail() throws Exception {
        var job = submit(page.job().replaceAll(".*transaction.timeout.ms.*\n", ""));
        var failure = job.getJobExecutionResult().handle((result, error) -> ExceptionUtils.stringifyException(error));
        until(failure::isDone, "the failure of a job with the default transaction timeout");
        expect(failure.get().contains(TIMEOUT_ERROR), true, "the documented error is in " + failure.get());
        expect(page.text().contains(TIMEOUT_ERROR), true, "the page quotes the error");
    }

    // Flink does not allow two sinks with the same prefix in one JVM, hence `synchronized`.
    static synchronized void plain() throws Exception {
        var example = new FlinkSqlDriver(Files.writeString(Files.createTempFile("client", ".properties"),
                "bootstrap.servers=" + BOOTSTRAP));
        example.shell(example.page.input());
        example.expectDefaultTimeoutToFail();
        example.expectResults(example.page.job());
    }

    static synchronized void secured() throws Exception {
        var example = new FlinkSqlDriver(Path.of(System.getenv("SECURE_DIR"), "client.properties"));
        String password = unique("password");
        Files.writeString(example.directory.resolve("password"), password);
        example.shell("ottla user create flink --password-file password\n" + example.page.input() + example.page.acls());
        String options = example.page.security().replace("PASSWORD", password)
                .replace("/etc/ottla/ca.crt", example.settings.getProperty("ssl.truststore.location"));
        example.expectResults(example.page.job().replace("WITH (\n", "WITH (\n" + options));
    }

    public static void main(String[] arguments) throws Exception {
        run("flink-sql", Map.of(
                "runs the manual's example, which fails with the default transaction timeout", FlinkSqlDriver::plain,
                "runs it with TLS, SCRAM and only the documented ACLs", FlinkSqlDriver::secured), arguments);
    }
}
