//! The rules that Cargo cannot enforce. A change of these tables is a change of the architecture.

/// A module, and the other modules that it may import, separated by spaces.
pub(crate) type Rule = (&'static str, &'static str);

/// The modules of `src/core`. Each may import only those above it in this list.
#[rustfmt::skip]
const CORE: &[Rule] = &[
    // ID and offset newtypes, `Clock`, `Blocking`, DNS cache, file descriptor retries, maps with
    // deterministic order, RE2 and Java patterns, varints, backoff, rate limits and the calendar.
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

/// The crates whose modules are layers, as paths in `src`.
pub(crate) const LAYERED: &[(&str, &[Rule])] = &[
    ("core", CORE),
    // The coordinators reach each other only through the crate `channels`.
    (
        "broker/coordinators",
        &[
            ("coordinator", ""),
            ("share", "coordinator"),
            ("group", "coordinator"),
            ("transaction", "coordinator"),
        ],
    ),
    (
        "broker/tiering",
        &[
            ("bucket", ""),
            ("tier", "bucket"),
            ("tier_reader", "bucket tier"),
            ("backup", "bucket tier"),
        ],
    ),
];

/// The code that does no I/O and reads no clock, as a path in `src` and the exceptions below it.
pub(crate) const WITHOUT_IO: &[(&str, &[&str])] = &[
    ("core/security", &["first_users"]),
    ("core/protocol/shape", &[]),
    ("core/protocol/validate", &[]),
    ("broker/limits/quota", &[]),
    ("broker/metadata", &[]),
    ("broker/quorum/core", &[]),
    ("broker/controller", &[]),
    ("broker/cluster/clock/trust", &[]),
    ("broker/cluster/membership/voters/choice", &[]),
    ("broker/coordinators/coordinator/pipeline", &[]),
    ("broker/coordinators/share", &[]),
    ("broker/coordinators/group", &["handle"]),
    ("broker/coordinators/transaction", &[]),
    ("broker/tiering/tier", &["load", "status"]),
    ("broker/replication/leader", &[]),
    ("broker/replication/follower", &[]),
    ("broker/replication/health", &[]),
    ("broker/replication/repair", &[]),
    ("broker/tasks/watchdog/stalls", &[]),
    ("link/mirror/machine", &[]),
];

/// Each crate of `src/`, and the others that it may depend on, also in its tests. No service is in
/// another's list. `broker` and `connect` stand for the crates in those folders. Every crate may
/// also depend on `features`.
pub(crate) const CRATES: &[(&str, &[&str])] = &[
    ("features", &[]),
    ("core", &[]),
    ("logging", &[]),
    ("client", &["core"]),
    ("broker", &["core", "logging", "broker"]),
    ("service", &["core", "logging", "client"]),
    ("schema", &["core", "client", "service"]),
    ("data", &["core", "client", "service", "schema"]),
    ("search", &["schema"]),
    ("registry", &["core", "client", "service", "schema"]),
    ("console", &["core", "client", "service", "schema", "search"]),
    ("link", &["core", "client", "service"]),
    ("connect", &["core", "logging", "client", "service", "schema", "data", "connect"]),
    ("sql", &["core", "logging", "client", "service", "schema", "data"]),
    (
        "cli",
        &[
            "core", "logging", "client", "broker", "service", "schema", "search", "registry",
            "console", "link",
        ],
    ),
];
