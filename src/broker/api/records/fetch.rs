//! The Fetch handler: checks a request's partitions and builds the response.
//!
//! `fetch_session` finds the request's table, `fetch_table` tracks which of its partitions may have
//! something new, and `fetch_poll` reads those and waits.

use std::{io, os::fd::BorrowedFd, sync::Arc, time::Duration};

use kafka_protocol::messages::{
    FetchRequest, TopicName,
    fetch_response::{
        AbortedTransaction, EpochEndOffset, LeaderIdAndEpoch, NodeEndpoint, PartitionData,
    },
};
use ottla_access::net::RecordSource;
use ottla_core::{
    base::{Blocking, HashMap, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition},
    protocol::{
        ResponseError, StrBytes,
        fetch_response::{FetchResponse, Partition as PartitionResponse, Topic},
    },
    security::{Operation, Resource},
};
use ottla_log::AbortedTxn;
use ottla_replication::{Isolation, Offsets, Partition, Records, Source};
use tokio::time::{self, Instant};
use uuid::Uuid;

use super::{
    fetch_poll::{Plan, Poll, Target, Visit},
    fetch_session::{FINAL_EPOCH, INITIAL_EPOCH, Lease, Scope},
    fetch_table::{Entry, Position, Slot, TopicKey},
    topics::TopicRef,
};
use crate::{
    admin::discovery::{NO_NODE, port},
    pipeline::{error::WireError, reply::Outcome, request::RequestContext},
};

/// The longest wait of any fetch, because its request holds memory that all clients share.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The longest wait while a broker is leaving. A consumer has one fetch in flight per broker, and
/// cannot request a partition that has moved there until that fetch returns.
// Differs from Kafka: there it reads nothing of that partition for up to `fetch.max.wait.ms`.
const WAIT_WHILE_LEADERS_MOVE: Duration = Duration::from_millis(20);

/// Adapts records to the response writer.
pub(crate) struct FileRecords(pub(crate) Records);

impl RecordSource for FileRecords {
    fn len(&self) -> u64 {
        u64::from(self.0.len_bytes())
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read_at(position, buffer)
    }

    fn is_cached(&self, position: u64, length: usize) -> bool {
        self.0.is_cached(position, length)
    }

    fn read_cached_at(&self, position: u64, buffer: &mut [u8]) -> bool {
        self.0.read_cached_at(position, buffer)
    }

    fn read_threads(&self) -> Option<&Blocking> {
        Some(&self.0.reader().threads)
    }

    fn file(&self) -> Option<(BorrowedFd<'_>, u64)> {
        self.0.descriptor()
    }
}

/// Fetch 4–18. Nothing happens in the order of the connection.
pub(crate) async fn start(
    context: &RequestContext,
    request: FetchRequest,
) -> impl Future<Output = Outcome> + Send + use<> {
    let context = context.clone();
    async move { Outcome::Fetch(handle(&context, request).await) }
}

async fn handle(context: &RequestContext, mut request: FetchRequest) -> FetchResponse<Records> {
    let version = context.version;
    if request.session_epoch != FINAL_EPOCH && names_unknown(context, &request, version) {
        if request.session_epoch != INITIAL_EPOCH {
            // The client then sends a full fetch, which gets no session.
            return FetchResponse::error(ResponseError::FetchSessionIdNotFound.code());
        }
        request.session_epoch = FINAL_EPOCH;
    }
    let (connection, now_ms) = (&context.caller.fetches, context.clock.wall_ms());
    let mut lease = match context.fetch_sessions.begin(&request, version, connection, now_ms).await
    {
        Ok(lease) => lease,
        Err(error) => return FetchResponse::error(error.code()),
    };
    let config = context.broker_config();
    let plan = Plan {
        min_bytes: usize::try_from(request.min_bytes).unwrap_or(0),
        max_bytes: usize::try_from(request.max_bytes.min(config.fetch_max_bytes)).unwrap_or(0),
        isolation: match request.isolation_level {
            1 => Isolation::ReadCommitted,
            _ => Isolation::ReadUncommitted,
        },
        // Earlier versions do not know that a follower may respond (KIP-392).
        source: if version >= 11 { Source::AnyReplica } else { Source::Leader },
        meter: context.meter.clone(),
    };
    let (isolation, source) = (plan.isolation, plan.source);
    let replica_id =
        if version >= 15 { request.replica_state.replica_id.0 } else { request.replica_id.0 };
    let is_replica = replica_id >= 0;
    if is_replica && lease.table().len() > 0 {
        context.record_denial(Operation::ClusterAction, Resource::CLUSTER);
    }
    let directories = context.partitions.directories().iter();
    let applied_index = context.image().applied_index();
    lease.enter(Scope {
        applied_index,
        config: Arc::downgrade(&config),
        offline_directories: directories.filter(|one| one.failure().is_some()).count(),
        caller: Arc::downgrade(&context.caller),
        version,
        is_replica,
        isolation,
        rack: request.rack_id.clone(),
    });

    let image = context.image();
    let mut poll = Poll::new(lease.table(), plan);
    let rack = &request.rack_id;
    let mut checker = Checker { context, source, is_replica, rack, topics: HashMap::default() };
    poll.check(|entry| checker.check(entry));
    // The client may know of a leader that this node has not learned of yet.
    let early = poll.errors().filter(|(_, error)| {
        matches!(error, ResponseError::NotLeaderOrFollower | ResponseError::UnknownLeaderEpoch)
    });
    let early: Vec<_> = early.map(|(entry, _)| checker.id_of(entry)).collect();
    if !early.is_empty() {
        context.catch_up_with_client(&early).await;
        checker.topics.clear();
        poll.check(|entry| checker.check(entry));
    }
    let wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let started = Instant::now();
    poll.run((!wait.is_zero()).then(|| long_poll(context, started, wait))).await;
    // Differs from Kafka: it authorizes a fetch only before the wait.
    if context.image().applied_index() != applied_index {
        poll.recheck(|entry| checker.authorize_again(entry));
    }
    if poll.len_bytes() > 0 {
        context.traffic.fetched_bytes.increment(poll.len_bytes() as u64);
        context.partitions.zone_traffic().fetched.count(&image, rack, poll.len_bytes() as u64);
        context.traffic.fetch_seconds.record(started.elapsed().saturating_sub(poll.waited));
    }
    let moved = poll.errors().filter(|(_, error)| *error == ResponseError::NotLeaderOrFollower);
    let moved: Vec<_> =
        moved.map(|(entry, _)| (checker.topic(&entry.topic).0.clone(), entry.index)).collect();
    if !moved.is_empty() {
        context.dismiss_if_cut_off(&context.caller, &moved);
        context.hear_of_resignations(&moved).await;
    }
    let ahead = poll.errors().filter(|(_, error)| *error == ResponseError::OffsetOutOfRange);
    let ahead: Vec<_> = ahead.filter_map(|(entry, _)| checker.id_unless_deleted(entry)).collect();
    let deposed = context.unconfirmed_leaderships(&image, ahead).await;
    let names_unknown = poll.errors().any(|(_, error)| is_unread(error));
    let visits = poll.finish();
    visits.iter().for_each(Visit::count_traffic);
    if names_unknown {
        lease.do_not_keep();
    }
    let topics = topics(&mut lease, visits, isolation, |entry, error| {
        // Differs from Kafka: there a deposed leader makes a consumer reset an offset that is valid.
        let is_deposed = !deposed.is_empty() && deposed.contains(&checker.id_of(entry));
        checker.error(entry, if is_deposed { ResponseError::NotLeaderOrFollower } else { error })
    });
    let partitions = topics.iter().flat_map(|topic| &topic.partitions);
    let leaders = partitions.map(|partition| partition.data.current_leader.leader_id);
    let node_endpoints = context.endpoints(leaders, context.listener(), |node, endpoint| {
        NodeEndpoint::default()
            .with_node_id(node.wire().into())
            .with_host(endpoint.host.clone().into())
            .with_port(port(endpoint))
    });
    let session_id = lease.session_id;
    FetchResponse { throttle_time_ms: 0, error_code: 0, session_id, topics, node_endpoints }
}

/// Completes when a fetch that may wait for `wait` since `started` has to respond.
pub(crate) async fn long_poll(context: &RequestContext, started: Instant, wait: Duration) {
    if wait.is_zero() {
        return;
    }
    let leaders_move = async {
        context.published.wait_for_leaving().await;
        time::sleep(WAIT_WHILE_LEADERS_MOVE).await;
    };
    tokio::select! {
        biased;
        _ = time::timeout_at(started + wait.min(WAIT_MAX), leaders_move) => {}
        () = context.shortage.wait() => {}
    }
}

/// Whether the request names a partition that does not exist or that the caller may not read. Such
/// a request gets no session, so that a client cannot fill the cache, have many errors repeated by a
/// short request, or learn from the session id whether a topic exists.
fn names_unknown(context: &RequestContext, request: &FetchRequest, version: i16) -> bool {
    let image = context.image();
    request.topics.iter().any(|topic| {
        let known = if version >= 13 {
            image.topic(TopicId(topic.topic_id))
        } else {
            image.topic_by_name(&topic.topic)
        };
        let known =
            known.filter(|topic| context.may(Operation::Read, Resource::topic(&topic.name)));
        let is_known = |index| known.is_some_and(|topic| topic.partition(index).is_some());
        topic.partitions.iter().any(|one| !is_known(PartitionIndex(one.partition)))
    })
}

/// Whether the error means that the partition does not exist or that the caller may not read it.
const fn is_unread(error: ResponseError) -> bool {
    matches!(
        error,
        ResponseError::UnknownTopicOrPartition
            | ResponseError::UnknownTopicId
            | ResponseError::TopicAuthorizationFailed
    )
}

/// Resolves and authorizes the pending partitions of one request. Every metadata change makes all
/// partitions pending, so a revoked ACL applies to open sessions.
struct Checker<'a> {
    context: &'a RequestContext,
    source: Source,
    is_replica: bool,
    rack: &'a str,
    /// Each topic is resolved and authorized once.
    topics: HashMap<Arc<TopicKey>, (TopicRef, Result<(), ResponseError>)>,
}

impl Checker<'_> {
    fn topic(&mut self, key: &Arc<TopicKey>) -> &(TopicRef, Result<(), ResponseError>) {
        let Self { context, is_replica, .. } = *self;
        self.topics.entry(Arc::clone(key)).or_insert_with(|| {
            let topic = match &**key {
                TopicKey::Id(id) => context.topic_ref(true, id.0, &StrBytes::default()),
                TopicKey::Name(name) => context.topic_ref(false, Uuid::nil(), name),
            };
            let access = if is_replica {
                // Replicas stream over the cluster plane. On this one, none can prove its identity.
                Err(ResponseError::TopicAuthorizationFailed)
            } else {
                context.authorize_topic(Operation::Read, &topic).map_err(|error| error.code)
            };
            (topic, access)
        })
    }

    /// Checks that the caller has not lost its right since the topic was authorized.
    fn authorize_again(&mut self, entry: &Entry) -> Result<(), ResponseError> {
        let context = self.context;
        let (topic, access) = self.topic(&entry.topic);
        (*access)?;
        // A second authorization would audit a masked read twice.
        if context.may(Operation::Read, Resource::topic(&topic.name)) {
            return Ok(());
        }
        context.authorize_topic(Operation::Read, topic).map_err(|error| error.code)
    }

    fn id_of(&mut self, entry: &Entry) -> TopicPartition {
        TopicPartition { topic: self.topic(&entry.topic).0.id, partition: entry.index }
    }

    /// The entry's partition, unless its offset is below the log start offset.
    fn id_unless_deleted(&mut self, entry: &Entry) -> Option<TopicPartition> {
        let id = self.id_of(entry);
        let start = self.context.partitions.lookup(id)?.log().log_start_offset();
        (Offset(entry.position.fetch_offset) >= start).then_some(id)
    }

    fn check(&mut self, entry: &Entry) -> Result<Target, ResponseError> {
        let Self { context, source, rack, .. } = *self;
        let (topic, access) = self.topic(&entry.topic);
        (*access)?;
        let replica = context.readable_partition(topic, entry.index, source).map_err(|e| e.code)?;
        let believed = LeaderEpoch(entry.position.current_leader_epoch).max(LeaderEpoch::NONE);
        replica
            .state()
            .check_leader_epoch(believed, source)
            .map_err(|e| WireError::from(&e).code)?;
        let diverging = divergence(&replica, &entry.position)?;
        let (mut nearer, mut needs_check) = (None, false);
        if source == Source::AnyReplica && self.has_nearer_follower(&replica) {
            let from = Offset(entry.position.fetch_offset);
            nearer = context.nearer_replica(&replica, rack, from, context.listener());
            // A follower's progress is not a change of the partition.
            needs_check = true;
        }
        Ok(Target { replica, nearer, diverging, needs_check })
    }

    /// Whether this node leads, and might direct the client to a follower in the client's rack.
    fn has_nearer_follower(&self, replica: &Partition) -> bool {
        if self.rack.is_empty() || self.context.broker_config().replica_selector_class.is_none() {
            return false;
        }
        let (image, own) = (self.context.image(), self.context.node_id());
        let is_near = |node| image.broker(node).and_then(|b| b.rack.as_deref()) == Some(self.rack);
        let has_near = image.partition(replica.id()).is_some_and(|partition| {
            partition.replicas.iter().any(|node| *node != own && is_near(*node))
        });
        has_near && replica.state().leader_epoch().is_some()
    }

    /// The response for a partition that failed.
    fn error(&mut self, entry: &Entry, mut error: ResponseError) -> PartitionData {
        // Clients from before KIP-112 would fail on a code that they do not know.
        if self.context.version < 6 && error == ResponseError::KafkaStorageError {
            error = ResponseError::NotLeaderOrFollower;
        }
        let mut data = PartitionData::default()
            .with_partition_index(entry.index.0)
            .with_error_code(error.code())
            .with_aborted_transactions(is_unread(error).then(Vec::new))
            .with_high_watermark(-1)
            .with_last_stable_offset(-1)
            .with_log_start_offset(-1);
        if matches!(error, ResponseError::NotLeaderOrFollower | ResponseError::FencedLeaderEpoch)
            && let Some((leader, epoch)) = self.context.current_leader(self.id_of(entry))
        {
            data.current_leader = LeaderIdAndEpoch::default()
                .with_leader_id(leader.wire().into())
                .with_leader_epoch(epoch.0);
        }
        data
    }
}

/// Checks the epoch of the client's last record against the log (KIP-595). Returns the last epoch
/// that both have, and its end offset, if the client has records that the log does not.
fn divergence(
    partition: &Partition,
    position: &Position,
) -> Result<Option<(LeaderEpoch, Offset)>, ResponseError> {
    let (last_epoch, from) =
        (LeaderEpoch(position.last_fetched_epoch), Offset(position.fetch_offset));
    // Differs from Kafka: a follower skips the check, because it may only be lagging.
    if last_epoch <= LeaderEpoch::NONE || partition.state().leader_epoch().is_none() {
        return Ok(None);
    }
    let log = partition.log();
    let found = log.epochs().end_offset(last_epoch).filter(|_| from >= log.log_start_offset());
    let (epoch, end) = found.ok_or(ResponseError::OffsetOutOfRange)?;
    Ok((epoch < last_epoch || end < from).then_some((epoch, end)))
}

/// The topics of the response: every listed partition of a full fetch, or those with something new
/// for an incremental one. `visits` are in the order of the response.
pub(crate) fn topics(
    lease: &mut Lease,
    visits: Vec<Visit>,
    isolation: Isolation,
    mut failed: impl FnMut(&Entry, ResponseError) -> PartitionData,
) -> Vec<Topic<Records>> {
    let is_full = lease.listed.is_some();
    let news = || visits.iter().filter(|visit| visit.is_news).map(|visit| visit.slot).collect();
    let slots = lease.listed.take().unwrap_or_else(news);
    let table = &*lease.table();
    let mut visits = visits.into_iter().filter(|visit| is_full || visit.is_news).peekable();
    let mut respond = |slot: &Slot| {
        let entry = table.entry(*slot);
        let (target, read) = match visits.next_if(|visit| visit.slot == *slot) {
            Some(Visit { target: Err(error), .. }) => {
                return PartitionResponse { data: failed(entry, error), records: None };
            }
            Some(Visit { target: Ok(target), read, .. }) => (Some(target), read),
            None => (None, None),
        };
        let offsets = entry.reported.expect("a partition without an error has been read");
        let (records, aborted) = read.map(|read| (read.records, read.aborted)).unwrap_or_default();
        let aborted = (isolation == Isolation::ReadCommitted).then_some(&aborted[..]);
        let data = partition_data(entry.index, offsets, aborted, target.as_ref());
        PartitionResponse { data, records }
    };
    let same_topic =
        |a: &Slot, b: &Slot| Arc::ptr_eq(&table.entry(*a).topic, &table.entry(*b).topic);
    let topics = slots.chunk_by(same_topic).map(|slots| {
        // The encoder writes only the one that the request's version has.
        let (name, topic_id) = match &*table.entry(slots[0]).topic {
            TopicKey::Id(id) => (TopicName::default(), id.0),
            TopicKey::Name(name) => (TopicName(name.clone()), Uuid::nil()),
        };
        Topic { name, topic_id, partitions: slots.iter().map(&mut respond).collect() }
    });
    topics.collect()
}

fn partition_data(
    index: PartitionIndex,
    offsets: Offsets,
    aborted: Option<&[AbortedTxn]>,
    target: Option<&Target>,
) -> PartitionData {
    let describe = |transaction: &AbortedTxn| {
        AbortedTransaction::default()
            .with_producer_id(transaction.producer_id.0.into())
            .with_first_offset(transaction.first_offset.0)
    };
    let diverging = target
        .and_then(|target| target.diverging)
        .map(|(epoch, end)| EpochEndOffset::default().with_epoch(epoch.0).with_end_offset(end.0));
    let nearer = target.and_then(|target| target.nearer);
    PartitionData::default()
        .with_partition_index(index.0)
        .with_diverging_epoch(diverging.unwrap_or_default())
        .with_high_watermark(offsets.high_watermark.0)
        .with_last_stable_offset(offsets.last_stable_offset.0)
        .with_log_start_offset(offsets.log_start_offset.0)
        .with_aborted_transactions(aborted.map(|all| all.iter().map(describe).collect()))
        .with_preferred_read_replica(nearer.map_or(NO_NODE, |node| node.wire().into()))
}
