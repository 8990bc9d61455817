//! Faults of an object store, real or simulated: outages, failed requests, lost responses, late
//! writes and damaged objects. They follow their own seed, beside a scenario's faults.

use std::{collections::BTreeSet, ops::Range, sync::Arc, time::Duration};

use ottla_tiering::bucket::{BucketError, Condition, ErrorKind, Faults, SharedBucket};

use parking_lot::Mutex;
use rand::{
    RngExt as _, SeedableRng as _,
    rngs::StdRng,
    seq::{IndexedRandom as _, SliceRandom as _},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::{debug, info};

use crate::{
    drive::PATIENCE,
    history::{Process, tiered::Event},
    load::Shared,
};

/// The store's process in the history.
const PROCESS: Process = 300;
/// How long one set of conditions lasts, and how long objects stay damaged.
const PERIOD: Range<Duration> = Duration::from_millis(300)..Duration::from_millis(1_500);
const DAMAGE_PERIOD: Range<Duration> = Duration::from_millis(500)..Duration::from_millis(2_000);
/// The most objects that are damaged at a time, and that are listed to choose them.
const DAMAGED_MAX: usize = 4;
const LISTED_MAX: usize = 5_000;

/// How the store treats the requests of one client.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Conditions {
    pub(crate) faults: Faults,
    pub(crate) is_down: bool,
}

impl Conditions {
    fn calm() -> Self {
        let mut calm = Self::default();
        calm.faults.latency = Duration::from_millis(10);
        calm
    }

    fn unreliable(rng: &mut StdRng) -> Self {
        let faults = Faults {
            latency: Duration::from_millis(rng.random_range(5..=60)),
            failures: rng.random_range(0.0..0.1),
            lost_responses: rng.random_range(0.0..0.25),
            late_writes: rng.random_range(0.0..0.2),
            late_by: Duration::from_millis(rng.random_range(50..=3_000)),
            damaged_reads: rng.random_range(0.0..0.05),
            damaged_chunks: rng.random_range(0.0..0.1),
        };
        Self { faults, is_down: false }
    }

    /// Requests fail immediately, or hang first.
    fn outage(rng: &mut StdRng) -> Self {
        let mut outage = Self { is_down: true, ..Self::calm() };
        if rng.random() {
            outage.faults.latency = Duration::from_secs(2);
        }
        outage
    }
}

/// Sets the conditions of one client: a simulated node, or the proxy of all real nodes.
pub(crate) type Client = Box<dyn Fn(Conditions) + Send + Sync>;

/// A store and its faults. Clones share them.
#[derive(Clone)]
pub(crate) struct Store {
    /// Reaches the objects without faults.
    bucket: SharedBucket,
    state: Arc<Mutex<State>>,
}

struct State {
    clients: Vec<(Client, Conditions)>,
    /// Overrides the conditions of all clients.
    outage: Option<Conditions>,
}

/// A damaged object.
struct Damaged {
    key: String,
    intact: Vec<u8>,
    /// `None` if it was removed.
    damaged: Option<Vec<u8>>,
}

impl Store {
    pub(crate) fn new(bucket: SharedBucket, clients: impl IntoIterator<Item = Client>) -> Self {
        let clients = clients.into_iter().map(|client| (client, Conditions::calm())).collect();
        Self { bucket, state: Arc::new(Mutex::new(State { clients, outage: None })) }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        for (client, conditions) in &state.clients {
            client(state.outage.unwrap_or(*conditions));
        }
    }

    /// Starts an outage for all nodes, which lasts until [`Self::end_outage`].
    pub(crate) fn start_outage(&self, history: &Shared, rng: &mut StdRng) {
        self.change(|state| state.outage = Some(Conditions::outage(rng)));
        record(history, Event::Outage);
    }

    pub(crate) fn end_outage(&self) {
        self.change(|state| state.outage = None);
    }

    /// Changes the conditions at random until `stop`.
    pub(crate) async fn disturb(self, seed: u64, history: Shared, mut stop: watch::Receiver<bool>) {
        let mut rng = StdRng::seed_from_u64(seed);
        while !is_stopped_within(&mut stop, rng.random_range(PERIOD)).await {
            let (conditions, hits_all) = match rng.random_range(0..10) {
                0..=2 => (Conditions::calm(), true),
                3..=7 => (Conditions::unreliable(&mut rng), true),
                _ => (Conditions::outage(&mut rng), rng.random()),
            };
            self.change(|state| {
                let target = rng.random_range(0..state.clients.len());
                for (index, (_, current)) in state.clients.iter_mut().enumerate() {
                    let is_hit = hits_all || index == target;
                    *current = if is_hit { conditions } else { Conditions::calm() };
                }
            });
            info!(?conditions, hits_all, "the object store changes");
            if conditions.is_down {
                record(&history, Event::Outage);
            }
        }
        self.change(|state| state.clients.iter_mut().for_each(|it| it.1 = Conditions::calm()));
    }

    /// Damages a few objects at a time until `stop`, and restores each after a while.
    pub(crate) async fn damage(self, seed: u64, history: Shared, mut stop: watch::Receiver<bool>) {
        let (mut rng, mut seen) = (StdRng::seed_from_u64(seed), BTreeSet::new());
        while !is_stopped_within(&mut stop, rng.random_range(PERIOD)).await {
            let mut all = Vec::new();
            if let Err(error) = self.damage_some(&mut rng, &mut seen, &mut all).await {
                debug!(%error, "cannot damage an object");
            }
            all.iter().for_each(|_| record(&history, Event::Damage));
            is_stopped_within(&mut stop, rng.random_range(DAMAGE_PERIOD)).await;
            for damaged in all {
                let deadline = Instant::now() + PATIENCE;
                while let Err(error) = self.restore(&damaged).await {
                    if Instant::now() >= deadline {
                        return history.lock().failed(PROCESS, &error);
                    }
                    sleep(PERIOD.start).await;
                }
            }
        }
    }

    /// Damages objects of one partition. It prefers new ones, which nodes are unlikely to have cached.
    async fn damage_some(
        &self,
        rng: &mut StdRng,
        seen: &mut BTreeSet<String>,
        all: &mut Vec<Damaged>,
    ) -> Result<(), BucketError> {
        let mut directory = "topics".to_owned();
        // The topic, its incarnation and the partition.
        for _ in 0..3 {
            let names = self.bucket.directories(&directory).await?;
            let Some(name) = names.choose(rng) else { return Ok(()) };
            directory = format!("{directory}/{name}");
        }
        let entries = self.bucket.list(&directory, LISTED_MAX).await?;
        let manifest = format!("{directory}/manifest");
        let mut keys: Vec<_> = entries.into_iter().map(|entry| entry.key).collect();
        keys.retain(|key| *key != manifest);
        keys.shuffle(rng);
        keys.sort_by_key(|key| seen.contains(key));
        seen.extend(keys.iter().cloned());
        keys.truncate(DAMAGED_MAX);
        keys.extend(rng.random_bool(0.25).then(|| manifest.clone()));
        // Only uploads of chunks are corrupted, so the manifest shows what the store can verify.
        let has_checksums = !matches!(self.bucket.verified_size(&manifest).await, Ok(None));
        for key in keys {
            let object = self.bucket.get(&key, None).await?;
            // A corrupted upload must keep its wrong checksum. Rewritten, it would pass for verified,
            // and there would be no intact version to restore after the nodes have evicted it.
            if has_checksums && self.bucket.verified_size(&key).await?.is_none() {
                continue;
            }
            let (intact, mut bytes) = (object.bytes.to_vec(), object.bytes.to_vec());
            let at = rng.random_range(0..bytes.len());
            let damaged = match rng.random_range(0..4) {
                // A leader would replace a missing manifest, which then could not be restored.
                0 if key != manifest => None,
                1 if at > 0 => Some(bytes[..at].to_vec()),
                _ => {
                    bytes[at] ^= 1 << rng.random_range(0..8);
                    Some(bytes)
                }
            };
            info!(key, is_removed = damaged.is_none(), "damaging an object");
            // Before the request, whose outcome may be unknown.
            all.push(Damaged { key: key.clone(), intact, damaged: damaged.clone() });
            match damaged {
                Some(bytes) => {
                    let unchanged = Condition::Matches(object.version);
                    self.bucket.put(&key, vec![bytes.into()], unchanged).await?;
                }
                None => self.bucket.delete(&key).await?,
            }
        }
        Ok(())
    }

    /// Restores an object, unless a node has replaced or deleted its damaged version.
    async fn restore(&self, Damaged { key, intact, damaged }: &Damaged) -> Result<(), BucketError> {
        let when = match self.bucket.get(key, None).await {
            Ok(found) if damaged.as_deref() == Some(&found.bytes[..]) => {
                Condition::Matches(found.version)
            }
            Err(error) if error.kind != ErrorKind::Missing => return Err(error),
            Err(_) if damaged.is_none() => Condition::Absent,
            _ => return Ok(()),
        };
        info!(key, "restoring an object");
        self.bucket.put(key, vec![intact.clone().into()], when).await.map(drop)
    }
}

fn record(history: &Shared, event: Event) {
    let mut history = history.lock();
    let now_us = history.now_us();
    history.tiered(PROCESS, 0, now_us, event);
}

/// Also true if the run was aborted, which closes the channel.
async fn is_stopped_within(stop: &mut watch::Receiver<bool>, time: Duration) -> bool {
    timeout(time, stop.wait_for(|stop| *stop)).await.is_ok()
}
