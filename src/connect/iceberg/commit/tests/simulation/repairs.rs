//! Repairs in the simulation: the markers in a mirror's log, a task that follows them, and the check
//! that readers see each repair whole or not at all.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_client::Partition;
use ottla_connect_api::{Phase, Result};
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::index::sample};
use tokio::time::sleep;

use super::world::{PARTITIONS, RECORDS, State, World};
use crate::{
    commit::{Begin, Offsets, TableWriter, Work, tests::fixtures::source},
    mirror::{Batch, Overwrite, Repairs},
    rows::{Formats, Key},
    spec::{Change, MAIN, Update},
};

const REPAIRS: usize = 3;

/// The ID and the phase of each marker, by partition and offset.
pub(super) type Markers = BTreeMap<(i32, i64), (i64, Phase)>;

/// The capture may crash in any repair but the last, after any of its markers. A snapshot may be empty.
pub(super) fn markers(seed: u64) -> Markers {
    let (mut random, mut markers) = (SmallRng::seed_from_u64(seed), Markers::new());
    let all = 2 * PARTITIONS;
    let written: [i32; REPAIRS] = std::array::from_fn(|index| {
        let is_complete = index == REPAIRS - 1 || random.random();
        if is_complete { all } else { random.random_range(1..all) }
    });
    for partition in 0..PARTITIONS {
        let mut offsets = sample(&mut random, RECORDS as usize, 2 * REPAIRS).into_vec();
        offsets.sort_unstable();
        for ((id, written), pair) in (1..).zip(written).zip(offsets.chunks(2)) {
            let phases = [(Phase::Begin, partition), (Phase::End, PARTITIONS + partition)];
            for ((phase, turn), offset) in phases.into_iter().zip(pair) {
                markers
                    .extend((turn < written).then_some(((partition, *offset as i64), (id, phase))));
            }
        }
    }
    markers
}

/// Each repair gives the first column its ID as a comment.
async fn stage_schema(writer: &TableWriter, repairs: &mut Repairs) -> Result<bool> {
    let mut is_superseded = false;
    while let Some(id) = repairs.active_id() {
        let mut schema = writer.metadata().schema().clone();
        if schema.fields[0].doc.replace(id.to_string()) == Some(id.to_string()) {
            break;
        }
        if !writer.update_schema(&schema, Some(id)).await? && !repairs.is_outdated()? {
            return Err(ottla_connect_api::Error::retriable(
                "the task was fenced, or has lost a race",
            ));
        }
        is_superseded |= repairs.follow()?;
    }
    Ok(is_superseded)
}

/// Consumes `partitions` to their ends, as the sink's task does.
pub(super) async fn consume(world: &World, writer: &TableWriter, partitions: &[i32]) -> Result<()> {
    let sources =
        BTreeMap::from_iter(partitions.iter().map(|it| (Partition::new("t", *it), source(*it))));
    let log = world.0.lock().log.clone();
    let markers = world.0.lock().model.as_ref().unwrap().markers.clone();
    let (history, formats) = (log.history(), Formats::default());
    let stored = writer.resume(&sources, &history).await?;
    let mut next = Offsets::from_iter(sources.values().map(|it| (*it, 0.into())).chain(stored));
    let mut repairs = Repairs::new(writer.clone());
    loop {
        repairs.follow()?;
        // Unlike a task, it leaves it to the ledger to find the repair incomplete.
        if let Some(id) = repairs.active_id() {
            writer.publish(id).await?;
            repairs.follow()?;
        }
        if next.values().all(|it| it.offset == RECORDS) {
            return Ok(());
        }
        let format = Arc::new(formats.current(&writer.metadata())?);
        let mut batch = Batch::new(format.clone(), Key::new(&format.leaves, &[1]).unwrap());
        for (partition, source) in &sources {
            let start = next[source].offset;
            let offsets = start..RECORDS.min(start + 1 + world.below(4) as i64);
            if offsets.is_empty() {
                continue;
            }
            log.read(&history, partition, offsets.clone()).await?;
            for offset in offsets.clone() {
                match markers.get(&(source.partition, offset)).copied() {
                    Some((id, Phase::Begin)) => {
                        let next = history.position(partition, offset + 1);
                        let begin = Begin { id, partitions: PARTITIONS, source: *source, next };
                        assert!(repairs.begin(begin, "t").await?);
                        if repairs.follow()? {
                            batch.take();
                        }
                    }
                    Some((id, Phase::End)) => _ = repairs.end(*source, id, PARTITIONS),
                    None if repairs.supersedes(*source) => {}
                    None => {
                        let state = world.0.lock();
                        state.model.as_ref().unwrap().feed(&mut batch, source.partition, offset)?;
                    }
                }
            }
            next.insert(*source, history.position(partition, offsets.end));
            sleep(Duration::from_millis(world.below(150))).await;
        }
        if stage_schema(writer, &mut repairs).await? {
            batch.take();
        }
        let mut own = next.clone();
        own.retain(|source, _| !repairs.supersedes(*source));
        let staged = repairs.take_staged(false);
        if !batch.is_empty() {
            let overwrite = Overwrite::write(writer, &formats, batch, true).await?;
            overwrite.commit(&own, Default::default(), staged).await?;
        } else if !own.is_empty() {
            writer.advance(&Work { staged, ..Work::default() }, &own).await?;
        }
    }
}

impl State {
    /// The branch's offsets must be past the `End` of one repair in all partitions, or before any
    /// `Begin`, and it must have that repair's schema. The model then checks the rows.
    pub(super) fn check_repairs(&self) -> Result<(), String> {
        let markers = &self.model.as_ref().unwrap().markers;
        let comment = self.table.schema().fields[0].doc.as_ref();
        let expected = comment.map(|id| (id.parse().unwrap(), Phase::End));
        for partition in 0..PARTITIONS {
            let passed = markers.range((partition, 0)..(partition, self.offset(partition)));
            let last = passed.last().map(|(_, marker)| *marker);
            if last != expected {
                return Err(format!("half replaced: {last:?} in {partition}, not {expected:?}"));
            }
        }
        Ok(())
    }

    /// Another engine removes the staging branch.
    pub(super) fn remove_staging(&mut self) {
        if let Some(ref_name) = self.table.refs.keys().find(|name| *name != MAIN).cloned() {
            let updates = vec![Update::RemoveSnapshotRef { ref_name }];
            self.commit(&Change { requirements: Vec::new(), updates });
        }
    }
}
