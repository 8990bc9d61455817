// The load of scripts/compare-coordinators. Prints one metric per line, as its name, a tab and its value.
//
//   java CoordinatorLoad BOOTSTRAP SECONDS MEMBERS JOINS NODE_PID…

import java.lang.management.ManagementFactory;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.common.errors.RetriableException;

final class CoordinatorLoad {
    static final Duration TIMEOUT = Duration.ofMinutes(2);

    /** The process ids are in the order of the node ids, which start at 1. */
    record Cluster(String bootstrap, Admin admin, List<Long> pids) {
        double cpuMs(int node) {
            return ProcessHandle.of(pids.get(node - 1)).orElseThrow().info().totalCpuDuration().orElseThrow().toMillis();
        }

        double totalCpuMs() {
            double total = 0;
            for (int node = 1; node <= pids.size(); node++) {
                total += cpuMs(node);
            }
            return total;
        }
    }

    static void report(String metric, double value) {
        System.out.printf(Locale.ROOT, "%s\t%.2f%n", metric, value);
    }

    static void progress(String step) {
        System.err.printf("%4d s  %s%n", ManagementFactory.getRuntimeMXBean().getUptime() / 1000, step);
    }

    static double secondsSince(long startNanos) {
        return (System.nanoTime() - startNanos) / 1e9;
    }

    /** Polls a condition. Retriable errors count as not yet. */
    static void until(Callable<Boolean> condition, String what) throws Exception {
        long start = System.nanoTime();
        while (secondsSince(start) < TIMEOUT.toSeconds()) {
            try {
                if (condition.call()) {
                    return;
                }
            } catch (ExecutionException error) {
                if (!(error.getCause() instanceof RetriableException)) {
                    throw error;
                }
            }
            Thread.sleep(100);
        }
        throw new IllegalStateException("timed out waiting for " + what);
    }

    public static void main(String[] arguments) {
        try {
            var admin = Admin.create(Map.of("bootstrap.servers", arguments[0]));
            var pids = List.of(arguments).stream().skip(4).map(Long::valueOf).toList();
            var cluster = new Cluster(arguments[0], admin, pids);
            until(() -> admin.describeCluster().nodes().get().size() == pids.size(), "all brokers");
            TransactionLoad.run(cluster, Integer.parseInt(arguments[1]));
            GroupLoad.run(cluster, Integer.parseInt(arguments[2]), Integer.parseInt(arguments[3]));
            System.exit(0);
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }
}
