//! Ephemeral ports from which to dial an address that does not respond to the cluster port.
//!
//! Networks route by UDP 4-tuple, so a bad member of an ECMP group can drop everything between two
//! cluster ports. TCP escapes that with the new source port of each connection.
//!
//! State: the silent addresses, and the open ports. A port serves all dials of one runtime for a
//! connect timeout, so their number does not grow with the dead addresses. It then stays open only for
//! its connections. A simulated node has none.

use std::{collections::BTreeSet, io, net::SocketAddr};

use ottla_core::base::LogLimit;
use parking_lot::Mutex;
use quinn::EndpointConfig;
use tokio::{
    runtime::{self, Handle},
    time::Instant,
};
use tracing::warn;

use super::{Socket, endpoint::Shared, mtu, quic::Endpoint};

/// The most silent addresses that are remembered.
const SILENT_MAX: usize = 4096;

pub(super) struct SparePorts {
    /// False if the listener is simulated.
    is_enabled: bool,
    /// The addresses that have not responded to the cluster port since a timeout.
    silent: Mutex<BTreeSet<SocketAddr>>,
    ports: Mutex<Vec<Port>>,
    bind_failures: LogLimit,
    uses: LogLimit,
}

struct Port {
    endpoint: Endpoint,
    /// The runtime that reads it. Raft messages therefore need no standby, and records stay off the
    /// control runtime.
    runtime: runtime::Id,
    dials_until: Instant,
}

impl SparePorts {
    pub(super) fn new(listener: &Socket) -> Self {
        Self {
            is_enabled: listener.is_system(),
            silent: Mutex::default(),
            ports: Mutex::default(),
            bind_failures: LogLimit::default(),
            uses: LogLimit::default(),
        }
    }

    /// Whether a dial of `remote` should also try a spare port.
    pub(super) fn is_silent(&self, remote: SocketAddr) -> bool {
        self.silent.lock().contains(&remote)
    }

    /// Records that a dial or a connection timed out.
    pub(super) fn record_silence(&self, remote: SocketAddr) {
        if self.is_enabled {
            let mut silent = self.silent.lock();
            if silent.len() == SILENT_MAX {
                silent.pop_first();
            }
            silent.insert(remote);
        }
    }

    /// Records that `remote` responded to the cluster port.
    pub(super) fn record_response(&self, remote: SocketAddr) {
        self.silent.lock().remove(&remote);
        close_unused(&mut self.ports.lock());
    }

    /// Logs that `remote` responds only to a spare port.
    pub(super) fn report_use(&self, remote: SocketAddr) {
        if let Some(more) = self.uses.permits() {
            warn!(
                %remote, more,
                "a peer responds to an ephemeral UDP port but not to this node's cluster port, so \
                 the connection uses the former; check the network paths between the two nodes"
            );
        }
    }

    /// The endpoint to dial from now, on the current runtime.
    pub(super) fn endpoint(&self, shared: &Shared) -> Option<Endpoint> {
        if shared.is_stopped() {
            return None;
        }
        let (runtime, now) = (Handle::current().id(), Instant::now());
        let mut ports = self.ports.lock();
        close_unused(&mut ports);
        if let Some(port) =
            ports.iter().find(|port| port.runtime == runtime && now < port.dials_until)
        {
            return Some(port.endpoint.clone());
        }
        match bind(shared) {
            Ok(endpoint) => {
                let dials_until = now + shared.config.connect_timeout;
                ports.push(Port { endpoint: endpoint.clone(), runtime, dials_until });
                Some(endpoint)
            }
            Err(error) => {
                if let Some(more) = self.bind_failures.permits() {
                    warn!(
                        %error, more,
                        "cannot open an ephemeral UDP port, so a silent peer is dialed only from \
                         the cluster port; check the limit on open files"
                    );
                }
                None
            }
        }
    }

    /// Hands over all endpoints, for a stopping node to close.
    pub(super) fn take_endpoints(&self) -> Vec<Endpoint> {
        self.ports.lock().drain(..).map(|port| port.endpoint).collect()
    }
}

/// An endpoint closes its socket when it has no handle and no connection.
fn close_unused(ports: &mut Vec<Port>) {
    ports.retain(|port| Instant::now() < port.dials_until || port.endpoint.open_connections() > 0);
}

fn bind(shared: &Shared) -> io::Result<Endpoint> {
    let mut address = shared.endpoint.local_addr()?;
    address.set_port(0);
    let socket = Socket::bind(address)?;
    // Its keys are random, because no restarted node returns to this port.
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(mtu::JUMBO).expect("within what QUIC allows");
    Endpoint::start(config, None, socket, shared.runtimes.clone(), shared.meter.clone())
}
