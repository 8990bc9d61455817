//! Deletes records, elects leaders and unregisters nodes, with the checks of the commands.

use std::{collections::BTreeMap, fmt::Debug};

use futures::future::BoxFuture;
use ottla_client::{Client, Partition};
use serde::Serialize;

use crate::ApiError;

type Pending<'a, T> = BoxFuture<'a, Result<T, ApiError>>;

/// The logic of `topic delete-records`, `topic elect-leaders` and `node unregister`.
pub trait Maintenance: Debug + Send + Sync {
    /// The offset to delete up to in each partition: that of the first record at or after
    /// `timestamp_ms`, or else the end.
    fn offsets_at<'a>(
        &'a self,
        client: &'a Client,
        partitions: &'a [Partition],
        timestamp_ms: i64,
    ) -> Pending<'a, BTreeMap<Partition, i64>>;

    /// Checks a deletion up to these offsets, of which -1 means the end. Changes nothing.
    fn plan_deletion<'a>(
        &'a self,
        client: &'a Client,
        offsets: &'a BTreeMap<Partition, i64>,
    ) -> Pending<'a, Vec<PlannedDeletion>>;

    /// The partitions of one topic, or of all, that need an election. Changes nothing.
    fn plan_elections<'a>(
        &'a self,
        client: &'a Client,
        topic: Option<&'a str>,
        is_unclean: bool,
    ) -> Pending<'a, ElectionPlan>;

    /// What unregistering the node would do, or why it is not allowed. Changes nothing.
    fn plan_unregistration<'a>(
        &'a self,
        client: &'a Client,
        node: i32,
    ) -> Pending<'a, UnregistrationPlan>;
}

#[derive(Debug, Default, Serialize)]
pub struct PlannedDeletion {
    pub partition: i32,
    pub start_offset: i64,
    pub new_start_offset: i64,
    pub end_offset: i64,
}

#[derive(Debug, Default, Serialize)]
pub struct ElectionPlan {
    /// At most [`super::PLAN_MOVES_MAX`]. Those with a candidate come first.
    pub elections: Vec<PlannedElection>,
    /// The number of partitions that need an election, including those that are not listed.
    pub total: usize,
    /// Which replica an unclean election chooses, if the cluster reports it.
    pub rule: Option<&'static str>,
    pub warnings: Vec<String>,
}

#[derive(Debug, Default, Serialize)]
pub struct PlannedElection {
    pub topic: String,
    pub partition: i32,
    pub leader: Option<i32>,
    pub replicas: Vec<i32>,
    /// The replicas that the election can choose from.
    pub candidates: Vec<i32>,
    /// For an unclean election: the replicas, by descending leader epoch and end offset.
    pub logs: Vec<ReplicaLog>,
}

#[derive(Debug, Default, Serialize)]
pub struct ReplicaLog {
    pub node: u32,
    pub state: &'static str,
    pub was_in_sync: bool,
    pub leader_epoch: Option<i32>,
    pub end_offset: Option<i64>,
    pub damage: String,
}

#[derive(Debug, Default, Serialize)]
pub struct UnregistrationPlan {
    /// Why the node cannot be unregistered, even by force. The counts are then 0.
    pub blocker: Option<String>,
    /// The replicas that are still assigned to the node.
    pub replicas: usize,
    /// Those of them whose partition has no leader.
    pub leaderless: usize,
    /// The first of those partitions.
    pub leaderless_partitions: Vec<String>,
    /// The other replicas that no node can take, because each has one of the partition.
    pub irreplaceable: usize,
    /// What the loss of a zone would cost afterwards.
    pub warnings: Vec<String>,
}
