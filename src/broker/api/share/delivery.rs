//! ShareFetch and ShareAcknowledge.
//!
//! The session and the acknowledgements are handled in the order of the connection. The wait for the
//! share coordinator and the long poll run beside later requests.

use std::{collections::BTreeMap, io, os::fd::BorrowedFd, sync::Arc, time::Duration};

use kafka_protocol::messages::{
    GroupId, share_acknowledge_response as acknowledged, share_fetch_response as fetched,
};
use ottla_access::net::RecordSource;
use ottla_channels::{
    share_channel::ShareChannel,
    share_leader::{
        Confirmation, Delivery, Fetch, Limits, Parts, Piece, ShareLeader, Target, Turn,
    },
};
use ottla_cluster::view::Published;
use ottla_coordinators::share::{
    StateError,
    partition::{AckError, Acknowledgements},
    session::{CLOSE_EPOCH, Change, MemberKey, OPEN_EPOCH, SessionError},
};
use ottla_core::{
    base::{Blocking, Clock, NodeId, PartitionIndex, TopicId, TopicPartition},
    config::NodeConfig,
    protocol::{
        ResponseError, StrBytes,
        generated::{
            ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest,
            ShareFetchResponse,
        },
    },
    security::{Operation, Resource},
};
use ottla_limits::budget::{Budgets, Kind, Sender};
use tokio::time::Instant;

use crate::{
    Context,
    admin::discovery::port,
    pipeline::{
        error::WireError, meter::Meter, reject::Reject, reply::Outcome, request::RequestContext,
    },
    records::{fetch::long_poll, timestamps, topics::TopicRef},
};

/// The length of a UUID in its longest form.
const MEMBER_ID_MAX_CHARS: usize = 36;

/// A request's acknowledgements, by partition.
type Parsed = BTreeMap<TopicPartition, Result<Acknowledgements, AckError>>;
type Confirmations = Vec<(TopicPartition, Confirmation)>;

/// Adapts a piece to the response writer.
pub(crate) struct FilePiece(pub(crate) Piece);

impl RecordSource for FilePiece {
    fn len(&self) -> u64 {
        self.0.len_bytes.into()
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.records.read_at(u64::from(self.0.position) + position, buffer)
    }

    fn is_cached(&self, position: u64, length: usize) -> bool {
        self.0.records.is_cached(u64::from(self.0.position) + position, length)
    }

    fn read_cached_at(&self, position: u64, buffer: &mut [u8]) -> bool {
        self.0.records.read_cached_at(u64::from(self.0.position) + position, buffer)
    }

    fn read_threads(&self) -> Option<&Blocking> {
        Some(&self.0.records.reader().threads)
    }

    fn file(&self) -> Option<(BorrowedFd<'_>, u64)> {
        self.0.records.descriptor().map(|(file, start)| (file, start + u64::from(self.0.position)))
    }
}

impl From<SessionError> for WireError {
    fn from(error: SessionError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

/// Creates the part of a node that delivers records to share groups.
pub fn share_leader(
    node: &Arc<NodeConfig>,
    clock: &Arc<dyn Clock>,
    published: &Published,
    channel: ShareChannel,
    budgets: &Budgets,
) -> Arc<ShareLeader> {
    ShareLeader::new(Parts {
        node: Arc::clone(node),
        clock: Arc::clone(clock),
        published: published.clone(),
        channel,
        budget: Arc::clone(budgets.of(Kind::Share)),
        find_timestamp: |partition, timestamp_ms, end| {
            Box::pin(async move {
                let found = timestamps::first_at_or_after(&partition, timestamp_ms, end).await;
                found.map(|found| found.map(|it| it.offset)).map_err(|error| error.code)
            })
        },
    })
}

/// ShareFetch 1–2.
pub(crate) async fn fetch(
    context: &RequestContext,
    request: ShareFetchRequest,
) -> impl Future<Output = Outcome> + Send + use<> {
    let (context, started) = (context.clone(), Instant::now());
    let applied_index = context.image().applied_index();
    let begun = begin_fetch(&context, &request);
    // The session has the partitions.
    let request = request.with_topics(Vec::new()).with_forgotten_topics_data(Vec::new());
    let wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    async move {
        let (leader, turn, confirmations) = match begun {
            Ok(begun) => begun,
            Err(error) => {
                if error.code == ResponseError::ShareSessionLimitReached {
                    // Clients retry without a backoff.
                    long_poll(&context, started, wait).await;
                }
                return Outcome::Generated(request.reject(context.version, &error).into());
            }
        };
        // First, so that no lock runs while the share coordinator is slow.
        let acknowledged = confirm(confirmations).await;
        let mut deliveries = Vec::new();
        if !request.is_renew_ack {
            let targets = targets(&context, &turn).await;
            let mut fetch = Fetch::new(&leader, &turn, targets, limits(&context, &request));
            let has_failed = acknowledged.iter().any(|(_, outcome)| outcome.is_err());
            let wait = if has_failed { Duration::ZERO } else { wait };
            let throttled_until = || context.meter.as_ref()?.acquisition_delayed_until();
            fetch.run(long_poll(&context, started, wait), throttled_until).await;
            deliveries = fetch.finish();
            if context.image().applied_index() != applied_index {
                let group = request.group_id.as_ref().map_or("", |group| group.as_str());
                withhold_denied(&context, group, &mut deliveries);
            }
        }
        let errors = deliveries.iter().map(|(id, delivery)| (*id, delivery.error.as_ref()));
        let failed = acknowledged.iter().map(|(id, outcome)| (*id, outcome.as_ref().err()));
        let moved =
            errors.chain(failed).filter(|(_, it)| has_moved(*it)).map(|(id, _)| id).collect();
        hear_of_moves(&context, moved).await;
        fetch_response(&context, &turn, deliveries, acknowledged)
    }
}

/// ShareAcknowledge 1–2.
pub(crate) async fn acknowledge(
    context: &RequestContext,
    request: ShareAcknowledgeRequest,
) -> impl Future<Output = ShareAcknowledgeResponse> + Send + use<> {
    let context = context.clone();
    let begun = begin_acknowledge(&context, &request);
    let begun = begun.map_err(|error| request.reject(context.version, &error));
    async move {
        let (turn, confirmations) = match begun {
            Ok(begun) => begun,
            Err(response) => return response,
        };
        let outcomes = confirm(confirmations).await;
        let moved = outcomes.iter().filter(|(_, it)| has_moved(it.as_ref().err()));
        let moved = moved.map(|(id, _)| *id).collect();
        hear_of_moves(&context, moved).await;
        acknowledge_response(&context, &turn, &outcomes)
    }
}

fn invalid(message: &str) -> WireError {
    WireError::new(ResponseError::InvalidRequest, message)
}

/// The checks that both requests start with, in Kafka's order.
fn identify<'a>(
    context: &'a RequestContext,
    group: Option<&GroupId>,
    member: Option<&StrBytes>,
) -> Result<(&'a Arc<ShareLeader>, MemberKey), WireError> {
    context.shares()?;
    let leader = &context.share_leader;
    let group = group.ok_or_else(|| invalid("the request has no group id"))?;
    context.authorize(Operation::Read, Resource::group(group))?;
    let member = member.filter(|id| (1..=MEMBER_ID_MAX_CHARS).contains(&id.chars().count()));
    let member = member.ok_or_else(|| invalid("the member id must have 1 to 36 characters"))?;
    Ok((leader, MemberKey { group: group.as_str().into(), member: member.as_str().into() }))
}

const fn id_of(topic: uuid::Uuid, index: i32) -> TopicPartition {
    TopicPartition { topic: TopicId(topic), partition: PartitionIndex(index) }
}

/// Parses the acknowledgements of either request. A partition may be listed more than once.
macro_rules! parse_acknowledgements {
    ($request:ident) => {{
        let mut listed = BTreeMap::<_, Vec<_>>::new();
        for topic in &$request.topics {
            for partition in &topic.partitions {
                let batches = partition.acknowledgement_batches.iter();
                let batches =
                    batches.map(|it| (it.first_offset, it.last_offset, &it.acknowledge_types[..]));
                let id = id_of(topic.topic_id, partition.partition_index);
                listed.entry(id).or_default().extend(batches);
            }
        }
        let parse = |(id, batches)| (id, Acknowledgements::parse(batches, $request.is_renew_ack));
        listed.into_iter().map(parse).collect::<Parsed>()
    }};
}

fn begin_fetch(
    context: &RequestContext,
    request: &ShareFetchRequest,
) -> Result<(Arc<ShareLeader>, Turn, Confirmations), WireError> {
    let (leader, key) = identify(context, request.group_id.as_ref(), request.member_id.as_ref())?;
    let limits = [request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms];
    if request.is_renew_ack && limits != [0; 4] {
        return Err(invalid(
            "a renewal must have 0 for MaxBytes, MinBytes, MaxRecords and MaxWaitMs",
        ));
    }
    if !(0..=1).contains(&request.share_acquire_mode) {
        return Err(invalid("the acquire mode must be 0 (batch-optimized) or 1 (record limit)"));
    }
    let mut parsed = parse_acknowledgements!(request);
    let added: Vec<_> = parsed.keys().copied().collect();
    let has_any = |it: &Result<Acknowledgements, _>| !it.as_ref().is_ok_and(|it| it.is_empty());
    if request.share_session_epoch == OPEN_EPOCH {
        if parsed.values().any(has_any) {
            return Err(invalid("a request that opens a share session cannot acknowledge records"));
        }
        let sender = Sender::new(context.caller.principal.clone());
        let turn = leader.open(key, &context.caller.shares, sender, &added)?;
        return Ok((Arc::clone(leader), turn, Vec::new()));
    }
    // Kafka lists every partition of a request that has any acknowledgement.
    if !parsed.values().any(has_any) {
        parsed.clear();
    }
    let forgotten = request.forgotten_topics_data.iter();
    let forgotten = forgotten.flat_map(|it| it.partitions.iter().map(|at| id_of(it.topic_id, *at)));
    let change = Change { added: &added, forgotten: &forgotten.collect::<Vec<_>>() };
    let (turn, confirmations) =
        proceed(context, leader, key, request.share_session_epoch, change, parsed)?;
    Ok((Arc::clone(leader), turn, confirmations))
}

fn begin_acknowledge(
    context: &RequestContext,
    request: &ShareAcknowledgeRequest,
) -> Result<(Turn, Confirmations), WireError> {
    let (leader, key) = identify(context, request.group_id.as_ref(), request.member_id.as_ref())?;
    let parsed = parse_acknowledgements!(request);
    proceed(context, leader, key, request.share_session_epoch, Change::default(), parsed)
}

/// Continues or closes a session, and applies the request's acknowledgements.
fn proceed(
    context: &RequestContext,
    leader: &ShareLeader,
    key: MemberKey,
    epoch: i32,
    change: Change<'_>,
    parsed: Parsed,
) -> Result<(Turn, Confirmations), WireError> {
    let apply = |turn: &Turn| -> Confirmations {
        let mut resolver = Resolver { context, topic: None };
        let confirm = |(id, parsed): (_, Result<Acknowledgements, AckError>)| {
            let confirmation = match (parsed, resolver.target(id)) {
                (Err(error), _) => Confirmation::failed(error),
                (Ok(_), Err(error)) => Confirmation::failed(error),
                (Ok(parsed), Ok(_)) if parsed.is_empty() => Confirmation::Now(Ok(())),
                (Ok(parsed), Ok(_)) => leader.acknowledge(turn, id, &parsed),
            };
            (id, confirmation)
        };
        parsed.into_iter().map(confirm).collect()
    };
    if epoch == CLOSE_EPOCH {
        return Ok(leader.close(key, apply)?);
    }
    let turn = leader.advance(key, epoch, change)?;
    let confirmations = apply(&turn);
    Ok((turn, confirmations))
}

async fn confirm(confirmations: Confirmations) -> Vec<(TopicPartition, Result<(), StateError>)> {
    let mut outcomes = Vec::with_capacity(confirmations.len());
    for (id, confirmation) in confirmations {
        outcomes.push((id, confirmation.wait().await));
    }
    outcomes
}

/// Resolves and authorizes partitions that are sorted by topic.
struct Resolver<'a> {
    context: &'a RequestContext,
    topic: Option<(TopicRef, Result<(), WireError>)>,
}

impl Resolver<'_> {
    fn target(&mut self, id: TopicPartition) -> Target {
        let context = self.context;
        self.topic.take_if(|(topic, _)| topic.id != id.topic);
        let (topic, access) = self.topic.get_or_insert_with(|| {
            let topic = context.topic_ref(true, id.topic.0, &StrBytes::default());
            let access = context.authorize_topic(Operation::Read, &topic);
            (topic, access)
        });
        let replica = access.clone().and_then(|()| context.leader_partition(topic, id.partition));
        // Another leader may be delivering the same records.
        let replica = replica.and_then(|it| match it.is_cut_off() {
            true => Err(ResponseError::NotLeaderOrFollower.into()),
            false => Ok(it),
        });
        replica.map_err(|WireError { code, message }| StateError { code, message })
    }
}

/// Checks the session's partitions, on every request, so that a revoked ACL applies immediately.
async fn targets(context: &RequestContext, turn: &Turn) -> Vec<Target> {
    let resolve = || -> Vec<Target> {
        let mut resolver = Resolver { context, topic: None };
        turn.partitions().map(|id| resolver.target(id)).collect()
    };
    let targets = resolve();
    // The client may know of a leader that this node has not learned of yet.
    let early = turn.partitions().zip(&targets).filter(|(_, it)| has_moved(it.as_ref().err()));
    let early: Vec<_> = early.map(|(id, _)| id).collect();
    if early.is_empty() {
        return targets;
    }
    context.catch_up_with_client(&early).await;
    resolve()
}

/// Drops the records that the caller lost the right to read while its fetch waited. Other members
/// get them once their locks expire.
fn withhold_denied(
    context: &RequestContext,
    group: &str,
    deliveries: &mut [(TopicPartition, Delivery)],
) {
    let of_group = context.authorize(Operation::Read, Resource::group(group));
    for (id, delivery) in deliveries.iter_mut().filter(|(_, delivery)| delivery.error.is_none()) {
        let topic = context.topic_ref(true, id.topic.0, &StrBytes::default());
        let access =
            of_group.clone().and_then(|()| context.authorize_topic(Operation::Read, &topic));
        if let Err(WireError { code, message }) = access {
            *delivery = Delivery::default();
            delivery.error = Some(StateError { code, message });
        }
    }
}

fn limits(context: &RequestContext, request: &ShareFetchRequest) -> Limits {
    let max_bytes = request.max_bytes.min(context.broker_config().fetch_max_bytes);
    let allowance = context.meter.as_deref().map_or(usize::MAX, Meter::fetch_allowance);
    Limits {
        min_bytes: usize::try_from(request.min_bytes).unwrap_or(0),
        max_bytes: usize::try_from(max_bytes).unwrap_or(0).min(allowance.max(1)),
        max_records: request.max_records.into(),
        batch_size: request.batch_size.into(),
        is_exact: request.share_acquire_mode == 1,
    }
}

fn has_moved(error: Option<&StateError>) -> bool {
    error.is_some_and(|error| error.code == ResponseError::NotLeaderOrFollower)
}

/// Waits until the image names another leader for those partitions that this node no longer leads.
async fn hear_of_moves(context: &Context, mut moved: Vec<TopicPartition>) {
    moved.retain(|id| {
        context.partitions.lookup(*id).is_none_or(|it| it.state().leader_epoch().is_none())
    });
    if !moved.is_empty() {
        let topic = |id: &TopicPartition| context.topic_ref(true, id.topic.0, &StrBytes::default());
        let moved: Vec<_> = moved.iter().map(|id| (topic(id), id.partition)).collect();
        context.hear_of_resignations(&moved).await;
    }
}

/// The leaders that a response names (KIP-951).
struct Hints<'a> {
    context: &'a RequestContext,
    leaders: Vec<NodeId>,
}

impl Hints<'_> {
    /// The leader's id and epoch, or -1 if they are unknown.
    fn add(&mut self, id: TopicPartition) -> (i32, i32) {
        let Some((leader, epoch)) = self.context.current_leader(id) else { return (-1, -1) };
        self.leaders.push(leader);
        (leader.wire(), epoch.0)
    }

    /// Describes each leader by its id, host, port and rack.
    fn endpoints<T>(self, describe: impl Fn(i32, StrBytes, i32, Option<StrBytes>) -> T) -> Vec<T> {
        let Self { context, leaders } = self;
        let leaders = leaders.into_iter().map(|node| node.wire().into());
        context.endpoints(leaders, context.listener(), |node, endpoint| {
            let image = context.image();
            let rack = image.broker(node).and_then(|broker| broker.rack.as_deref());
            let rack = rack.map(|rack| rack.to_owned().into());
            describe(node.wire(), endpoint.host.clone().into(), port(endpoint), rack)
        })
    }
}

fn code_and_message(error: Option<&StateError>) -> (i16, Option<StrBytes>) {
    error.map_or((0, None), |error| (error.code.code(), error.message.clone().map(Into::into)))
}

fn fetch_response(
    context: &RequestContext,
    turn: &Turn,
    deliveries: Vec<(TopicPartition, Delivery)>,
    acknowledged: Vec<(TopicPartition, Result<(), StateError>)>,
) -> Outcome {
    let mut listed: BTreeMap<_, (Delivery, Option<StateError>)> =
        deliveries.into_iter().map(|(id, delivery)| (id, (delivery, None))).collect();
    for (id, outcome) in acknowledged {
        listed.entry(id).or_default().1 = outcome.err();
    }
    let mut hints = Hints { context, leaders: Vec::new() };
    let (mut topics, mut records) =
        (Vec::<fetched::ShareFetchableTopicResponse>::new(), Vec::new());
    for (id, (delivery, failure)) in listed {
        let mut data = fetched::PartitionData::default().with_partition_index(id.partition.0);
        (data.error_code, data.error_message) = code_and_message(delivery.error.as_ref());
        (data.acknowledge_error_code, data.acknowledge_error_message) =
            code_and_message(failure.as_ref());
        if has_moved(delivery.error.as_ref()) || has_moved(failure.as_ref()) {
            let (leader, epoch) = hints.add(id);
            (data.current_leader.leader_id, data.current_leader.leader_epoch) = (leader, epoch);
        }
        data.acquired_records.extend(delivery.ranges.iter().map(|range| {
            fetched::AcquiredRecords::default()
                .with_first_offset(range.offsets.start)
                .with_last_offset(range.offsets.end - 1)
                .with_delivery_count(range.delivery_count)
        }));
        context.traffic.fetched_bytes.increment(delivery.bytes as u64);
        context.partitions.zone_traffic().fetched.count_without_rack(delivery.bytes as u64);
        records.push(delivery.pieces);
        match topics.last_mut().filter(|topic| topic.topic_id == id.topic.0) {
            Some(topic) => topic.partitions.push(data),
            None => topics.push(
                fetched::ShareFetchableTopicResponse::default()
                    .with_topic_id(id.topic.0)
                    .with_partitions(vec![data]),
            ),
        }
    }
    let endpoints = hints.endpoints(|node, host, port, rack| {
        let endpoint = fetched::NodeEndpoint::default().with_node_id(node.into());
        endpoint.with_host(host).with_port(port).with_rack(rack)
    });
    let response = ShareFetchResponse::default()
        .with_acquisition_lock_timeout_ms(turn.lock_timeout_ms())
        .with_responses(topics)
        .with_node_endpoints(endpoints);
    Outcome::ShareFetch(response, records)
}

fn acknowledge_response(
    context: &RequestContext,
    turn: &Turn,
    outcomes: &[(TopicPartition, Result<(), StateError>)],
) -> ShareAcknowledgeResponse {
    let mut hints = Hints { context, leaders: Vec::new() };
    let mut partition = |(id, outcome): &(TopicPartition, Result<(), StateError>)| {
        let mut data = acknowledged::PartitionData::default().with_partition_index(id.partition.0);
        (data.error_code, data.error_message) = code_and_message(outcome.as_ref().err());
        if has_moved(outcome.as_ref().err()) {
            (data.current_leader.leader_id, data.current_leader.leader_epoch) = hints.add(*id);
        }
        data
    };
    let topics = outcomes.chunk_by(|(a, _), (b, _)| a.topic == b.topic).map(|outcomes| {
        acknowledged::ShareAcknowledgeTopicResponse::default()
            .with_topic_id(outcomes[0].0.topic.0)
            .with_partitions(outcomes.iter().map(&mut partition).collect())
    });
    let topics = topics.collect();
    let endpoints = hints.endpoints(|node, host, port, rack| {
        let endpoint = acknowledged::NodeEndpoint::default().with_node_id(node.into());
        endpoint.with_host(host).with_port(port).with_rack(rack)
    });
    ShareAcknowledgeResponse::default()
        .with_acquisition_lock_timeout_ms(turn.lock_timeout_ms())
        .with_responses(topics)
        .with_node_endpoints(endpoints)
}
