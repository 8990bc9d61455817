//! `kafka-metadata-quorum describe`.

use clap::{Args, ValueEnum};
use ottla_client::{Client, ClientError, Lane, Target, retrying};
use ottla_core::{
    base::{Clock as _, DirectoryId, SystemClock, host_port},
    protocol::{
        StrBytes,
        messages::{
            ApiKey, DescribeQuorumRequest, TopicName, describe_quorum_request,
            describe_quorum_response::{Node, PartitionData, ReplicaState},
        },
    },
};

use super::{
    Script,
    connection::{Connection, check},
    text,
};
use crate::common::{failure::Failure, output::Out};

#[derive(Debug, Args)]
pub(super) struct Quorum {
    /// What to do
    #[arg(value_enum)]
    action: Action,
    #[command(flatten)]
    connection: Connection,
    /// Print a summary
    #[arg(long)]
    status: bool,
    /// Print each member's progress
    #[arg(long)]
    replication: bool,
    /// Print ages instead of timestamps
    #[arg(long)]
    human_readable: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Action {
    Describe,
}

impl Script for Quorum {
    const ACTIONS: &'static [(&'static str, &'static str)] =
        &[("status", ""), ("replication", "human_readable")];

    async fn run(self, out: &mut Out) -> Result<(), Failure> {
        let Action::Describe = self.action;
        let client = &self.connection.open().await?;
        let state = retrying!(client, client.deadline(), State::read(client))?;
        if self.status {
            out.text(&state.status(client.view().cluster_id.as_deref().unwrap_or("null")))?;
        } else if self.replication {
            out.text(&state.replication(self.human_readable))?;
        }
        Ok(())
    }
}

struct State {
    log: PartitionData,
    leader: ReplicaState,
    nodes: Vec<Node>,
}

impl State {
    async fn read(client: &Client) -> Result<Self, ClientError> {
        let topic = describe_quorum_request::TopicData::default()
            .with_topic_name(TopicName(StrBytes::from_static_str("__cluster_metadata")))
            .with_partitions(vec![describe_quorum_request::PartitionData::default()]);
        let request = DescribeQuorumRequest::default().with_topics(vec![topic]);
        let response = client.call(Target::Any, Lane::GENERAL, &request).await?;
        let api = ApiKey::DescribeQuorum;
        let missing =
            || ClientError::Missing { api: api.into(), subject: "the quorum's leader".into() };
        check(api, response.error_code, "the cluster")?;
        let mut logs = response.topics.into_iter().flat_map(|topic| topic.partitions);
        let log = logs.next().ok_or_else(missing)?;
        check(api, log.error_code, "the cluster")?;
        let leader = log.current_voters.iter().find(|voter| voter.replica_id == log.leader_id);
        let leader = leader.ok_or_else(missing)?.clone();
        Ok(Self { log, leader, nodes: response.nodes })
    }

    fn lag(&self, member: &ReplicaState) -> i64 {
        self.leader.log_end_offset.saturating_sub(member.log_end_offset)
    }

    fn status(&self, cluster_id: &str) -> String {
        let Self { log, leader, .. } = self;
        let slowest =
            log.current_voters.iter().min_by_key(|it| it.log_end_offset).unwrap_or(leader);
        let lag_ms = match (leader.last_caught_up_timestamp, slowest.last_caught_up_timestamp) {
            _ if slowest.replica_id == leader.replica_id => 0,
            (newest @ 0.., oldest @ 0..) => newest - oldest,
            _ => -1,
        };
        let fields = [
            ("ClusterId:", cluster_id.to_owned()),
            ("LeaderId:", log.leader_id.0.to_string()),
            ("LeaderEpoch:", log.leader_epoch.to_string()),
            ("HighWatermark:", log.high_watermark.to_string()),
            ("MaxFollowerLag:", self.lag(slowest).to_string()),
            ("MaxFollowerLagTimeMs:", lag_ms.to_string()),
            ("CurrentVoters:", self.members(&log.current_voters)),
            ("CurrentObservers:", self.members(&log.observers)),
        ];
        fields.map(|(name, value)| format!("{name:<24}{value}")).join("\n")
    }

    /// A JSON array, with Kafka's spacing.
    fn members(&self, members: &[ReplicaState]) -> String {
        let mut objects = Vec::new();
        for member in members {
            let (id, directory) = (member.replica_id.0, DirectoryId(member.replica_directory_id));
            let mut fields = vec![format!(r#""id": {id}, "directoryId": "{directory}""#)];
            let nodes = self.nodes.iter().filter(|node| node.node_id.0 == id);
            let endpoints: Vec<_> = nodes
                .flat_map(|node| &node.listeners)
                .map(|it| format!(r#""{}://{}""#, it.name.as_str(), host_port(&it.host, it.port)))
                .collect();
            if !endpoints.is_empty() {
                fields.push(format!(r#""endpoints": [{}]"#, endpoints.join(", ")));
            }
            objects.push(format!("{{{}}}", fields.join(", ")));
        }
        format!("[{}]", objects.join(", "))
    }

    fn replication(&self, as_ages: bool) -> String {
        let time = |ms: i64| match ms {
            0.. if as_ages => format!("{} ms ago", SystemClock.wall_ms() - ms),
            _ => ms.to_string(),
        };
        let row = |member: &ReplicaState, role: &str| {
            vec![
                member.replica_id.0.to_string(),
                DirectoryId(member.replica_directory_id).to_string(),
                member.log_end_offset.to_string(),
                self.lag(member).to_string(),
                time(member.last_fetch_timestamp),
                time(member.last_caught_up_timestamp),
                role.to_owned(),
            ]
        };
        let Self { log, leader, .. } = self;
        let followers = log.current_voters.iter().filter(|it| it.replica_id != log.leader_id);
        let mut rows = vec![row(leader, "Leader")];
        rows.extend(followers.map(|member| row(member, "Follower")));
        rows.extend(log.observers.iter().map(|member| row(member, "Observer")));
        let titles = [
            "NodeId",
            "DirectoryId",
            "LogEndOffset",
            "Lag",
            "LastFetchTimestamp",
            "LastCaughtUpTimestamp",
            "Status",
        ];
        text::table(&titles.map(|title| (title, 1)), &rows, "\t")
    }
}
