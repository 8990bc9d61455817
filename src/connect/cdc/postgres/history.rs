//! Determines whether a server still has the history that an offset has passed.
//!
//! A restore from files keeps the cluster's ID, its timeline and its slots, and the server then writes
//! other WAL at the same LSNs. It looks like a crash, because PostgreSQL stores a slot's position only
//! now and then. In both cases the slot is behind the offset, and can send that part again. The history
//! is the same if the part ends with the offset's [`LastCommit`].
//!
//! The check confirms nothing, so it has the same result until the task stores another offset.

use std::time::Duration;

use ottla_connect_api::{Environment, Error, Result};
use tokio::time::{Instant, sleep};

use super::{
    catalog,
    connection::{Connection, Mode},
    names::digest,
    pgoutput::{self, Message},
    position::{Commit, LastCommit, Lsn, Position},
    settings::Settings,
    setup,
    stream::{SILENCE_TIMEOUT, in_slot, lacks_publication, silence_error, start_command},
};

const STATUS_INTERVAL: Duration = Duration::from_secs(1);
const RELEASE_BACKOFF: Duration = Duration::from_millis(20);

/// Identifies the history that a replication connection reads: the cluster, its timeline, the
/// database and the server's start. A restore from files changes only the last, as any restart does.
pub(super) async fn identify(connection: &mut Connection) -> Result<String> {
    let [system, timeline, _, _] = connection.query_one("IDENTIFY_SYSTEM").await?;
    let sql = "SELECT oid, extract(epoch FROM pg_postmaster_start_time())
               FROM pg_database WHERE datname = current_database()";
    let [database, started] = connection.query_one(sql).await?;
    Ok(format!("{system}/{timeline}/{database}/{started}"))
}

/// Whether the slot, which is confirmed up to `slot`, has other transactions before `position` than
/// the task has read. It is false if the offset cannot show that.
pub(super) async fn has_diverged(
    connection: &mut Connection,
    settings: &Settings,
    environment: &Environment,
    position: Position,
    slot: Lsn,
) -> Result<bool> {
    let publications = catalog::publications(connection, settings).await?;
    let Some(last) = position.last_commit.filter(|it| it.publications == digest(&publications))
    else {
        return Ok(false);
    };
    let mut replay = Replay::new(last, position.resume, slot);
    if replay.expected.is_none() && replay.start >= replay.end {
        return Ok(false);
    }
    // The commit of an incomplete transaction is beyond the offset, and the stream would wait for it.
    let wal_end = setup::current_lsn(connection).await?;
    if replay.expected.is_some_and(|commit| commit.lsn >= wal_end) {
        return Ok(true);
    }

    tracing::info!(slot = settings.slot, "the server has restarted; verifying the stored offset");
    let mut stream = Connection::open(settings, &environment.sandbox, Mode::Replication).await?;
    let version = setup::check_server(&mut stream, settings).await?;
    let [pid] = stream.query_one("SELECT pg_backend_pid()").await?;
    let command = start_command(settings, &publications, replay.start, version)?;
    let has_diverged = match read(&mut stream, &command, &mut replay, environment).await {
        Ok(has_diverged) => has_diverged,
        // The task has read the expected transaction, so only a later change can fail in its history.
        Err(_) if lacks_publication(&stream, settings) => replay.expected.is_some(),
        Err(error) => return Err(in_slot(error, &stream, settings)),
    };
    stream.close().await;
    await_release(connection, &pid).await?;
    Ok(has_diverged)
}

async fn read(
    stream: &mut Connection,
    command: &str,
    replay: &mut Replay,
    environment: &Environment,
) -> Result<bool> {
    stream.execute(command).await?;
    let (mut last_input, mut next_status) = (Instant::now(), Instant::now());
    loop {
        while let Some(frame) = stream.buffered()? {
            if frame.tag != b'd' {
                return Err(Error::retriable("the server ended the stream"));
            }
            if let Some(has_diverged) = replay.handle(&pgoutput::decode(&frame.body)?) {
                return Ok(has_diverged);
            }
        }
        if Instant::now() >= next_status {
            // The reply shows how far the server has read.
            stream.send_status(Lsn(0), Lsn(0), environment.clock.wall_ms(), true).await?;
            next_status = Instant::now() + STATUS_INTERVAL;
        }
        if stream.fill(next_status).await? {
            last_input = Instant::now();
        } else if last_input.elapsed() > SILENCE_TIMEOUT {
            return Err(silence_error());
        }
    }
}

/// Inside a long transaction, the server process notices late that its connection is closed.
async fn await_release(connection: &mut Connection, pid: &str) -> Result<()> {
    let pid: i32 = catalog::parse(pid)?;
    let sql = format!("SELECT 1 FROM pg_replication_slots WHERE active_pid = {pid}");
    let deadline = Instant::now() + SILENCE_TIMEOUT;
    while Instant::now() < deadline && !connection.query::<1>(&sql).await?.is_empty() {
        sleep(RELEASE_BACKOFF).await;
    }
    Ok(())
}

/// Compares a stream from `start` with the one that the task has read. No I/O.
struct Replay {
    start: Lsn,
    /// The first transaction, until it arrives. No other commits before `end`.
    expected: Option<Commit>,
    end: Lsn,
}

impl Replay {
    fn new(last: LastCommit, resume: Lsn, slot: Lsn) -> Self {
        // A slot that has passed the transaction was stored after it, and so was the server's data.
        let expected = last.commit.filter(|commit| commit.lsn >= slot);
        Self { start: last.since.max(slot), expected, end: resume }
    }

    /// Returns whether the history has diverged, once that is known.
    fn handle(&mut self, message: &Message<'_>) -> Option<bool> {
        match (message, self.expected) {
            (&Message::Begin { commit_lsn: lsn, xid, time_us, .. }, Some(expected)) => {
                self.expected = None;
                let is_other = Commit { lsn, xid, time_us } != expected;
                (is_other || lsn >= self.end).then_some(is_other)
            }
            (&Message::Begin { commit_lsn, .. }, None) => Some(commit_lsn < self.end),
            (&Message::Keepalive { wal_end, .. }, Some(expected)) => {
                (wal_end > expected.lsn).then_some(true)
            }
            (
                &(Message::Keepalive { wal_end: lsn, .. } | Message::Commit { end_lsn: lsn }),
                None,
            ) => (lsn >= self.end).then_some(false),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_must_end_with_the_last_commit() {
        let begin =
            |lsn, time_us| Message::Begin { lsn: Lsn(0), commit_lsn: Lsn(lsn), time_us, xid: 7 };
        let keepalive = |lsn| Message::Keepalive { wal_end: Lsn(lsn), wants_reply: false };
        let commit = Some(Commit { lsn: Lsn(50), xid: 7, time_us: 1 });
        let last = LastCommit { publications: 0, since: Lsn(50), commit };
        for (slot, resume, messages, has_diverged) in [
            (10, 90, vec![keepalive(50), begin(50, 1), keepalive(89), keepalive(90)], false),
            (10, 90, vec![begin(50, 1), begin(90, 2)], false),
            (10, 90, vec![begin(50, 1), begin(89, 2)], true),
            (10, 90, vec![begin(50, 2)], true),
            (10, 90, vec![keepalive(51)], true),
            (60, 90, vec![keepalive(60), keepalive(90)], false),
            (60, 90, vec![begin(70, 1)], true),
            // The offset is inside the transaction.
            (40, 40, vec![keepalive(40), begin(50, 1)], false),
            (40, 40, vec![begin(55, 1)], true),
        ] {
            let mut replay = Replay::new(last, Lsn(resume), Lsn(slot));
            let mut results = Vec::from_iter(messages.iter().map(|it| replay.handle(it)));
            assert_eq!(results.pop(), Some(Some(has_diverged)), "{messages:?}");
            assert!(results.iter().all(Option::is_none), "{messages:?}");
        }
    }
}
