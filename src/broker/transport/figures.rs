//! The status and the metrics of the connections to each peer.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

use ottla_core::base::NodeId;

use super::{
    endpoint::{Shared, Transport},
    error::ConnectError,
    hello::Lane,
    link::{Link, State},
    traffic::{Open, Traffic},
};

/// This node's connection to a peer.
#[derive(Debug, Clone)]
pub struct LinkStatus {
    /// The peer.
    pub node_id: NodeId,
    /// What it is for.
    pub lane: Lane,
    /// Whether it is up.
    pub connected: bool,
    /// Why not, where an attempt failed.
    pub error: Option<ConnectError>,
    /// Round trip in seconds, while it is up.
    pub rtt_seconds: Option<f64>,
    /// How often it was made.
    pub connects: u64,
    /// Raft messages dropped for newer ones.
    pub dropped_full: u64,
    /// Raft messages that waited for too long.
    pub dropped_old: u64,
}

impl LinkStatus {
    fn of(link: &Link) -> Self {
        let (mut rtt_seconds, mut error) = (None, None);
        match link.state() {
            State::Up(session) => {
                rtt_seconds = Some(session.connection.stats().path.rtt.as_secs_f64());
            }
            State::Down(reason) => error = Some(reason),
            State::Idle | State::Connecting => {}
        }
        Self {
            node_id: link.node,
            lane: link.lane,
            connected: rtt_seconds.is_some(),
            error,
            rtt_seconds,
            connects: link.connects.load(Relaxed),
            dropped_full: link.dropped_full.load(Relaxed),
            dropped_old: link.dropped_old.load(Relaxed),
        }
    }
}

/// One value of a metric.
#[derive(Debug, Clone, PartialEq)]
pub struct Figure {
    /// The metric.
    pub name: &'static str,
    /// What it says.
    pub help: &'static str,
    /// Whether it only ever grows.
    pub is_counter: bool,
    /// Label and value.
    pub labels: [(&'static str, String); 2],
    /// The value.
    pub value: f64,
}

type Column<T> = (&'static str, &'static str, bool, fn(&T) -> f64);

/// Metric, help, whether it is a counter, and where it comes from.
const LINK_GAUGES: &[Column<LinkStatus>] = &[
    ("ottla_cluster_connected", "Whether this node's connection to a peer is up.", false, |link| {
        f64::from(u8::from(link.connected))
    }),
    (
        "ottla_cluster_rtt_seconds",
        "Smoothed round-trip time to a peer; 0 if disconnected.",
        false,
        |link| link.rtt_seconds.unwrap_or(0.0),
    ),
];

/// These outlast an unused connection, because a counter with gaps loses increments.
const LINK_COUNTERS: &[Column<LinkStatus>] = &[
    (
        "ottla_cluster_connects_total",
        "Connections that this node established to a peer.",
        true,
        |link| link.connects as f64,
    ),
    (
        "ottla_cluster_messages_dropped_full_total",
        "Raft messages to a peer that were dropped in favor of newer ones.",
        true,
        |link| link.dropped_full as f64,
    ),
    (
        "ottla_cluster_messages_dropped_old_total",
        "Raft messages to a peer that expired in the send queue.",
        true,
        |link| link.dropped_old as f64,
    ),
];

const OF_TRAFFIC: &[Column<Traffic>] = &[
    ("ottla_cluster_sent_bytes_total", "UDP bytes sent to a peer.", true, |traffic| {
        traffic.sent_bytes as f64
    }),
    ("ottla_cluster_received_bytes_total", "UDP bytes received from a peer.", true, |traffic| {
        traffic.received_bytes as f64
    }),
    (
        "ottla_cluster_lost_packets_total",
        "Packets to a peer that were retransmitted.",
        true,
        |traffic| traffic.lost_packets as f64,
    ),
];

const OF_OPEN: &[Column<Open>] = &[
    (
        "ottla_cluster_connections",
        "Open connections with a peer, in both directions.",
        false,
        |open| f64::from(open.connections),
    ),
    (
        "ottla_cluster_mtu_bytes",
        "Largest UDP payload in use to a peer; 0 if disconnected.",
        false,
        |open| f64::from(open.mtu_bytes),
    ),
];

impl Transport {
    /// This node's connections to peers that are up or should be, by node and lane.
    #[must_use]
    pub fn links(&self) -> Vec<LinkStatus> {
        statuses(self.shared())
    }

    /// About how much processor time encryption, packets and timers have taken. What is done with
    /// what was carried is not in it.
    #[must_use]
    pub fn cpu_seconds(&self) -> f64 {
        self.shared().meter.seconds()
    }

    /// What went over the connections with each peer, by lane.
    #[must_use]
    pub fn traffic(&self) -> BTreeMap<(NodeId, Lane), Traffic> {
        self.shared().traffic.sums()
    }

    /// The connections as metrics, for whoever renders them.
    #[must_use]
    pub fn figures(&self) -> Vec<Figure> {
        let row = |link: LinkStatus| ((link.node_id, link.lane), link);
        let mut figures = figures_of(LINK_GAUGES, &self.links().into_iter().map(row).collect());
        let all = self.shared().links().into_iter().map(|link| row(LinkStatus::of(&link)));
        figures.extend(figures_of(LINK_COUNTERS, &all.collect()));
        figures.extend(figures_of(OF_TRAFFIC, &self.traffic()));
        figures.extend(figures_of(OF_OPEN, &self.shared().traffic.open()));
        figures
    }
}

fn figures_of<T>(columns: &[Column<T>], rows: &BTreeMap<(NodeId, Lane), T>) -> Vec<Figure> {
    let column = |(name, help, is_counter, value): &Column<T>| {
        let (name, help, is_counter, value) = (*name, *help, *is_counter, *value);
        rows.iter().map(move |((peer, lane), row)| Figure {
            name,
            help,
            is_counter,
            labels: [("peer", peer.to_string()), ("lane", lane.name().to_owned())],
            value: value(row),
        })
    };
    columns.iter().flat_map(column).collect()
}

fn statuses(shared: &Shared) -> Vec<LinkStatus> {
    let listed = shared.links().into_iter().filter_map(|link| {
        let status = LinkStatus::of(&link);
        (status.connected || link.should_be_up()).then_some(status)
    });
    listed.collect()
}
