//! An object store in memory, with seeded faults, on tokio's clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::Range,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::SliceRandom};

use super::{
    Bucket, BucketError, Condition, Entry, ErrorKind, Features, Object, Reply, Version,
    check_directory, check_key, resolve,
};

/// The faults of a [`SimulatedBucket`]. Each `f64` is a probability per request.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Faults {
    /// The longest delay of a request, and again of its response.
    pub latency: Duration,
    /// The request has no effect. Half of such writes and deletions end as [`ErrorKind::Unknown`].
    pub failures: f64,
    /// A write or deletion is executed, but ends as [`ErrorKind::Unknown`].
    pub lost_responses: f64,
    /// A write or deletion ends as [`ErrorKind::Unknown`], and is executed later. Its condition is
    /// checked then.
    pub late_writes: f64,
    /// The longest delay of a late write.
    pub late_by: Duration,
    /// A read returns one flipped bit. The object stays intact.
    pub damaged_reads: f64,
    /// A write of a chunk succeeds, but stores one flipped bit or nothing.
    pub damaged_chunks: f64,
}

/// A client of a simulated store. Clones share everything; see also [`Self::client`].
#[derive(Clone)]
pub struct SimulatedBucket {
    store: Arc<Mutex<Store>>,
    client: Arc<Mutex<Client>>,
}

#[derive(Default, Clone, Copy)]
struct Client {
    faults: Faults,
    is_down: bool,
    requests: u64,
}

struct Store {
    rng: SmallRng,
    objects: BTreeMap<String, (Bytes, Version)>,
    /// The checksum that was sent with each object, if the store verifies checksums.
    checksums: Option<BTreeMap<String, u32>>,
    late: BTreeMap<u64, Change>,
    /// The last number that a version or a late change has.
    sequence: u64,
}

struct Change {
    key: String,
    /// `None` for a deletion.
    body: Option<Bytes>,
    /// Of the body before any damage.
    checksum: u32,
    when: Condition,
}

/// Executes a late change when it is dropped, so that the change survives its node's crash.
struct Late(Arc<Mutex<Store>>, u64);

impl Drop for Late {
    fn drop(&mut self) {
        let mut store = self.0.lock();
        if let Some(change) = store.late.remove(&self.1) {
            let _ = store.apply(change);
        }
    }
}

impl Store {
    fn happens(&mut self, probability: f64) -> bool {
        probability > 0.0 && self.rng.random_bool(probability.min(1.0))
    }

    fn up_to(&mut self, longest: Duration) -> Duration {
        self.rng.random_range(Duration::ZERO..=longest)
    }

    fn flip_bit(&mut self, bytes: &Bytes) -> Bytes {
        let mut bytes = bytes.to_vec();
        if !bytes.is_empty() {
            let bit = self.rng.random_range(0..bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        bytes.into()
    }

    fn apply(&mut self, change: Change) -> Result<Version, BucketError> {
        let Change { key, body, checksum, when } = change;
        if !when.holds(self.objects.get(&key).map(|(_, version)| version)) {
            let reason = "its condition does not hold";
            return Err(BucketError::of(ErrorKind::Conflict, "write", &key, reason));
        }
        self.sequence += 1;
        let version = Version { tag: Some(self.sequence.to_string()), id: None };
        if let Some(checksums) = &mut self.checksums {
            checksums.insert(key.clone(), checksum);
        }
        match body {
            Some(body) => self.objects.insert(key, (body, version.clone())),
            None => self.objects.remove(&key),
        };
        Ok(version)
    }

    /// The objects below `directory`, with the rest of their keys.
    fn below(&self, directory: &str) -> impl Iterator<Item = (Entry, &str)> {
        let prefix = if directory.is_empty() { String::new() } else { format!("{directory}/") };
        self.objects.range(prefix.clone()..).map_while(move |(key, (bytes, _))| {
            Some((Entry { key: key.clone(), size: bytes.len() as u64 }, key.strip_prefix(&prefix)?))
        })
    }
}

impl SimulatedBucket {
    /// An empty store without faults. It verifies checksums if `seed` is even.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let rng = SmallRng::seed_from_u64(seed);
        let checksums = seed.is_multiple_of(2).then(BTreeMap::new);
        let (objects, late) = Default::default();
        let store = Store { rng, objects, checksums, late, sequence: 0 };
        Self { store: Arc::new(Mutex::new(store)), client: Arc::default() }
    }

    /// Another client of the same objects, with its own faults, outages and count of requests.
    #[must_use]
    pub fn client(&self) -> Self {
        Self { store: Arc::clone(&self.store), client: Arc::default() }
    }

    pub fn set_faults(&self, faults: Faults) {
        self.client.lock().faults = faults;
    }

    /// Starts or ends an outage, in which every request is [`ErrorKind::Unavailable`].
    pub fn set_down(&self, is_down: bool) {
        self.client.lock().is_down = is_down;
    }

    async fn delay(&self) {
        let latency = self.client.lock().faults.latency;
        if !latency.is_zero() {
            let delay = self.store.lock().up_to(latency);
            tokio::time::sleep(delay).await;
        }
    }

    async fn request<T>(
        &self,
        action: &str,
        key: &str,
        execute: impl FnOnce(&mut Store, Faults) -> Result<T, BucketError>,
    ) -> Result<T, BucketError> {
        self.client.lock().requests += 1;
        self.delay().await;
        let result = {
            let Client { faults, is_down, .. } = *self.client.lock();
            let mut store = self.store.lock();
            if is_down {
                Err(BucketError::of(ErrorKind::Unavailable, action, key, "a simulated outage"))
            } else if store.happens(faults.failures) {
                let is_unknown = ["write", "delete"].contains(&action) && store.happens(0.5);
                let kind = if is_unknown { ErrorKind::Unknown } else { ErrorKind::Unavailable };
                Err(BucketError::of(kind, action, key, "a simulated failure"))
            } else {
                execute(&mut store, faults)
            }
        };
        self.delay().await;
        result
    }

    async fn change(
        &self,
        key: &str,
        body: Option<Bytes>,
        when: Condition,
    ) -> Result<Version, BucketError> {
        check_key(key)?;
        let action = if body.is_some() { "write" } else { "delete" };
        let unknown = || BucketError::of(ErrorKind::Unknown, action, key, "a simulated timeout");
        let mut late = None;
        let execute = |store: &mut Store, faults: Faults| {
            let checksum = body.as_deref().map_or(0, crc32c::crc32c);
            let mut change = Change { key: key.to_owned(), body, checksum, when };
            if key.contains("/chunks/") && store.happens(faults.damaged_chunks) {
                let kept = change.body.take().filter(|_| store.happens(0.5));
                change.body = kept.map(|body| store.flip_bit(&body));
            }
            if store.happens(faults.late_writes) {
                store.sequence += 1;
                store.late.insert(store.sequence, change);
                let delay = store.up_to(faults.late_by);
                late = Some((Late(Arc::clone(&self.store), store.sequence), delay));
                return Err(unknown());
            }
            let result = store.apply(change);
            if store.happens(faults.lost_responses) { Err(unknown()) } else { result }
        };
        let result = self.request(action, key, execute).await;
        if let Some((late, delay)) = late {
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                drop(late);
            });
        }
        result
    }

    /// Loses an object.
    pub fn remove(&self, key: &str) {
        self.store.lock().objects.remove(key);
    }
}

#[cfg(test)]
impl SimulatedBucket {
    /// The number of requests that this client has sent.
    pub(crate) fn requests(&self) -> u64 {
        self.client.lock().requests
    }

    /// The keys of all objects, in order.
    pub(crate) fn keys(&self) -> Vec<String> {
        self.store.lock().objects.keys().cloned().collect()
    }

    /// Reads an object without a request.
    pub(crate) fn peek(&self, key: &str) -> Option<Bytes> {
        self.store.lock().objects.get(key).map(|(bytes, _)| bytes.clone())
    }

    /// Flips a random bit of an object, if it exists. Its version stays.
    pub(crate) fn damage(&self, key: &str) {
        let mut store = self.store.lock();
        if let Some((bytes, version)) = store.objects.remove(key) {
            let bytes = store.flip_bit(&bytes);
            store.objects.insert(key.to_owned(), (bytes, version));
        }
    }

    /// Shortens an object, if it exists. Its version stays.
    pub(crate) fn truncate(&self, key: &str, length: usize) {
        if let Some((bytes, _)) = self.store.lock().objects.get_mut(key) {
            bytes.truncate(length);
        }
    }

    /// Executes all late writes and deletions now.
    pub(crate) fn settle(&self) {
        let mut store = self.store.lock();
        for change in std::mem::take(&mut store.late).into_values() {
            let _ = store.apply(change);
        }
    }
}

impl fmt::Debug for SimulatedBucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimulatedBucket").finish_non_exhaustive()
    }
}

impl Bucket for SimulatedBucket {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> Reply<'a, Object> {
        Box::pin(self.request("read", key, move |store, faults| {
            check_key(key)?;
            let missing = || BucketError::of(ErrorKind::Missing, "read", key, "it does not exist");
            let (whole, version) = store.objects.get(key).cloned().ok_or_else(missing)?;
            let size = whole.len() as u64;
            let range = resolve(key, range, size)?;
            let mut bytes = whole.slice(range.start as usize..range.end as usize);
            if store.happens(faults.damaged_reads) {
                bytes = store.flip_bit(&bytes);
            }
            Ok(Object { bytes, size, version })
        }))
    }

    fn put<'a>(&'a self, key: &'a str, body: Vec<Bytes>, when: Condition) -> Reply<'a, Version> {
        Box::pin(self.change(key, Some(body.concat().into()), when))
    }

    fn delete<'a>(&'a self, key: &'a str) -> Reply<'a, ()> {
        Box::pin(async move { self.change(key, None, Condition::Always).await.map(drop) })
    }

    fn list<'a>(&'a self, directory: &'a str, limit: usize) -> Reply<'a, Vec<Entry>> {
        Box::pin(self.request("list", directory, move |store, _| {
            check_directory(directory)?;
            let mut entries = Vec::from_iter(store.below(directory).map(|(entry, _)| entry));
            entries.shuffle(&mut store.rng);
            entries.truncate(limit);
            Ok(entries)
        }))
    }

    fn directories<'a>(&'a self, directory: &'a str) -> Reply<'a, Vec<String>> {
        Box::pin(self.request("list", directory, move |store, _| {
            check_directory(directory)?;
            let names = store.below(directory).filter_map(|(_, rest)| rest.split_once('/'));
            let mut names = Vec::from_iter(BTreeSet::from_iter(names.map(|it| it.0.to_owned())));
            names.shuffle(&mut store.rng);
            Ok(names)
        }))
    }

    fn verified_size<'a>(&'a self, key: &'a str) -> Reply<'a, Option<u64>> {
        if self.store.lock().checksums.is_none() {
            return Box::pin(async { Ok(None) });
        }
        Box::pin(self.request("check", key, move |store, _| {
            check_key(key)?;
            let missing = || BucketError::of(ErrorKind::Missing, "check", key, "it does not exist");
            let (bytes, _) = store.objects.get(key).ok_or_else(missing)?;
            let sent = store.checksums.as_ref().and_then(|checksums| checksums.get(key));
            Ok((sent == Some(&crc32c::crc32c(bytes))).then_some(bytes.len() as u64))
        }))
    }

    fn features<'a>(&'a self, _scratch: &'a str) -> Reply<'a, Features> {
        let verifies_checksums = self.store.lock().checksums.is_some();
        Box::pin(async move { Ok(Features { verifies_checksums, ..Features::default() }) })
    }
}
