//! Ottla's extension that lists a broker's client connections: one private tagged field.
//!
//! In DescribeQuorum, the request's field holds a [`Query`] and the response's a [`Listing`], as
//! JSON. Each broker filters, sorts and truncates its own connections. The client merges them in the
//! same order, which gives the first ones of the whole cluster.

use std::{
    cmp::Ordering,
    net::{IpAddr, SocketAddr},
};

use serde::{Deserialize, Serialize};

/// The tag of the field, far above those that Kafka assigns.
pub const TAG: i32 = crate::protocol::tags::CONNECTIONS;

const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 10_000;
const FILTER_MAX_BYTES: usize = 1_024;

/// Selects the connections that match every filter. A broker rejects a filter that it does not know.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Query {
    pub node: Option<i32>,
    pub listener: Option<String>,
    /// A principal, with or without `User:`.
    pub user: Option<String>,
    pub address: Option<IpAddr>,
    /// A part of the client id.
    pub client_id: Option<String>,
    /// A part of `NAME/VERSION`.
    pub software: Option<String>,
    /// A part of the listener, user, address, client id or software.
    pub search: Option<String>,
    pub min_idle_ms: u64,
    pub sort: Sort,
    pub reverse: bool,
    pub limit: Option<usize>,
}

/// The order of a listing. Amounts and times descend, and the others ascend.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sort {
    /// The bytes in both directions.
    #[default]
    Traffic,
    Received,
    Sent,
    Requests,
    Age,
    Idle,
    Node,
    User,
    Address,
    ClientId,
    Software,
}

/// Why a [`Query`] is invalid.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error("the limit must be from 1 to {}; use filters to see other connections", LIMIT_MAX)]
    Limit,
    #[error("a filter is longer than {} bytes; shorten it", FILTER_MAX_BYTES)]
    LongFilter,
}

/// One open connection. Its client chose the client id and the software.
#[derive(Debug, Serialize, Deserialize)]
pub struct Connection {
    pub node: i32,
    pub listener: String,
    /// The principal, or `None` until the client has logged in.
    pub user: Option<String>,
    pub address: SocketAddr,
    pub client_id: String,
    pub software_name: String,
    pub software_version: String,
    pub age_ms: u64,
    pub idle_ms: u64,
    pub requests: u64,
    /// From the client.
    pub received_bytes: u64,
    /// To the client.
    pub sent_bytes: u64,
}

/// The result of a [`Query`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Listing {
    pub connections: Vec<Connection>,
    /// The number of matches, including those beyond the limit.
    pub total: usize,
    /// The brokers whose connections are unknown.
    pub missing_nodes: Vec<MissingNode>,
}

/// A broker that did not report its connections.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct MissingNode {
    pub node: i32,
    pub reason: String,
}

impl Connection {
    /// A connection of which nothing else is known.
    #[must_use]
    pub const fn new(node: i32, listener: String, address: SocketAddr) -> Self {
        Self {
            node,
            listener,
            user: None,
            address,
            client_id: String::new(),
            software_name: String::new(),
            software_version: String::new(),
            age_ms: 0,
            idle_ms: 0,
            requests: 0,
            received_bytes: 0,
            sent_bytes: 0,
        }
    }

    /// `NAME/VERSION`.
    #[must_use]
    pub fn software(&self) -> String {
        format!("{}/{}", self.software_name, self.software_version)
    }
}

impl Query {
    /// Checks the query's sizes.
    ///
    /// # Errors
    /// If the limit or a filter is out of range.
    pub fn validate(&self) -> Result<(), QueryError> {
        if self.limit.is_some_and(|limit| !(1..=LIMIT_MAX).contains(&limit)) {
            return Err(QueryError::Limit);
        }
        let texts = [&self.listener, &self.user, &self.client_id, &self.software, &self.search];
        if texts.into_iter().flatten().any(|text| text.len() > FILTER_MAX_BYTES) {
            return Err(QueryError::LongFilter);
        }
        Ok(())
    }

    /// Filters, sorts and truncates `connections`. It holds at most twice the limit in memory.
    #[must_use]
    pub fn select(&self, connections: impl Iterator<Item = Connection>) -> Listing {
        let limit = self.limit.unwrap_or(LIMIT_DEFAULT).min(LIMIT_MAX);
        let keep_first = |connections: &mut Vec<Connection>| {
            connections.sort_by(|a, b| self.compare(a, b));
            connections.truncate(limit);
        };
        let mut listing = Listing::default();
        for connection in connections.filter(|connection| self.matches(connection)) {
            listing.total += 1;
            listing.connections.push(connection);
            if listing.connections.len() >= 2 * limit {
                keep_first(&mut listing.connections);
            }
        }
        keep_first(&mut listing.connections);
        listing
    }

    fn matches(&self, connection: &Connection) -> bool {
        let Connection { listener, user, address, client_id, .. } = connection;
        let has = |text: &str, part: &str| text.to_lowercase().contains(&part.to_lowercase());
        let is_user = |name: &str| {
            user.as_deref().is_some_and(|it| it == name || it.strip_prefix("User:") == Some(name))
        };
        let has_anywhere = |part: &str| {
            let (address, software) = (address.to_string(), connection.software());
            let texts = [listener, client_id, &address, &software];
            texts.into_iter().chain(user.as_ref()).any(|text| has(text, part))
        };
        connection.idle_ms >= self.min_idle_ms
            && self.node.is_none_or(|node| node == connection.node)
            && self.listener.as_deref().is_none_or(|name| name.eq_ignore_ascii_case(listener))
            && self.user.as_deref().is_none_or(is_user)
            && self.address.is_none_or(|ip| ip.to_canonical() == address.ip())
            && self.client_id.as_deref().is_none_or(|part| has(client_id, part))
            && self.software.as_deref().is_none_or(|part| has(&connection.software(), part))
            && self.search.as_deref().is_none_or(has_anywhere)
    }

    fn compare(&self, a: &Connection, b: &Connection) -> Ordering {
        let traffic = |it: &Connection| it.received_bytes.saturating_add(it.sent_bytes);
        let order = match self.sort {
            Sort::Traffic => traffic(b).cmp(&traffic(a)),
            Sort::Received => b.received_bytes.cmp(&a.received_bytes),
            Sort::Sent => b.sent_bytes.cmp(&a.sent_bytes),
            Sort::Requests => b.requests.cmp(&a.requests),
            Sort::Age => b.age_ms.cmp(&a.age_ms),
            Sort::Idle => b.idle_ms.cmp(&a.idle_ms),
            Sort::Node => a.node.cmp(&b.node),
            Sort::User => a.user.cmp(&b.user),
            Sort::Address => a.address.cmp(&b.address),
            Sort::ClientId => a.client_id.cmp(&b.client_id),
            Sort::Software => (&a.software_name, &a.software_version)
                .cmp(&(&b.software_name, &b.software_version)),
        };
        let order = order.then_with(|| (a.node, a.address).cmp(&(b.node, b.address)));
        if self.reverse { order.reverse() } else { order }
    }
}
