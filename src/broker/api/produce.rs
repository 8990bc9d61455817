//! Produce.
//!
//! The appends happen at once, in the order of the requests; the acknowledgement comes when the
//! partitions say so.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::{self, Either};
use kafka_protocol::messages::{
    ProduceRequest, ProduceResponse, TopicName,
    produce_response::{
        LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse, TopicProduceResponse,
    },
};
use tokio::{sync::oneshot, time};

use super::{
    Context,
    discovery::port,
    error::WireError,
    forward::{Turn, Turns},
    presence::Presence,
    topics::TopicRef,
};
use crate::{
    base::{LeaderEpoch, NodeId, PartitionIndex, ProducerId, TopicPartition},
    log::Origin,
    protocol::{ResponseError, batch::Batch},
    replication::{Acks, AppendError, Appended, Carrier, Partition},
};

type Outcome = oneshot::Receiver<Result<Appended, AppendError>>;

/// One partition's part of a request, appended or refused.
struct Started {
    topic: TopicRef,
    partition: PartitionIndex,
    outcome: Result<(ProducerId, Outcome), WireError>,
    /// Its place among what may have to be forwarded.
    turn: Option<Box<Turn>>,
}

/// The replicas that a request takes for leaders and that follow, as far as this node has heard.
fn early(context: &Context, request: &ProduceRequest, version: i16) -> Vec<TopicPartition> {
    let mut early = Vec::new();
    for topic in &request.topic_data {
        let id = context.topic_ref(version >= 13, topic.topic_id, &topic.name).id;
        early.extend(context.followed(id, topic.partition_data.iter().map(|data| data.index)));
    }
    early
}

/// What is known of the writes of one connection.
#[derive(Debug)]
pub(super) struct Writer {
    presence: Presence,
    pub(super) turns: Turns,
}

impl Writer {
    pub(super) fn new(context: &Context) -> Self {
        Self { presence: context.present.open(), turns: Turns::default() }
    }
}

/// Who sends a Produce request.
#[derive(Debug)]
pub(super) enum Sender {
    Client(Arc<Writer>),
    /// A node that forwards what it does not lead any more.
    Peer,
}

impl Sender {
    const fn origin(&self) -> Origin {
        match self {
            // The node that forwards may have refused what came before.
            Self::Peer => Origin::ClientAfterRefusal,
            Self::Client(_) => Origin::Client,
        }
    }
}

/// Appends what a request brings, whose records are slices of `carrier`; one that may have come too
/// early waits until this node leads. The returned future completes with the response; none is due for
/// `acks=0`, where `Err` says that the client must learn of a failure by the end of its connection.
pub(super) async fn start(
    context: &Context,
    request: ProduceRequest,
    carrier: Carrier,
    version: i16,
    listener: &str,
    sender: Sender,
) -> impl Future<Output = Result<Option<ProduceResponse>, AppendFailed>> + Send + use<> {
    let early = early(context, &request, version);
    match sender {
        Sender::Client(_) => context.catch_up_with_client(&early).await,
        Sender::Peer => context.hear_of_leaderships(&early).await,
    }
    let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let acks = match request.acks {
        0 => Ok(Acks::None),
        1 => Ok(Acks::Leader),
        -1 => Ok(Acks::All),
        _ => Err(WireError::from(ResponseError::InvalidRequiredAcks)),
    };
    let silent = request.acks == 0;
    let turns = match &sender {
        Sender::Client(writer) if writer.turns.is_forwarded(context) => Some(&writer.turns),
        _ => None,
    };
    let mut started = Vec::new();
    for topic in request.topic_data {
        let reference = context.topic_ref(version >= 13, topic.topic_id, &topic.name);
        for data in topic.partition_data {
            let partition = PartitionIndex(data.index);
            let turn = turns.map(|turns| {
                let id = TopicPartition { topic: reference.id, partition };
                let records = data.records.clone().unwrap_or_default();
                Box::new(turns.take(id, records, carrier.clone()))
            });
            let outcome = acks.clone().and_then(|acks| {
                let (replica, batch) =
                    checked(context, &reference, partition, data.records, version)?;
                let (producer, batches) = (batch.producer_id(), vec![batch.bytes().clone()]);
                if let Sender::Client(writer) = &sender {
                    writer.presence.set(producer);
                }
                Ok((producer, replica.append(batches, carrier.clone(), acks, sender.origin())))
            });
            started.push(Started { topic: reference.clone(), partition, outcome, turn });
        }
    }
    let (context, listener) = (context.clone(), listener.to_owned());
    async move {
        let deadline = time::sleep(timeout);
        tokio::pin!(deadline);
        let (mut outcomes, mut moved) = (Vec::with_capacity(started.len()), Vec::new());
        for Started { topic, partition, outcome, turn } in started {
            let outcome = match outcome {
                Err(error) => Err(error),
                Ok((producer, outcome)) => match future::select(outcome, deadline.as_mut()).await {
                    Either::Left((Ok(Ok(appended)), _)) => Ok((producer, appended)),
                    Either::Left((Ok(Err(error)), _)) => Err(WireError::from(&error)),
                    Either::Left((Err(_), _)) => Err(ResponseError::NotLeaderOrFollower.into()),
                    Either::Right(_) => Err(WireError::new(
                        ResponseError::RequestTimedOut,
                        "the replicas did not acknowledge in time; the records may be kept",
                    )),
                },
            };
            if is_moved(&outcome) {
                moved.push((topic.clone(), partition));
                // It came before this node began to stop.
                if let (None, Sender::Client(writer)) = (&turn, &sender)
                    && writer.turns.is_forwarded(&context)
                {
                    writer.turns.refuse(TopicPartition { topic: topic.id, partition });
                }
            }
            outcomes.push((topic, partition, outcome, turn));
        }
        if !moved.is_empty() {
            context.hear_of_resignations(&moved).await;
        }
        let mut answers = Vec::with_capacity(outcomes.len());
        let mut turns = Vec::new();
        for (topic, partition, outcome, turn) in outcomes {
            answers.push((answer(&context, &sender, &topic, partition, outcome), topic));
            turns.extend(turn);
        }
        // Either every batch has a turn, or none has.
        let forwarded = turns.into_iter().zip(&mut answers);
        let forwarded = forwarded.map(|(turn, (answer, _))| turn.forward(&context, answer));
        future::join_all(forwarded).await;
        let failed = answers.iter().any(|(answer, _)| answer.error_code != 0);
        let topics = by_topic(answers);
        match (silent, failed) {
            (false, _) => {
                let answers = topics.iter().flat_map(|topic| &topic.partition_responses);
                let leaders = answers.map(|answer| answer.current_leader.leader_id);
                let endpoints = context.endpoints(leaders, &listener, |node, endpoint| {
                    NodeEndpoint::default()
                        .with_node_id(node.wire().into())
                        .with_host(endpoint.host.clone().into())
                        .with_port(port(endpoint))
                });
                let response = ProduceResponse::default().with_responses(topics);
                Ok(Some(response.with_node_endpoints(endpoints)))
            }
            (true, false) => Ok(None),
            (true, true) => Err(AppendFailed),
        }
    }
}

fn by_topic(answers: Vec<(PartitionProduceResponse, TopicRef)>) -> Vec<TopicProduceResponse> {
    let mut topics: Vec<TopicProduceResponse> = Vec::new();
    for (answer, topic) in answers {
        match topics.last_mut() {
            Some(last) if topic.names(&last.name, last.topic_id) => {
                last.partition_responses.push(answer);
            }
            _ => topics.push(
                TopicProduceResponse::default()
                    .with_name(TopicName(topic.name))
                    .with_topic_id(topic.id.0)
                    .with_partition_responses(vec![answer]),
            ),
        }
    }
    topics
}

fn is_moved<T>(outcome: &Result<T, WireError>) -> bool {
    outcome.as_ref().is_err_and(|error| error.code == ResponseError::NotLeaderOrFollower)
}

/// An append with `acks=0` failed.
#[derive(Debug)]
pub(super) struct AppendFailed;

/// What is to be appended, and where.
fn checked(
    context: &Context,
    topic: &TopicRef,
    index: PartitionIndex,
    records: Option<Bytes>,
    version: i16,
) -> Result<(Arc<Partition>, Batch), WireError> {
    let partition = context.leader_partition(topic, index)?;
    if topic.is_internal() {
        return Err(WireError::new(
            ResponseError::InvalidTopicException,
            format!("{} is written by the cluster only", topic.name),
        ));
    }
    let now_ms = context.clock.wall_ms();
    let batch = super::validate::produced(records, version, &partition.config(), now_ms)?;
    Ok((partition, batch))
}

fn answer(
    context: &Context,
    sender: &Sender,
    topic: &TopicRef,
    partition: PartitionIndex,
    outcome: Result<(ProducerId, Appended), WireError>,
) -> PartitionProduceResponse {
    let response = PartitionProduceResponse::default().with_index(partition.0);
    let id = TopicPartition { topic: topic.id, partition };
    match outcome {
        Ok((producer, appended)) => response
            .with_base_offset(appended.base_offset.0)
            .with_log_append_time_ms(appended.log_append_time_ms.unwrap_or(-1))
            .with_log_start_offset(appended.log_start_offset.0)
            .with_current_leader(led_by(match sender {
                Sender::Client(_) => context.successor(topic, partition, producer),
                // By this the node that forwards knows that the producer has a connection here.
                Sender::Peer => {
                    context.current_leader(id).filter(|_| context.present.contains(producer))
                }
            })),
        Err(error) => {
            let moved = error.code == ResponseError::NotLeaderOrFollower;
            // A producer that is about to lose its connection asks for the metadata anyway. If that told
            // Java's nothing new it would ask less often, and when it is about to ask it may send nothing
            // for a fifth of a second.
            let is_told = moved && !context.is_leaving();
            response
                .with_error_code(error.code.code())
                .with_base_offset(-1)
                .with_log_append_time_ms(-1)
                .with_log_start_offset(-1)
                .with_error_message(error.message.map(Into::into))
                .with_current_leader(led_by(context.current_leader(id).filter(|_| is_told)))
        }
    }
}

/// Where a client is to write from now on, if that is said (KIP-951).
pub(super) fn led_by(leader: Option<(NodeId, LeaderEpoch)>) -> LeaderIdAndEpoch {
    leader.map_or_else(LeaderIdAndEpoch::default, |(leader, epoch)| {
        LeaderIdAndEpoch::default().with_leader_id(leader.wire().into()).with_leader_epoch(epoch.0)
    })
}
