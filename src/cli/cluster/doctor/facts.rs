//! The input of the checks: what the cluster reported, and why anything is missing.

use std::collections::BTreeMap;

use ottla_cluster::{damage::Report, tiering, zones::Zones};

use ottla_client::{
    ClientError, Directory, Feature, Partition, TopicDescription, WireError,
    inspect::{Settings, Voter},
};
use ottla_core::{
    config::ProcessRoles,
    link::admin::LinkStatus,
    protocol::node_report::{Health, NodeReport},
};

use super::slow_nodes::Slowness;
use crate::common::failure::{Failure, next_step};

/// A fact, or the reason why it is unknown.
pub(super) type Fact<T> = Result<T, Gap>;

/// Why a fact is unknown, and how to make it available.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Gap {
    pub(super) reason: String,
    pub(super) next: String,
}

impl Gap {
    pub(super) fn new(reason: impl Into<String>, next: impl Into<String>) -> Self {
        Self { reason: reason.into(), next: next.into() }
    }
}

impl From<ClientError> for Gap {
    fn from(error: ClientError) -> Self {
        let reason = match error.wire() {
            // Without the topic's name, so that the output can list all such topics together.
            Some(WireError::TopicAuthorizationFailed) => {
                "reading a topic's configs requires DESCRIBE_CONFIGS on the topic".to_owned()
            }
            _ => error.to_string(),
        };
        let next = next_step(&Failure::Client(error));
        Self::new(reason, next.unwrap_or_else(|| "check the node's log, then try again".to_owned()))
    }
}

#[derive(Debug, Clone)]
pub(super) struct Facts {
    /// Every registered node, by id.
    pub(super) nodes: Vec<Node>,
    pub(super) quorum: Quorum,
    /// The topics that the user may describe.
    pub(super) topics: Fact<Vec<Topic>>,
    /// The replicas that reassignments are adding.
    pub(super) adding: Fact<BTreeMap<Partition, Vec<i32>>>,
    pub(super) links: Fact<Vec<LinkStatus>>,
    pub(super) damage: Fact<Report>,
    /// `None` if no node has a rack and the cluster does not report its zones.
    pub(super) zones: Fact<Option<Zones>>,
}

impl Facts {
    /// The nodes that can host replicas.
    pub(super) fn brokers(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| !node.is_controller_only())
    }

    /// The reports of the nodes that sent one.
    pub(super) fn reports(&self) -> impl Iterator<Item = &NodeReport> {
        self.nodes.iter().filter_map(|node| node.report.as_ref().ok())
    }
}

/// The response to DescribeQuorum.
#[derive(Debug, Clone)]
pub(super) enum Quorum {
    Voters(Vec<Voter>),
    /// The bootstrap server reached no leader in time.
    NoResponse,
    Unknown(Gap),
}

#[derive(Debug, Clone)]
pub(super) struct Topic {
    pub(super) description: TopicDescription,
    pub(super) settings: Fact<Settings>,
}

impl Topic {
    pub(super) fn object(&self) -> String {
        format!("topic {}", self.description.name)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Node {
    pub(super) id: i32,
    /// The advertised address of the listener that the doctor uses.
    pub(super) address: String,
    pub(super) fenced: bool,
    pub(super) rack: Option<String>,
    pub(super) roles: ProcessRoles,
    pub(super) contact: Contact,
    pub(super) directories: Fact<Vec<Directory>>,
    pub(super) report: Fact<NodeReport>,
    pub(super) clock: Fact<ClockSample>,
    /// Empty without a report.
    pub(super) health: Health,
    /// Empty without a report.
    pub(super) slowness: Slowness,
    /// `None` if the node knows of no object store.
    pub(super) tiering: Fact<Option<tiering::Report>>,
    pub(super) settings: Fact<Settings>,
    pub(super) features: Fact<Vec<Feature>>,
    /// The cause and the next step, if the node knows no quorum leader.
    pub(super) quorum_problem: Option<String>,
    /// What a fenced node that rejects clients has told its peers.
    pub(super) rejection: Option<String>,
}

impl Node {
    /// A node of which nothing is known but its registration.
    pub(super) fn unchecked(id: i32, address: String, fenced: bool, contact: Contact) -> Self {
        let gap = Gap::new(
            "the node cannot be reached through this listener",
            "start the node or correct its advertised address, then run the doctor again",
        );
        Self {
            id,
            address,
            fenced,
            rack: None,
            roles: ProcessRoles::Combined,
            contact,
            directories: Err(gap.clone()),
            report: Err(gap.clone()),
            clock: Err(gap.clone()),
            health: Health::default(),
            slowness: Slowness::default(),
            tiering: Err(gap.clone()),
            settings: Err(gap.clone()),
            features: Err(gap),
            quorum_problem: None,
            rejection: None,
        }
    }

    pub(super) fn is_controller_only(&self) -> bool {
        self.roles == ProcessRoles::ControllerOnly
    }

    pub(super) fn object(&self) -> String {
        format!("node {}", self.id)
    }
}

/// The result of connecting to a node's advertised address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Contact {
    /// A node of this cluster responded. Only its report confirms that it is the right one.
    Reached,
    /// The connection, the login or the first request failed with this error.
    Unreachable(String),
    /// Something else responded, such as `node 2`.
    Misdirected(String),
    /// The node does not advertise the listener.
    NotAdvertised,
}

/// A node's wall clock, compared with this machine's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ClockSample {
    /// How far the node's clock is ahead.
    pub(super) offset_ms: i64,
    /// The largest possible error of the offset: half of the round trip.
    pub(super) error_ms: u64,
}

impl ClockSample {
    /// The node read `node_ms` between this machine's `sent_ms` and `received_ms`.
    pub(super) const fn new(sent_ms: i64, node_ms: i64, received_ms: i64) -> Self {
        Self {
            offset_ms: node_ms.saturating_sub(sent_ms.midpoint(received_ms)),
            error_ms: received_ms.abs_diff(sent_ms).div_ceil(2),
        }
    }
}

/// The value of a numeric config.
pub(super) fn number(settings: &Settings, key: &str) -> Option<usize> {
    settings.get(key)?.trim().parse().ok()
}
