//! A mirror's repair as its users see it: the problems that it shows, raises and resolves.
//!
//! No marker announces that a capture has abandoned a repair, so a user can discard one whose snapshot
//! has stopped. A capture holds a table's changes back until its `End`, so only markers and snapshot rows
//! are progress. Other records may come from a later capture, and continue forever.
//!
//! Invariants: a dismissal applies only to the repair that it showed, and only until that continues. It
//! discards staged records only after a lasting problem is durable.

use std::time::Duration;

use ottla_connect_api::{Error, History, Marker, Phase, Position, Report, Result};
use tokio::time::Instant;

use super::{
    NEW_COLUMN, OPERATION, Place, RECORD_KEY, REPLAYED, SEVERAL_TOPICS, TOMBSTONE, UNAVAILABLE,
    UNORDERED, row_count,
};
use crate::{
    commit::{Begin, TableWriter, never_data},
    mirror::Repairs,
    sink::{settings::Settings, suspects::Suspects},
    spec::Field,
};

/// Starts the key of the problem about a repair that did not replace its table.
const NO_REPAIR: &str = "repair";
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Withdraws the lasting problems of a table whose rows are all replaced. `columns` are those that it
/// has ever had. With `is_ordered`, its topic has not grown since.
pub(in crate::sink) fn resolve_problems<'a>(
    table: &str,
    report: &Report,
    columns: impl IntoIterator<Item = &'a Field>,
    is_ordered: bool,
) {
    let suspects = Suspects::new(table.to_owned(), report.clone());
    let kinds = [RECORD_KEY, OPERATION, TOMBSTONE, REPLAYED, UNAVAILABLE];
    let names = kinds.into_iter().chain(is_ordered.then_some(UNORDERED)).map(|kind| kind.name);
    names.chain([SEVERAL_TOPICS, NO_REPAIR]).for_each(|name| suspects.resolve(name));
    columns.into_iter().for_each(|it| suspects.resolve(&format!("{NEW_COLUMN}.{}", it.name)));
}

pub(in crate::sink) struct Repair {
    pub(in crate::sink) state: Repairs,
    writer: TableWriter,
    report: Report,
    /// Whether a marker or a snapshot's row has arrived since the last check for a stall.
    has_progress: bool,
    /// Whether a snapshot's row awaits a commit.
    has_pending_snapshot: bool,
    /// When the repair last made progress in this task, or was reported as stalled.
    idle_since: Instant,
}

impl Repair {
    pub(super) fn new(writer: TableWriter, report: Report) -> Self {
        Self {
            state: Repairs::new(writer.clone()),
            writer,
            report,
            has_progress: false,
            has_pending_snapshot: false,
            idle_since: Instant::now(),
        }
    }

    fn progress_key(&self) -> String {
        format!("repair of {}", self.writer.table().name())
    }

    fn stall_key(&self) -> String {
        format!("stalled repair of {}", self.writer.table().name())
    }

    fn is_stalled(&self) -> bool {
        self.state.active_id().is_some() && self.idle_since.elapsed() >= STALL_TIMEOUT
    }

    /// Whether the last rows of a stalled snapshot await a commit.
    pub(in crate::sink) fn has_stalled_rows(&self) -> bool {
        self.has_pending_snapshot && self.is_stalled()
    }

    pub(super) const fn handle_snapshot_row(&mut self) {
        (self.has_progress, self.has_pending_snapshot) = (true, true);
    }

    pub(super) const fn handle_commit(&mut self) {
        self.has_pending_snapshot = false;
    }

    /// Raises or withdraws the problem of a stalled repair, and discards the repair after a dismissal.
    /// `partitions` are the task's own of `topic`.
    pub(in crate::sink) async fn check_stall(
        &mut self,
        topic: &str,
        partitions: &[i32],
        settings: &Settings,
        history: &History,
    ) -> Result<()> {
        let Some(repair) = self.state.latest().filter(|it| it.is_active()) else { return Ok(()) };
        let (key, id, report) = (self.stall_key(), repair.id.to_string(), &self.report);
        let is_dismissed = report.is_accepted(&key, &id);
        // The owner of a partition without a `Begin` may not know of the repair, and so report nothing.
        let is_awaited =
            repair.lacks_begin() || partitions.iter().any(|partition| repair.awaits(*partition));
        if std::mem::take(&mut self.has_progress) {
            self.idle_since = Instant::now();
            if is_dismissed || report.is_stopped_at(&key) {
                report.resolve_past_problem(&key);
            }
            return Ok(());
        }
        // Only staged rows are skipped. The next run would write any others to the table itself.
        if self.has_pending_snapshot {
            return Ok(());
        }
        if is_dismissed {
            // Nothing identifies a repair's own rows, so the staged ones may include a later capture's.
            let cause = format!(
                "it may be wrong, because a repair was discarded with all records that it had staged, \
                 including any later changes. If a capture has the source table, give it \
                 ottla.exact.copy=true, and run: {}",
                settings.resync_command(topic)
            );
            let rows = format!("any row of topic '{topic}' that does not change again");
            self.raise_unrepaired(&cause, &rows);
            history.store_losses().await?;
            self.writer.skip_repair(repair).await?;
            report.resolve_past_problem(&key);
            return Err(Error::retriable("a repair was discarded, so the task restarts after it"));
        }
        if is_awaited && self.is_stalled() && !report.is_stopped_at(&key) {
            // Another task may withdraw the problem, and then stall too.
            self.idle_since = Instant::now();
            let message = format!(
                "table '{}' receives no changes, because a repair in topic '{topic}' has not ended, and \
                 the sink has recognized no row of its snapshot for {} s. If the capture is still \
                 repairing the source table, wait, or correct its problem. Otherwise give that table's \
                 present capture ottla.exact.copy=true, and run: {}. If no capture has the table, \
                 accepting that discards all records that the repair has staged",
                self.writer.table().name(),
                STALL_TIMEOUT.as_secs(),
                settings.resync_command(topic)
            );
            // Only this table waits, so the task continues.
            drop(report.stop_at_gaps(&key, &[id], message));
        }
        Ok(())
    }

    /// Adopts the repair that the writer has last seen. Returns its number of partitions if it is new.
    pub(super) fn follow(&mut self) -> Result<Option<i32>> {
        let before = self.state.active_id();
        let is_new = self.state.follow()?;
        if before.is_some() && self.state.active_id() != before {
            self.report.clear_problem(&self.progress_key());
            self.report.resolve_past_problem(&self.stall_key());
        }
        let Some(repair) = self.state.latest().filter(|_| is_new) else { return Ok(None) };
        (self.idle_since, self.has_pending_snapshot) = (Instant::now(), false);
        let message = format!(
            "table '{}' is being replaced with a new snapshot, and readers see its earlier rows \
             until that is complete",
            self.writer.table().name()
        );
        self.report.set_problem(&self.progress_key(), message);
        Ok(Some(repair.partitions))
    }

    /// Passes a marker, after which `next` is the position. Call [`super::Mirror::follow_repair`] next.
    pub(in crate::sink) async fn mark(
        &mut self,
        place: Place<'_>,
        next: Position,
        marker: &Marker,
        settings: &Settings,
    ) -> Result<()> {
        let (&Marker { id, partitions, .. }, Place { source, topic, .. }) = (marker, place);
        self.has_progress = true;
        let table = self.writer.metadata();
        let is_shared = self.writer.ledger(&table)?.is_shared(&table.properties, source.topic_id);
        let begin = Begin { id, partitions, source, next };
        let is_applied = match marker.phase {
            Phase::Begin => !is_shared && self.state.begin(begin, topic).await?,
            Phase::End => self.state.end(source, id, partitions),
        };
        if is_applied {
            return Ok(());
        }
        let cause = match is_shared {
            true => "another connector writes another topic to it; give each its own table".into(),
            false => format!(
                "the sink has not read all of it, or the topic has grown since; run: {}",
                settings.resync_command(topic)
            ),
        };
        let cause = format!(
            "a snapshot of {:.200} did not replace it, so it may have rows that its source lacks. \
             The cause: {cause}",
            marker.table
        );
        let rows = format!(
            "up to {} row(s), whose last change precedes offset {} of {topic}-{}",
            row_count(&self.writer),
            place.offset,
            source.partition
        );
        self.raise_unrepaired(&cause, &rows);
        Ok(())
    }

    fn raise_unrepaired(&self, cause: &str, rows: &str) {
        Suspects::new(self.writer.table().name().to_string(), self.report.clone())
            .raise(NO_REPAIR, cause, rows);
    }

    /// Replaces the table if every partition has passed the end of its repair.
    pub(in crate::sink) async fn publish(&mut self, history: &History) -> Result<()> {
        let Some(repair) = self.state.complete() else { return Ok(()) };
        // Any later run publishes a complete repair, but none would know of problems to resolve.
        if repair.staging.iter().all(|staging| !staging.has_suspects) {
            let table = self.writer.table();
            let counts = self.writer.ledger(&table.metadata)?.topics.partitions;
            let is_ordered = counts.values().all(|count| *count <= repair.partitions);
            let columns = table.metadata.schemas.iter().flat_map(|schema| &schema.fields);
            resolve_problems(&table.name().to_string(), &self.report, columns, is_ordered);
            history.store_losses().await?;
        }
        self.writer.publish(repair.id).await.map_err(never_data)
    }
}

impl Drop for Repair {
    fn drop(&mut self) {
        self.report.clear_problem(&self.progress_key());
    }
}
