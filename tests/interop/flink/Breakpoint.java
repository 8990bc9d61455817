// A Flink operator that pauses its task at a checkpoint, and can then fail it. The sinks that are
// chained to it have flushed that checkpoint's transactions by then, and cannot commit them.
// The MiniCluster runs in the driver's JVM, so the two communicate through static fields.

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.flink.runtime.state.StateInitializationContext;
import org.apache.flink.runtime.state.StateSnapshotContext;
import org.apache.flink.streaming.api.operators.AbstractStreamOperator;
import org.apache.flink.streaming.api.operators.OneInputStreamOperator;
import org.apache.flink.streaming.runtime.streamrecord.StreamRecord;
import org.apache.flink.streaming.runtime.tasks.mailbox.TaskMailbox;

final class Breakpoint extends AbstractStreamOperator<String> implements OneInputStreamOperator<String, String> {
    private static final long serialVersionUID = 1;
    private static final AtomicReference<Pause> REQUESTED = new AtomicReference<>();
    /** The checkpoint from which the job last restarted. */
    static volatile long restoredCheckpoint = -1;

    /** The last record before the checkpoint's barrier is in the transactions that the pause keeps open. */
    record Position(int subtask, long checkpoint, String lastRecord) {}

    static final class Pause {
        final boolean checkpointCompletes;
        final CompletableFuture<Position> position = new CompletableFuture<>();
        /** Completing it resumes the task, and completing it exceptionally fails the task. */
        final CompletableFuture<Void> end = new CompletableFuture<>();

        /** Pauses the first subtask that reaches a checkpoint with new records. */
        Pause(boolean checkpointCompletes) {
            this.checkpointCompletes = checkpointCompletes;
            REQUESTED.set(this);
        }

        private void block(Position reached) throws Exception {
            position.complete(reached);
            end.get();
        }
    }

    private transient String lastRecord;

    @Override
    public void initializeState(StateInitializationContext context) throws Exception {
        super.initializeState(context);
        restoredCheckpoint = context.getRestoredCheckpointId().orElse(-1);
    }

    @Override
    public void processElement(StreamRecord<String> element) {
        lastRecord = element.getValue();
        output.collect(element);
    }

    @Override
    public void snapshotState(StateSnapshotContext context) throws Exception {
        super.snapshotState(context);
        int subtask = getRuntimeContext().getTaskInfo().getIndexOfThisSubtask();
        var position = new Position(subtask, context.getCheckpointId(), lastRecord);
        Pause pause = lastRecord == null ? null : REQUESTED.getAndSet(null);
        lastRecord = null;
        if (pause == null) {
            return;
        }
        if (pause.checkpointCompletes) {
            // This runs after the snapshot, and before the notification that commits the transactions.
            getContainingTask().getMailboxExecutorFactory().createExecutor(TaskMailbox.MAX_PRIORITY)
                    .execute(() -> pause.block(position), "pause");
        } else {
            pause.block(position);
        }
    }
}
