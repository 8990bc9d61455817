//! A seeded simulation of tasks that crash, stall and compete for the partitions of one table.
//!
//! The real writer and upkeep run against a catalog and a store that delay and fail requests, lose
//! responses, and apply a request after its sender has given up. Nothing stops an earlier owner, and
//! another engine deletes rows and replaces a column. The log is rewritten. After each change, the
//! table must have exactly the log's records below its offsets, and every file that a snapshot
//! references. In the end no other file may remain.
//!
//! A mirror runs under the same faults, beside an engine that also compacts and expires. Each of its
//! snapshots must have exactly the current row of each key. With repairs in its log, each state of the
//! catalog must also be before or after a whole repair.

mod keys;
mod repairs;
mod world;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_client::Partition;
use ottla_connect_api::{Error, Result};
use ottla_core::base::TokioClock;
use rand::{SeedableRng, rngs::SmallRng};
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};

use self::{
    keys::Model,
    world::{CONNECTOR, PARTITIONS, RECORDS, State, World, label},
};
use super::fixtures::{properties, schema, source, write};
use crate::commit::{Planted, PlantedBug, TableWriter};
use crate::{
    catalog::{Table, TableName},
    mirror::{Batch, Overwrite},
    rows::{Formats, Key},
    spec::{PartitionSpec, TableMetadata},
    upkeep::{Policy, Rounds},
};

const RUNS: usize = 8;
const FOREIGN_FILE: &str = "/t/data/0000000000000000-000000-s0.parquet";

fn writer(world: &World, bug: Option<PlantedBug>) -> TableWriter {
    let (name, metadata) = (TableName::parse("db.t").unwrap(), world.0.lock().table.clone());
    let table = Table::new(&name, metadata, Arc::new(world.clone()), Arc::new(world.clone()));
    let clock = TokioClock::starting_at(world.below(10_000).cast_signed());
    TableWriter::seeded(table, CONNECTOR, None, clock, world.below(u64::MAX), Planted(bug))
}

/// Consumes `partitions` to their ends.
async fn consume(world: &World, writer: &TableWriter, partitions: &[i32]) -> Result<()> {
    if world.0.lock().model.as_ref().is_some_and(|model| !model.markers.is_empty()) {
        return repairs::consume(world, writer, partitions).await;
    }
    let sources =
        BTreeMap::from_iter(partitions.iter().map(|it| (Partition::new("t", *it), source(*it))));
    let log = world.0.lock().log.clone();
    let history = log.history();
    let stored = writer.resume(&sources, &history).await?;
    let mut next =
        crate::commit::Offsets::from_iter(sources.values().map(|it| (*it, 0.into())).chain(stored));
    let (formats, is_mirror) = (Formats::default(), world.0.lock().model.is_some());
    while next.values().any(|it| it.offset < RECORDS) {
        let (mut files, format) = (Vec::new(), Arc::new(formats.current(&writer.metadata())?));
        let mut batch = Batch::new(format.clone(), Key::new(&format.leaves, &[1]).unwrap());
        for (partition, next) in
            sources.keys().zip(next.values_mut()).filter(|it| it.1.offset < RECORDS)
        {
            let count = if is_mirror { 1 + world.below(4) as i64 } else { 1 };
            let offsets = next.offset..RECORDS.min(next.offset + count);
            let (_, epoch) = log.read(&history, partition, offsets.clone()).await?[0];
            *next = history.position(partition, offsets.end);
            if let Some(model) = &world.0.lock().model {
                offsets
                    .clone()
                    .try_for_each(|it| model.feed(&mut batch, partition.partition, it))?;
            }
            if !is_mirror {
                files.push(write(writer, label(partition.partition, epoch), offsets).await?);
            }
            sleep(Duration::from_millis(world.below(150))).await;
        }
        match is_mirror {
            true => {
                Overwrite::write(writer, &formats, batch, true)
                    .await?
                    .commit(&next, Default::default(), Default::default())
                    .await?;
            }
            false => writer.commit(files, &next).await?,
        }
    }
    Ok(())
}

fn rounds(world: &World, writer: &TableWriter) -> Rounds {
    let is_mirror = world.0.lock().model.is_some();
    Rounds::new(writer.clone(), Policy { is_mirror, ..Policy::default() })
}

async fn run_task(world: World, bug: Option<PlantedBug>) -> Result<()> {
    let writer = writer(&world, bug);
    let upkeep = async {
        let mut rounds = rounds(&world, &writer);
        loop {
            _ = timeout(Duration::from_millis(100), writer.committed()).await;
            if let Err(error @ Error::Fatal(_)) = rounds.run(&Semaphore::new(1)).await {
                return Err(error);
            }
        }
    };
    let partitions = [&[0][..], &[1], &[0, 1]][world.below(3) as usize];
    tokio::select! {
        biased;
        result = consume(&world, &writer, partitions) => result,
        result = upkeep => result,
    }
}

/// Finishes without faults, and checks that upkeep leaves only what the table references.
async fn finish(world: &World, bug: Option<PlantedBug>) -> Result<()> {
    let writer = writer(world, bug);
    consume(world, &writer, &Vec::from_iter(0..PARTITIONS)).await?;
    let mut rounds = rounds(world, &writer);
    for _ in 0..3 {
        rounds.run(&Semaphore::new(1)).await?;
    }
    let mut state = world.0.lock();
    let referenced = state.referenced().map_err(Error::fatal)?;
    let leaked = state.files.keys().find(|it| it.contains("/ottla-") && !referenced.contains(*it));
    match leaked {
        Some(path) => Err(Error::fatal(format!("{path} was not deleted"))),
        None if !state.files.contains_key(FOREIGN_FILE) => {
            Err(Error::fatal("a foreign file is gone"))
        }
        None if (0..PARTITIONS).any(|it| state.offset(it) != RECORDS) => {
            Err(Error::fatal("rows are lost"))
        }
        None => Ok(()),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Append,
    Mirror,
    Repair,
}

fn new_world(mode: Mode, seed: u64) -> World {
    let mut properties =
        properties(&[("ottla.history.max-snapshots", "3"), ("ottla.upkeep.grace-ms", "0")]);
    let (schema, terms, model) = match mode {
        Mode::Append => (schema(), &[][..], None),
        Mode::Mirror => (keys::schema(), &["zone"][..], Some(Model::new(seed, [].into()))),
        Mode::Repair => {
            (keys::schema(), &["zone"][..], Some(Model::new(seed, repairs::markers(seed))))
        }
    };
    match (mode, seed % 5) {
        (Mode::Mirror | Mode::Repair, 1) => {
            properties.insert("ottla.upkeep.deleted-percent".into(), "60".into())
        }
        (Mode::Mirror | Mode::Repair, 2) => {
            properties.insert("write.delete.mode".into(), "copy-on-write".into())
        }
        _ => None,
    };
    let spec = PartitionSpec::parse(terms, &schema).unwrap();
    let table = TableMetadata::new("/t", &schema, &spec, &properties, 0);
    let table = TableMetadata { table_uuid: "t".into(), ..table.unwrap() };
    World(Arc::new(State::new(table, model, SmallRng::seed_from_u64(seed)).into()))
}

/// Returns the final files, and the number of merges.
fn simulate(
    mode: Mode,
    seed: u64,
    bug: Option<PlantedBug>,
) -> Result<(Vec<String>, usize), String> {
    let world = new_world(mode, seed);
    world.0.lock().files.insert(FOREIGN_FILE.into(), "".into());
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let result = runtime.unwrap().block_on(async {
        let mut tasks = Vec::new();
        for _ in 0..RUNS {
            let lifetime = Duration::from_millis(world.below(4_000));
            tasks.push(tokio::spawn(timeout(lifetime, run_task(world.clone(), bug))));
            for _ in 0..world.below(8) {
                sleep(Duration::from_millis(world.below(500))).await;
                if mode != Mode::Append {
                    if !seed.is_multiple_of(4) && world.below(2) == 0 {
                        world.0.lock().interfere()?;
                    }
                } else if seed % 2 == 1 && world.below(3) == 0 {
                    world.0.lock().erase()?;
                } else if seed % 4 == 2 && world.below(5) == 0 {
                    world.0.lock().replace_column();
                }
                let is_damaged = seed.is_multiple_of(3) && world.below(8) == 0;
                if is_damaged && mode == Mode::Repair {
                    world.0.lock().remove_staging();
                } else if is_damaged {
                    let offset = world.below(RECORDS as u64) as i64;
                    world.0.lock().log.rewrite(offset);
                }
            }
            world.0.lock().violation.clone().map_or(Ok(()), Err)?;
        }
        for task in tasks {
            if let Ok(Err(error @ Error::Fatal(_))) = task.await.unwrap() {
                return Err(format!("a task failed: {error}"));
            }
        }
        world.0.lock().has_faults = false;
        sleep(Duration::from_secs(3)).await;
        finish(&world, bug).await.map_err(|error| error.to_string())
    });
    let state = world.0.lock();
    state.violation.clone().map_or(result, Err)?;
    Ok((state.files.keys().cloned().collect(), state.merges))
}

fn check_seeds(mode: Mode, seeds: std::ops::Range<u64>) {
    let merges = seeds.map(|seed| match simulate(mode, seed, None) {
        Ok((_, merges)) => merges,
        Err(violation) => panic!("{mode:?}, seed {seed}: {violation}"),
    });
    assert!(merges.sum::<usize>() > 0, "no seed merged files");
}

fn assert_found(mode: Mode, bug: PlantedBug, symptom: &str) {
    let is_found = |seed| simulate(mode, seed, Some(bug)).is_err_and(|text| text.contains(symptom));
    assert!((0..300).any(is_found), "{bug:?} was not found");
}

#[test]
fn each_record_is_stored_once() {
    check_seeds(Mode::Append, 0..4);
}

#[test]
fn each_key_has_its_current_row() {
    check_seeds(Mode::Mirror, 0..4);
}

#[test]
fn readers_see_each_repair_whole() {
    check_seeds(Mode::Repair, 0..6);
}

#[test]
fn an_early_publication_is_found() {
    assert_found(Mode::Repair, PlantedBug::PublishEarly, "half replaced");
}

#[test]
fn a_commit_that_is_applied_again_is_found() {
    assert_found(Mode::Append, PlantedBug::Reapply, "twice");
}

#[test]
fn a_sweep_of_live_delete_files_is_found() {
    assert_found(
        Mode::Mirror,
        PlantedBug::SweepDeleteFiles,
        "-deletes.parquet is referenced, but deleted",
    );
}

mod long {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn each_record_is_stored_once() {
        check_seeds(Mode::Append, 4..300);
    }

    #[test]
    #[ignore = "slow"]
    fn each_key_has_its_current_row() {
        check_seeds(Mode::Mirror, 4..200);
    }

    #[test]
    #[ignore = "slow"]
    fn readers_see_each_repair_whole() {
        check_seeds(Mode::Repair, 6..200);
    }

    #[test]
    #[ignore = "slow"]
    fn a_staged_record_from_before_its_repair_is_found() {
        assert_found(Mode::Repair, PlantedBug::StageSuperseded, "live after its deletion");
    }

    #[test]
    #[ignore = "slow"]
    fn a_seed_repeats_its_run() {
        for mode in [Mode::Append, Mode::Mirror, Mode::Repair] {
            assert_eq!(simulate(mode, 1, None), simulate(mode, 1, None));
        }
    }

    #[test]
    #[ignore = "slow"]
    fn planted_bugs_are_found() {
        assert_found(Mode::Append, PlantedBug::IgnoreRewrite, "rows and offsets differ");
        assert_found(Mode::Append, PlantedBug::IgnoreOwner, "stale task");
        assert_found(Mode::Append, PlantedBug::IgnoreOtherWriters, "after its deletion");
        assert_found(Mode::Append, PlantedBug::DeleteUndecided, "referenced, but deleted");
    }

    #[test]
    #[ignore = "slow"]
    fn planted_bugs_of_mirrors_are_found() {
        use PlantedBug::{DropLateDeletes, IgnoreOtherWriters, ReuseDeleteFile, SkipNewFiles};
        for bug in [DropLateDeletes, IgnoreOtherWriters, ReuseDeleteFile, SkipNewFiles] {
            assert_found(Mode::Mirror, bug, "has two rows");
        }
    }
}
