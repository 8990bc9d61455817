//! Copies of one cluster's metadata that share a bucket: scenarios, and a seeded simulation.

use std::time::Duration;

use ottla_core::base::TokioClock;
use ottla_metadata::records::encode_record;
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use super::*;
use crate::{
    backup::{Duty, beat},
    bucket::{
        BucketError, CLAIM_KEY, CLAIM_LEASE, Claim, ErrorKind, Expected, Faults, HEARTBEAT_KEY,
        Heartbeat, HeartbeatWriter, Keeper, Metadata, Position, Remote, Reply, StoredClaim,
    },
};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const STORE_ID: &str = "t.here.1";

/// The metadata of one copy of the cluster.
#[derive(Debug, Clone)]
pub(super) struct Quorum(Arc<Mutex<QuorumState>>);

#[derive(Debug, Clone)]
struct QuorumState {
    position: Position,
    /// The share of commits whose requests are lost, and of those whose responses are.
    failures: f64,
    rng: SmallRng,
}

impl Quorum {
    pub(super) fn new() -> Self {
        let (position, rng) =
            (Position { generation: 1, token: 0, term: 1 }, SmallRng::seed_from_u64(0));
        Self(Arc::new(Mutex::new(QuorumState { position, failures: 0.0, rng })))
    }

    fn copy(&self) -> Self {
        Self(Arc::new(Mutex::new(self.0.lock().clone())))
    }

    fn elect(&self) -> &Self {
        self.0.lock().position.term += 1;
        self
    }

    pub(super) fn writer(&self, node: u32, lock: &str) -> HeartbeatWriter {
        let (clock, metadata) = (TokioClock::starting_at(TAKEN_MS), Arc::new(self.clone()));
        HeartbeatWriter { node: NodeId(node), lock: lock.to_owned(), clock, metadata }
    }
}

impl Metadata for Quorum {
    fn position(&self) -> Position {
        self.0.lock().position
    }

    fn backup_interval(&self) -> Duration {
        MINUTE
    }

    fn catch_up(&self) -> Reply<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn replace_token(&self, previous: u64, token: u64) -> Reply<'_, ()> {
        let state = &mut *self.0.lock();
        let [is_lost, times_out] = [(); 2].map(|()| state.rng.random_bool(state.failures));
        if !is_lost && state.position.token == previous && token > previous {
            state.position.token = token;
        }
        let outcome = if is_lost || times_out {
            Err(BucketError::new(ErrorKind::Unavailable, "no quorum"))
        } else {
            Ok(())
        };
        Box::pin(async move { outcome })
    }
}

/// A node, which is killed when this is dropped.
struct Process {
    remote: Remote,
    duty: Arc<Mutex<Duty>>,
    _tasks: JoinSet<()>,
}

impl Process {
    fn start(bucket: &SimulatedBucket, quorum: &Quorum, lock: &str, duty: Duty) -> Self {
        let seed = quorum.0.lock().rng.random::<u64>() ^ u64::from(crc32c::crc32c(lock.as_bytes()));
        let (writer, quorum) = (quorum.writer(1, lock), quorum.clone());
        let mut keeper = Keeper::new(Arc::new(bucket.clone()), seed).with_heartbeat(writer.clone());
        let (remote, duty, mut tasks) =
            (keeper.remote(), Arc::new(Mutex::new(duty)), JoinSet::new());
        let current = Arc::clone(&duty);
        tasks.spawn(beat(remote.clone(), writer, seed, move || *current.lock()));
        tasks.spawn(async move {
            loop {
                let expected = Expected {
                    cluster_id: "c".to_owned(),
                    token: "t".to_owned(),
                    store_id: Some(STORE_ID.to_owned()),
                    generation: quorum.position().generation,
                    location: "here".to_owned(),
                    may_move: false,
                };
                keeper.check(&expected).await;
                if let Some(generation) = keeper.offered_generation {
                    quorum.0.lock().position.generation = generation;
                }
                sleep(if keeper.remote().claimed().is_ok() { 10 * SECOND } else { SECOND }).await;
            }
        });
        Self { remote, duty, _tasks: tasks }
    }

    /// Starts a sole voter.
    fn leader(bucket: &SimulatedBucket, quorum: &Quorum, lock: &str) -> Self {
        Self::start(bucket, quorum.elect(), lock, Duty::Leader)
    }

    async fn state_after(&self, time: Duration) -> &'static str {
        sleep(time).await;
        self.remote.status().label()
    }

    fn assert_fenced(&self, reason: &str) {
        let status = self.remote.status();
        assert!(status.label() == "fenced" && status.to_string().contains(reason), "{status}");
        assert!(self.remote.claimed().is_err() && self.remote.readable().is_ok());
    }
}

async fn claimed_bucket(seed: u64) -> SimulatedBucket {
    let bucket = SimulatedBucket::new(seed);
    let claim = Claim { cluster_id: "c".into(), store_id: STORE_ID.into(), generation: 1 };
    put(&bucket, CLAIM_KEY, claim.encode().into()).await;
    bucket
}

/// A client whose every write would show as a failed check.
fn read_only(bucket: &SimulatedBucket) -> SimulatedBucket {
    let client = bucket.client();
    client.set_faults(Faults { lost_responses: 1.0, ..Faults::default() });
    client
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_never_writes_beside_its_original_nor_after_that_has_continued() {
    let (bucket, quorum) = (claimed_bucket(1).await, Quorum::new());
    let original = Process::leader(&bucket, &quorum, "a");
    assert_eq!(original.state_after(SECOND).await, "ready");
    let snapshot = quorum.copy();
    let copy = Process::leader(&read_only(&bucket), &snapshot, "b");
    assert_eq!(copy.state_after(10 * SECOND).await, "starting");
    assert!(copy.remote.readable().is_ok());
    sleep(25 * SECOND).await;
    copy.assert_fenced("another running process");
    assert_eq!(original.state_after(MINUTE).await, "ready");

    drop((original, copy));
    let before = bucket.peek(HEARTBEAT_KEY);
    for _ in 0..3 {
        let copy = Process::leader(&read_only(&bucket), &snapshot, "b");
        sleep(10 * MINUTE).await;
        copy.assert_fenced("is ahead of this node's metadata");
    }
    assert_eq!(bucket.peek(HEARTBEAT_KEY), before);
    assert_eq!(Process::leader(&bucket, &quorum, "a").state_after(SECOND / 2).await, "ready");
}

#[tokio::test(start_paused = true)]
async fn only_a_restart_on_another_host_waits_and_a_change_of_controller_does_not() {
    let (bucket, quorum) = (claimed_bucket(1).await, Quorum::new());
    let first = Process::leader(&bucket, &quorum, "a");
    sleep(SECOND).await;
    let second = Process::start(&bucket, &quorum, "b", Duty::None);
    assert_eq!(second.state_after(SECOND / 2).await, "ready");
    drop(first);
    quorum.elect();
    *second.duty.lock() = Duty::Leader;
    for _ in 0..120 {
        assert_eq!(second.state_after(SECOND).await, "ready");
    }
    drop(second);
    let moved = Process::leader(&bucket, &quorum, "c");
    assert_eq!(moved.state_after(59 * SECOND).await, "starting");
    assert_eq!(moved.state_after(3 * SECOND).await, "ready");
}

#[tokio::test(start_paused = true)]
async fn a_recovered_copy_takes_over_only_from_an_original_that_it_never_saw_running() {
    let (bucket, quorum) = (claimed_bucket(1).await, Quorum::new());
    let backup = quorum.copy();
    backup.0.lock().position.generation += 1;
    let original = Process::leader(&bucket, &quorum, "a");
    sleep(5 * MINUTE).await;
    let copy = Process::leader(&read_only(&bucket), &backup, "b");
    assert_eq!(original.state_after(5 * MINUTE).await, "ready");
    drop(original);
    sleep(5 * MINUTE).await;
    copy.assert_fenced("another running process");

    drop(copy);
    let copy = Process::leader(&bucket, &backup, "b");
    assert_eq!(copy.state_after(62 * SECOND).await, "ready");
    // The original is fenced, even after a recovery of its own.
    for reason in ["was replaced by", "is ahead of"] {
        let original = Process::leader(&read_only(&bucket), &quorum, "a");
        sleep(SECOND).await;
        original.assert_fenced(reason);
        quorum.0.lock().position.generation += 1;
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_the_store_is_not_taken_for_the_silence_of_the_original() {
    let (bucket, quorum) = (claimed_bucket(1).await, Quorum::new());
    let backup = quorum.copy();
    backup.0.lock().position.generation += 1;
    let clients = [bucket.client(), bucket.client()];
    let original = Process::leader(&clients[0], &quorum, "a");
    sleep(MINUTE).await;
    let copy = Process::leader(&clients[1], &backup, "b");
    sleep(2 * SECOND).await;
    for client in &clients {
        client.set_down(true);
    }
    sleep(2 * MINUTE).await;
    clients[1].set_down(false);
    assert_eq!(copy.state_after(10 * SECOND).await, "starting");
    clients[0].set_down(false);
    assert_eq!(original.state_after(2 * MINUTE).await, "ready");
    copy.assert_fenced("another running process");
}

#[tokio::test(start_paused = true)]
async fn a_restored_cluster_does_not_wait_and_a_lifted_fence_is_not_for_a_copy() {
    let (bucket, quorum) = (claimed_bucket(1).await, Quorum::new());
    let (copy, restored) = (quorum.copy(), quorum.copy());
    let original = Process::leader(&bucket, &quorum, "a");
    sleep(SECOND).await;
    Claim::take_over(&bucket, "c").await.unwrap();
    let stored = StoredClaim::read(&bucket).await.unwrap().unwrap();
    stored.raise(&bucket, RESTORED, Some(1)).await.unwrap();
    let _copy = Process::leader(&read_only(&bucket), &copy, "b");
    assert_eq!(original.state_after(MINUTE).await, "ready");
    assert_eq!((quorum.position().generation, copy.position().generation), (2 * RESTORED, 1));

    let generation = Claim::take_over(&bucket, "c").await.unwrap().generation;
    restored.0.lock().position.generation = generation;
    assert_eq!(Process::leader(&bucket, &restored, "c").state_after(SECOND / 2).await, "ready");
}

#[tokio::test(start_paused = true)]
async fn a_migrated_cluster_replaces_a_heartbeat_without_a_token_only_if_it_has_stopped() {
    let (bucket, quorum) = (claimed_bucket(1).await, Quorum::new());
    let copy = Process::leader(&read_only(&bucket), &quorum.copy(), "c");
    let old_beat = async |count| {
        let beat = r#"{"format":1,"node":2,"count":N,"interval_ms":15000,"written_ms":0}"#;
        put(&bucket, HEARTBEAT_KEY, beat.replace('N', &format!("{count}")).into()).await;
    };
    old_beat(0).await;
    for count in 1..5 {
        sleep(15 * SECOND).await;
        old_beat(count).await;
    }
    sleep(5 * MINUTE).await;
    copy.assert_fenced("another running process");

    let migrated = Process::leader(&bucket, &quorum, "a");
    assert_ne!(migrated.state_after(MINUTE / 2).await, "ready");
    assert_eq!(migrated.state_after(MINUTE).await, "ready");
    assert!(Heartbeat::read(&bucket).await.unwrap().position().is_current(quorum.position()));
}

#[tokio::test(start_paused = true)]
async fn a_recovered_backup_without_a_token_does_not_fence_a_running_original() {
    let (bucket, quorum) = (claimed_bucket(1).await, Quorum::new());
    let backup = quorum.copy();
    let original = Process::leader(&bucket, &quorum, "a");
    assert_eq!(original.state_after(MINUTE).await, "ready");
    backup.0.lock().position.generation = 2;
    let recovered = Process::leader(&bucket, &backup, "c");
    assert_eq!(original.state_after(5 * MINUTE).await, "ready");
    recovered.assert_fenced("another running process");
}

#[tokio::test(start_paused = true)]
async fn the_formats_of_level_6_are_written_and_read() {
    let text =
        include_str!("../../../../../tests/release/fixtures/metadata-version-6-heartbeat.txt");
    let [heartbeat, record] = Vec::from_iter(text.lines())[..] else { panic!("{text}") };
    let (bucket, quorum, token) = (SimulatedBucket::new(1), Quorum::new(), 268_435_463);
    quorum.0.lock().position.token = token;
    let missing = Heartbeat::read(&bucket).await.unwrap();
    quorum.writer(3, "lock").repeat(&bucket, &missing).await.unwrap();
    assert_eq!(bucket.peek(HEARTBEAT_KEY).unwrap(), heartbeat);
    assert_eq!(Heartbeat::read(&bucket).await.unwrap().position().token, token);

    let [resource_name, name, value] =
        Vec::from_iter(record.split(' ').map(str::to_owned)).try_into().unwrap();
    let stored = ConfigRecord { resource_type: 2, resource_name, name, value: Some(value) };
    assert_eq!(encode_record(remote::heartbeat_record(token)), encode_record(stored.into()));
}

/// A copy of the cluster in the simulation.
struct Site {
    quorum: Quorum,
    client: SimulatedBucket,
    nodes: Vec<Process>,
    /// Rises when the nodes move to other hosts.
    hosts: u32,
    /// When another site started to write after this one, or the heartbeat left this one behind.
    replaced_at: Option<Instant>,
    has_written: bool,
}

impl Site {
    fn new(bucket: &SimulatedBucket, quorum: Quorum, seed: u64) -> Self {
        let client = bucket.client();
        client.set_faults(Faults {
            latency: SECOND / 5,
            failures: 0.05,
            lost_responses: 0.05,
            late_writes: 0.05,
            late_by: MINUTE,
            damaged_reads: 0.05,
            ..Faults::default()
        });
        let mut state = quorum.0.lock();
        (state.failures, state.rng) = (0.05, SmallRng::seed_from_u64(seed));
        drop(state);
        Self { quorum, client, nodes: Vec::new(), hosts: 0, replaced_at: None, has_written: false }
    }

    fn restart(&mut self, number: usize) {
        self.nodes.clear();
        self.quorum.elect();
        for (node, duty) in [Duty::Leader, Duty::None].into_iter().enumerate() {
            let lock = format!("{number}-{}-{node}", self.hosts);
            self.nodes.push(Process::start(&self.client, &self.quorum, &lock, duty));
        }
    }

    fn may_write(&self) -> bool {
        self.nodes.iter().any(|node| node.remote.claimed().is_ok())
    }
}

/// Returns the first invariant that does not hold.
async fn simulate(seed: u64) -> Result<(), &'static str> {
    let (bucket, mut rng) = (claimed_bucket(seed).await, SmallRng::seed_from_u64(seed));
    let mut sites = vec![Site::new(&bucket, Quorum::new(), seed)];
    sites[0].restart(0);
    sleep(5 * MINUTE).await;
    for _ in 0..40 {
        let number = rng.random_range(0..sites.len());
        let site = &mut sites[number];
        match rng.random_range(0..8) {
            0 => site.nodes.clear(),
            1 => site.client.set_down(true),
            2 => site.client.set_down(false),
            3 if !site.nodes.is_empty() => {
                site.quorum.elect();
                site.nodes.swap(0, 1);
                *site.nodes[0].duty.lock() = Duty::Leader;
                *site.nodes[1].duty.lock() = Duty::None;
            }
            4 => {
                let copy = Site::new(&bucket, site.quorum.copy(), rng.random());
                sites.push(copy);
            }
            event => {
                site.hosts += u32::from(event == 5);
                site.restart(number);
            }
        }
        for _ in 0..rng.random_range(0..60) {
            sleep(2 * SECOND).await;
            observe(&bucket, &mut sites).await?;
        }
    }
    // Whatever has happened, one site continues without an operator.
    for (number, site) in sites.iter_mut().enumerate() {
        site.client.set_down(false);
        site.client.set_faults(Faults::default());
        site.quorum.0.lock().failures = 0.0;
        site.restart(number);
    }
    sleep(5 * MINUTE).await;
    observe(&bucket, &mut sites).await?;
    let writers = sites.iter().filter(|site| site.may_write()).count();
    if writers == 1 { Ok(()) } else { Err("one site writes in the end") }
}

async fn observe(bucket: &SimulatedBucket, sites: &mut [Site]) -> Result<(), &'static str> {
    let (stored, now) = (Heartbeat::read(bucket).await.unwrap().position(), Instant::now());
    let has_new_writer = sites.iter().any(|site| site.may_write() && !site.has_written);
    for site in sites {
        let was_writer = site.has_written;
        site.has_written |= site.may_write();
        if has_new_writer && was_writer {
            site.replaced_at.get_or_insert(now);
        }
        if site.may_write() && site.replaced_at.is_some_and(|at| now > at + CLAIM_LEASE) {
            return Err("a replaced site stops within its lease, and never returns");
        }
        if stored.token > site.quorum.position().token {
            site.replaced_at.get_or_insert(now);
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn one_site_writes_through_snapshots_crashes_elections_and_faults() {
    for seed in 0..2 {
        assert_eq!(simulate(seed).await, Ok(()), "seed {seed}");
    }
}

mod long {
    #[tokio::test(start_paused = true)]
    #[ignore = "slow"]
    async fn one_site_writes_with_more_seeds() {
        for seed in 2..50 {
            assert_eq!(super::simulate(seed).await, Ok(()), "seed {seed}");
        }
    }
}
