//! What the cluster of workers stores about connectors, and how a stored config becomes usable.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::{Clients, RawConfig, Result};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TaskId {
    pub connector: String,
    pub task: u32,
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.connector, self.task)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum TargetState {
    #[default]
    Started,
    Paused,
    Stopped,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum RunState {
    Unassigned,
    Running,
    Paused,
    Stopped,
    Failed,
    Restarting,
}

/// The status of a connector or a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub state: RunState,
    pub worker_id: String,
    /// The error of a failure, or the error that a running task is retrying after.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace: Option<String>,
}

/// A connector's config as the config topic holds it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredConfig {
    /// What the REST API returns: literal secrets are masked, and provider references unresolved.
    pub properties: RawConfig,
    /// The encrypted values of the masked keys.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sealed: BTreeMap<String, String>,
    /// The principal that the connector runs as, on a secured cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The keys that retain their [former default](super::ChangedDefault). A config that release 0.5.0
    /// stored has `None`, which stands for all on which a schema depends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retained: Option<BTreeSet<String>>,
}

/// A connector's config with its secrets, and its access to the cluster.
#[derive(Clone)]
pub struct Prepared {
    /// Includes the worker's default converters, if the connector names none.
    pub config: RawConfig,
    pub clients: Arc<dyn Clients>,
    /// Removes the config's secrets from a message.
    pub redact: Arc<dyn Fn(&str) -> String + Send + Sync>,
}

/// Decrypts and resolves stored configs. Called whenever a connector or a task starts.
pub trait Preparer: Send + Sync {
    fn prepare<'a>(
        &'a self,
        connector: &'a str,
        stored: &'a StoredConfig,
    ) -> BoxFuture<'a, Result<Prepared>>;

    /// Signs the keys of a connector's tasks together with its config, if the worker has a key.
    fn sign_tasks(
        &self,
        _connector: &str,
        _stored: &StoredConfig,
        _keys: &[RawConfig],
    ) -> Option<String> {
        None
    }

    /// Whether stored task keys may be used without computing them again.
    fn trusts_tasks(
        &self,
        _connector: &str,
        _stored: &StoredConfig,
        _keys: &[RawConfig],
        _signature: Option<&str>,
    ) -> bool {
        true
    }
}
