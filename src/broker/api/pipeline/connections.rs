//! The open connections of a node, and the metrics that are sums over them.
//!
//! The table is locked when a connection opens or closes, and to copy it. No request locks it.

use std::{cmp::Reverse, collections::BTreeMap, ops::Deref, sync::Arc};

use ottla_access::net::{Activity, Connection, Origin, WAITING_APIS};
use ottla_core::security::Principal;
use ottla_observability::{OTHER, Render, telemetry::ClientSoftware};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The most series of client software. Clients choose the names.
const SOFTWARE_SERIES_MAX: usize = 100;
/// How much of a client id is kept.
const CLIENT_ID_MAX_BYTES: usize = 256;

/// Clones share the table.
#[derive(Debug, Clone, Default)]
pub(crate) struct Connections(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    last_key: u64,
    open: BTreeMap<u64, Arc<OpenConnection>>,
}

#[derive(Debug)]
pub(crate) struct OpenConnection {
    pub(crate) socket: Connection,
    pub(crate) origin: Origin,
    pub(crate) activity: Arc<Activity>,
    pub(crate) software: Arc<ClientSoftware>,
    /// `None` until the client has logged in.
    pub(crate) principal: Mutex<Option<Principal>>,
    /// From the latest request.
    pub(crate) client_id: Mutex<Arc<str>>,
}

impl OpenConnection {
    /// Records the client id of a request, and returns a copy. An unchanged id is not allocated again.
    pub(super) fn intern_client_id(&self, id: &str) -> Arc<str> {
        let mut latest = self.client_id.lock();
        if id.len() > CLIENT_ID_MAX_BYTES {
            let start = &id[..id.floor_char_boundary(CLIENT_ID_MAX_BYTES)];
            if latest.strip_suffix('…') != Some(start) {
                *latest = format!("{start}…").into();
            }
            return id.into();
        }
        if **latest != *id {
            *latest = id.into();
        }
        Arc::clone(&latest)
    }
}

/// Keeps a connection in the table until it is dropped.
#[derive(Debug)]
pub(super) struct Registration {
    table: Connections,
    key: u64,
    connection: Arc<OpenConnection>,
}

impl Deref for Registration {
    type Target = OpenConnection;

    fn deref(&self) -> &OpenConnection {
        &self.connection
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.table.0.lock().open.remove(&self.key);
    }
}

impl Connections {
    pub(super) fn insert(&self, connection: OpenConnection) -> Registration {
        let connection = Arc::new(connection);
        let mut table = self.0.lock();
        table.last_key += 1;
        let key = table.last_key;
        table.open.insert(key, Arc::clone(&connection));
        Registration { table: self.clone(), key, connection }
    }

    /// Includes the connections of the services in the nodes.
    pub(crate) fn all(&self) -> Vec<Arc<OpenConnection>> {
        self.0.lock().open.values().cloned().collect()
    }

    pub(super) fn render(&self, render: &mut Render) {
        let connections = self.all();
        render_queues(&connections, render);
        render_software(&connections, render);
    }
}

fn render_queues(connections: &[Arc<OpenConnection>], render: &mut Render) {
    let (mut requests, mut responses) = (0.0, 0.0);
    let (mut waiting, now) = ([0.0; WAITING_APIS.len() + 1], Instant::now());
    for connection in connections {
        let sample = connection.activity.sample(now);
        requests += f64::from(sample.has_queued_request);
        responses += f64::from(sample.queued_responses);
        for (total, count) in waiting.iter_mut().zip(sample.waiting) {
            *total += f64::from(count);
        }
    }
    let help = "Connections whose next request waits for a thread.";
    render.gauge("ottla_queued_requests", help, &[], requests);
    let help = "Responses that wait for an earlier response of their connection.";
    render.gauge("ottla_queued_responses", help, &[], responses);
    let apis = WAITING_APIS.map(|api| format!("{api:?}"));
    for (api, count) in apis.iter().map(String::as_str).chain([OTHER]).zip(waiting) {
        let help = "Requests that wait for records, a disk, other nodes or other clients.";
        render.gauge("ottla_waiting_requests", help, &[("api", api)], count);
    }
}

fn render_software(connections: &[Arc<OpenConnection>], render: &mut Render) {
    let mut counts = BTreeMap::<(&str, [&str; 2]), u32>::new();
    for connection in connections.iter().filter(|it| it.origin == Origin::Client) {
        // A client that has not logged in must not create a series.
        let is_logged_in = connection.principal.lock().is_some();
        let software =
            if is_logged_in { connection.software.name_and_version() } else { ["unknown"; 2] };
        *counts.entry((&*connection.socket.listener, software)).or_default() += 1;
    }
    let mut ranked: Vec<_> = std::mem::take(&mut counts).into_iter().collect();
    ranked.sort_by_key(|(_, count)| Reverse(*count));
    for (rank, ((listener, software), count)) in ranked.into_iter().enumerate() {
        let software = if rank < SOFTWARE_SERIES_MAX { software } else { [OTHER; 2] };
        *counts.entry((listener, software)).or_default() += count;
    }
    for ((listener, [name, version]), count) in counts {
        render.gauge(
            "ottla_software_connections",
            "Open client connections, by the software that the client reported.",
            &[("listener", listener), ("software_name", name), ("software_version", version)],
            f64::from(count),
        );
    }
}
