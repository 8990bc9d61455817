// What the Flink drivers share: the settings of a MiniCluster, and the status of a job.

import java.util.Map;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.execution.JobClient;

final class LocalFlink {
    private LocalFlink() {}

    /** A small cluster in this JVM, on free loopback ports. */
    static Configuration configuration() {
        return Configuration.fromMap(Map.of("execution.target", "local", "execution.attached", "true",
                "rest.address", "127.0.0.1", "rest.bind-address", "127.0.0.1", "rest.bind-port", "0",
                "jobmanager.bind-host", "127.0.0.1", "taskmanager.bind-host", "127.0.0.1",
                "taskmanager.host", "127.0.0.1",
                // The default of 10 s can expire on a busy machine.
                "pekko.ask.timeout", Checks.TIMEOUT.toSeconds() + " s", "parallelism.default", "1"));
    }

    /** Throws the job's failure if it has ended. */
    static void expectRunning(JobClient job) {
        Checks.expect(job.getJobExecutionResult().getNow(null) == null, true, "the job is running");
    }

    static void cancel(JobClient job) throws Exception {
        var result = job.getJobExecutionResult();
        if (!result.isDone()) {
            job.cancel().get();
        }
        Checks.until(result::isDone, "the end of the job");
    }
}
