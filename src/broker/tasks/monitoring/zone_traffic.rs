//! The series of bytes by zone.

use ottla_core::base::NodeId;
use ottla_metadata::MetadataImage;
use ottla_observability::{OTHER, Render};
use ottla_replication::zone_traffic::{PeerZone, ZoneTraffic};

/// The zone of a node or a client without a rack.
const NONE: &str = "(none)";

/// Renders nothing until `node` is registered.
pub(super) fn render(traffic: &ZoneTraffic, image: &MetadataImage, node: NodeId, out: &mut Render) {
    let Some(broker) = image.broker(node) else { return };
    let own = broker.rack.as_deref().filter(|rack| !rack.is_empty());
    for (name, help, totals) in [
        (
            "ottla_zone_replication_pushed_bytes_total",
            "Bytes of records sent to followers, by their zone.",
            traffic.pushed.totals(image),
        ),
        (
            "ottla_zone_replication_received_bytes_total",
            "Bytes of records received from leaders, by their zone.",
            traffic.received.totals(image),
        ),
        (
            "ottla_zone_fetched_bytes_total",
            "Bytes of batches returned to consumers, by their client.rack.",
            traffic.fetched.totals(image),
        ),
    ] {
        for (peer, bytes) in totals {
            // PromQL cannot compare two labels, so `locality` has the result.
            let (peer_zone, locality) = match (&peer, own) {
                (PeerZone::Named(zone), Some(own)) if zone == own => (own, "local"),
                (PeerZone::Named(zone), Some(_)) => (zone.as_str(), "remote"),
                (PeerZone::Named(zone), None) => (zone.as_str(), "unknown"),
                (PeerZone::Unset, _) => (NONE, "unknown"),
                (PeerZone::Other, _) => (OTHER, "unknown"),
            };
            let labels = [
                ("node_zone", own.unwrap_or(NONE)),
                ("peer_zone", peer_zone),
                ("locality", locality),
            ];
            out.counter(name, help, &labels, bytes as f64);
        }
    }
}
