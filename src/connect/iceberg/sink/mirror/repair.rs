//! A mirror's repair as its users see it: the problems that it shows, raises and resolves.

use ottla_connect_api::{History, Marker, Phase, Position, Report, Result};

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
}

impl Repair {
    pub(super) fn new(writer: TableWriter, report: Report) -> Self {
        Self { state: Repairs::new(writer.clone()), writer, report }
    }

    fn progress_key(&self) -> String {
        format!("repair of {}", self.writer.table().name())
    }

    /// Adopts the repair that the writer has last seen. Returns its number of partitions if it is new.
    pub(super) fn follow(&mut self) -> Result<Option<i32>> {
        let was_active = self.state.active_id().is_some();
        let is_new = self.state.follow()?;
        if was_active && self.state.active_id().is_none() {
            self.report.clear_problem(&self.progress_key());
        }
        let Some(repair) = self.state.latest().filter(|_| is_new) else { return Ok(None) };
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
        Suspects::new(self.writer.table().name().to_string(), self.report.clone())
            .raise(NO_REPAIR, &cause, &rows);
        Ok(())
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
