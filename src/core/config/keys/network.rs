//! Broker keys of listeners, connections and requests.

use crate::config::definition::definitions;
use crate::config::validator::Validator::{Any, List};
use crate::config::validator::at_least;

definitions! {
    NETWORK:
    "advertised.listeners": List = None, List { may_be_empty: false }, High, PerBroker,
        "Listener addresses advertised to clients; defaults to listeners",
        differs "can be changed dynamically, so that clients can find a listener that is added";
    "connections.max.idle.ms": Long = Some("600000"), Any, Medium, ReadOnly,
        "Close a client connection after this time without a request";
    "fetch.max.bytes": Int = Some("57671680"), at_least(1024), Medium, ReadOnly,
        "Maximum bytes returned for a fetch request, regardless of the client's limit";
    "inter.broker.listener.name": String = None, Any, Medium, ReadOnly,
        "Name of the listener for inter-broker communication";
    "listener.security.protocol.map": String = Some("SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT"),
        Any, Low, PerBroker,
        "Map of listener names to security protocols, as NAME:PROTOCOL,…";
    "listeners": List = Some("PLAINTEXT://127.0.0.1:9092"), List { may_be_empty: false }, High, PerBroker,
        "Addresses that the node listens on for clients, as NAME://HOST:PORT,…; an empty host \
         listens on IPv4 and IPv6",
        differs "the default is the loopback address, unless advertised.listeners is set";
    "max.connection.creation.rate": Int = Some("2147483647"), at_least(0), Medium, ClusterWide,
        "Maximum number of new connections per second";
    "max.connections": Int = Some("2147483647"), at_least(1), Medium, ClusterWide,
        "Maximum number of concurrent client connections",
        differs "capped at three quarters of the open file limit, to leave descriptors for logs";
    "max.connections.per.ip": Int = Some("2147483647"), at_least(1), Medium, ClusterWide,
        "Maximum number of concurrent connections from one IP address";
    "max.connections.per.ip.overrides": String = Some(""), Any, Medium, ClusterWide,
        "Overrides of max.connections.per.ip by IP address or host name, as HOST:LIMIT,…";
    "max.incremental.fetch.session.cache.slots": Int = Some("1000"), at_least(0), Medium, ReadOnly,
        "Maximum number of cached incremental fetch sessions";
    "max.request.partition.size.limit": Int = Some("2000"), at_least(1), Medium, ReadOnly,
        "Maximum number of partitions in a DescribeTopicPartitions response";
    "num.io.threads": Int = Some("8"), at_least(1), High, ClusterWide,
        "Threads that handle requests";
    "num.network.threads": Int = Some("3"), at_least(1), High, ClusterWide,
        "Threads that read requests and write responses, per listener";
    "queued.max.request.bytes": Long = Some("268435456"), Any, Medium, ReadOnly,
        "Maximum memory for in-flight requests; -1 for no limit",
        differs "256 MiB instead of no limit, and less under a memory limit below 2 GiB";
    "queued.max.requests": Int = Some("500"), at_least(1), High, ReadOnly,
        "Number of queued requests at which the node stops reading new ones";
    "request.timeout.ms": Int = Some("30000"), Any, High, ReadOnly,
        "Timeout for requests to another node";
    "socket.connection.setup.timeout.max.ms": Long = Some("30000"), Any, Medium, ReadOnly,
        "Maximum connection setup timeout to another node, after repeated failures";
    "socket.connection.setup.timeout.ms": Long = Some("10000"), Any, Medium, ReadOnly,
        "Initial connection setup timeout to another node";
    "socket.listen.backlog.size": Int = Some("1024"), at_least(1), Medium, ReadOnly,
        "Listen backlog: maximum number of pending connections, capped by net.core.somaxconn",
        differs "1024 instead of 50, which a burst of clients overflows";
    "socket.receive.buffer.bytes": Int = Some("102400"), Any, High, ReadOnly,
        "Socket receive buffer size of client connections; -1 uses the OS default";
    "socket.request.max.bytes": Int = Some("104857600"), at_least(1), High, ReadOnly,
        "Maximum size of a request";
    "socket.send.buffer.bytes": Int = Some("102400"), Any, High, ReadOnly,
        "Socket send buffer size of client connections; -1 uses the OS default";
}
