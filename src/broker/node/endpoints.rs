//! The endpoints that a node registers with the controller.

use super::StartError;
use crate::{config::NodeConfig, net::Listener, tasks::lifecycle::Endpoint};

/// The advertised listeners, with port 0 replaced by the port that was bound.
pub(super) fn advertised<L: Listener>(
    config: &NodeConfig,
    listeners: &[(String, L)],
) -> Result<Vec<Endpoint>, StartError> {
    let mut endpoints = Vec::with_capacity(listeners.len());
    for advertised in &config.advertised_listeners {
        let bound = listeners.iter().find(|(name, _)| *name == advertised.name);
        let port = match (advertised.port, bound) {
            (0, Some((name, listener))) => {
                let address = listener.local_addr();
                address
                    .map_err(|source| StartError::Listener { name: name.clone(), source })?
                    .port()
            }
            (port, _) => port,
        };
        endpoints.push(Endpoint {
            name: advertised.name.clone(),
            host: advertised.host.clone(),
            port,
            protocol: advertised.protocol,
        });
    }
    Ok(endpoints)
}
