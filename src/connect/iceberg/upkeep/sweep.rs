//! Deletes this connector's files that no snapshot references and no commit can still add.
//!
//! A file is deleted when two sweeps in a row have found it so. The time between them lets scans of
//! expired snapshots finish. Safety for the table itself depends on no clock.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use ottla_connect_api::Result;

use crate::{
    catalog::PARALLEL_REQUESTS,
    commit::{DataName, Layout, PlantedBug, TableWriter},
};

#[derive(Default)]
pub(crate) struct Sweeper {
    /// The names that the last sweep found.
    marked: BTreeSet<String>,
}

impl Sweeper {
    pub(crate) async fn run(&mut self, writer: &TableWriter) -> Result<()> {
        let mut table = writer.table();
        let layout = writer.layout(&table.metadata);
        // The listing precedes the metadata, so the ledger knows every writer of a listed file.
        let data = table.storage.list(&layout.data).await?;
        let metadata = table.storage.list(&layout.metadata).await?;
        // A store that forbids listing, such as S3 Tables, deletes unreferenced files itself.
        let Some((mut data, mut metadata)) = data.zip(metadata) else { return Ok(()) };
        table.refresh().await?;
        if table.metadata.property("gc.enabled")? == Some(false) {
            return Ok(());
        }
        let ledger = writer.ledger(&table.metadata)?;
        let is_careless = writer.planted().is(PlantedBug::DeleteUndecided);
        data.retain(|name| {
            DataName::parse(name)
                .is_some_and(|it| is_careless || !ledger.may_commit(it.writer, it.number))
        });
        let last = table.metadata.last_sequence_number;
        metadata.retain(|name| Layout::sequence_number(name).is_some_and(|number| number <= last));
        let mut unused = BTreeSet::from_iter(data.into_iter().chain(metadata));
        let skips_deletes = writer.planted().is(PlantedBug::SweepDeleteFiles);
        // If a snapshot cannot be read, nothing is deleted.
        table
            .visit_referenced(|path| {
                if !(skips_deletes && path.ends_with("-deletes.parquet")) {
                    _ = layout.own_name(path).map(|it| unused.remove(it));
                }
            })
            .await?;

        let due = Vec::from_iter(unused.intersection(&self.marked).map(|name| {
            let is_data = DataName::parse(name).is_some();
            format!("{}/{name}", if is_data { &layout.data } else { &layout.metadata })
        }));
        for batch in due.chunks(PARALLEL_REQUESTS) {
            try_join_all(batch.iter().map(|location| table.storage.delete(location))).await?;
        }
        self.marked = &unused - &self.marked;
        Ok(())
    }
}
