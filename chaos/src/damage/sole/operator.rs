//! Reads every log of a single node, and accepts each loss that it reports, with the requests of
//! `ottla topic damage` and `ottla topic accept-loss`.

use std::{collections::BTreeMap, ops::Range, slice, time::Duration};

use kafka_protocol::messages::DescribeQuorumRequest;
use ottla_client::{Client, ConsumerConfig, Fetched, Lane, Partition, Target, fetch};
use ottla_cluster::damage::{PartitionReport, Report, Request, TAG};
use serde::de::DeserializeOwned;

use super::{NODE, check::Outcome};
use crate::{
    check::Kind,
    damage::{Checked, failure, replicas::unavailable, verdict},
    history,
    live::TOPIC,
};

const TIMEOUT_MS: u32 = 2_500;

pub(super) type Outcomes = BTreeMap<Partition, Outcome>;

/// Continues each log at its outcome's end offset. Fails with [`Kind::Unavailable`] until all are read
/// and none reports a problem.
pub(super) async fn recover(client: &Client, outcomes: &mut Outcomes) -> Checked {
    let partitions = outcomes.keys().map(|it| (it.topic.to_string(), it.partition)).collect();
    let report: Report =
        send(client, &Request::Describe { partitions, timeout_ms: TIMEOUT_MS }).await?;
    let mut anomalies = Vec::new();
    for (partition, outcome) in outcomes {
        let mut reports = report.partitions.iter();
        let found =
            reports.find(|it| Partition::new(it.topic.as_str(), it.partition) == *partition);
        let result = match found {
            Some(report) => recover_log(client, partition, report, outcome).await,
            None => Err(failure(Kind::Unavailable, format!("{partition} is unknown"))),
        };
        anomalies.extend(result.err().unwrap_or_default());
    }
    verdict(anomalies)
}

async fn recover_log(
    client: &Client,
    partition: &Partition,
    report: &PartitionReport,
    outcome: &mut Outcome,
) -> Checked {
    let pending = || failure(Kind::Unavailable, format!("{report:?}"));
    let replica = report.replicas.first().filter(|it| !it.fenced).ok_or_else(pending)?;
    let log = replica.log.as_ref().ok_or_else(pending)?;
    let reached = log.lost_tail.or(replica.disk_offline.then_some(0));
    if let Some(reached) = reached.filter(|_| report.leader.is_none()) {
        outcome.lost_tail = Some(log.end_offset..reached.max(log.end_offset));
        let elected = client.elect_leaders(slice::from_ref(partition), true).await;
        elected
            .map_err(unavailable)?
            .into_iter()
            .try_for_each(|it| it.1.map(drop).map_err(unavailable))?;
    } else if report.leader.is_some() && !log.damaged.is_empty() && !log.repairing {
        let request = Request::AcceptLoss {
            topic: report.topic.clone(),
            partition: report.partition,
            node: NODE,
            ranges: log.damaged.iter().map(|it| it.offsets.clone()).collect(),
            timeout_ms: TIMEOUT_MS,
        };
        outcome.given_up.extend(send::<Vec<Range<i64>>>(client, &request).await?);
    } else if report.leader.is_some() && log.damaged.is_empty() && reached.is_none() {
        outcome.end_offset = outcome.end_offset.max(log.start_offset);
        while outcome.end_offset < log.end_offset {
            read(client, partition, outcome).await?;
        }
        return Ok(());
    }
    Err(pending())
}

/// Fetches once, with `read_committed`.
async fn read(client: &Client, partition: &Partition, outcome: &mut Outcome) -> Checked {
    let config = ConsumerConfig {
        read_committed: true,
        max_wait: Duration::ZERO,
        ..ConsumerConfig::default()
    };
    let (node, from) = (NODE as i32, outcome.end_offset);
    let id = client.topic(&partition.topic).await.map_err(unavailable)?.id;
    let response =
        fetch(client, node, Lane::GENERAL, &config, &[(partition.clone(), id, -1, from)]).await;
    let topics = response.map_err(unavailable)?.responses;
    let data = topics.into_iter().flat_map(|topic| topic.partitions).next().unwrap_or_default();
    let stuck = format!(
        "{partition} returns no records at offset {from} (error code {}, last stable offset {})",
        data.error_code, data.last_stable_offset
    );
    let fetched = Fetched::from_response(partition.clone(), from, (node, -1), true, data);
    let last = fetched.batches().last().ok_or_else(|| failure(Kind::Unavailable, stuck))?;
    let records = match &*partition.topic {
        TOPIC => history::numbers(&fetched),
        _ => fetched
            .records()
            .map(|all| all.iter().map(|it| (it.offset, 0)).collect())
            .map_err(Into::into),
    };
    outcome.served.extend(records.map_err(|error| failure(Kind::Disagreement, error))?);
    outcome.end_offset = last.last_offset + 1;
    Ok(())
}

async fn send<T: DeserializeOwned>(client: &Client, request: &Request) -> Checked<T> {
    let json = serde_json::to_vec(request).expect("a request has only text keys");
    let message = DescribeQuorumRequest::default().with_unknown_tagged_field(TAG, json.into());
    let response = client.call(Target::Any, Lane::GENERAL, &message).await.map_err(unavailable)?;
    let result =
        response.unknown_tagged_fields.get(&TAG).and_then(|it| serde_json::from_slice(it).ok());
    result.ok_or_else(|| {
        failure(Kind::Unavailable, format!("{request:?} failed: {:?}", response.error_message))
    })
}
