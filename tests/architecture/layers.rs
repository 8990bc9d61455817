//! What each module may import. A change of these tables is a change of the architecture.

/// A module, and the other modules that it may import, separated by spaces.
pub(crate) type Rule = (&'static str, &'static str);

/// The modules of `src/core`. Each may import only those above it in this list.
#[rustfmt::skip]
pub(crate) const CORE: &[Rule] = &[
    // ID and offset newtypes, `Clock`, `Blocking`, DNS cache, file descriptor retries, maps with
    // deterministic order, RE2 and Java patterns.
    ("base", ""),
    // Record batches, framing, API table, generated codecs, shape guard, compression, Fetch
    // encoder.
    ("protocol", "base"),
    // Principals, ACLs and their evaluation, quotas, tenants, JAAS and SASL messages.
    ("security", "base protocol"),
    // Key stores, TLS settings for clients and listeners, certificate validation and principals.
    ("tls", "base security"),
    // Rules for principal names; with the `gssapi` feature, credentials and the GSSAPI exchange.
    ("kerberos", "base"),
    // The HTTP server of every service: TLS, limits, credentials, access rules, errors.
    ("http", "base security tls"),
    // The interface between a node and the services in its process.
    ("service", "base protocol security tls http"),
    // The state of cluster links, their commands, and the interface between a node and the link
    // service.
    ("link", "base protocol security"),
    // Key tables, layers, typed structs, a node's file, variables and overrides.
    ("config", "base protocol security service tls"),
];

/// The folders of `src/broker` with their modules, from the lowest layer to the highest. A module may
/// import only modules that precede it.
#[rustfmt::skip]
pub(crate) const BROKER: &[(&str, &[Rule])] = &[
    ("handoff", &[
        // Lets a thread continue with the next step of a write, instead of waking another.
        ("handoff", ""),
    ]),
    ("limits", &[
        // Memory budgets for the state that clients create, divided between principals.
        ("budget", "base protocol security config"),
        // Token buckets that turn a client's usage into a delay.
        ("quota", "security config"),
        // Notices that a disk's jobs hang, and limits the wait for them.
        ("stall", "base"),
    ]),
    ("log", &[
        // `Dir` trait, segments, indexes, producer state, epochs, the journal, recovery,
        // verification, retention.
        ("log", "base protocol security link config budget"),
    ]),
    ("peers", &[
        // Creates, validates and reloads node certificates; issues them from the cluster secret.
        ("cert", "base tls config"),
        // QUIC endpoint, peer identities, Raft messages, requests, streams.
        ("transport", "base tls config handoff cert"),
    ]),
    ("control", &[
        // Records, image, delta, key-value encoding, invariants.
        ("metadata", "base protocol security service link config budget"),
        // Raft core, identity, RocksDB store, driver, handle.
        ("quorum", "base config metadata"),
        // Decisions, one file per record family.
        ("controller", "base protocol security service link config budget quota metadata \
            quorum"),
        // Bootstrap, joining, Raft over the transport, snapshots, controller routing, voters,
        // calls between replicas, damage reports.
        ("cluster", "base protocol config transport metadata quorum controller"),
    ]),
    ("access", &[
        // Listeners, TLS, connections, limits, response writing.
        ("net", "base protocol security tls service config stall"),
        // Audit events: filtering, folding, rate limits, encoding.
        ("audit", "base security config metadata"),
        // The server side of the SASL mechanisms, password checks.
        ("auth", "base security tls kerberos config metadata"),
    ]),
    ("coordinators", &[
        // Shard trait, pipeline, runtime.
        ("coordinator", "base protocol security metadata"),
        // The delivery state of share groups, and the share coordinator, implemented as a shard.
        ("share", "base protocol budget metadata coordinator"),
        // The group coordinator, implemented as a shard.
        ("group", "base protocol security link config budget metadata coordinator share"),
        // The transaction coordinator, implemented as a shard.
        ("transaction", "base protocol security budget metadata coordinator"),
    ]),
    ("observability", &[
        // Metrics, logging, HTTP endpoints.
        ("observability", "base security http config net"),
        // Client metrics: subscriptions, client instances, OTLP decoding, export.
        ("telemetry", "base protocol security config budget metadata observability"),
    ]),
    ("tiering", &[
        // The object store of tiered storage: its trait, the cloud, directory and simulated
        // stores, the probe and the claim.
        ("bucket", "base security tls config"),
        // The formats of tiered storage, and the archiver.
        ("tier", "base protocol config log bucket"),
        // Reads evicted records from the object store: cache, downloads, read-ahead.
        ("tier_reader", "base protocol config log bucket tier"),
        // Metadata backups, and the restore of a cluster or a topic from the object store.
        ("backup", "base protocol service link security config log metadata coordinator share \
            group bucket tier"),
    ]),
    ("replication", &[
        // Leader and follower cores, replica streams, appends, flushes, delayed requests, replica
        // manager.
        ("replication", "base protocol service link config handoff stall log transport \
            metadata coordinator tier tier_reader"),
    ]),
    ("channels", &[
        // Routes partition registrations to transaction coordinators, and markers to partition
        // leaders.
        ("txn_channel", "base protocol security config budget log metadata quorum cluster \
            coordinator group transaction replication"),
        // Routes operations to share coordinators, throttles and prunes their logs, and writes
        // dead letters.
        ("share_channel", "base protocol security config budget metadata quorum controller \
            cluster coordinator share replication"),
        // Delivers records to share groups: sessions, waiting fetches, reads and state writes.
        ("share_leader", "base protocol service config budget stall log metadata cluster \
            share observability replication share_channel"),
    ]),
    ("api", &[
        // The request pipeline, the API table and the handlers.
        ("api", "base protocol security service link config handoff budget quota stall log \
            metadata quorum controller cluster net audit auth coordinator share group \
            transaction observability telemetry bucket tier tier_reader backup \
            replication txn_channel share_channel share_leader"),
    ]),
    ("tasks", &[
        // Background tasks: registration and heartbeats, listener changes, applying metadata, log
        // maintenance, scrub, repair, metrics collection.
        ("tasks", "base protocol security tls service config budget stall log transport \
            metadata quorum controller cluster net audit coordinator group \
            observability bucket tier replication txn_channel share_channel"),
        // Drives uploads, eviction and the purge of deleted topics.
        ("tier_writer", "base service config budget log metadata quorum controller cluster \
            observability bucket tier replication tasks"),
    ]),
    ("node", &[
        // Composition root: starts and stops the parts and the services.
        ("node", "base protocol security tls kerberos http service link config budget log \
            cert transport metadata quorum controller cluster net audit auth \
            coordinator share group observability bucket tier tier_reader backup \
            replication txn_channel share_channel api tasks tier_writer"),
    ]),
];

/// What `src/cli` may import from core and the broker.
#[rustfmt::skip]
pub(crate) const CLI: Rule = (
    "cli",
    "base protocol security tls http service link config log cert metadata quorum controller \
     cluster group observability node",
);

/// Imports that only some files of a module may use: the module, what it imports, and how the paths
/// of those files start.
pub(crate) const ONLY_IN: &[(&str, &str, &str)] = &[
    // Decisions are pure. One driver proposes them to the quorum.
    ("controller", "quorum", "driver"),
];

/// The code that does no I/O and reads no clock, as a path in `src` and the exceptions below it.
pub(crate) const WITHOUT_IO: &[(&str, &[&str])] = &[
    ("core/security", &["acl/benchmark", "first_users"]),
    ("core/protocol/shape", &[]),
    ("core/protocol/validate", &[]),
    ("broker/limits/quota", &[]),
    ("broker/control/metadata", &[]),
    ("broker/control/quorum/core", &[]),
    ("broker/control/controller", &["driver"]),
    ("broker/control/cluster/clock/trust", &[]),
    ("broker/control/cluster/membership/voters/choice", &[]),
    ("broker/coordinators/coordinator/pipeline", &[]),
    ("broker/coordinators/share", &[]),
    ("broker/coordinators/group", &["handle"]),
    ("broker/coordinators/transaction", &[]),
    ("broker/tiering/tier", &["load", "status"]),
    ("broker/replication/leader", &[]),
    ("broker/replication/follower", &[]),
    ("broker/replication/repair", &[]),
    ("broker/replication/throttle/limiter", &[]),
    ("broker/tasks/watchdog/stalls", &[]),
    ("link/mirror/machine", &[]),
];

/// Each crate of `src/`, and the others that it may depend on, also in its tests. No service is in
/// another's list. Every crate may also depend on `features`.
pub(crate) const CRATES: &[(&str, &[&str])] = &[
    ("features", &[]),
    ("core", &[]),
    ("logging", &[]),
    ("client", &["core"]),
    ("broker", &["core", "logging"]),
    ("service", &["core", "logging", "client"]),
    ("schema", &["core", "client", "service"]),
    ("data", &["core", "client", "service", "schema"]),
    ("search", &["schema"]),
    ("registry", &["core", "client", "service", "schema"]),
    ("console", &["core", "client", "service", "schema", "search"]),
    ("link", &["core", "client", "service"]),
    ("connect", &["core", "logging", "client", "service", "schema", "data"]),
    ("sql", &["core", "logging", "client", "service", "schema", "data"]),
    (
        "cli",
        &[
            "core", "logging", "client", "broker", "service", "schema", "search", "registry",
            "console", "link",
        ],
    ),
];
