//! Whether a node can stop without harming a partition or the metadata quorum. Not a stable Rust API.
//!
//! `survey` collects the facts and `decide` turns them into a [`Verdict`]. Both `ottla node can-stop`
//! and `GET /node/can-stop` use them. A verdict describes one moment and reserves nothing.
//!
//! Differs from Kafka: a DescribeQuorum request carries a [`Request`] as JSON in a private tagged
//! field. The response has the same field, with the verdict as JSON, or empty beside an error code.
//! A response without the field comes from a broker that lacks the extension.
//!
//! The command and the route print these types as JSON, so never rename a field or a kind.

mod decide;
mod survey;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use self::survey::UnknownNode;
pub use self::survey::{FAULTS_MAX, Fault, HealthChecks, NodeHealth, ReplicaFault};

/// The tag of the field, far above those that Kafka assigns.
pub const TAG: i32 = ottla_core::protocol::tags::CAN_STOP;
/// The pause between two checks of a caller that waits.
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The most partitions that one blocker names.
const LISTED_PARTITIONS_MAX: usize = 20;

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Request {
    pub node: u32,
    /// Checks instead that `node` has recovered from its restart, so that it blocks no other node.
    pub after: bool,
    /// Accepts the blockers that the number of replicas or voters makes unavoidable.
    pub accept_downtime: bool,
    /// Bounds the wait for other nodes. `None` selects the default.
    pub timeout_ms: Option<u32>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Verdict {
    pub node: u32,
    /// True exactly if there are no `blockers`.
    pub safe: bool,
    /// At most one for each kind and node.
    pub blockers: Vec<Blocker>,
    /// The blockers that [`Request::accept_downtime`] covers.
    pub accepted: Vec<Blocker>,
    /// What could not be checked. Always empty, but the manual lists it in the JSON output.
    pub warnings: Vec<String>,
}

impl Verdict {
    /// Whether waiting cannot change the result.
    #[must_use]
    pub fn is_final(&self) -> bool {
        self.safe || self.blockers.iter().any(|blocker| blocker.permanent)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Blocker {
    pub kind: Kind,
    /// The node that causes it, if there is one.
    pub node: Option<u32>,
    /// Whether it lasts until the operator changes a topic or the voters.
    pub permanent: bool,
    /// Includes the partitions that are not listed.
    pub partition_count: usize,
    /// The first ones that the caller may describe, as `TOPIC-PARTITION`.
    pub partitions: Vec<String>,
    pub message: String,
    pub next_step: String,
}

/// Blockers are reported in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    NoQuorum,
    OnlyReplica,
    NoSpareReplica,
    NoSpareVoter,
    DamagedStore,
    Unresponsive,
    ShuttingDown,
    NotReady,
    VoterDown,
    VoterLagging,
    VotersChanging,
    NodeDown,
    Leaderless,
    Unregistered,
    OfflineReplica,
    DiskFull,
    DamagedReplica,
    CatchingUp,
    Reassigning,
    /// A kind of a later release.
    #[serde(other)]
    Other,
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::Arc};

    use ottla_core::base::{DirectoryId, NodeId, PartitionIndex, TopicId, TopicPartition};
    use ottla_metadata::{
        Batch, ConfigResourceType, MetadataImage, Record, directory,
        records::{ConfigRecord, PartitionRecord, RegisterBrokerRecord, TopicRecord},
    };
    use ottla_quorum::Member;
    use uuid::Uuid;

    use super::{
        Fault, Kind,
        Kind::*,
        LISTED_PARTITIONS_MAX, NodeHealth, ReplicaFault, Request, Verdict,
        decide::{Facts, Response, decide, no_quorum},
    };
    use crate::{Description, Replica};

    const TOPIC: TopicId = TopicId(Uuid::from_u128(77));
    const FIRST: TopicPartition = TopicPartition { topic: TOPIC, partition: PartitionIndex(0) };
    const COMMITTED: u64 = 100;

    /// Healthy nodes, and the topic `t` with `min.insync.replicas=2`.
    struct World {
        brokers: BTreeMap<u32, RegisterBrokerRecord>,
        partitions: Vec<PartitionRecord>,
        min_isr: Option<&'static str>,
        quorum: Description,
        health: BTreeMap<u32, NodeHealth>,
    }

    impl World {
        fn new(nodes: u32, voters: u32, replicas: &[u32]) -> Self {
            let incarnation = |node: u32| Uuid::from_u128(node.into());
            let broker = |node: u32| RegisterBrokerRecord {
                broker_id: node,
                incarnation_id: incarnation(node).into(),
                broker_epoch: node.into(),
                ..RegisterBrokerRecord::default()
            };
            let health = |node| NodeHealth {
                incarnation: incarnation(node).as_bytes().to_vec(),
                default_min_isr: 1,
                ..NodeHealth::default()
            };
            let member = |node: u32| {
                let member =
                    Member { node_id: NodeId(node), directory_id: DirectoryId(Uuid::nil()) };
                let mut replica = Replica::new(node.into(), member, node <= voters);
                (replica.matched, replica.is_active) = (COMMITTED, true);
                replica
            };
            let partition = PartitionRecord {
                topic_id: TOPIC.into(),
                replicas: replicas.to_vec(),
                isr: replicas.to_vec(),
                leader: replicas.first().copied(),
                directories: replicas.iter().map(|_| directory::UNASSIGNED.into()).collect(),
                ..PartitionRecord::default()
            };
            Self {
                brokers: (1..=nodes).map(|node| (node, broker(node))).collect(),
                partitions: vec![partition],
                min_isr: Some("2"),
                quorum: Description {
                    replicas: (1..=nodes).map(member).collect(),
                    ..Default::default()
                },
                health: (1..=nodes).map(|node| (node, health(node))).collect(),
            }
        }

        fn three() -> Self {
            Self::new(3, 3, &[1, 2, 3])
        }

        fn health(&mut self, node: u32) -> &mut NodeHealth {
            self.health.get_mut(&node).unwrap()
        }

        fn broker(&mut self, node: u32) -> &mut RegisterBrokerRecord {
            self.brokers.get_mut(&node).unwrap()
        }

        fn leave_isr(&mut self, node: u32) {
            self.partitions[0].isr.retain(|one| *one != node);
        }

        /// The node has exited, and the cluster has noticed.
        fn down(&mut self, node: u32) {
            self.health.remove(&node);
            self.broker(node).fenced = true;
            self.leave_isr(node);
        }

        fn fault(&mut self, reporter: u32, node: u32, fault: Fault) {
            self.health(reporter).faults.push(ReplicaFault::new(FIRST, NodeId(node), fault));
        }

        fn facts(&self) -> Facts {
            let mut records: Vec<Record> = self.brokers.values().cloned().map(Into::into).collect();
            records.push(TopicRecord { name: "t".to_owned(), topic_id: TOPIC.into() }.into());
            records.extend(self.partitions.iter().cloned().map(Record::from));
            records.extend(self.min_isr.map(|value| {
                Record::from(ConfigRecord {
                    resource_type: ConfigResourceType::Topic.wire().into(),
                    resource_name: "t".to_owned(),
                    name: "min.insync.replicas".to_owned(),
                    value: Some(value.to_owned()),
                })
            }));
            let health =
                self.health.iter().map(|(node, one)| (*node, Response::Health(one.clone())));
            Facts {
                image: Arc::new(MetadataImage::default().apply(COMMITTED, &Batch::new(records)).0),
                quorum: self.quorum.clone(),
                committed: COMMITTED,
                responses: health.map(|(node, one)| (NodeId(node), one)).collect(),
            }
        }

        fn verdict(&self, request: Request) -> Verdict {
            let verdict = decide(&self.facts(), request, &|_| true).unwrap();
            assert_eq!(verdict.safe, verdict.blockers.is_empty());
            verdict
        }

        /// The kind of each blocker, and its node or 0.
        fn blockers(&self, request: Request) -> Vec<(Kind, u32)> {
            let blockers = self.verdict(request).blockers;
            blockers.iter().map(|one| (one.kind, one.node.unwrap_or(0))).collect()
        }
    }

    fn stop(node: u32) -> Request {
        Request { node, ..Request::default() }
    }

    fn accepting(node: u32) -> Request {
        Request { accept_downtime: true, ..stop(node) }
    }

    fn after(node: u32) -> Request {
        Request { after: true, ..stop(node) }
    }

    #[test]
    fn any_node_of_a_healthy_cluster_can_stop() {
        let world = World::new(4, 3, &[1, 2, 3]);
        for node in 1..=4 {
            assert_eq!(world.blockers(stop(node)), []);
            assert_eq!(world.blockers(after(node)), []);
        }
        assert!(decide(&world.facts(), stop(5), &|_| true).is_err());
        assert_eq!(world.blockers(after(5)), [(NotReady, 5)]);
    }

    #[test]
    fn unconfirmed_metadata_is_never_safe() {
        let verdict = no_quorum(accepting(1));
        assert!(!verdict.safe && !verdict.is_final());
    }

    #[test]
    fn a_node_in_transition_blocks_although_the_metadata_shows_it_in_sync() {
        let check = |kind, change: fn(&mut World)| {
            // Node 5 has no replica, and the quorum could spare it.
            let mut world = World::new(5, 5, &[1, 2, 3]);
            change(&mut world);
            assert_eq!(world.blockers(accepting(1)), [(kind, 5)]);
            assert!(!world.verdict(stop(1)).is_final());
            assert_eq!(world.blockers(after(5)), [(kind, 5)]);
            assert_eq!(world.blockers(stop(5)), [], "a node does not block itself");
        };
        check(Unresponsive, |world| drop(world.health.remove(&5)));
        check(ShuttingDown, |world| world.health(5).is_stopping = true);
        check(ShuttingDown, |world| world.broker(5).in_controlled_shutdown = true);
        check(NotReady, |world| world.health(5).incarnation[0] ^= 1);
        check(NotReady, |world| world.health(5).problem = Some("log recovery".to_owned()));
        check(NotReady, |world| world.broker(5).fenced = true);
    }

    #[test]
    fn a_node_that_is_down_blocks_only_if_it_is_needed() {
        let mut world = World::three();
        world.down(3);
        assert_eq!(world.blockers(accepting(1)), [(VoterDown, 3), (NodeDown, 3)]);
        assert_eq!(world.blockers(stop(3)), []);
        assert_eq!(world.blockers(after(1)), []);

        let mut world = World::new(5, 5, &[1, 2, 3, 4]);
        world.down(3);
        assert_eq!(world.blockers(stop(1)), []);
        world.down(5);
        assert_eq!(world.blockers(stop(1)), [(VoterDown, 3), (VoterDown, 5)]);
    }

    #[test]
    fn a_voter_that_lags_blocks_even_if_the_quorum_could_spare_it() {
        let mut world = World::new(5, 5, &[1, 2, 3]);
        world.quorum.replicas[4].matched = COMMITTED - 1;
        world.quorum.replicas[3].is_active = false;
        assert_eq!(world.blockers(stop(1)), [(VoterLagging, 4), (VoterLagging, 5)]);
        assert_eq!(world.blockers(after(5)), [(VoterLagging, 5)]);

        let mut world = World::new(4, 3, &[1, 2, 3]);
        world.quorum.replicas[3].matched = 0;
        assert_eq!(world.blockers(stop(1)), [], "a learner may lag");
        world.quorum.is_changing = true;
        assert_eq!(world.blockers(stop(1)), [(VotersChanging, 0)]);
    }

    #[test]
    fn a_replica_that_is_catching_up_blocks_the_in_sync_ones() {
        for min_isr in ["1", "2"] {
            let mut world = World { min_isr: Some(min_isr), ..World::three() };
            world.leave_isr(3);
            assert_eq!(world.blockers(accepting(1)), [(CatchingUp, 3)]);
            assert_eq!(world.blockers(after(3)), [(CatchingUp, 3)]);
            assert_eq!(world.blockers(stop(3)), []);
        }
        let mut world = World::three();
        world.fault(1, 3, Fault::Lagging);
        assert_eq!(world.blockers(stop(2)), [(CatchingUp, 3)], "it is about to leave the ISR");
    }

    #[test]
    fn a_partition_without_a_spare_replica_blocks_permanently_unless_accepted() {
        for (replicas, kind) in [(&[1][..], OnlyReplica), (&[1, 2][..], NoSpareReplica)] {
            let world = World::new(3, 3, replicas);
            assert_eq!(world.blockers(stop(1)), [(kind, 1)]);
            assert!(world.verdict(stop(1)).is_final());
            let accepted = world.verdict(accepting(1));
            assert!(accepted.safe && accepted.accepted[0].partitions == ["t-0"]);
            assert_eq!(world.blockers(stop(3)), []);
        }
        let mut world = World::new(5, 5, &[1, 2]);
        world.down(2);
        assert_eq!(world.blockers(accepting(1)), [(NodeDown, 2)], "it would become leaderless");
    }

    #[test]
    fn one_or_two_voters_block_permanently_unless_accepted() {
        for voters in [1, 2] {
            let mut world = World::new(3, voters, &[1, 2, 3]);
            assert_eq!(world.blockers(stop(1)), [(NoSpareVoter, 1)]);
            assert!(world.verdict(stop(1)).is_final());
            assert_eq!(world.blockers(accepting(1)), []);
            assert_eq!(world.blockers(stop(3)), []);

            world.health(1).has_damaged_store = true;
            assert_eq!(world.blockers(accepting(1)), [(DamagedStore, 1)]);
            assert!(world.verdict(accepting(1)).is_final());
        }
        let mut world = World::three();
        world.health(1).has_damaged_store = true;
        assert_eq!(world.blockers(stop(1)), [], "a restart repairs it");
        assert_eq!(world.blockers(stop(2)), [(DamagedStore, 1)]);
    }

    #[test]
    fn a_reassignment_blocks_only_while_the_partition_needs_it() {
        let moving = |replicas: &[u32], adding: &[u32], removing: &[u32]| {
            let mut world = World::new(4, 3, replicas);
            adding.iter().for_each(|node| world.leave_isr(*node));
            world.partitions[0].adding_replicas = adding.to_vec();
            world.partitions[0].removing_replicas = removing.to_vec();
            world
        };
        let world = moving(&[1, 2, 4, 3], &[4], &[3]);
        for node in 1..=4 {
            assert_eq!(world.blockers(stop(node)), []);
            assert_eq!(world.blockers(after(node)), []);
        }
        // The only replica is moving away, or gains a spare.
        for world in [moving(&[1, 2], &[2], &[1]), moving(&[1, 2, 3], &[2, 3], &[])] {
            assert_eq!(world.blockers(accepting(1))[0], (Reassigning, 2));
            assert!(!world.verdict(stop(1)).is_final());
        }
        assert_eq!(moving(&[1, 2], &[2], &[1]).blockers(stop(2)), [(OnlyReplica, 2)]);
    }

    #[test]
    fn a_damaged_or_offline_replica_does_not_count() {
        for fault in [Fault::Repairing, Fault::Damaged] {
            let mut world = World { min_isr: Some("1"), ..World::three() };
            world.fault(3, 3, fault);
            world.fault(1, 3, Fault::Lagging);
            assert_eq!(world.blockers(stop(1)), [(DamagedReplica, 3)]);
            assert_eq!(world.blockers(stop(3)), []);
            assert_eq!(world.verdict(after(3)).safe, fault == Fault::Damaged);
        }
        let mut world = World::three();
        world.fault(3, 3, Fault::Offline);
        assert_eq!(world.blockers(stop(1)), [(OfflineReplica, 3)]);
        world.health(3).faults.clear();
        world.partitions[0].directories[2] = directory::LOST.into();
        assert_eq!(world.blockers(stop(1)), [(OfflineReplica, 3)]);
        world.min_isr = Some("1");
        assert_eq!(world.blockers(stop(1)), []);
    }

    #[test]
    fn a_leaderless_partition_blocks_its_replicas_but_not_their_recovery() {
        let mut world = World::new(4, 3, &[1, 2, 3]);
        world.partitions[0].leader = None;
        assert_eq!(world.blockers(stop(1)), [(Leaderless, 0)]);
        assert_eq!(world.verdict(stop(1)).blockers[0].partition_count, 1);
        assert_eq!(world.blockers(stop(4)), []);
        assert_eq!(world.blockers(after(1)), []);
    }

    #[test]
    fn the_highest_default_of_min_isr_counts() {
        let mut world = World { min_isr: None, ..World::three() };
        assert_eq!(world.blockers(stop(1)), []);
        world.health(2).default_min_isr = 3;
        assert_eq!(world.blockers(stop(1)), [(NoSpareReplica, 1)]);
    }

    #[test]
    fn a_blocker_counts_all_partitions_but_names_few_and_only_visible_ones() {
        let mut world = World::new(3, 3, &[1]);
        let first = world.partitions[0].clone();
        let numbered = |partition_id| PartitionRecord { partition_id, ..first.clone() };
        world.partitions = (0..50).map(numbered).collect();
        for (is_visible, listed) in [(true, LISTED_PARTITIONS_MAX), (false, 0)] {
            let verdict = decide(&world.facts(), stop(1), &|_| is_visible).unwrap();
            let blocker = &verdict.blockers[0];
            assert_eq!((blocker.partition_count, blocker.partitions.len()), (50, listed));
        }
    }

    /// Checks every combination of five conditions on four other nodes against the guarantee.
    #[test]
    fn a_safe_stop_always_leaves_min_isr_and_a_majority() {
        let mut safe = 0;
        for (mut combination, min_isr) in (0..5u32.pow(4)).flat_map(|one| [(one, 2), (one, 3)]) {
            let mut world = World::new(5, 5, &[1, 2, 3, 4]);
            world.min_isr = Some(if min_isr == 2 { "2" } else { "3" });
            let (mut in_sync, mut voting) = (0, 0);
            for node in 2..=5 {
                let condition = combination % 5;
                combination /= 5;
                match condition {
                    1 => world.down(node),
                    2 => drop(world.health.remove(&node)),
                    3 => world.leave_isr(node),
                    4 => world.fault(node, node, Fault::Offline),
                    _ => in_sync += usize::from(node <= 4),
                }
                voting += usize::from(!matches!(condition, 1 | 2));
            }
            if world.verdict(accepting(1)).safe {
                assert!(in_sync >= min_isr && voting >= 3, "{in_sync} in sync, {voting} voting");
                safe += 1;
            }
        }
        assert!(safe > 10, "{safe}");
    }

    #[test]
    fn a_full_replica_does_not_count_unless_the_stopping_one_is_full_too() {
        let mut world = World::three();
        world.fault(2, 2, Fault::Full);
        assert_eq!(world.blockers(stop(3)), [(DiskFull, 2)]);
        assert_eq!(world.blockers(stop(2)), []);
        assert_eq!(world.blockers(after(2)), []);
        world.fault(3, 3, Fault::Full);
        assert_eq!(world.blockers(stop(3)), []);
        world.leave_isr(2);
        assert_eq!(world.blockers(stop(3)), [(DiskFull, 2)]);
        assert_eq!(world.blockers(after(2)), [(DiskFull, 2)]);
    }

    #[test]
    fn a_replica_of_an_unregistered_node_waits_for_its_replacement() {
        let mut world = World::new(4, 3, &[1, 2, 4]);
        world.down(4);
        world.brokers.remove(&4);
        assert_eq!(world.blockers(stop(1)), [(Unregistered, 4)]);
    }
}
