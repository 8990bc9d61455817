import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

/** See ../testcontainers.sh. */
public class Main {
    public static void main(String[] arguments) throws Exception {
        var image = DockerImageName.parse("ottla").asCompatibleSubstituteFor("apache/kafka");
        int status;
        try (var kafka = new KafkaContainer(image)) {
            kafka.withStartupTimeout(Duration.ofMinutes(10)).start();
            var command = new ArrayList<>(List.of(arguments));
            command.add(kafka.getBootstrapServers());
            status = new ProcessBuilder(command).inheritIO().start().waitFor();
        }
        System.exit(status);
    }
}
