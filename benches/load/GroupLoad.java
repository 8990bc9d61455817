// One large KIP-848 group that an extra member joins and leaves. The topic has two partitions per
// member, so a balanced assignment takes one partition from the others on a join, and none on a leave.

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.TopicPartition;

final class GroupLoad {
    static final String TOPIC = "shared";
    static final String GROUP = "large";
    /** The default heartbeat interval. Joins are spread over it, and so are the later heartbeats. */
    static final int HEARTBEAT_INTERVAL_MS = 5_000;

    private final ScheduledExecutorService timer = Executors.newScheduledThreadPool(32);
    private final CompletableFuture<Void> failure = new CompletableFuture<>();
    private final List<GroupMember> members = new ArrayList<>();
    private final Node coordinator;
    private final int partitions;
    private int groupEpoch;

    private GroupLoad(Node coordinator, int partitions) {
        this.coordinator = coordinator;
        this.partitions = partitions;
    }

    private GroupMember join(long delayMs) throws IOException {
        var member = new GroupMember(coordinator);
        members.add(member);
        schedule(member, delayMs);
        return member;
    }

    private void schedule(GroupMember member, long delayMs) {
        timer.schedule(() -> {
            try {
                int intervalMs = member.heartbeat();
                if (intervalMs >= 0) {
                    schedule(member, intervalMs);
                }
            } catch (IOException | RuntimeException error) {
                failure.completeExceptionally(error);
            }
        }, delayMs, TimeUnit.MILLISECONDS);
    }

    /** Waits until all members have the same new epoch and a partition, and each partition has one owner. */
    private void awaitRebalance() throws Exception {
        CoordinatorLoad.until(() -> {
            failure.getNow(null);
            int epoch = members.get(0).epoch;
            var owned = members.stream().flatMap(member -> member.partitions.stream()).toList();
            return epoch > groupEpoch
                    && members.stream().allMatch(member -> member.epoch == epoch && !member.partitions.isEmpty())
                    && owned.size() == partitions && owned.stream().distinct().count() == partitions;
        }, "a stable group of " + members.size() + " members");
        groupEpoch = members.get(0).epoch;
    }

    private int revoked() {
        return members.stream().mapToInt(member -> member.revoked).sum();
    }

    static void run(CoordinatorLoad.Cluster cluster, int size, int joins) throws Exception {
        CoordinatorLoad.progress("forming the group");
        var admin = cluster.admin();
        admin.createTopics(List.of(new NewTopic(TOPIC, 2 * size, (short) 1))).all().get();
        // An offset creates the group, so that its coordinator can be looked up.
        admin.alterConsumerGroupOffsets(GROUP,
                Map.of(new TopicPartition(TransactionLoad.INPUT, 0), new OffsetAndMetadata(0))).all().get();
        var coordinator = admin.describeConsumerGroups(List.of(GROUP)).all().get().get(GROUP).coordinator();
        var group = new GroupLoad(coordinator, 2 * size);
        for (int index = 0; index < size; index++) {
            group.join((long) HEARTBEAT_INTERVAL_MS * index / size);
        }
        group.awaitRebalance();

        CoordinatorLoad.progress("joining and leaving");
        int revokedByJoins = 0;
        int revokedByLeaves = 0;
        double cpuMs = cluster.cpuMs(coordinator.id());
        long start = System.nanoTime();
        for (int round = 0; round < joins; round++) {
            int before = group.revoked();
            var extra = group.join(0);
            group.awaitRebalance();
            revokedByJoins += group.revoked() - before;
            group.members.remove(extra);
            before = group.revoked();
            extra.leave();
            group.awaitRebalance();
            revokedByLeaves += group.revoked() - before;
        }
        cpuMs = cluster.cpuMs(coordinator.id()) - cpuMs;
        double seconds = CoordinatorLoad.secondsSince(start);
        String name = size + " members: ";
        CoordinatorLoad.report(name + "partitions revoked per join", (double) revokedByJoins / joins);
        CoordinatorLoad.report(name + "partitions revoked per leave", (double) revokedByLeaves / joins);
        CoordinatorLoad.report(name + "seconds per join and leave", seconds / joins);
        CoordinatorLoad.report(name + "coordinator CPU ms per join and leave", cpuMs / joins);
        CoordinatorLoad.report(name + "coordinator CPU ms per second", cpuMs / seconds);
    }
}
