//! Datagram sizes, as bytes of UDP payload.
//!
//! Outside loopback a connection starts at 1,200 bytes and probes for the path's MTU (RFC 8899). It
//! never exceeds the `max_udp_payload_size` that the peer announces. If the path starts to drop
//! large datagrams, quinn's black hole detection returns to 1,200 bytes and probes again later.

use std::net::SocketAddr;

use quinn::{MtuDiscoveryConfig, TransportConfig};

use super::hello::Lane;

/// Every path carries this much (RFC 9000, 14).
pub(super) const MINIMUM: u16 = 1200;
/// An MTU of 1,500 less the IPv6 and UDP headers.
pub(super) const ETHERNET: u16 = 1452;
/// The most that every release accepts. Ten of these fill one `sendmsg`.
const LOOPBACK: u16 = 6500;
/// An MTU of 9,000 less the IPv6 and UDP headers. No node sends or accepts more.
pub(super) const JUMBO: u16 = 8952;

/// The largest datagrams that a node sends.
#[derive(Debug, Clone, Copy)]
pub(super) struct MtuLimits {
    loopback: u16,
    network: u16,
}

impl MtuLimits {
    /// For the system's sockets.
    pub(super) const SYSTEM: Self = Self { loopback: LOOPBACK, network: JUMBO };
    /// A simulated network drops no datagram for its size, so this limit stands for its MTU.
    pub(super) const SIMULATED: Self = Self { loopback: LOOPBACK, network: ETHERNET };

    /// The same limit on every path.
    pub(super) fn fixed(bytes: u16) -> Self {
        let bytes = bytes.clamp(MINIMUM, JUMBO);
        Self { loopback: bytes, network: bytes }
    }

    /// Configures a connection with `remote`. `dialed` is its lane, if this node dials it.
    pub(super) fn apply(
        self,
        config: &mut TransportConfig,
        remote: SocketAddr,
        dialed: Option<Lane>,
    ) {
        let (initial, largest) = match dialed {
            _ if remote.ip().to_canonical().is_loopback() => (self.loopback, self.loopback),
            // Raft messages must not wait for black hole detection if jumbo frames stop working.
            Some(Lane::Control | Lane::Service | Lane::Probe) => {
                (MINIMUM, self.network.min(ETHERNET))
            }
            Some(Lane::Bulk) | None => (MINIMUM, self.network),
        };
        let mut discovery = MtuDiscoveryConfig::default();
        discovery.upper_bound(largest);
        config.initial_mtu(initial).mtu_discovery_config(Some(discovery));
    }
}
