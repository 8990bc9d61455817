//! Makes raised log start offsets durable, so that deleted records stay deleted after a crash.

use std::{collections::BTreeMap, sync::Arc};

use crate::{error::LogError, fs::disk::Disk, partition::Log};

/// Writes the start offsets of `logs` to their directories' checkpoints, with at most one write per
/// directory. Returns a result for each log, in order. Blocks.
pub fn checkpoint_log_starts(logs: &[Arc<Log>]) -> Vec<Result<(), LogError>> {
    let mut written = BTreeMap::new();
    let checkpoint = |log: &Arc<Log>| {
        let directory = written.entry(Arc::as_ptr(&log.disk));
        directory.or_insert_with(|| checkpoint_directory(&log.disk, logs)).clone()?;
        log.check_open()
    };
    logs.iter().map(checkpoint).collect()
}

pub(super) fn checkpoint_directory(disk: &Arc<Disk>, logs: &[Arc<Log>]) -> Result<(), LogError> {
    // Truncation and re-creation lower an entry under this lock, after they have changed the log.
    let mut stored = disk.log_starts.offsets.lock();
    let mut raised = Vec::new();
    for log in logs.iter().filter(|log| Arc::ptr_eq(&log.disk, disk)) {
        let state = log.state.read();
        let before = stored.get(&*log.key).copied().unwrap_or_default();
        // The name of a closed log may belong to another log by now.
        if !state.closed && state.log_start_offset > before {
            raised.push((log.key.to_string(), state.log_start_offset));
        }
    }
    if raised.is_empty() {
        return Ok(());
    }
    // Memory changes only after the write, so that a call that lacked space can be repeated.
    let mut offsets = stored.clone();
    offsets.extend(raised);
    disk.write_offsets(&disk.log_starts, &offsets)?;
    *stored = offsets;
    Ok(())
}
