//! Decides from the heartbeat whether this process belongs to the one copy of the cluster that may
//! write to the prefix. A restored backup or a copied directory has the original's claim.

use tokio::time::Instant;
use tracing::info;

use super::{
    Bucket, BucketError, ErrorKind, Heartbeat, HeartbeatWriter, STALE_INTERVALS, Status,
    interval_for,
};

/// One change can be the late write of a process that has died.
const LIVE_CHANGES: u32 = 2;
const AHEAD: &str = "the object store is ahead of this node's metadata: the node runs on a backup \
    or a copy of its directories, and another copy has used the store since. This node writes \
    and deletes nothing there. Stop it, unless this is a drill. To replace the other copy, \
    stop both, and run `ottla quorum recover` on files that no client has written to since the backup: \
    once, and once more for each recovery or restore that has used the store since";
const IN_USE: &str = "another running process uses the object store as this cluster, so this node \
    writes and deletes nothing there. If this node runs on a backup or a copy of its \
    directories, stop it. Otherwise stop the other process, and restart this node";

pub(super) enum Verdict {
    Admitted,
    /// No other process uses the prefix, so this one may [take](Admission::take) the heartbeat.
    Free(Heartbeat),
    /// The process may only read, and has this status.
    Barred(Status),
}

#[derive(Debug)]
pub(super) struct Admission {
    writer: HeartbeatWriter,
    is_admitted: bool,
    /// Whether a restore has found the prefix unused, and claimed it for this generation.
    pub(super) is_restored: bool,
    /// Whether the cluster has never written a heartbeat to the prefix.
    pub(super) is_new: bool,
    /// The last heartbeat.
    seen: Option<Heartbeat>,
    /// Since when every check has succeeded and has found that heartbeat.
    silent_since: Option<Instant>,
    /// How often it has changed while this process was not admitted.
    changes: u32,
}

impl Admission {
    pub(super) const fn new(writer: HeartbeatWriter) -> Self {
        let (is_admitted, is_restored, is_new) = (false, false, false);
        Self {
            writer,
            is_admitted,
            is_restored,
            is_new,
            seen: None,
            silent_since: None,
            changes: 0,
        }
    }

    /// Starts the wait for silence again, because a running copy may not have reached the store either.
    pub(super) const fn handle_failed_check(&mut self) {
        self.silent_since = None;
    }

    /// Writes nothing.
    pub(super) async fn inspect(&mut self, bucket: &dyn Bucket) -> Result<Verdict, BucketError> {
        let (started, metadata) = (Instant::now(), &self.writer.metadata);
        let found = Heartbeat::read(bucket).await?;
        let (stored, is_first) = (found.position(), self.seen.is_none());
        let former = self.seen.take();
        let has_changed = former.as_ref().is_some_and(|it| it.version() != found.version());
        self.changes = if self.is_admitted { 0 } else { self.changes + u32::from(has_changed) };
        let since = self.silent_since.filter(|_| former.as_ref() == Some(&found));
        let since = since.unwrap_or_else(Instant::now);
        (self.seen, self.silent_since) = (Some(found.clone()), Some(since));

        // A follower can be a token behind.
        if stored.is_ahead_of(metadata.position()) {
            metadata.catch_up().await?;
        }
        let own = metadata.position();
        if stored.is_ahead_of(own) {
            (self.is_admitted, self.is_restored) = (false, false);
            return Ok(fenced(AHEAD));
        }
        self.is_admitted |= stored.is_current(own);
        if self.is_admitted {
            return Ok(Verdict::Admitted);
        }
        self.is_new |= own.token == 0;
        if self.is_restored || found.is_from(&self.writer) || self.is_new && found.0.is_none() {
            return Ok(Verdict::Free(found));
        }
        let own_interval = || interval_for(metadata.backup_interval());
        let wait = found.beat().map_or_else(own_interval, |beat| beat.interval()) * STALE_INTERVALS;
        let is_silent = started >= since + wait;
        // Without a token of this generation, nothing would show later that the other process has
        // continued, and this one would take the prefix during a restart of that process.
        if self.changes >= LIVE_CHANGES && (!is_silent || stored.generation != own.generation) {
            return Ok(fenced(IN_USE));
        }
        if is_first {
            info!(?wait, "uploads start once no other copy of this cluster uses the object store");
        }
        Ok(if is_silent { Verdict::Free(found) } else { Verdict::Barred(Status::Starting) })
    }

    /// Returns whether this process is now admitted. It may have lost a race.
    pub(super) async fn take(
        &mut self,
        bucket: &dyn Bucket,
        found: Heartbeat,
        random: u64,
    ) -> Result<bool, BucketError> {
        self.is_admitted = match self.writer.advance(bucket, found, random).await {
            Err(error) if error.kind == ErrorKind::Conflict => false,
            written => written?.position().is_current(self.writer.metadata.position()),
        };
        Ok(self.is_admitted)
    }
}

fn fenced(reason: &str) -> Verdict {
    Verdict::Barred(Status::Fenced(BucketError::new(ErrorKind::Denied, reason).into()))
}
