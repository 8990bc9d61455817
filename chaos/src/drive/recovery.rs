//! The operator's part: restarting and replacing nodes, and changing the voters. A node with damaged
//! files is only restarted, because it must repair itself.

use std::{convert::Infallible, time::Duration};

use kafka_protocol::{
    messages::{
        ElectLeadersRequest, MetadataRequest, UpdateFeaturesRequest,
        elect_leaders_request::TopicPartitions, update_features_request::FeatureUpdateKey,
    },
    protocol::StrBytes,
};
use ottla_client::{Client, ClientError, Lane, Target};
use ottla_metadata::features::{METADATA_VERSION, METADATA_VERSION_MAX};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::{Backend, Driver, LOOK, PATIENCE, VOTES_AGAIN, VoterChange};
use crate::{load::CHANGING, scenario::Fault};

/// Kafka's number for a level that is raised.
const UPGRADE: i8 = 1;
/// And for an election of whoever is there.
const UNCLEAN: i8 = 1;

impl<B: Backend, P: FnMut(String)> Driver<'_, B, P> {
    /// Changes the voters, as soon as that is possible.
    pub(super) async fn change_voter(
        &mut self,
        node: u32,
        change: VoterChange,
        within: Duration,
    ) -> Result<(), B::Error> {
        let until = Instant::now() + within;
        loop {
            self.backend.are_alive()?;
            match self.backend.change_voter(node, change, within).await {
                // It may have much to catch up, or another change is under way.
                Err(_) if Instant::now() <= until => sleep(LOOK * 10).await,
                answer => return answer,
            }
        }
    }

    /// Makes a node a voter again, now or once all else is well: others may be missing for it.
    pub(super) async fn votes_again(&mut self, node: u32) {
        let joined = self.joins(node, VOTES_AGAIN).await;
        let voter = VoterChange::Add;
        if joined.is_err() || self.change_voter(node, voter, VOTES_AGAIN).await.is_err() {
            self.no_voters.insert(node);
        } else {
            self.no_voters.remove(&node);
        }
    }

    /// Kills all nodes, destroys the disks of the `lost` ones and recovers the quorum.
    pub(super) async fn lose_quorum(&mut self, step: usize, lost: &[u32]) -> Result<(), B::Error> {
        let all: Vec<u32> = (1..=self.backend.nodes()).collect();
        self.backend.kill(&all).await?;
        self.down.extend(all.iter().map(|node| (*node, step)));
        lost.iter().try_for_each(|node| self.backend.wipe(*node))?;
        self.backend.recover_quorum(lost)
    }

    /// Starts all nodes after [`Self::lose_quorum`] and makes them voters again.
    pub(super) async fn restart_recovered(&mut self) -> Result<(), B::Error> {
        for node in 1..=self.backend.nodes() {
            self.backend.start(node).await?;
            self.down.remove(&node);
        }
        for node in 1..=self.backend.nodes() {
            self.votes_again(node).await;
        }
        Ok(())
    }

    /// Empties a node and stops it.
    pub(super) async fn decommission(&mut self, node: u32) -> Result<(), B::Error> {
        let operator = self.backend.operator().cloned();
        let is_emptied = self.backend.decommission(node, false);
        match operator {
            Some(operator) => tokio::select! {
                emptied = is_emptied => emptied?,
                never = give_up_lost(operator) => match never {},
            },
            None => is_emptied.await?,
        }
        self.emptied = Some(node);
        self.change_voter(node, VoterChange::Remove, PATIENCE).await?;
        self.backend.stop(&[node]).await
    }

    /// Has whoever was emptied hold replicas again, once it votes again and can reach the others.
    pub(super) async fn refill(&mut self) -> Result<(), B::Error> {
        let may = |node: &u32| !self.no_voters.contains(node) && self.is_calm();
        if let Some(node) = self.emptied.filter(may) {
            self.backend.decommission(node, true).await?;
            self.emptied = None;
        }
        Ok(())
    }

    /// Starts a node again, as whoever runs it would.
    pub(super) async fn come_back(&mut self, node: u32, fault: Fault) -> Result<(), B::Error> {
        // It would not start without.
        if self.expired.contains(&node) {
            self.backend.renew_certificate(node, None).await?;
        }
        match fault {
            Fault::DiskFails { .. } => {
                self.backend.are_alive()?;
                if self.backend.is_running(node) {
                    self.backend.stop(&[node]).await?;
                } else {
                    self.say(format!("         node {node} had exited on its own"));
                }
                self.backend.excuse(node, false);
                self.backend.start(node).await?;
            }
            Fault::Unmount { .. } => {
                self.backend.stop(&[node]).await?;
                self.backend.unmount(node, None);
                self.backend.start(node).await?;
                self.votes_again(node).await;
            }
            Fault::Wipe => self.come_back_empty(node).await?,
            Fault::Decommission => {
                self.come_back_empty(node).await?;
                self.refill().await?;
            }
            Fault::ChangeVersion => {
                if let Some(version) = self.backend.change_version(node) {
                    self.say(format!("         node {node} now runs {version}"));
                }
                self.backend.start(node).await?;
            }
            _ => self.backend.start(node).await?,
        }
        Ok(())
    }

    /// Whether the node whose metadata store was damaged has made itself a voter again.
    pub(super) async fn is_store_repaired(&self) -> bool {
        let Some((node, client)) = self.damaged_store.zip(self.backend.operator()) else {
            return true;
        };
        self.backend.is_member(node).await
            && matches!(timeout(VOTES_AGAIN, client.voter_ids()).await, Ok(Ok(voters)) if voters.contains(&(node as i32)))
    }

    /// A node whose disks are empty joins anew, and becomes a voter again.
    async fn come_back_empty(&mut self, node: u32) -> Result<(), B::Error> {
        self.backend.wipe(node)?;
        self.backend.start(node).await?;
        self.votes_again(node).await;
        Ok(())
    }

    /// Brings a rolling upgrade to its end: every node runs the newer version, and the metadata may
    /// hold what the older one does not read.
    pub(super) async fn upgrade(&mut self) -> Result<(), B::Error> {
        for node in 1..=self.backend.nodes() {
            if self.backend.runs_older(node) {
                self.backend.stop(&[node]).await?;
                self.come_back(node, Fault::ChangeVersion).await?;
                self.joins(node, PATIENCE).await?;
            }
        }
        self.say(format!("all nodes are upgraded, and {METADATA_VERSION} is raised"));
        let until = Instant::now() + PATIENCE;
        while !self.raises_level().await {
            self.backend.are_alive()?;
            if Instant::now() > until {
                return Err(self.backend.too_late("the metadata version to be raised"));
            }
            sleep(LOOK).await;
        }
        Ok(())
    }

    /// Whether the metadata has the newest level. Refused while a broker of the older version is not
    /// known to have gone.
    async fn raises_level(&self) -> bool {
        let Some(client) = self.backend.operator() else { return false };
        let level = FeatureUpdateKey::default()
            .with_feature(StrBytes::from_static_str(METADATA_VERSION))
            .with_max_version_level(METADATA_VERSION_MAX as i16)
            .with_upgrade_type(UPGRADE);
        let request = UpdateFeaturesRequest::default().with_feature_updates(vec![level]);
        let answer = client.call(Target::Any, Lane::GENERAL, &request).await;
        answer.is_ok_and(|answer| answer.error_code == 0)
    }

    /// Waits until a node is a member.
    pub(super) async fn joins(&mut self, node: u32, within: Duration) -> Result<(), B::Error> {
        let until = Instant::now() + within;
        while !self.backend.is_member(node).await {
            self.backend.are_alive()?;
            if Instant::now() > until {
                return Err(self.backend.too_late("a node to join"));
            }
            sleep(LOOK).await;
        }
        Ok(())
    }
}

/// Where the only replica of a partition was lost with its disk while it was being copied, nobody leads
/// until whoever runs the cluster takes the loss: a copy may lack records. The topics at hand are those
/// with a single replica, which nobody writes to.
async fn give_up_lost(operator: Client) -> Infallible {
    loop {
        sleep(LOOK * 50).await;
        if let Err(error) = elect_copies(&operator).await {
            debug!(%error, "no replicas were elected");
        }
    }
}

async fn elect_copies(operator: &Client) -> Result<(), ClientError> {
    let all = MetadataRequest::default().with_topics(None);
    let topics = operator.call(Target::Any, Lane::GENERAL, &all).await?.topics;
    let leaderless = topics.into_iter().filter_map(|topic| {
        let name = topic.name.filter(|name| name.starts_with(CHANGING))?;
        let partitions = topic.partitions.iter().filter(|it| it.leader_id.0 < 0);
        let partitions: Vec<_> = partitions.map(|it| it.partition_index).collect();
        let wanted = TopicPartitions::default().with_topic(name).with_partitions(partitions);
        Some(wanted).filter(|wanted| !wanted.partitions.is_empty())
    });
    let leaderless: Vec<_> = leaderless.collect();
    if !leaderless.is_empty() {
        let request = ElectLeadersRequest::default()
            .with_election_type(UNCLEAN)
            .with_topic_partitions(Some(leaderless))
            .with_timeout_ms(PATIENCE.as_millis() as i32);
        operator.call(Target::Any, Lane::GENERAL, &request).await?;
    }
    Ok(())
}
