//! Kafka clients whose connections the node opens, already authenticated.

use std::sync::Arc;

use ottla_client::{Client, ClientConfig, ClientError, Connect, HostConnect};
use ottla_core::service::{Actor, Host};

const CLIENT_ID: &str = "ottla-registry";

/// A client that acts as `actor`, with the timeouts and limits of `config`. It connects when it is
/// first used.
///
/// # Errors
/// If one of the host's bootstrap servers is not `host:port`.
pub(crate) fn client(
    host: &Arc<dyn Host>,
    actor: Actor,
    config: ClientConfig,
) -> Result<Client, ClientError> {
    client_of(host, actor, ClientConfig { bootstrap: host.bootstrap_servers(), ..config })
}

/// Like [`client`], but keeps the bootstrap servers of `config`.
pub(crate) fn client_of(
    host: &Arc<dyn Host>,
    actor: Actor,
    config: ClientConfig,
) -> Result<Client, ClientError> {
    client_over(host, Arc::new(HostConnect::new(host, actor)), config)
}

/// Like [`client_of`], with the connections of `streams`.
pub(crate) fn client_over(
    host: &Arc<dyn Host>,
    streams: Arc<dyn Connect>,
    config: ClientConfig,
) -> Result<Client, ClientError> {
    let config = ClientConfig { client_id: CLIENT_ID.to_owned(), seed: host.random(), ..config };
    Client::new(config, streams)
}
