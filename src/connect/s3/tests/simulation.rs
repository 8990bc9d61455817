//! A seeded simulation of tasks that crash, stall and compete for the same partitions.
//!
//! The real task runs against an in-memory store that delays and fails requests, loses responses,
//! applies a request after its sender has crashed, and reports success for an upload, a copy or a
//! delete that it did not do. Nothing stops an earlier owner, and each attempt has a random config.
//! Readers must never see a record twice, an object must never change or disappear, and after a
//! last attempt without faults every record must be stored.
//!
//! Odd seeds also store keys, headers and tombstones. In the end, siblings must hold the same records
//! in the same order, and the objects' start offsets must order the records of each key. Other seeds
//! rewrite the log, whose final records must all be stored.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult,
    memory::InMemory, path::Path,
};
use ottla_client::Partition;
use ottla_connect_api::{
    Data, Error, Header, History, ModelLog, Positions, Result, SinkOffsets, SinkTask, Value,
};
use ottla_core::base::{Clock, TokioClock};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::time::{sleep, timeout};

use super::{PREFIX, config, contents, event, partitioner};
use crate::{
    commit::{Bucket, PlantedBug},
    settings::Settings,
    siblings::tests::ARCHIVE,
    task::Task,
};

const PARTITIONS: i32 = 2;
const RECORDS: i64 = 40;
const KEYS: i64 = 2;

type StoreResult<T> = object_store::Result<T>;

#[derive(Debug)]
struct World {
    memory: InMemory,
    has_siblings: bool,
    log: ModelLog,
    random: Mutex<SmallRng>,
    has_faults: Mutex<bool>,
    /// The consumer group's offsets.
    committed: Mutex<Positions>,
}

impl World {
    fn below(&self, end: u64) -> u64 {
        self.random.lock().random_range(0..end)
    }

    fn is_fault(&self, one_in: u64) -> bool {
        *self.has_faults.lock() && self.below(one_in) == 0
    }

    async fn delay(&self) {
        let longest = if self.is_fault(15) { 600 } else { 6 };
        sleep(Duration::from_millis(self.below(longest))).await;
    }
}

#[derive(Debug, Clone)]
struct FaultyStore(Arc<World>);

impl FaultyStore {
    fn request<T: Send + 'static, F: Future<Output = StoreResult<T>> + Send>(
        &self,
        apply: impl FnOnce(Arc<World>) -> F + Send + 'static,
    ) -> BoxFuture<'static, StoreResult<T>> {
        let world = self.0.clone();
        let lost = || object_store::Error::Generic { store: "simulated", source: "lost".into() };
        // A task of its own, so that the request outlives a crash of its sender.
        let request = tokio::spawn(async move {
            world.delay().await;
            if world.is_fault(60) {
                return Err(lost());
            }
            let response = apply(world.clone()).await;
            world.delay().await;
            if world.is_fault(60) { Err(lost()) } else { response }
        });
        Box::pin(async { request.await.unwrap() })
    }
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("simulated")
    }
}

/// Implements a method of the `async_trait` by a request to the in-memory store.
macro_rules! forward {
    ($name:ident($($path:ident: $life:lifetime),*; $($arg:ident: $kind:ty),*) -> $output:ty
        $(, $is_ignorable:expr => $pretended:expr)?) => {
        fn $name<'this, $($life,)* 'future>(
            &'this self,
            $($path: &$life Path,)*
            $($arg: $kind,)*
        ) -> BoxFuture<'future, StoreResult<$output>>
        where
            'this: 'future,
            $($life: 'future,)*
        {
            $(if $is_ignorable && self.0.is_fault(40) {
                return self.request(|_| async { Ok($pretended) });
            })?
            $(let $path = $path.clone();)*
            self.request(|world| async move { world.memory.$name($(&$path,)* $($arg,)*).await })
        }
    };
}

impl ObjectStore for FaultyStore {
    forward!(put_opts(path: 'a; payload: PutPayload, options: PutOptions) -> PutResult,
        options.mode == PutMode::Overwrite => InMemory::new().put(&"a".into(), "".into()).await?);
    forward!(put_multipart_opts(path: 'a; opts: PutMultipartOptions) -> Box<dyn MultipartUpload>);
    forward!(get_opts(path: 'a; options: GetOptions) -> GetResult);
    forward!(copy_opts(from: 'a, to: 'b; options: CopyOptions) -> (), true => ());

    fn delete_stream(
        &self,
        paths: BoxStream<'static, StoreResult<Path>>,
    ) -> BoxStream<'static, StoreResult<Path>> {
        if self.0.is_fault(40) {
            return paths;
        }
        let deleted = self.request(|world| world.memory.delete_stream(paths).try_collect());
        flatten(deleted)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, StoreResult<ObjectMeta>> {
        let prefix = prefix.cloned();
        flatten(self.request(move |world| world.memory.list(prefix.as_ref()).try_collect()))
    }

    fn list_with_delimiter<'this, 'a, 'future>(
        &'this self,
        prefix: Option<&'a Path>,
    ) -> BoxFuture<'future, StoreResult<ListResult>>
    where
        'this: 'future,
        'a: 'future,
    {
        self.0.memory.list_with_delimiter(prefix)
    }
}

fn flatten<T: Send + 'static>(
    all: BoxFuture<'static, StoreResult<Vec<T>>>,
) -> BoxStream<'static, StoreResult<T>> {
    stream::once(all).map_ok(|all| stream::iter(all).map(Ok)).try_flatten().boxed()
}

/// Runs one task with a random config, from its start to the end of its partitions.
async fn attempt(world: &Arc<World>, clock: Arc<dyn Clock>, bug: Option<PlantedBug>) -> Result<()> {
    let pick = |all: &[&'static str]| all[world.below(all.len() as u64) as usize];
    let keys = [
        ("partitioner.class", &*partitioner(pick(&["Default", "Field", "TimeBased"]))),
        ("partition.field.name", "group"),
        ("path.format", "ss"),
        ("partition.duration.ms", "1000"),
        ("timestamp.extractor", pick(&["Wallclock", "Record"])),
        ("topics.dir", pick(&["topics", "other"])),
        ("flush.size", pick(&["1", "3", "7", "100"])),
        ("rotate.interval.ms", pick(&["-1", "40", "3000"])),
        ("rotate.schedule.interval.ms", pick(&["50", "500"])),
        ("behavior.on.null.values", "ignore"),
    ];
    let config = config(&[&keys[..], if world.has_siblings { &ARCHIVE } else { &[] }].concat());
    let mut bucket = Bucket::new(Arc::new(FaultyStore(world.clone())), PREFIX, "c");
    bucket.bug = bug;
    let history = world.log.history();
    let offered =
        if bug == Some(PlantedBug::IgnoreRewrite) { History::default() } else { history.clone() };
    let mut task = Task::new(
        Settings::new(&config).unwrap(),
        bucket,
        clock,
        offered,
        ottla_connect_api::Report::default(),
    );
    let mut group = world.committed.lock().clone();
    let rewound = history.check_group(group.clone()).await?;
    group.extend(rewound);
    let partitions = (0..PARTITIONS).map(|index| Partition::new("t", index));
    let assigned: Vec<_> = (partitions.filter(|_| !world.is_fault(4)))
        .map(|partition| (partition.clone(), group.get(&partition).map(|it| it.offset)))
        .collect();
    let mut consumed: SinkOffsets =
        assigned.iter().map(|(it, committed)| (it.clone(), committed.unwrap_or(0))).collect();
    world.delay().await;
    consumed.extend(task.open(&assigned).await?);
    loop {
        let mut records = Vec::new();
        for (partition, next) in &mut consumed {
            let end = RECORDS.min(*next + world.below(5) as i64);
            let fetched = world.log.read(&history, partition, *next..end).await?;
            records.extend(fetched.into_iter().map(|(offset, epoch)| {
                let mut record = event(label(partition.partition, epoch), offset);
                record.origin.partition = partition.clone();
                let data =
                    Data::schemaless(Value::Int64(i64::from(partition.partition) * 1000 + offset));
                record.record.headers.push(Header { name: "id".into(), data });
                record.record.key = Data::schemaless(Value::Int64(offset % KEYS));
                if is_tombstone(offset) {
                    record.record.value = Default::default();
                }
                record
            }));
            *next = end;
        }
        assert_eq!(task.put(records, false).await?, []);
        world.delay().await;
        let durable = task.pre_commit(&consumed).await?;
        // The group fences zombies, but the protocol must not depend on that.
        if !world.is_fault(2) {
            let positions = durable.iter().map(|(it, at)| (it.clone(), history.position(it, *at)));
            world.committed.lock().extend(positions);
        }
        if durable.values().all(|offset| *offset == RECORDS) {
            return Ok(());
        }
    }
}

/// The thousands of a record's ID. Records at one offset differ in their leader epochs.
const fn label(partition: i32, epoch: i32) -> i32 {
    partition + PARTITIONS * epoch
}

const fn is_tombstone(offset: i64) -> bool {
    offset % 11 == 5
}

/// Checks what a reader sees now against what it saw before, and returns the number of rows
/// of values and headers, each of which is unique. It does not count records that the log has lost.
async fn observe(world: &World, seen: &mut BTreeMap<String, Bytes>) -> Result<usize, String> {
    let mut visible = contents(&world.memory).await;
    visible.retain(|name, _| !name.starts_with(PREFIX));
    if let Some((name, _)) = seen.iter().find(|(name, bytes)| visible.get(*name) != Some(bytes)) {
        return Err(format!("{name} changed or disappeared"));
    }
    *seen = visible;
    let unique = seen.iter().filter(|(name, _)| !name.contains(".keys."));
    let mut lines: Vec<_> =
        unique.flat_map(|(_, all)| str::from_utf8(all).unwrap().lines()).collect();
    lines.sort_unstable();
    match lines.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(format!("{} is stored twice", pair[0])),
        None => {
            let is_lost = |line: &&&str| {
                let id = serde_json::from_str::<serde_json::Value>(line).unwrap()["id"].as_i64();
                id.is_some_and(|id| {
                    (id / 1000) as i32 / PARTITIONS != world.log.epoch_of(id % 1000)
                })
            };
            Ok(lines.len() - lines.iter().filter(is_lost).count())
        }
    }
}

/// Joins siblings by position, and replays them in the order of their start offsets.
fn check_siblings(objects: &BTreeMap<String, Bytes>) -> Result<(), String> {
    let numbers = |stem: &str, infix: &str, pointer: &str| -> Vec<i64> {
        let file = objects.get(&format!("{stem}{infix}.json")).cloned().unwrap_or_default();
        let number = |line: &str| {
            let row: serde_json::Value = serde_json::from_str(line).unwrap();
            row.pointer(pointer).unwrap().to_string().trim_matches('"').parse().unwrap()
        };
        str::from_utf8(&file).unwrap().lines().map(number).collect()
    };
    let mut stems = Vec::from_iter(objects.keys().filter_map(|name| name.split('.').next()));
    stems.dedup();
    stems.sort_by_key(|stem| stem.rsplit('/').next());
    let mut latest = BTreeMap::new();
    for stem in stems {
        let ids = numbers(stem, ".headers", "/0/value");
        let has_values = !stem.contains("/tombstone/");
        if numbers(stem, ".keys", "") != Vec::from_iter(ids.iter().map(|id| id % KEYS))
            || numbers(stem, "", "/id") != if has_values { &ids[..] } else { &[] }
        {
            return Err(format!("the siblings of {stem} differ"));
        }
        for id in ids {
            if latest.insert((id / 1000, id % KEYS), id) > Some(id) {
                return Err(format!("record {id} follows a later one with its key"));
            }
        }
    }
    Ok(())
}

/// Returns the names of the objects, or the violated invariant.
fn simulate(seed: u64, bug: Option<PlantedBug>) -> Result<Vec<String>, String> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(async {
        let world = Arc::new(World {
            memory: InMemory::new(),
            has_siblings: seed % 2 == 1,
            log: ModelLog::new(RECORDS),
            random: Mutex::new(SmallRng::seed_from_u64(seed)),
            has_faults: Mutex::new(true),
            committed: Mutex::default(),
        });
        let (mut attempts, mut seen) = (Vec::new(), BTreeMap::new());
        for _ in 0..12 {
            let (world_of_task, lifetime) =
                (world.clone(), Duration::from_millis(world.below(1500)));
            let clock = TokioClock::starting_at(world.below(5000) as i64);
            attempts.push(tokio::spawn(async move {
                timeout(lifetime, attempt(&world_of_task, clock, bug)).await
            }));
            sleep(Duration::from_millis(world.below(400))).await;
            if seed % 4 == 2 && world.below(4) == 0 {
                world.log.rewrite(world.below(RECORDS as u64) as i64);
            }
            observe(&world, &mut seen).await?;
        }
        for attempt in attempts {
            if let Ok(Err(error @ (Error::Fatal(_) | Error::Data(_)))) = attempt.await.unwrap() {
                return Err(format!("a task failed: {error}"));
            }
        }
        *world.has_faults.lock() = false;
        sleep(Duration::from_secs(2)).await;
        let last =
            timeout(Duration::from_secs(60), attempt(&world, TokioClock::starting_at(0), bug));
        last.await.map_err(|_| "no progress")?.map_err(|error| error.to_string())?;

        let expected = (0..RECORDS).filter(|offset| !is_tombstone(*offset)).count();
        let expected = expected + if world.has_siblings { RECORDS as usize } else { 0 };
        let lost = expected * PARTITIONS as usize - observe(&world, &mut seen).await?;
        if world.has_siblings && lost == 0 {
            check_siblings(&seen)?;
        }
        let staged = contents(&world.memory).await.into_keys().find(|name| name.contains("staged"));
        match (lost, staged) {
            (0, None) => Ok(seen.into_keys().collect()),
            (0, Some(name)) => Err(format!("{name} was not deleted")),
            _ => Err(format!("{lost} records are lost")),
        }
    })
}

fn check_seeds(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        if let Err(violation) = simulate(seed, None) {
            panic!("seed {seed}: {violation}");
        }
    }
}

#[test]
fn each_record_is_stored_once() {
    check_seeds(0..30);
    assert_eq!(simulate(1, None), simulate(1, None));
}

#[test]
fn planted_bugs_are_found() {
    let bugs = [
        (PlantedBug::UnconditionalPut, "twice"),
        (PlantedBug::PublishBeforeCommit, "twice"),
        (PlantedBug::ForgetPending, "lost"),
        (PlantedBug::ForgetSibling, "siblings"),
        (PlantedBug::IgnoreRewrite, "lost"),
        (PlantedBug::TrustCopy, "lost"),
        (PlantedBug::DeleteNewerStaged, "deleted before it was published"),
    ];
    for (bug, symptom) in bugs {
        let is_found = |seed| simulate(seed, Some(bug)).is_err_and(|text| text.contains(symptom));
        assert!((0..300).any(is_found), "{bug:?} was not found");
    }
}

mod long {
    #[test]
    #[ignore = "slow"]
    fn each_record_is_stored_once() {
        super::check_seeds(30..1000);
    }
}
