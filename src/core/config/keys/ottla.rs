//! Ottla's own keys, which Kafka does not have. They live beside Kafka's under `ottla.`.

use crate::config::definition::definitions;
use crate::config::validator::{
    Validator::{Any, Between, ClusterSecret, Endpoints, LinkKeys, List, ListOf, NodeIds, OneOf},
    at_least,
};

definitions! {
    OTTLA:
    "ottla.audit.destination": String = None, OneOf(&["none", "log", "topic"]), Medium, ReadOnly,
        "Where audit events are written; defaults to log if a listener is secured or an authorizer \
         is set, and to none otherwise";
    "ottla.audit.excluded.principals": String = Some(""), Any, Low, ReadOnly,
        "Principals whose audit events are not recorded, separated by semicolons";
    "ottla.audit.kinds": List = Some("login,denial,change,masked"),
        ListOf { allowed: &["login", "denial", "change", "masked"], may_be_empty: false },
        Low, ReadOnly,
        "Kinds of audit events that are recorded";
    "ottla.audit.max.changes.per.second": Int = None, at_least(1), Low, ReadOnly,
        "Rate limit per node for the audit events of applied changes; unlimited if unset";
    "ottla.audit.max.events.per.second": Int = Some("100"), at_least(1), Low, ReadOnly,
        "Rate limit per node for the audit events of each of successful logins, failed logins, \
         denials and failed changes";
    "ottla.audit.topic.replication.factor": Short = Some("3"), at_least(1), Low, ReadOnly,
        "Target replication factor of the audit topic";
    "ottla.authentication.timeout.ms": Int = Some("30000"), at_least(1), Low, ReadOnly,
        "Time that a client has to complete its TLS handshake, and then its SASL login";
    "ottla.balancer.check.interval.seconds": Int = Some("30"), at_least(1), Medium, ClusterWide,
        "Interval between the controller's checks for unbalanced replicas and leaders";
    "ottla.balancer.concurrent.moves": Int = Some("1000"), at_least(1), Medium, ClusterWide,
        "Maximum number of partitions that the balancer reassigns concurrently in the whole cluster";
    "ottla.balancer.enable": Boolean = Some("true"), Any, High, ClusterWide,
        "Continuously balance replicas and leaders across brokers and racks";
    "ottla.balancer.max.inflight.bytes": Long = Some("268435456"), at_least(1024), High, ClusterWide,
        "Total size of the replicas that the balancer lets one node receive, and send, at a time; a \
         replica counts as at most half of this";
    "ottla.balancer.throttle.bytes.per.second": Long = Some("52428800"),
        at_least(0), High, ClusterWide,
        "Rate limit per node for sending and for receiving balancer traffic, in bytes per second; \
         0 for no limit";
    "ottla.bootstrap.scram.users": Password = None, Any, Medium, ReadOnly,
        "SCRAM users that the cluster creates once, as NAME=PASSWORD,…; they get no rights";
    "ottla.bootstrap.superuser.name": String = None, Any, High, ReadOnly,
        "Name of the SCRAM user that a new cluster starts with; it counts as one of super.users";
    "ottla.bootstrap.superuser.password.file": String = None, Any, High, ReadOnly,
        "File with the first password of ottla.bootstrap.superuser.name";
    "ottla.bootstrap.voters": List = Some(""), NodeIds, High, ReadOnly,
        "Node ids of the initial voters; the cluster bootstraps automatically once all of them \
         report that they are unused";
    "ottla.broker.drain": Boolean = Some("false"), Any, High, PerBroker,
        "Mark this broker for draining, so it receives no new replicas; set by `ottla node \
         decommission`";
    "ottla.broker.replacement.grace.ms": Long = Some("-1"), at_least(-1), Medium, ClusterWide,
        "Time a broker or log directory may be offline before the balancer re-creates its replicas \
         on other brokers; -1 for never";
    "ottla.broker.stall.timeout.ms": Int = Some("10000"), at_least(1000), Low, ReadOnly,
        "Time without progress of the data threads after which a broker gives up its leaderships; \
         three times this for a single thread, or for the reads of a log directory";
    "ottla.broker.unfence.backoff.max.ms": Int = Some("30000"), at_least(0), Low, ReadOnly,
        "Longest time the controller keeps a repeatedly fenced broker fenced; 0 disables flap \
         damping";
    "ottla.budget.groups.bytes": Long = None, at_least(0), Low, ClusterWide,
        "Memory per node for groups, their members, subscriptions and assignments; defaults to \
         1/16 of ottla.memory.limit.bytes";
    "ottla.budget.http.consumers.bytes": Long = None, at_least(0), Low, ClusterWide,
        "Memory per node for the consumer instances, tails and reads of the HTTP API; defaults to \
         1/8 of ottla.memory.limit.bytes";
    "ottla.budget.metadata.bytes": Long = None, at_least(0), Low, ClusterWide,
        "Memory per node for ACLs, users, quotas, configs and delegation tokens; defaults to 1/32 \
         of ottla.memory.limit.bytes";
    "ottla.budget.offsets.bytes": Long = None, at_least(0), Low, ClusterWide,
        "Memory per node for committed offsets; defaults to 1/8 of ottla.memory.limit.bytes";
    "ottla.budget.open.transactions.bytes": Long = None, at_least(0), Low, ClusterWide,
        "Memory per node for the partition lists and pending offsets of open transactions; \
         defaults to 1/32 of ottla.memory.limit.bytes";
    "ottla.budget.partitions.bytes": Long = None, at_least(0), Low, ClusterWide,
        "Memory per node for topics, partitions and replicas; defaults to 1/4 of \
         ottla.memory.limit.bytes";
    "ottla.budget.producers.bytes": Long = None, at_least(0), Low, ClusterWide,
        "Memory per node for the state of idempotent and transactional producers in its \
         partitions; defaults to 1/8 of ottla.memory.limit.bytes";
    "ottla.budget.schemas.bytes": Long = None, at_least(0), Low, ClusterWide,
        "Memory per node for the Schema Registry's schemas, configs and modes; defaults to 1/16 of \
         ottla.memory.limit.bytes";
    "ottla.budget.share.bytes": Long = None, at_least(0), Low, ClusterWide,
        "Memory per node for the sessions and delivery state of share groups; \
         defaults to 1/16 of ottla.memory.limit.bytes";
    "ottla.budget.telemetry.bytes": Long = None, at_least(0), Low, ClusterWide,
        "Memory per node for client instances and the metrics that they push; defaults to 1/32 of \
         ottla.memory.limit.bytes, and at most 128 MiB";
    "ottla.budget.transactional.ids.bytes": Long = None, at_least(0), Low, ClusterWide,
        "Memory per node for transactional ids; defaults to 1/16 of ottla.memory.limit.bytes";
    "ottla.clock.jump.hold.ms": Long = Some("3600000"), at_least(0), Low, ClusterWide,
        "Longest time that a node expires nothing after a jump of its clock that other nodes do not \
         confirm";
    "ottla.clock.max.skew.ms": Long = Some("60000"), at_least(5000), Low, ClusterWide,
        "Largest jump of a node's clock, or difference from the majority of the voters, at which it \
         still expires data by time";
    "ottla.cluster.advertised.listener": String = None, Any, High, ReadOnly,
        "Address advertised to other nodes, as HOST:PORT; defaults to ottla.cluster.listener, with \
         the canonical host name in place of a wildcard address";
    "ottla.cluster.listener": String = Some("0.0.0.0:9192"), Any, High, ReadOnly,
        "Listen address for inter-node traffic (QUIC over UDP), as HOST:PORT; an empty host \
         listens on IPv4 and IPv6";
    "ottla.cluster.connect.timeout.ms": Int = Some("1000"), Between(100, 60_000), Low, ReadOnly,
        "Time to wait for another node's first response to a new connection; each later step of \
         the handshake may take five times as long, and ottla.cluster.idle.timeout.ms applies too";
    "ottla.cluster.idle.timeout.ms": Int = Some("3000"), at_least(100), Medium, ReadOnly,
        "Time without traffic from another node after which the connection to it is closed";
    "ottla.cluster.keep.alive.ms": Int = Some("500"), at_least(10), Medium, ReadOnly,
        "Interval between keep-alive packets on an idle connection to another node";
    "ottla.cluster.failure.detector.timeout.ms": Int = Some("500"),
        at_least(0), Medium, ReadOnly,
        "Time without contact after which the quorum leader has a broker fenced; 0 waits for \
         broker.session.timeout.ms";
    "ottla.cluster.replica.connections": Int = Some("0"), Between(0, 8), Low, ReadOnly,
        "Number of QUIC connections over which this node replicates from each other node; 0 uses \
         one per four cores, up to 8";
    "ottla.cluster.replica.window.bytes": Long = None, at_least(1_048_576), Low, ReadOnly,
        "Memory for records in flight on all replica connections, in each direction; defaults to \
         1/16 of ottla.memory.limit.bytes, between 32 MiB and 4 GiB";
    "ottla.cluster.secret": Password = None, ClusterSecret, High, ReadOnly,
        "Shared secret from which nodes issue their own certificates, in place of \
         ottla.cluster.tls.*; list the old and the new one during a rotation";
    "ottla.cluster.tls.ca": String = None, Any, High, ReadOnly,
        "PEM file with the CA certificates that sign the cluster's node certificates";
    "ottla.cluster.tls.cert": String = None, Any, High, ReadOnly,
        "PEM file with this node's certificate; create one with `ottla cert node`";
    "ottla.cluster.tls.key": String = None, Any, High, ReadOnly,
        "PEM file with this node's private key";
    "ottla.console.allowed.hosts": List = Some(""), Any, Medium, ReadOnly,
        "Host names under which the console, and HTTP listeners on loopback, may be used, in \
         addition to the names of this node; * allows all";
    "ottla.console.client.keystore.file": String = None, Any, Low, ReadOnly,
        "PEM file with the key and client certificate that the console presents to Connect workers \
         and SQL servers, for users with a certificate; defaults to those of ottla.http.listener";
    "ottla.console.connect.ca.file": String = None, Any, Low, ReadOnly,
        "PEM file with the CA certificates of the Connect workers; defaults to those of the system";
    "ottla.console.connect.urls": List = Some(""), Any, Medium, ReadOnly,
        "REST URLs of the workers of one Connect cluster, which the console tries in order";
    "ottla.console.enabled": String = Some("auto"),
        OneOf(&["auto", "true", "false"]), High, ReadOnly,
        "Serve the web console on ottla.http.listener; auto enables it if that address is \
         loopback or the node has a secured listener";
    "ottla.console.oidc.ca.file": String = None, Any, Low, ReadOnly,
        "PEM file with the CA certificates of the console's OpenID Connect provider; defaults to \
         those of the system";
    "ottla.console.oidc.client.id": String = None, Any, Medium, ReadOnly,
        "Client ID of the console at its OpenID Connect provider";
    "ottla.console.oidc.client.secret": Password = None, Any, Medium, ReadOnly,
        "Client secret of the console at its OpenID Connect provider; unset for a public client";
    "ottla.console.oidc.issuer": String = None, Any, Medium, ReadOnly,
        "Issuer URL of the OpenID Connect provider at which users of the console can log in";
    "ottla.console.oidc.scope": String = Some("openid"), Any, Low, ReadOnly,
        "Scopes that the console requests from its OpenID Connect provider, separated by spaces";
    "ottla.console.registry.ca.file": String = None, Any, Low, ReadOnly,
        "PEM file with the CA certificates of the console's external Schema Registry; defaults to \
         those of the system";
    "ottla.console.registry.password": Password = None, Any, Medium, ReadOnly,
        "Password or API secret of the console at its external Schema Registry";
    "ottla.console.registry.urls": List = Some(""), Any, Medium, ReadOnly,
        "URLs of the servers of an external Schema Registry, with which the console decodes and \
         encodes records instead of this node's registry";
    "ottla.console.registry.username": String = None, Any, Medium, ReadOnly,
        "User name or API key of the console at its external Schema Registry";
    "ottla.console.session.idle.timeout.ms": Int = Some("1800000"), at_least(1000), Low, ReadOnly,
        "Time without user input after which a console session expires";
    "ottla.console.session.lifetime.ms": Int = Some("43200000"), at_least(1000), Low, ReadOnly,
        "Time after login at which a console session expires";
    "ottla.console.sql.ca.file": String = None, Any, Low, ReadOnly,
        "PEM file with the CA certificates of the SQL servers; defaults to those of the system";
    "ottla.console.sql.urls": List = Some(""), Any, Medium, ReadOnly,
        "REST URLs of the servers of one SQL service, which the console tries in order";
    "ottla.create.topics": String = None, Any, Medium, ReadOnly,
        "Topics that the node creates at startup unless they exist, as \
         NAME:PARTITIONS:REPLICAS:KEY=VALUE,…; only the name is required";
    "ottla.election.candidate.timeout.ms": Long = Some("-1"), at_least(-1), Medium, ClusterWide,
        "Time that a crashed in-sync replica waits for the others to confirm its log before it \
         leads, which loses any records that it lost without noticing; -1 waits indefinitely";
    "ottla.feature.upgrade.delay.ms": Long = Some("86400000"), at_least(-1), Medium, ClusterWide,
        "Time for which every registered node must run a new release, unfenced, before the \
         controller raises the feature levels, which rules out a rollback; -1 for never";
    "ottla.http.listener": String = Some("127.0.0.1:9644"), Any, High, ReadOnly,
        "Listen address for health, readiness and metrics, as HOST:PORT; empty disables it";
    "ottla.http.metrics.anonymous": Boolean = Some("false"), Any, Medium, ReadOnly,
        "Serve /metrics without credentials or ACLs on a secured node";
    "ottla.http.tls.enable": Boolean = Some("false"), Any, High, ReadOnly,
        "Serve HTTPS on ottla.http.listener, with the file's ssl.* keys; the prefix \
         listener.name.ottla_http. overrides them";
    "ottla.leader.rebalance.delay.ms": Long = Some("15000"), at_least(-1), Low, ClusterWide,
        "Time a partition must be stable before its leadership returns to the preferred replica \
         ahead of the periodic check; -1 for never, which is the default if \
         leader.imbalance.check.interval.seconds is set";
    "ottla.leader.zones": List = Some(""), List { may_be_empty: true }, Medium, ClusterWide,
        "Values of broker.rack that are preferred for leaders, unless the topic overrides this; \
         empty for no preference";
    "ottla.link.allowed.files": List = Some(""), Any, Low, ReadOnly,
        "Exact paths of the files on this node that the client properties of a cluster link may name";
    "ottla.link.secret.key": Password = None, LinkKeys, Medium, ReadOnly,
        "Random text, equal on all nodes, that encrypts the credentials of cluster links; if unset, \
         the key is derived from ottla.cluster.secret; list the old and the new one during a \
         rotation";
    "ottla.log.dir.replacement.grace.ms": Long = Some("600000"), at_least(-1), Medium, ClusterWide,
        "Time after a log directory fails before its replicas are re-created in another one; -1 \
         for never";
    "ottla.log.format": String = Some("text"), OneOf(&["text", "json"]), Medium, ReadOnly,
        "Output format of the node's application log";
    "ottla.log.journal.bytes": Long = Some("268435456"), at_least(0), Low, ReadOnly,
        "Size of each log directory's journal, which makes the appends of many partitions durable \
         with one flush; 0 flushes each partition's segment instead";
    "ottla.log.level": String = Some("info"), Any, Medium, ReadOnly,
        "Level of the node's application log, or directives such as info,ottla::quorum=debug";
    "ottla.log.quarantine.bytes": Long = Some("2147483648"), at_least(0), Low, ClusterWide,
        "Space in each log directory for damaged files that a repair has replaced; the oldest are \
         removed first";
    "ottla.log.reserve.bytes": Long = Some("-1"), at_least(-1), Medium, ClusterWide,
        "Free space below which a log directory rejects produce requests; -1 is 1% of its volume, \
         at least an eighth of it up to 256 MiB, and at most 10 GiB";
    "ottla.log.scrub.bytes.per.second": Long = Some("8388608"), at_least(0), Low, ClusterWide,
        "Rate at which each log directory is read in the background to find damage, and each \
         compacted partition's copy in the object store; 0 turns the scrub off";
    "ottla.log.scrub.interval.ms": Long = Some("86400000"), at_least(100), Low, ClusterWide,
        "Minimum time between the starts of two scrubs of a log directory, or of a partition's \
         manifest and copy in the object store";
    "ottla.memory.cache.percent": Int = Some("100"), Between(1, 100), Low, ReadOnly,
        "Size of the tail cache, the retained metadata log and the metadata store's buffers, in \
         percent of their defaults";
    "ottla.memory.limit.bytes": Long = None, at_least(1), Medium, ReadOnly,
        "Memory that the default budgets and buffer sizes are shares of; defaults to the lowest of \
         the cgroup limit, the process's data and address space limits, and the machine's memory. \
         The budgets first subtract 256 MiB, or half of a limit below 512 MiB";
    "ottla.metrics.max.group.lag.series": Int = Some("10000"), at_least(0), Low, ClusterWide,
        "Series of consumer and share group lag that a node exports; beyond this, partitions and \
         then groups are added up";
    "ottla.metrics.max.partitions": Int = Some("10000"), at_least(0), Low, ClusterWide,
        "Partitions for which a node exports offsets, size and state in its detailed metrics; the \
         others are counted in ottla_partitions_left_out";
    "ottla.metrics.max.topics": Int = Some("2000"), at_least(0), Low, ClusterWide,
        "Topics for which a node exports traffic and size; the others are added up in one series";
    "ottla.migration.absent.nodes": List = Some(""), NodeIds, Low, ReadOnly,
        "Ids of the stopped nodes for which the migration of data below ottla.metadata.version 6 \
         does not wait; set it on one node";
    "ottla.quorum.election.timeout.ms": Int = Some("500"), Between(300, 4_000), Medium, ReadOnly,
        "Time without contact with the quorum leader after which a voter starts an election; each \
         wait is drawn between this value and twice this value";
    "ottla.quorum.voters.target": Int = Some("0"), at_least(0), Medium, ClusterWide,
        "Number of voters that the quorum leader maintains and spreads over the racks; 0 disables \
         automatic changes. A dynamic value applies to all nodes, and must be 0, 1, 3, 5, 7 or 9";
    "ottla.record.validation.enable": Boolean = Some("true"), Any, Low, ClusterWide,
        "Check every produced record, unless the topic overrides this; false trusts the batch \
         header";
    "ottla.registry.enabled": Boolean = Some("false"), Any, High, ReadOnly,
        "Run the Schema Registry and the HTTP API for records on this node";
    "ottla.registry.listener": String = Some("127.0.0.1:8081"), Any, High, ReadOnly,
        "Listen address of the Schema Registry, as HOST:PORT";
    "ottla.registry.protobuf.count.map.entries": Boolean = Some("false"), Any, Low, ReadOnly,
        "Count each map field as a nested message in Protobuf message indexes, as Ottla 0.2.0 \
         did; set it alike on all nodes";
    "ottla.registry.tls.enable": Boolean = Some("false"), Any, High, ReadOnly,
        "Serve HTTPS on ottla.registry.listener, with the file's ssl.* keys; the prefix \
         listener.name.ottla_registry. overrides them";
    "ottla.remote.access.key": Password = None, Any, High, ReadOnly,
        "Secret for the object store: S3's secret access key, Azure's account key, or the JSON key \
         of a Google service account";
    "ottla.remote.access.key.id": String = None, Any, High, ReadOnly,
        "Access key ID for an S3 store";
    "ottla.remote.backup.interval.ms": Long = Some("60000"), at_least(100), Medium, ClusterWide,
        "Maximum time before changed metadata, group offsets and service state are uploaded for a \
         restore";
    "ottla.remote.cache.bytes": Long = None, at_least(1_048_576), Low, ReadOnly,
        "Memory for records and indexes read from the object store; defaults to a share of \
         ottla.memory.limit.bytes";
    "ottla.remote.credentials": String = Some("config"),
        OneOf(&["config", "environment", "instance", "none"]), Medium, ReadOnly,
        "Source of the credentials for the object store: config for ottla.remote.access.key, \
         environment for the provider's variables, instance for the cloud's metadata service, or \
         none for unsigned requests";
    "ottla.remote.delete.delay.ms": Long = Some("3600000"), at_least(0), Low, ClusterWide,
        "Time between dropping an object from its manifest and deleting it";
    "ottla.remote.encryption.key": Password = None, Any, High, ReadOnly,
        "Random text, equal on all nodes, that encrypts the cluster's metadata and compacted \
         topics in the object store; ottla.remote.url requires it, and a restore needs it. List \
         the new and the old one during a rotation";
    "ottla.remote.evict.disk.percent": Int = Some("75"), Between(1, 100), Medium, ClusterWide,
        "Usage of a log directory's volume above which tiered topics evict their oldest verified \
         segments, whatever their local retention; the rest is free for an outage of the store";
    "ottla.remote.scrub.interval.ms": Long = Some("604800000"), at_least(100), Low, ClusterWide,
        "Time between two checks of each object whose records are evicted";
    "ottla.remote.scrub.requests.per.second": Int = Some("10"), at_least(0), Low, ClusterWide,
        "Rate limit of a node's checks of objects whose records are evicted; 0 turns them off";
    "ottla.remote.upload.bytes": Int = Some("67108864"), Between(1_024, 1_073_741_824), Medium,
        ClusterWide, "Bytes of committed records at which a tiered partition uploads an object";
    "ottla.remote.upload.interval.ms": Long = Some("600000"), at_least(100), Medium, ClusterWide,
        "Time after which a tiered partition uploads committed records that do not fill an object";
    "ottla.remote.url": String = None, Any, High, ReadOnly,
        "Object store for tiered storage, equal on all nodes: s3://BUCKET/PREFIX, \
         az://ACCOUNT/CONTAINER/PREFIX, gs://BUCKET/PREFIX or file:///DIRECTORY";
    "ottla.remote.verification": String = Some("checksum"), OneOf(&["checksum", "download"]),
        Low, ClusterWide,
        "How a node verifies an object before it evicts the records: checksum compares the size \
         and the checksum that the store reports, and downloads the object if the store verifies \
         none; download always reads it back";
    "ottla.replica.slow.threshold.ms": Long = Some("100"), at_least(-1), Medium, ClusterWide,
        "Delay behind its peers from which a replica that is also ten times slower than they are \
         leaves the ISR after a second; -1 waits for replica.lag.time.max.ms";
    "ottla.sasl.oauthbearer.allowed.algorithms": List =
        Some("RS256,RS384,RS512,PS256,PS384,PS512,ES256,ES384,EdDSA"), Any, Medium, ReadOnly,
        "Signature algorithms that an OAuth token may use; a subset of the default";
    "ottla.sasl.oauthbearer.groups.claim": String = Some(""), Any, Medium, ReadOnly,
        "JSON Pointer to the groups in an OAuth token, such as /groups; empty ignores them";
    "ottla.seeds": List = Some(""), Endpoints, High, ReadOnly,
        "Cluster listener addresses of the nodes to join, as HOST:PORT,…";
    "ottla.share.dead.letter.timeout.ms": Long = Some("-1"), at_least(-1), Medium, ClusterWide,
        "Time for which dead letters must have failed before a share partition with a full backlog \
         skips the oldest, so that delivery continues. With a timeout, a letter that its topic \
         rejects is skipped immediately; -1 never skips them";
}
