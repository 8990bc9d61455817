//! Fetch: sessions, long polls and what fits into a response.
//!
//! A fetch first looks. Where that does not suffice it registers with its partitions, looks again,
//! and sleeps until one of them has what is missing or the client's wait is over.

use std::{io, os::fd::BorrowedFd, pin::pin, sync::Arc, time::Duration};

use kafka_protocol::messages::{
    FetchRequest, TopicName,
    fetch_response::{
        AbortedTransaction, EpochEndOffset, LeaderIdAndEpoch, NodeEndpoint, PartitionData,
    },
};
use tokio::time::{self, Instant};

use super::request::RequestContext;
use super::{
    Context,
    discovery::{NO_NODE, port},
    error::WireError,
    fetch_session::{
        Asked, FINAL_EPOCH, FetchContext, INITIAL_EPOCH, PartitionKey, Reported, TopicKey,
    },
    meter::Meter,
    reply::Outcome,
    topics::TopicRef,
};
use crate::{
    base::{
        LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId, TopicPartition, run_blocking_inline,
    },
    log::ResponseSlice,
    net::RecordSource,
    protocol::{
        ResponseError, StrBytes,
        fetch_response::{self, FetchResponse, Partition as PartitionResponse, Topic},
    },
    replication::{FetchError, FetchWait, Fetched, Isolation, Partition, Source, WaitGuard},
    security::{Operation, Resource},
};

/// A client that wants to wait for longer asks again: what its request takes of the node's memory is
/// taken from others meanwhile.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The longest wait while a broker is leaving. A consumer has one fetch under way at each broker, and
/// cannot ask for a partition that has moved there before that one is answered.
// Differs from Kafka: there it reads nothing of that partition for up to `fetch.max.wait.ms`.
const WAIT_WHILE_LEADERS_MOVE: Duration = Duration::from_millis(20);

/// Whoever is further behind reads what the system may not have in memory any more.
const NEAR_BYTES: u64 = 16 << 20;

/// Records of a response: they go from the file to the socket.
#[derive(Debug)]
pub(super) struct FileRecords(ResponseSlice);

impl fetch_response::RecordSource for FileRecords {
    fn size_bytes(&self) -> usize {
        self.0.len_bytes() as usize
    }
}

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

    fn file(&self) -> Option<(BorrowedFd<'_>, u64)> {
        self.0.descriptor()
    }
}

/// One partition of the request, with what the node has for it.
struct Target {
    key: PartitionKey,
    topic: TopicRef,
    asked: Asked,
    partition: Result<Arc<Partition>, WireError>,
    /// The replica that the client had better ask.
    nearer: Option<NodeId>,
    /// The epoch and offset to which the client must truncate, if its log diverges from this one.
    diverging: Option<(LeaderEpoch, Offset)>,
}

impl Target {
    /// Whether the response directs the client to another replica or offset instead of records.
    const fn is_redirected(&self) -> bool {
        self.nearer.is_some() || self.diverging.is_some()
    }

    const fn id(&self) -> TopicPartition {
        TopicPartition { topic: self.topic.id, partition: self.key.1 }
    }

    fn is_far_behind(&self) -> bool {
        let from = Offset(self.asked.fetch_offset);
        let behind = |partition: &Arc<Partition>| partition.log().bytes_from(from) > NEAR_BYTES;
        self.partition.as_ref().is_ok_and(behind)
    }
}

/// What a fetch read from one partition.
struct PartitionRead {
    /// The offsets and aborted transactions; its `records` are `None`.
    fetched: Fetched,
    records: Option<ResponseSlice>,
}

impl From<Fetched> for PartitionRead {
    /// Converts the slice immediately, because a `FileSlice` keeps its file open without a limit.
    fn from(mut fetched: Fetched) -> Self {
        let records = fetched.records.take().map(ResponseSlice::from);
        Self { fetched, records }
    }
}

/// What one look at all partitions found.
struct Look {
    results: Vec<Result<PartitionRead, WireError>>,
    bytes: usize,
    /// Whether there are more records than are taken: nobody need wait for them.
    is_cut: bool,
    failed: bool,
}

/// Fetch 4–18. Nothing happens in the order of the connection.
pub(super) async fn start(
    context: &RequestContext,
    request: FetchRequest,
) -> impl Future<Output = Outcome> + Send + use<> {
    let context = context.clone();
    async move { Outcome::Fetch(handle(&context, request).await) }
}

async fn handle(context: &RequestContext, mut request: FetchRequest) -> FetchResponse<FileRecords> {
    let version = context.version;
    let listener = context.listener();
    if request.session_epoch != FINAL_EPOCH && names_unknown(context, &request, version) {
        if request.session_epoch != INITIAL_EPOCH {
            // The client begins anew, and gets no session then.
            return FetchResponse::error(ResponseError::FetchSessionIdNotFound.code());
        }
        request.session_epoch = FINAL_EPOCH;
    }
    let begun = context.fetch_sessions.begin(&request, version, context.clock.wall_ms());
    let session = match begun {
        Ok(session) => session,
        Err(error) => return FetchResponse::error(error.code()),
    };
    // Earlier versions do not know that a follower may answer (KIP-392).
    let source = if version >= 11 { Source::AnyReplica } else { Source::Leader };
    let mut targets = targets(context, &request, &session, version, source, listener);
    let early = targets.iter().filter(|target| is_early(&target.partition));
    let early: Vec<_> = early.map(Target::id).collect();
    if !early.is_empty() {
        context.catch_up_with_client(&early).await;
        targets = self::targets(context, &request, &session, version, source, listener);
    }
    let plan = Plan {
        max_bytes: usize::try_from(request.max_bytes.min(context.broker_config().fetch_max_bytes))
            .unwrap_or(0),
        isolation: match request.isolation_level {
            1 => Isolation::ReadCommitted,
            _ => Isolation::ReadUncommitted,
        },
        source,
        meter: context.meter.clone(),
    };
    let min_bytes = usize::try_from(request.min_bytes).unwrap_or(0);
    let wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let mut look =
        plan.wait(context, &targets, min_bytes, Instant::now() + wait.min(WAIT_MAX)).await;
    let moved = targets.iter().zip(&look.results).filter(|(_, result)| {
        result.as_ref().is_err_and(|error| error.code == ResponseError::NotLeaderOrFollower)
    });
    let moved: Vec<_> = moved.map(|(target, _)| (target.topic.clone(), target.key.1)).collect();
    if !moved.is_empty() {
        context.hear_of_resignations(&moved).await;
    }
    // Clients from before KIP-112 would give up over a code that they do not know.
    for error in look.results.iter_mut().filter_map(|result| result.as_mut().err()) {
        if version < 6 && error.code == ResponseError::KafkaStorageError {
            error.code = ResponseError::NotLeaderOrFollower;
        }
    }
    respond(context, &session, targets, look.results, plan.isolation, listener)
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

/// Whether it may be that this node has not heard yet of what the client knows.
fn is_early(found: &Result<Arc<Partition>, WireError>) -> bool {
    found.as_ref().is_err_and(|error| {
        let code = error.code;
        matches!(code, ResponseError::NotLeaderOrFollower | ResponseError::UnknownLeaderEpoch)
    })
}

/// Resolves and authorizes every partition of the session, so a revoked ACL applies to open sessions.
fn targets(
    context: &RequestContext,
    request: &FetchRequest,
    session: &FetchContext,
    version: i16,
    source: Source,
    listener: &str,
) -> Vec<Target> {
    let replica =
        if version >= 15 { request.replica_state.replica_id.0 } else { request.replica_id.0 };
    if replica >= 0 && !session.partitions.is_empty() {
        context.record_denial(Operation::ClusterAction, Resource::CLUSTER);
    }
    let mut checked: Option<(TopicKey, Result<(), WireError>)> = None;
    let target = |(key, asked): &(PartitionKey, Asked)| {
        let topic = match &key.0 {
            TopicKey::Id(id) => context.topic_ref(true, id.0, &StrBytes::default()),
            TopicKey::Name(name) => context.topic_ref(false, uuid::Uuid::nil(), name),
        };
        let partition = if replica >= 0 {
            // Replicas stream over the cluster plane; on this one nobody can prove to be one.
            Err(ResponseError::TopicAuthorizationFailed.into())
        } else {
            // Consecutive partitions of a topic share one decision.
            let same = checked.take().filter(|(previous, _)| *previous == key.0);
            let (_, access) = checked.insert(same.unwrap_or_else(|| {
                (key.0.clone(), context.authorize_topic(Operation::Read, &topic))
            }));
            access.clone().and_then(|()| context.readable_partition(&topic, key.1, source))
        };
        let mut diverging = None;
        let partition = partition.and_then(|partition| {
            let believed = LeaderEpoch(asked.current_leader_epoch).max(LeaderEpoch::NONE);
            let checked = partition.check_leader_epoch(believed, source);
            checked.map_err(|error| WireError::from(&error))?;
            diverging = divergence(&partition, asked)?;
            Ok(partition)
        });
        let nearer = match &partition {
            Ok(partition) if version >= 11 => {
                let from = Offset(asked.fetch_offset);
                context.nearer_replica(partition, &request.rack_id, from, listener)
            }
            _ => None,
        };
        Target { key: key.clone(), topic, asked: asked.clone(), partition, nearer, diverging }
    };
    session.partitions.iter().map(target).collect()
}

/// Checks the epoch of the client's last record against the log (KIP-595). Returns the last epoch
/// that both have, and its end offset, if the client has records that the log does not.
fn divergence(
    partition: &Partition,
    asked: &Asked,
) -> Result<Option<(LeaderEpoch, Offset)>, WireError> {
    let (last_epoch, from) = (LeaderEpoch(asked.last_fetched_epoch), Offset(asked.fetch_offset));
    // Differs from Kafka: a follower skips the check, because it may only be lagging.
    if last_epoch <= LeaderEpoch::NONE || partition.leader_epoch().is_none() {
        return Ok(None);
    }
    let log = partition.log();
    let found = log.offset_for_leader_epoch(last_epoch).filter(|_| from >= log.log_start_offset());
    let (epoch, end) = found.ok_or(ResponseError::OffsetOutOfRange)?;
    Ok((epoch < last_epoch || end < from).then_some((epoch, end)))
}

/// How much of which records a fetch may take.
struct Plan {
    max_bytes: usize,
    isolation: Isolation,
    source: Source,
    meter: Option<Arc<Meter>>,
}

impl Plan {
    async fn wait(
        &self,
        context: &Context,
        targets: &[Target],
        min_bytes: usize,
        deadline: Instant,
    ) -> Look {
        let mut look = self.look(targets);
        let is_redirected = targets.iter().any(Target::is_redirected);
        let done = |look: &Look| {
            let is_enough = look.bytes >= min_bytes || look.is_cut;
            look.failed || is_redirected || is_enough || targets.is_empty()
        };
        if done(&look) || deadline <= Instant::now() {
            return look;
        }
        let as_bytes = |bytes: usize| i64::try_from(bytes).unwrap_or(i64::MAX);
        let wait = FetchWait::missing(as_bytes(min_bytes));
        let _guards: Vec<WaitGuard> = targets
            .iter()
            .filter_map(|target| target.partition.as_ref().ok())
            .map(|partition| partition.wait(Arc::clone(&wait)))
            .collect();
        // Once more, for what came before the partitions knew of the wait.
        look = self.look(targets);
        let mut over = pin!(time::timeout_at(deadline, async {
            context.published.wait_for_leaving().await;
            time::sleep(WAIT_WHILE_LEADERS_MOVE).await;
        }));
        while !done(&look) {
            // What came during the look may be counted twice: the fetch wakes early then, and looks again.
            wait.handle_bytes(as_bytes(look.bytes));
            tokio::select! {
                biased;
                () = wait.ready() => {}
                _ = &mut over => return self.look(targets),
            }
            wait.reset(as_bytes(min_bytes));
            look = self.look(targets);
        }
        look
    }

    /// Finds as much as fits, beside other tasks where that may wait for a disk.
    fn look(&self, targets: &[Target]) -> Look {
        if targets.iter().any(Target::is_far_behind) {
            run_blocking_inline(|| self.find(targets))
        } else {
            self.find(targets)
        }
    }

    /// Takes the targets in their order. The first batch of all is taken whatever its size, so that
    /// every fetch makes progress (KIP-74).
    fn find(&self, targets: &[Target]) -> Look {
        let mut look = Look {
            results: Vec::with_capacity(targets.len()),
            bytes: 0,
            is_cut: false,
            failed: false,
        };
        // A quota shrinks the response instead of discarding it, so the session stays consistent.
        let allowance = self.meter.as_deref().map_or(usize::MAX, Meter::fetch_allowance);
        for target in targets {
            let result = match &target.partition {
                Err(error) => Err(error.clone()),
                Ok(partition) => {
                    let left = self.max_bytes.min(allowance).saturating_sub(look.bytes);
                    let left = u32::try_from(left).unwrap_or(u32::MAX);
                    let asked = u32::try_from(target.asked.max_bytes).unwrap_or(0);
                    let left = if target.is_redirected() { 0 } else { left.min(asked) };
                    let at_least_one = look.bytes == 0 && !target.is_redirected();
                    // A diverging client's offset can be beyond the log's end.
                    let from = match target.diverging {
                        Some(_) => partition.known_high_watermark(),
                        None => Offset(target.asked.fetch_offset),
                    };
                    // Others may have more: neither to be waited for here, nor out of range.
                    let found =
                        if partition.is_cut_off() && from >= partition.known_high_watermark() {
                            Err(FetchError::NotLeader)
                        } else {
                            partition.fetch(from, left, at_least_one, self.isolation, self.source)
                        };
                    found.map(PartitionRead::from).map_err(|error| WireError::from(&error))
                }
            };
            match &result {
                Ok(PartitionRead { fetched, records }) => {
                    look.bytes += records.as_ref().map_or(0, |slice| slice.len_bytes() as usize);
                    look.is_cut |= fetched.is_cut;
                }
                Err(_) => look.failed = true,
            }
            look.results.push(result);
        }
        look
    }
}

fn respond(
    context: &Context,
    session: &FetchContext,
    targets: Vec<Target>,
    results: Vec<Result<PartitionRead, WireError>>,
    isolation: Isolation,
    listener: &str,
) -> FetchResponse<FileRecords> {
    let mut served = Vec::with_capacity(targets.len());
    let mut answers = Vec::with_capacity(targets.len());
    for (target, result) in targets.into_iter().zip(results) {
        let answer = partition_response(context, &target, result, isolation);
        let reported = Reported {
            high_watermark: answer.data.high_watermark,
            log_start_offset: answer.data.log_start_offset,
            last_stable_offset: answer.data.last_stable_offset,
            error_code: answer.data.error_code,
            is_elsewhere: target.is_redirected(),
        };
        served.push((target.key, reported, answer.records.is_some()));
        answers.push((target.topic, answer));
    }
    let mention = context.fetch_sessions.finish(session, &served);
    let leaders = answers.iter().map(|(_, answer)| answer.data.current_leader.leader_id);
    let node_endpoints = context.endpoints(leaders, listener, |node, endpoint| {
        NodeEndpoint::default()
            .with_node_id(node.wire().into())
            .with_host(endpoint.host.clone().into())
            .with_port(port(endpoint))
    });
    let mut topics: Vec<Topic<FileRecords>> = Vec::new();
    for ((topic, answer), mention) in answers.into_iter().zip(mention) {
        if !mention {
            continue;
        }
        match topics.last_mut() {
            Some(last) if topic.names(&last.name, last.topic_id) => last.partitions.push(answer),
            _ => topics.push(Topic {
                name: TopicName(topic.name.clone()),
                topic_id: topic.id.0,
                partitions: vec![answer],
            }),
        }
    }
    FetchResponse {
        throttle_time_ms: 0,
        error_code: 0,
        session_id: session.session_id,
        topics,
        node_endpoints,
    }
}

fn partition_response(
    context: &Context,
    target: &Target,
    result: Result<PartitionRead, WireError>,
    isolation: Isolation,
) -> PartitionResponse<FileRecords> {
    let data = PartitionData::default().with_partition_index(target.key.1.0);
    match result {
        Ok(PartitionRead { fetched, records }) => {
            let aborted = fetched.aborted.iter().map(|transaction| {
                AbortedTransaction::default()
                    .with_producer_id(transaction.producer_id.0.into())
                    .with_first_offset(transaction.first_offset.0)
            });
            let aborted = (isolation == Isolation::ReadCommitted).then(|| aborted.collect());
            let diverging = target.diverging.map(|(epoch, end)| {
                EpochEndOffset::default().with_epoch(epoch.0).with_end_offset(end.0)
            });
            let data = data
                .with_diverging_epoch(diverging.unwrap_or_default())
                .with_high_watermark(fetched.high_watermark.0)
                .with_last_stable_offset(fetched.last_stable_offset.0)
                .with_log_start_offset(fetched.log_start_offset.0)
                .with_aborted_transactions(aborted)
                .with_preferred_read_replica(
                    target.nearer.map_or(NO_NODE, |node| node.wire().into()),
                );
            PartitionResponse { data, records: records.map(FileRecords) }
        }
        Err(error) => {
            let moved = matches!(
                error.code,
                ResponseError::NotLeaderOrFollower | ResponseError::FencedLeaderEpoch
            );
            let is_unread = matches!(
                error.code,
                ResponseError::UnknownTopicOrPartition
                    | ResponseError::UnknownTopicId
                    | ResponseError::TopicAuthorizationFailed
            );
            let mut data = data
                .with_error_code(error.code.code())
                .with_aborted_transactions(is_unread.then(Vec::new))
                .with_high_watermark(-1)
                .with_last_stable_offset(-1)
                .with_log_start_offset(-1);
            if let Some((leader, epoch)) = context.current_leader(target.id()).filter(|_| moved) {
                data.current_leader = LeaderIdAndEpoch::default()
                    .with_leader_id(leader.wire().into())
                    .with_leader_epoch(epoch.0);
            }
            PartitionResponse { data, records: None }
        }
    }
}
