//! The series of each client listener.

use ottla_access::net::ListenerTable;
use ottla_observability::Registry;

/// Adds the counters of `listeners` to the metrics of `registry`.
pub fn register(registry: &Registry, listeners: ListenerTable) {
    registry.on_render(Box::new(move |render| {
        for (name, sample) in listeners.samples() {
            let labels = [("listener", name.as_str())];
            render.gauge(
                "ottla_listener_connections",
                "Open client connections of the listener.",
                &labels,
                (sample.opened - sample.closed) as f64,
            );
            render.counter(
                "ottla_listener_connections_opened_total",
                "Client connections that the listener admitted.",
                &labels,
                sample.opened as f64,
            );
            render.counter(
                "ottla_listener_connections_closed_total",
                "Admitted client connections that have closed.",
                &labels,
                sample.closed as f64,
            );
            render.counter(
                "ottla_listener_blocked_seconds_total",
                "Time in which a connection limit kept the listener from accepting.",
                &labels,
                sample.blocked().as_secs_f64(),
            );
        }
    }));
}
