import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;

/** A group member that polls on its own thread. */
final class Member implements AutoCloseable {
    private final CompletableFuture<Void> polling;
    private volatile Set<TopicPartition> assignment = Set.of();
    private volatile boolean stopping;

    Member(String group, Map<String, Object> config, String topic) {
        this(group, config, consumer -> consumer.subscribe(List.of(topic)));
    }

    Member(String group, Map<String, Object> config, Consumer<KafkaConsumer<String, String>> subscribe) {
        polling = CompletableFuture.runAsync(() -> {
            try (var consumer = Checks.consumer(group, config)) {
                subscribe.accept(consumer);
                while (!stopping) {
                    consumer.poll(Duration.ofMillis(100));
                    assignment = Set.copyOf(consumer.assignment());
                }
            }
        }, task -> new Thread(task).start());
    }

    /** The current partitions. Throws if the consumer has failed. */
    Set<TopicPartition> assignment() {
        polling.getNow(null);
        return assignment;
    }

    /** Waits until each member has this many partitions, and no partition has two owners. */
    static void awaitShares(int partitionsEach, Member... members) throws Exception {
        Checks.until(() -> {
            var shares = List.of(members).stream().map(Member::assignment).toList();
            return shares.stream().allMatch(share -> share.size() == partitionsEach)
                    && shares.stream().flatMap(Set::stream).distinct().count() == partitionsEach * members.length;
        }, partitionsEach + " partitions for each of " + members.length + " members");
    }

    @Override
    public void close() {
        stopping = true;
        polling.join();
    }
}
