//! Incremental fetch sessions (KIP-227).
//!
//! A consumer that fetches the same partitions repeatedly names them once. The session remembers
//! them, later requests carry only what changed, and later responses only the partitions with
//! something new. A client without a session gets a table on its connection instead, which saves the
//! node the same work but not the bytes. This module does no I/O and reads no clock.
//!
//! The node-wide map is locked only to find, add or remove a session. A request holds its own
//! session's lock until it has its response.
//!
//! Invariants:
//! - A session accepts the epochs 1, 2, 3, … in this order and no other, so both sides always agree
//!   on the set of partitions.
//! - The cache never holds more sessions than it has slots.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed},
    },
};

use kafka_protocol::{ResponseError, messages::FetchRequest};
use ottla_core::{base::HashMap, config::BrokerConfig, protocol::StrBytes};
use ottla_observability::Render;
use ottla_replication::{FetchWait, Isolation};
use parking_lot::RwLock;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::fetch_table::{Slot, Table};
use crate::pipeline::request::Caller;

/// The epoch of a full fetch that requests a new session.
pub(crate) const INITIAL_EPOCH: i32 = 0;
/// The epoch of a full fetch without a session.
pub(crate) const FINAL_EPOCH: i32 = -1;

/// Limits of the cache, from `max.incremental.fetch.session.cache.slots` and
/// `min.incremental.fetch.session.eviction.ms`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) slots: usize,
    /// The partitions in all sessions together, at about 150 bytes each.
    pub(crate) partitions: usize,
    /// The partitions in the tables of all connections together.
    pub(crate) connection_partitions: usize,
    pub(crate) eviction_ms: i64,
}

/// Everything outside a partition that its result in a fetch depends on.
#[derive(Debug)]
pub(crate) struct Scope {
    /// Of the metadata image, which has the topics, the ACLs and the racks.
    pub(crate) applied_index: u64,
    pub(crate) config: Weak<BrokerConfig>,
    pub(crate) offline_directories: usize,
    /// Another principal may continue a session.
    pub(crate) caller: Weak<Caller>,
    pub(crate) version: i16,
    pub(crate) is_replica: bool,
    pub(crate) isolation: Isolation,
    pub(crate) rack: StrBytes,
}

impl PartialEq for Scope {
    fn eq(&self, other: &Self) -> bool {
        let values = |scope: &Self| {
            let Self { applied_index, offline_directories, version, is_replica, isolation, .. } =
                *scope;
            (applied_index, offline_directories, version, is_replica, isolation)
        };
        values(self) == values(other)
            && self.config.ptr_eq(&other.config)
            && self.caller.ptr_eq(&other.caller)
            && self.rack == other.rack
    }
}

/// A longer `client.rack` is not stored, so its partitions are never idle.
const RACK_MAX_BYTES: usize = 256;

/// A number of partitions out of a node-wide limit, which are returned when this is dropped.
#[derive(Debug, Default)]
struct Reservation {
    total: Arc<AtomicUsize>,
    count: AtomicUsize,
}

impl Reservation {
    fn of(total: &Arc<AtomicUsize>) -> Self {
        Self { total: Arc::clone(total), count: AtomicUsize::new(0) }
    }

    /// Grows to at least `count`, unless the total would exceed `limit`.
    fn grow(&self, count: usize, limit: usize) -> bool {
        let more = count.saturating_sub(self.count.load(Relaxed));
        let take = |total: usize| Some(total + more).filter(|total| *total <= limit);
        let fits = more == 0 || self.total.try_update(Relaxed, Relaxed, take).is_ok();
        if fits {
            self.count.fetch_add(more, Relaxed);
        }
        fits
    }

    fn release(&self) {
        self.total.fetch_sub(self.count.swap(0, Relaxed), Relaxed);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.release();
    }
}

/// What one request at a time may change.
#[derive(Debug, Default)]
struct State {
    table: Table,
    scope: Option<Scope>,
    next_epoch: i32,
}

#[derive(Debug)]
struct Session {
    by_id: bool,
    created_ms: i64,
    used_ms: AtomicI64,
    partitions: Reservation,
    /// The table's, to interrupt a long poll.
    wait: Arc<FetchWait>,
    state: Arc<Mutex<State>>,
}

/// The table of a connection's fetches without a session.
#[derive(Debug, Default)]
pub(crate) struct ConnectionFetches(OnceLock<ConnectionTable>);

type ConnectionTable = (Arc<Mutex<State>>, Arc<Reservation>);

/// One request's exclusive use of a table.
#[derive(Debug)]
pub(crate) struct Lease {
    /// Zero if the response must not name a session.
    pub(crate) session_id: i32,
    /// The partitions of a full fetch, in its order. `None` for an incremental fetch.
    pub(crate) listed: Option<Vec<Slot>>,
    state: OwnedMutexGuard<State>,
    /// Whether the table is emptied after this request.
    is_temporary: bool,
    /// Set if the table is the connection's.
    reservation: Option<Arc<Reservation>>,
}

impl Lease {
    pub(crate) fn table(&mut self) -> &mut Table {
        &mut self.state.table
    }

    /// Makes every partition pending if `scope` differs from that of the previous request.
    pub(crate) fn enter(&mut self, scope: Scope) {
        if self.state.scope.as_ref() != Some(&scope) {
            self.state.table.invalidate();
            self.state.scope = (scope.rack.len() <= RACK_MAX_BYTES).then(|| {
                // A copy, because a slice would keep the whole request in memory.
                Scope { rack: StrBytes::from_string(scope.rack.as_str().to_owned()), ..scope }
            });
        }
    }

    /// Empties a connection's table after this request, because the request names topics that are
    /// unknown and so can have names of any length.
    pub(crate) const fn do_not_keep(&mut self) {
        self.is_temporary |= self.session_id == 0;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if self.is_temporary {
            *self.state = State::default();
            if let Some(reservation) = &self.reservation {
                reservation.release();
            }
        }
    }
}

/// All fetch sessions of a node.
#[derive(Debug)]
pub(crate) struct FetchSessions {
    limits: Limits,
    cache: RwLock<Cache>,
    session_partitions: Arc<AtomicUsize>,
    connection_partitions: Arc<AtomicUsize>,
    evictions: AtomicUsize,
}

#[derive(Debug)]
struct Cache {
    rng: SmallRng,
    sessions: HashMap<i32, Arc<Session>>,
}

impl FetchSessions {
    pub(crate) fn new(limits: Limits, seed: u64) -> Self {
        let cache = Cache { rng: SmallRng::seed_from_u64(seed), sessions: HashMap::default() };
        Self {
            limits,
            cache: RwLock::new(cache),
            session_partitions: Arc::default(),
            connection_partitions: Arc::default(),
            evictions: AtomicUsize::new(0),
        }
    }

    pub(crate) fn render(&self, render: &mut Render) {
        let sessions = self.cache.read().sessions.len();
        render.gauge("ottla_fetch_sessions", "Incremental fetch sessions.", &[], sessions as f64);
        render.gauge(
            "ottla_fetch_session_partitions",
            "Partitions for which fetch sessions hold memory.",
            &[],
            self.session_partitions.load(Relaxed) as f64,
        );
        render.counter(
            "ottla_fetch_session_evictions_total",
            "Fetch sessions that were removed because the cache was full.",
            &[],
            self.evictions.load(Relaxed) as f64,
        );
    }

    /// Finds or creates the table that `request` belongs to, and applies the request to it.
    pub(crate) async fn begin(
        &self,
        request: &FetchRequest,
        version: i16,
        connection: &ConnectionFetches,
        now_ms: i64,
    ) -> Result<Lease, ResponseError> {
        let by_id = version >= 13;
        if !matches!(request.session_epoch, INITIAL_EPOCH | FINAL_EPOCH) {
            return self.resume(request, by_id, now_ms).await;
        }
        if request.session_id != 0 {
            self.remove(request.session_id);
        }
        let wants_session = request.session_epoch == INITIAL_EPOCH && version >= 7;
        let count = if wants_session { distinct_partitions(request) } else { 0 };
        let created = (count > 0).then(|| self.create(by_id, count, now_ms)).flatten();
        if let Some((session_id, mut state)) = created {
            let listed = Some(state.table.replace(request, by_id));
            return Ok(Lease { session_id, listed, state, is_temporary: false, reservation: None });
        }
        let new_table = || (Arc::default(), Arc::new(Reservation::of(&self.connection_partitions)));
        let (table, partitions) = connection.0.get_or_init(new_table);
        // A pipelined fetch does not wait for the long poll before it.
        let own = Arc::clone(table).try_lock_owned().ok();
        let is_own = own.is_some();
        let mut state = own.unwrap_or_else(|| new_state().1);
        let listed = Some(state.table.replace(request, by_id));
        let is_kept =
            is_own && partitions.grow(state.table.capacity(), self.limits.connection_partitions);
        let reservation = is_own.then(|| Arc::clone(partitions));
        Ok(Lease { session_id: 0, listed, state, is_temporary: !is_kept, reservation })
    }

    async fn resume(
        &self,
        request: &FetchRequest,
        by_id: bool,
        now_ms: i64,
    ) -> Result<Lease, ResponseError> {
        let (mut session_id, epoch) = (request.session_id, request.session_epoch);
        let session = self.cache.read().sessions.get(&session_id).cloned();
        let session = session.ok_or(ResponseError::FetchSessionIdNotFound)?;
        let mut state = if let Ok(state) = Arc::clone(&session.state).try_lock_owned() {
            state
        } else {
            // Differs from Kafka: there, the previous request continues its long poll.
            session.wait.interrupt();
            Arc::clone(&session.state).lock_owned().await
        };
        session.wait.take_interrupt();
        if state.next_epoch != epoch {
            return Err(ResponseError::InvalidFetchSessionEpoch);
        }
        if session.by_id != by_id {
            return Err(ResponseError::FetchSessionTopicIdError);
        }
        state.next_epoch = if epoch == i32::MAX { 1 } else { epoch + 1 };
        session.used_ms.store(now_ms, Relaxed);
        state.table.update(request, by_id);
        if !session.partitions.grow(state.table.capacity(), self.limits.partitions) {
            // The client then sends a full fetch, which gets no session.
            self.evict(session_id);
            return Err(ResponseError::FetchSessionIdNotFound);
        }
        if state.table.len() == 0 {
            // Kafka closes a session that has no partitions left.
            self.remove(std::mem::take(&mut session_id));
        }
        Ok(Lease { session_id, listed: None, state, is_temporary: false, reservation: None })
    }

    fn evict(&self, session_id: i32) {
        self.evictions.fetch_add(usize::from(self.remove(session_id)), Relaxed);
    }

    /// Returns whether the session existed.
    fn remove(&self, session_id: i32) -> bool {
        // Dropped after the lock is released, because that locks every watched partition.
        let removed = self.cache.write().sessions.remove(&session_id);
        removed.is_some()
    }

    /// Creates an empty session for `count` partitions, if the cache has or can free the capacity.
    fn create(
        &self,
        by_id: bool,
        count: usize,
        now_ms: i64,
    ) -> Option<(i32, OwnedMutexGuard<State>)> {
        let Limits { slots, partitions: limit, eviction_ms, .. } = self.limits;
        let is_stale = |session: &Session| now_ms - session.used_ms.load(Relaxed) > eviction_ms;
        let partitions = Reservation::of(&self.session_partitions);
        if !partitions.grow(count, limit) {
            let stale: Vec<_> =
                self.cache.write().sessions.extract_if(|_, session| is_stale(session)).collect();
            self.evictions.fetch_add(stale.len(), Relaxed);
            drop(stale);
            partitions.grow(count, limit).then_some(())?;
        }
        // A full cache evicts a stale session, or a smaller one that is old enough. The search
        // shares the lock, because clients that get no session repeat it with every request.
        let victim = {
            let sessions = &self.cache.read().sessions;
            let is_evictable = |session: &Session| {
                let is_smaller = session.partitions.count.load(Relaxed) < count;
                is_stale(session) || (is_smaller && now_ms - session.created_ms > eviction_ms)
            };
            let evictable = sessions.iter().filter(|(_, session)| is_evictable(session));
            let by_use = evictable.map(|(id, session)| (session.used_ms.load(Relaxed), *id));
            if sessions.len() < slots { None } else { Some(by_use.min()?.1) }
        };
        if let Some(victim) = victim {
            self.evict(victim);
        }
        let (state, mut guard) = new_state();
        guard.next_epoch = 1;
        let (used_ms, wait) = (AtomicI64::new(now_ms), Arc::clone(guard.table.wait()));
        let session = Session { by_id, created_ms: now_ms, used_ms, partitions, wait, state };
        let mut cache = self.cache.write();
        if cache.sessions.len() >= slots {
            return None;
        }
        let session_id = loop {
            let id = cache.rng.random_range(1..=i32::MAX);
            if !cache.sessions.contains_key(&id) {
                break id;
            }
        };
        cache.sessions.insert(session_id, Arc::new(session));
        Some((session_id, guard))
    }
}

fn distinct_partitions(request: &FetchRequest) -> usize {
    let partitions = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|one| (topic.topic_id, topic.topic.as_str(), one.partition))
    });
    partitions.collect::<BTreeSet<_>>().len()
}

fn new_state() -> (Arc<Mutex<State>>, OwnedMutexGuard<State>) {
    let state = Arc::<Mutex<State>>::default();
    let guard = Arc::clone(&state).try_lock_owned().expect("no other task knows the lock");
    (state, guard)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use kafka_protocol::messages::fetch_request::ForgottenTopic;

    use super::*;
    use crate::records::tests::fetch::request;

    const LIMITS: Limits =
        Limits { slots: 2, partitions: 9, connection_partitions: 3, eviction_ms: 1_000 };

    fn at_start(session_id: i32, epoch: i32, partitions: &[i32]) -> FetchRequest {
        request(session_id, epoch, partitions.iter().map(|partition| (*partition, 0)))
    }

    impl FetchSessions {
        fn start(&self, request: &FetchRequest, now_ms: i64) -> Result<Lease, ResponseError> {
            self.begin(request, 12, &ConnectionFetches::default(), now_ms).now_or_never().unwrap()
        }

        fn open(&self, partitions: &[i32], now_ms: i64) -> i32 {
            self.start(&at_start(0, 0, partitions), now_ms).unwrap().session_id
        }

        fn len(&self) -> usize {
            self.cache.read().sessions.len()
        }
    }

    #[test]
    fn a_session_remembers_its_partitions_and_closes_with_the_last() {
        let sessions = FetchSessions::new(LIMITS, 1);
        let id = sessions.open(&[0, 1], 0);
        let forget = |epoch, added: &[i32], partitions| {
            let topic = ForgottenTopic::default().with_topic(StrBytes::from_static_str("t").into());
            let forgotten = vec![topic.with_partitions(partitions)];
            let request = at_start(id, epoch, added).with_forgotten_topics_data(forgotten);
            sessions.start(&request, 0).unwrap()
        };
        let mut second = forget(1, &[2], vec![0, 0, 7]);
        assert_eq!((second.session_id, &second.listed), (id, &None));
        let table = second.table();
        let numbers: Vec<_> =
            table.pending().iter().map(|slot| table.entry(*slot).index.0).collect();
        assert_eq!(numbers, [1, 2]);
        drop(second);
        assert_eq!((forget(2, &[], vec![1, 2]).session_id, sessions.len()), (0, 0));
    }

    #[test]
    fn epochs_are_accepted_once_and_in_order() {
        let sessions = FetchSessions::new(LIMITS, 1);
        let id = sessions.open(&[0], 0);
        let again = |id, epoch| sessions.start(&at_start(id, epoch, &[]), 0).map(|c| c.session_id);
        assert_eq!(again(id, 2), Err(ResponseError::InvalidFetchSessionEpoch));
        assert_eq!(again(id, 1), Ok(id));
        assert_eq!(again(id, 1), Err(ResponseError::InvalidFetchSessionEpoch));
        assert_eq!(again(id, 2), Ok(id));
        assert_eq!(again(id ^ 1, 3), Err(ResponseError::FetchSessionIdNotFound));
        let (request, connection) = (at_start(id, 3, &[]), ConnectionFetches::default());
        let by_id = sessions.begin(&request, 13, &connection, 0).now_or_never().unwrap();
        assert_eq!(by_id.unwrap_err(), ResponseError::FetchSessionTopicIdError);
    }

    #[test]
    fn only_partitions_that_a_table_keeps_count_against_the_limits() {
        let sessions = FetchSessions::new(LIMITS, 1);
        assert_ne!(sessions.open(&[0; 9], 0), 0);
        assert_eq!(sessions.session_partitions.load(Relaxed), 1);

        let (request, connection) = (at_start(0, -1, &[0, 1]), ConnectionFetches::default());
        sessions.begin(&request, 12, &connection, 0).now_or_never().unwrap().unwrap().do_not_keep();
        assert_eq!(sessions.connection_partitions.load(Relaxed), 0);
    }

    #[test]
    fn sessions_share_a_limit_on_their_partitions() {
        let sessions = FetchSessions::new(LIMITS, 1);
        let id = sessions.open(&[0, 1, 2, 3, 4, 5, 6, 7], 0);
        assert_eq!(sessions.open(&[0, 1], 0), 0);
        assert!(sessions.start(&at_start(id, 1, &[0, 8]), 0).is_ok());
        assert!(sessions.start(&at_start(id, 2, &[0, 8]), 0).is_ok());
        let more = sessions.start(&at_start(id, 3, &[9]), 0);
        assert_eq!(more.unwrap_err(), ResponseError::FetchSessionIdNotFound);
        assert_ne!(sessions.open(&[0, 1, 2, 3, 4, 5, 6, 7], 0), 0);
        assert_ne!(sessions.open(&[0, 1], LIMITS.eviction_ms + 1), 0, "a stale session is evicted");
        assert_eq!(sessions.evictions.load(Relaxed), 2);
    }

    #[test]
    fn a_full_cache_evicts_only_what_is_stale_or_smaller_and_old() {
        let sessions = FetchSessions::new(LIMITS, 1);
        let (first, second) = (sessions.open(&[0], 0), sessions.open(&[0, 1], 500));
        assert_eq!(sessions.open(&[0, 1, 2], 900), 0, "the cache is full");
        assert_ne!(sessions.open(&[0], 1_001), 0, "the first one is stale");
        assert_eq!((sessions.len(), sessions.evictions.load(Relaxed)), (LIMITS.slots, 1));
        let resume = |id| sessions.start(&at_start(id, 1, &[]), 1_001).is_ok();
        assert!(!resume(first) && resume(second));
    }

    #[test]
    fn a_final_epoch_closes_the_session() {
        let sessions = FetchSessions::new(LIMITS, 1);
        let id = sessions.open(&[0], 0);
        let last = sessions.start(&at_start(id, -1, &[0]), 0).unwrap();
        assert_eq!((last.session_id, last.listed.is_some(), sessions.len()), (0, true, 0));
    }

    #[test]
    fn connections_keep_their_tables_only_within_a_limit() {
        let sessions = FetchSessions::new(LIMITS, 1);
        let kept_after = |connection: &ConnectionFetches, partitions: &[i32]| {
            let request = at_start(0, -1, partitions);
            drop(sessions.begin(&request, 12, connection, 0).now_or_never().unwrap().unwrap());
            connection.0.get().unwrap().0.try_lock().unwrap().table.len()
        };
        let (first, second) = (ConnectionFetches::default(), ConnectionFetches::default());
        assert_eq!(kept_after(&first, &[0, 1, 1]), 2);
        assert_eq!(kept_after(&second, &[0, 1]), 0);
        assert_eq!(kept_after(&first, &[1]), 1);
        drop(first);
        assert_eq!(kept_after(&second, &[0, 1]), 2);
    }
}
