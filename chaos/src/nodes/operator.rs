//! Requests to the nodes' HTTP endpoints: status, metrics and changes of the quorum.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    time::Duration,
};

use ottla_client::TcpConnect;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::{LOOK, Nodes, NodesError, PATIENCE};
use crate::{http, network::Place};

/// How long a node may take to say how it stands; a paused one says nothing.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// Rendering the metrics can take seconds if many nodes share the machine.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);

impl Nodes {
    /// Waits until a GET of `path` on a node returns 200.
    pub(crate) async fn wait_for(&mut self, node: u32, path: &str) -> Result<(), NodesError> {
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            let response = timeout(ANSWER_MAX, ask(self.places[&node], "GET", path, "")).await;
            if matches!(response, Ok(Ok((200, _)))) {
                return Ok(());
            }
            self.are_alive()?;
            sleep(LOOK).await;
        }
        Err(NodesError::TooLate("a node to start"))
    }

    /// Bootstraps the cluster.
    pub(crate) async fn bootstrap(&mut self, voters: &[u32]) -> Result<(), NodesError> {
        for node in voters {
            self.wait_for(*node, "/cluster").await?;
        }
        let asked = json!({ "voters": voters });
        self.operate(voters[0], "/cluster/bootstrap", asked).await
    }

    /// Changes the voters, as `ottla quorum` does, asking `through`.
    pub(crate) async fn change_voters(
        &self,
        through: u32,
        change: &str,
        node: u32,
        within: Duration,
    ) -> Result<(), NodesError> {
        let timeout_ms = within.as_millis() as u64;
        let asked = json!({ "change": change, "node": node, "timeout_ms": timeout_ms });
        self.operate(through, "/quorum/voters", asked).await
    }

    async fn operate(&self, node: u32, path: &str, body: Value) -> Result<(), NodesError> {
        let place = self.places[&node];
        let asking = timeout(PATIENCE, ask(place, "POST", path, &body.to_string())).await;
        match asking.map_err(|_| NodesError::TooLate("an HTTP response"))?? {
            (200, _) => Ok(()),
            (_, answer) => Err(NodesError::Refused { node, path: path.to_owned(), answer }),
        }
    }

    /// How a node stands, if it says so.
    async fn standing(&self, node: u32) -> Option<Value> {
        standing(self.places[&node]).await
    }

    /// Whether a node is a member of its cluster.
    pub(crate) async fn is_member(&self, node: u32) -> bool {
        self.standing(node).await.is_some_and(|standing| standing["leader"].as_u64().is_some())
    }

    /// Sees who leads the quorum, while others do something to the nodes.
    pub(crate) fn watcher(&self) -> Watcher {
        Watcher(self.places.values().copied().collect())
    }

    /// A node's metrics in the Prometheus text format, if it responds.
    pub(crate) async fn metrics(&self, node: u32) -> Option<String> {
        let asking = ask(self.places[&node], "GET", "/metrics", "");
        let (_, answer) = timeout(SCRAPE_TIMEOUT, asking).await.ok()?.ok()?;
        answer.as_str().map(str::to_owned)
    }

    /// One of a node's metrics that has no labels, if the node says so.
    pub(crate) async fn metric(&self, node: u32, name: &str) -> Option<f64> {
        let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok();
        self.metrics(node).await?.lines().find_map(value)
    }

    /// The log directories of a node that have failed, if the node says.
    pub(crate) async fn failed_directories(&self, node: u32) -> Option<BTreeSet<PathBuf>> {
        let failed = |line: &str| {
            let labelled = line.strip_prefix("ottla_log_directory_offline{directory=\"")?;
            let (directory, value) = labelled.rsplit_once("\"} ")?;
            (value.parse() != Ok(0.0)).then(|| PathBuf::from(directory))
        };
        Some(self.metrics(node).await?.lines().filter_map(failed).collect())
    }

    /// The leader that all running nodes know.
    pub(crate) async fn leader(&mut self) -> Result<u32, NodesError> {
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until {
            self.are_alive()?;
            let mut leaders = Vec::new();
            for node in self.running() {
                let standing = self.standing(node).await;
                leaders.push(standing.and_then(|standing| standing["leader"].as_u64()));
            }
            if let Some(Some(leader)) = leaders.first().copied()
                && leaders.iter().all(|other| *other == Some(leader))
            {
                return Ok(u32::try_from(leader).unwrap_or(u32::MAX));
            }
            sleep(LOOK).await;
        }
        Err(NodesError::TooLate("all nodes to agree on a quorum leader"))
    }
}

async fn standing(place: Place) -> Option<Value> {
    match timeout(ANSWER_MAX, ask(place, "GET", "/cluster", "")).await {
        Ok(Ok((200, answer))) => Some(answer),
        _ => None,
    }
}

/// Asks nodes how they stand, whether they run or not.
pub(crate) struct Watcher(Vec<Place>);

impl Watcher {
    /// The leader of the quorum that most of those know who answer.
    pub(crate) async fn leader(&self) -> Option<u32> {
        let answers = futures::future::join_all(self.0.iter().map(|place| standing(*place))).await;
        let mut known: BTreeMap<u64, usize> = BTreeMap::new();
        for leader in answers.iter().flatten().filter_map(|answer| answer["leader"].as_u64()) {
            *known.entry(leader).or_default() += 1;
        }
        let (leader, _) = known.into_iter().max_by_key(|(_, count)| *count)?;
        u32::try_from(leader).ok()
    }
}

/// Sends a request to an operator endpoint. Returns the status and the body.
async fn ask(place: Place, method: &str, path: &str, body: &str) -> io::Result<(u16, Value)> {
    http::request(&TcpConnect, (&place.host.to_string(), place.http), method, path, body).await
}
