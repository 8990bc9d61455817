//! Broker keys of listeners, connections and requests.

use crate::config::definition::definitions;

definitions! {
    NETWORK:
    "inter.broker.listener.name": String = None, Any, Medium, ReadOnly,
        "Name of the listener for inter-broker communication";
    "num.io.threads": Int = Some("8"), at_least(1), High, ClusterWide,
        "Threads that handle requests";
    "num.network.threads": Int = Some("3"), at_least(1), High, ClusterWide,
        "Threads that read requests and write responses, per listener";
    "queued.max.requests": Int = Some("500"), at_least(1), High, ReadOnly,
        "Number of queued requests at which the node stops reading new ones";
    "socket.connection.setup.timeout.max.ms": Long = Some("30000"), Any, Medium, ReadOnly,
        "Maximum connection setup timeout to another node, after repeated failures";
    "socket.connection.setup.timeout.ms": Long = Some("10000"), Any, Medium, ReadOnly,
        "Initial connection setup timeout to another node";
}
