//! The metrics of the client plane.
//!
//! Handles are created once, from the recorder that is current when the server is created.

use metrics::{
    Counter, Gauge, Histogram, counter, describe_counter, describe_gauge, describe_histogram,
    gauge, histogram,
};
use ottla_core::{base::HashMap, protocol::Key};

use super::{listener_counts::ListenerTable, timeline::STAGES};

/// All API keys are below this.
const API_KEYS: i16 = 128;

pub(super) struct Metrics {
    pub(super) connections: Gauge,
    pub(super) accepted: Counter,
    pub(super) refused: Counter,
    pub(super) closed_by_limit: Counter,
    pub(super) request_memory: Gauge,
    pub(super) response_memory: Gauge,
    pub(super) listeners: ListenerTable,
    apis: HashMap<i16, Api>,
    unknown: Api,
}

pub(super) struct Api {
    pub(super) requests: Counter,
    pub(super) request_bytes: Histogram,
    pub(super) response_bytes: Histogram,
    pub(super) seconds: Histogram,
    pub(super) stages: [Histogram; STAGES.len()],
}

impl Metrics {
    pub(super) fn new() -> Self {
        describe();
        let apis = (0..API_KEYS).filter_map(|key| Some((key, Key::from_code(key)?)));
        Self {
            connections: gauge!("ottla_connections"),
            accepted: counter!("ottla_connections_accepted_total"),
            refused: counter!("ottla_connections_refused_total"),
            closed_by_limit: counter!("ottla_connections_closed_by_limit_total"),
            request_memory: gauge!("ottla_request_memory_bytes"),
            response_memory: gauge!("ottla_response_memory_bytes"),
            listeners: ListenerTable::default(),
            apis: apis.map(|(key, name)| (key, Api::new(format!("{name:?}")))).collect(),
            unknown: Api::new("unknown".to_owned()),
        }
    }

    pub(super) fn api(&self, key: Option<i16>) -> &Api {
        key.and_then(|key| self.apis.get(&key)).unwrap_or(&self.unknown)
    }
}

impl Api {
    fn new(name: String) -> Self {
        Self {
            requests: counter!("ottla_requests_total", "api" => name.clone()),
            request_bytes: histogram!("ottla_request_size_bytes", "api" => name.clone()),
            response_bytes: histogram!("ottla_response_size_bytes", "api" => name.clone()),
            stages: STAGES.map(|stage| {
                histogram!("ottla_request_stage_seconds", "api" => name.clone(), "stage" => stage)
            }),
            seconds: histogram!("ottla_request_duration_seconds", "api" => name),
        }
    }
}

fn describe() {
    describe_gauge!("ottla_connections", "Open client connections.");
    describe_counter!("ottla_connections_accepted_total", "Accepted client connections.");
    describe_counter!(
        "ottla_connections_refused_total",
        "Connections rejected because max.connections.per.ip was reached."
    );
    describe_counter!(
        "ottla_connections_closed_by_limit_total",
        "Connections closed for being idle, for unread responses, or for a request that was too large or too slow."
    );
    describe_gauge!("ottla_request_memory_bytes", "Bytes of requests in memory.");
    describe_gauge!("ottla_response_memory_bytes", "Bytes of large unsent responses in memory.");
    describe_counter!("ottla_requests_total", "Requests started.");
    describe_histogram!("ottla_request_stage_seconds", "Time that a request spent in a stage.");
    describe_histogram!("ottla_request_size_bytes", "Request size in bytes.");
    describe_histogram!("ottla_response_size_bytes", "Response size in bytes, including records.");
    describe_histogram!(
        "ottla_request_duration_seconds",
        "Time from reading a request's last byte to writing its response's last byte to the socket."
    );
}
