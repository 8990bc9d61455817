//! Warns if the result of a plan would not survive the loss of one zone.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ottla_cluster::{ClusterStatus, zones::Zones};

use ottla_client::{Client, ClientError, Partition, Resource, Target, WireError, inspect};
use ottla_core::protocol::{
    messages::{ApiKey, DescribeQuorumRequest},
    operator::{Query, Report, TAG},
};

use super::{
    balance::{Cluster, MoveRow, rows},
    replication_factor::MIN_ISR,
};
use crate::common::failure::Failure;

/// What a plan needs to check its result. The default checks nothing.
#[derive(Debug, Default)]
pub(crate) struct ZoneFacts {
    zones: Zones,
    /// By topic. Lacks the topics whose configs the user may not describe.
    min_isr: BTreeMap<Arc<str>, usize>,
    /// Why the facts are unknown.
    error: Option<String>,
}

/// The zones as one broker sees them, or `None` if it does not report them, as in Kafka.
pub(crate) async fn request(client: &Client) -> Result<Option<Zones>, ClientError> {
    // The broker need not wait for other nodes, but the request keeps the client's full timeout.
    let query = Query { report: Report::Status, timeout_ms: 0 };
    let request = DescribeQuorumRequest::default().with_unknown_tagged_field(TAG, query.encode());
    // Its own connection, because a broker that ignores the field waits for the quorum leader.
    let response = client.call(Target::Any, client.lane(), &request).await?;
    if let Some(error) = WireError::try_from_code(response.error_code) {
        let (api, subject) = (ApiKey::DescribeQuorum, "the cluster".into());
        return Err(ClientError::Refused { api: api.into(), subject, error, message: None });
    }
    let json = response.unknown_tagged_fields.get(&TAG);
    Ok(json.and_then(|json| serde_json::from_slice::<ClusterStatus>(json).ok()?.zones))
}

/// The warnings for removing a node permanently, after its replicas are re-created elsewhere.
pub(crate) async fn removal_warnings(node: i32, client: &Client) -> Vec<String> {
    match Cluster::ask_for_plan(client).await {
        Ok(mut cluster) => {
            let moves = rows(&cluster.plan(Some(node), &[], usize::MAX));
            // A replica that no other node can take stays assigned, but is in no zone.
            cluster.zones.zones.remove_node(node);
            cluster.drain_zone_warnings(node, &moves)
        }
        Err(error) => vec![unchecked(&error.to_string())],
    }
}

fn unchecked(reason: &str) -> String {
    format!("cannot check whether the result survives the loss of a rack: {reason}")
}

impl ZoneFacts {
    /// Judges a topic by the minimum ISR that it is about to get.
    pub(super) fn expect_min_isr(&mut self, topic: &str, min_isr: usize) {
        self.min_isr.insert(topic.into(), min_isr);
    }

    async fn read(cluster: &Cluster, client: &Client) -> Result<Self, ClientError> {
        let Some(zones) = request(client).await? else {
            let error = "the broker does not report its zones".to_owned();
            return Ok(Self { error: Some(error), ..Self::default() });
        };
        let names: BTreeSet<Arc<str>> =
            cluster.partitions.iter().map(|it| Arc::clone(&it.key.topic)).collect();
        let topics: Vec<_> = names.iter().map(|name| Resource::Topic(name.to_string())).collect();
        let settings = inspect::settings(client, &topics, &[MIN_ISR]).await?;
        let min_isr = names.into_iter().zip(settings).filter_map(|(name, settings)| {
            Some((name, settings.ok()?.get(MIN_ISR)?.trim().parse::<usize>().ok()?))
        });
        Ok(Self { zones, min_isr: min_isr.collect(), error: None })
    }
}

impl Cluster {
    /// Like [`Self::ask`], with the facts for [`Self::zone_warnings`].
    pub(crate) async fn ask_for_plan(client: &Client) -> Result<Self, Failure> {
        let mut cluster = Self::ask(client).await?;
        if cluster.brokers.iter().any(|broker| broker.rack.is_some()) {
            cluster.zones = ZoneFacts::read(&cluster, client).await.unwrap_or_else(|error| {
                ZoneFacts { error: Some(error.to_string()), ..ZoneFacts::default() }
            });
        }
        Ok(cluster)
    }

    /// The risks to the selected partitions after `moves`, including those that do not move.
    pub(crate) fn zone_warnings(
        &self,
        moves: &[MoveRow],
        is_selected: impl Fn(&Partition) -> bool,
    ) -> Vec<String> {
        let ZoneFacts { zones, min_isr, error } = &self.zones;
        if !zones.is_spread() {
            return error.as_deref().map(unchecked).into_iter().collect();
        }
        let mut targets: BTreeMap<_, _> = moves.iter().map(MoveRow::wanted).collect();
        let (mut partitions, mut hidden) = (Vec::new(), BTreeSet::new());
        for one in self.partitions.iter().filter(|one| is_selected(&one.key)) {
            let Some(min) = min_isr.get(&one.key.topic) else {
                hidden.insert(&one.key.topic);
                continue;
            };
            let current = || one.replicas.iter().map(|node| node.wire()).collect::<Vec<_>>();
            partitions.push((targets.remove(&one.key).flatten().unwrap_or_else(current), *min));
        }
        let risk = zones.partition_risk(partitions.into_iter());
        let mut warnings = Vec::from_iter(risk.map(|risk| format!("after this plan, {risk}")));
        if !hidden.is_empty() {
            warnings.push(unchecked(&format!(
                "{MIN_ISR} of {} topic(s) is unknown; it requires DESCRIBE_CONFIGS on the topic",
                hidden.len()
            )));
        }
        warnings
    }

    /// The risks to the node's partitions after `moves`, and to the quorum without its vote.
    pub(crate) fn drain_zone_warnings(&self, node: i32, moves: &[MoveRow]) -> Vec<String> {
        let hosted = self.partitions.iter();
        let hosted = hosted.filter(|it| it.replicas.iter().any(|id| id.wire() == node));
        let leaving = self.leaving(node).map(|it| &it.partition);
        let affected: BTreeSet<&Partition> = hosted.map(|it| &it.key).chain(leaving).collect();
        let mut warnings = self.zone_warnings(moves, |at| affected.contains(at));
        warnings.extend(self.zones.zones.voter_change_warning(node, false).map(str::to_owned));
        warnings
    }
}
