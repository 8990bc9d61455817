//! Keeps each caller's Kafka client between its requests.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use ottla_client::Client;
use ottla_core::{http::Caller, security::CallerIdentity};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A client remembers each unknown topic, so one that has met this many is replaced.
const UNKNOWN_TOPICS: usize = 100;
/// The topics and partitions in the metadata of all clients, at about 160 bytes each. A client keeps
/// every topic that it has listed or used, even after the topic's deletion.
const METADATA_ENTRIES: usize = 100_000;

/// A client's rights depend on the caller's identity and address.
type Entries<T> = Mutex<BTreeMap<(CallerIdentity, IpAddr), Entry<T>>>;

#[derive(Debug)]
struct Entry<T> {
    client: Client,
    value: T,
    used: Instant,
}

/// A value for each caller that is built on the caller's own client. Idle ones expire.
#[derive(Debug)]
pub struct CallerCache<T> {
    capacity: usize,
    entries: Arc<Entries<T>>,
}

impl<T: Clone + Send + 'static> CallerCache<T> {
    /// Beyond `capacity`, a new caller replaces the least recently used.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self { capacity, entries: Arc::default() }
    }

    /// The caller's value. A missing one is built on the client that `connect` returns.
    ///
    /// # Errors
    /// That of `connect`.
    pub fn get_or_create<E>(
        &self,
        caller: &Caller,
        connect: impl FnOnce() -> Result<Client, E>,
        build: impl FnOnce(&Client) -> T,
    ) -> Result<T, E> {
        let key = (caller.identity.clone(), caller.address.ip());
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.get_mut(&key)
            && entry.client.view().errors.len() < UNKNOWN_TOPICS
        {
            entry.used = Instant::now();
            return Ok(entry.value.clone());
        }
        let client = connect()?;
        let value = build(&client);
        if entries.is_empty() {
            tokio::spawn(expire(Arc::downgrade(&self.entries)));
        }
        bound_metadata(&mut entries);
        if entries.len() >= self.capacity
            && let Some((oldest, _)) = entries.iter().min_by_key(|(_, entry)| entry.used)
        {
            let oldest = oldest.clone();
            entries.remove(&oldest);
        }
        entries.insert(key, Entry { client, value: value.clone(), used: Instant::now() });
        Ok(value)
    }
}

fn bound_metadata<K: Ord, T>(entries: &mut BTreeMap<K, Entry<T>>) {
    let size = |entry: &Entry<T>| -> usize {
        entry.client.view().topics.values().map(|topic| 1 + topic.partitions.len()).sum()
    };
    drop_largest(entries, size, METADATA_ENTRIES);
}

/// Drops the largest values until the sizes of the others add up to at most `limit`.
fn drop_largest<K: Ord, V>(entries: &mut BTreeMap<K, V>, size: impl Fn(&V) -> usize, limit: usize) {
    let mut sizes: Vec<_> = entries.values().map(size).zip(0..).collect();
    sizes.sort_unstable();
    let (mut total, mut is_kept) = (0, vec![false; sizes.len()]);
    for (size, index) in sizes {
        total += size;
        is_kept[index] = total <= limit;
    }
    let mut is_kept = is_kept.into_iter();
    entries.retain(|_, _| is_kept.next() == Some(true));
}

/// Drops idle entries until none is left.
async fn expire<T>(entries: Weak<Entries<T>>) {
    loop {
        sleep(IDLE_TIMEOUT / 4).await;
        let Some(entries) = entries.upgrade() else { return };
        let mut entries = entries.lock();
        entries.retain(|_, entry| entry.used.elapsed() < IDLE_TIMEOUT);
        bound_metadata(&mut entries);
        if entries.is_empty() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_client::{ClientConfig, TcpConnect};
    use ottla_core::security::acl::Groups;

    use super::*;

    #[test]
    fn the_largest_entries_are_dropped_first() {
        let mut entries = BTreeMap::from([('a', 9), ('b', 4), ('c', 2), ('d', 4), ('e', 4)]);
        drop_largest(&mut entries, |size| *size, 10);
        assert_eq!(String::from_iter(entries.keys()), "bcd");
    }

    #[tokio::test]
    async fn callers_with_one_name_but_other_groups_or_another_mark_share_no_client() {
        let (cache, plain) = (CallerCache::new(8), CallerIdentity::user("a"));
        let member = CallerIdentity { groups: Groups::new(["g"]).unwrap(), ..plain.clone() };
        let masked = CallerIdentity { is_masked: true, ..plain.clone() };
        let value = |(identity, new)| {
            let caller = Caller { identity, address: ([127, 0, 0, 1], 1).into() };
            // It is never used, and so connects to nothing.
            let bootstrap = vec!["localhost:9092".to_owned()];
            let config = ClientConfig { bootstrap, ..ClientConfig::default() };
            cache
                .get_or_create(&caller, || Client::new(config, Arc::new(TcpConnect)), |_| new)
                .unwrap()
        };
        assert_eq!(
            [(plain.clone(), 0), (member, 1), (masked, 2), (plain, 3)].map(value),
            [0, 1, 2, 0]
        );
    }
}
