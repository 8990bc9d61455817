//! Translates between resignations and the requests that carry them below metadata level 7, at which
//! the controller may be of release 0.5.0.
//!
//! | Resignation | Request |
//! |---|---|
//! | With epochs | AlterPartition, with the successors as the ISR |
//! | Without | A log report, with `keeps_majority` unless the cause is a repair |

use kafka_protocol::messages::{
    AlterPartitionRequest, BrokerId,
    alter_partition_request::{BrokerState, PartitionData, TopicData},
};
use ottla_core::base::{BrokerEpoch, NodeId};
use ottla_metadata::{LogReports, ResignRequest, ResignResponse, Resignation, ResignationCause};

use crate::{LogReportsRequest, Request, Response};

/// The requests that have the effect of `request`.
pub fn requests(request: &ResignRequest) -> Vec<Request> {
    let log_reports = [false, true].map(|keeps_majority| log_reports(request, keeps_majority));
    log_reports.into_iter().chain([alter_partition(request)]).flatten().collect()
}

/// The response to `request`, from the responses to all of its [`requests`]. `None` if they do not
/// match it. A log report does not tell which resignations were rejected.
pub fn response(request: &ResignRequest, responses: &[Response]) -> Option<ResignResponse> {
    let mut topics = &[][..];
    for response in responses {
        let error_code = match response {
            Response::LogReports(result) => result.err().map_or(0, |error| error.code()),
            Response::AlterPartition(response) => {
                topics = &response.topics[..];
                response.error_code
            }
            _ => return None,
        };
        if error_code != 0 {
            return Some(ResignResponse { error_code: error_code.into(), error_codes: Vec::new() });
        }
    }
    // The controller responds in the order of the request.
    let mut altered = topics.iter().flat_map(|topic| &topic.partitions);
    let error_codes = request.resignations.iter().map(|resignation| match resignation.epochs {
        Some(_) => altered.next().map(|partition| i32::from(partition.error_code)),
        None => Some(0),
    });
    Some(ResignResponse { error_code: 0, error_codes: error_codes.collect::<Option<_>>()? })
}

/// The resignations in a log report.
pub(crate) fn in_log_reports(reports: &LogReports) -> impl Iterator<Item = Resignation> {
    let cause =
        if reports.keeps_majority { ResignationCause::Disk } else { ResignationCause::Repair };
    reports.resignations.iter().map(move |id| Resignation::of_replica((*id).into(), cause))
}

fn log_reports(request: &ResignRequest, keeps_majority: bool) -> Option<Request> {
    let is_included = |resignation: &&Resignation| {
        resignation.epochs.is_none()
            && keeps_majority == (resignation.cause() != ResignationCause::Repair)
    };
    let included = request.resignations.iter().filter(is_included);
    let resignations: Vec<_> = included.map(|resignation| resignation.partition).collect();
    if resignations.is_empty() {
        return None;
    }
    Some(Request::LogReports(LogReportsRequest {
        node: NodeId(request.broker_id as u32),
        epoch: BrokerEpoch(request.broker_epoch),
        reports: LogReports { resignations, keeps_majority, ..LogReports::default() },
    }))
}

fn alter_partition(request: &ResignRequest) -> Option<Request> {
    // A successor is in the ISR already, so it needs no broker epoch.
    let member = |node: &u32| {
        BrokerState::default().with_broker_id(BrokerId(NodeId(*node).wire())).with_broker_epoch(-1)
    };
    let mut topics: Vec<TopicData> = Vec::new();
    for resignation in &request.resignations {
        let Some(epochs) = resignation.epochs else { continue };
        let at = resignation.at();
        let partition = PartitionData::default()
            .with_partition_index(at.partition.0)
            .with_leader_epoch(epochs.leader_epoch)
            .with_partition_epoch(epochs.partition_epoch)
            .with_new_isr_with_epochs(resignation.successors.iter().map(member).collect());
        match topics.last_mut() {
            Some(last) if last.topic_id == at.topic.0 => last.partitions.push(partition),
            _ => topics.push(
                TopicData::default().with_topic_id(at.topic.0).with_partitions(vec![partition]),
            ),
        }
    }
    if topics.is_empty() {
        return None;
    }
    let altered = AlterPartitionRequest::default()
        .with_broker_id(BrokerId(request.broker_id))
        .with_broker_epoch(request.broker_epoch)
        .with_topics(topics);
    Some(Request::AlterPartition(altered))
}
