//! The settings from which `NodeConfig` takes a node's identity, directories and timeouts.

#![expect(unreachable_pub, reason = "the macros declare public items")]

use crate::config::{
    definition::definitions,
    fields::{config_struct, text_enum},
    layers::BrokerLayers,
};

text_enum! {
    /// The form of the node's own log.
    LogFormat {
        /// For people.
        Text = "text",
        /// One JSON object per line.
        Json = "json",
    }
}

config_struct! {
    /// The values of the node's file, before `NodeConfig` checks and converts them.
    FileSettings from BrokerLayers<'_>:
    "node.id" as node_id: Option<i32> = None, at_least(0), High, ReadOnly,
        "Id of this node, unique in the cluster";
    "broker.rack" as rack: Option<String> = None, Any, Medium, ReadOnly,
        "Rack of the broker, used for rack-aware replica placement and fetching from the closest \
         replica";
    "log.dirs" as log_dirs: Option<Vec<String>> =
        None, List { may_be_empty: false }, High, ReadOnly,
        "Log directories; defaults to log.dir";
    "metadata.log.dir" as metadata_dir: Option<String> = None, Any, High, ReadOnly,
        "Directory for the metadata log, which the node needs to run; defaults to the first of \
         log.dirs";
    "ottla.seeds" as seeds: Vec<String> = Some(""), Endpoints, High, ReadOnly,
        "Cluster listener addresses of the nodes to join, as HOST:PORT,…";
    "ottla.cluster.keep.alive.ms" as keep_alive_ms: i32 =
        Some("500"), at_least(10), Medium, ReadOnly,
        "Interval between keep-alive packets on an idle connection to another node";
    "ottla.cluster.idle.timeout.ms" as idle_timeout_ms: i32 =
        Some("3000"), at_least(100), Medium, ReadOnly,
        "Time without traffic from another node after which the connection to it is closed";
    "ottla.cluster.failure.detector.timeout.ms" as failure_detector_timeout_ms: i32 =
        Some("500"), at_least(0), Medium, ReadOnly,
        "Time without contact after which the quorum leader has a broker fenced; 0 waits for \
         broker.session.timeout.ms";
    "ottla.cluster.replica.connections" as replica_connections: i32 =
        Some("0"), Between(0, 8), Low, ReadOnly,
        "Number of QUIC connections over which this node replicates from each other node; 0 uses \
         one per four cores, up to 8";
    "ottla.quorum.election.timeout.ms" as election_timeout_ms: i32 =
        Some("500"), Between(300, 4_000), Medium, ReadOnly,
        "Time without contact with the quorum leader after which a voter starts an election; each \
         wait is drawn between this value and twice this value";
    "ottla.quorum.voters.target" as voters_target: i32 =
        Some("0"), at_least(0), Medium, ClusterWide,
        "Number of voters that the quorum leader maintains and spreads over the racks; 0 disables \
         automatic changes. A dynamic value applies to all nodes, and must be 0, 1, 3, 5, 7 or 9";
    "ottla.log.journal.bytes" as journal_bytes: i64 = Some("268435456"), at_least(0), Low, ReadOnly,
        "Size of each log directory's journal, which makes the appends of many partitions durable \
         with one flush; 0 flushes each partition's segment instead";
    "ottla.log.level" as log_level: String = Some("info"), Any, Medium, ReadOnly,
        "Level of the node's application log, or directives such as info,ottla::quorum=debug";
    "ottla.log.format" as log_format: LogFormat =
        Some("text"), OneOf(LogFormat::TEXTS), Medium, ReadOnly,
        "Output format of the node's application log";
}

definitions! {
    /// The fallbacks of `node.id` and `log.dirs`.
    DEFINITIONS:
    "broker.id" as BROKER_ID: Int = Some("-1"), Any, High, ReadOnly,
        "Former name of node.id";
    "log.dir" as LOG_DIR: List =
        Some("/var/lib/ottla"), List { may_be_empty: false }, High, ReadOnly,
        "Log directory, used if log.dirs is not set",
        differs "/var/lib/ottla instead of a directory under /tmp";
}
