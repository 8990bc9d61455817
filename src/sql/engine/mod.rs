//! Executes statements.

mod authority;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_core::base::Clock;

pub use self::authority::{Authority, User};
use crate::{format::Registry, model::Result, runtime::Runtime};

pub struct Options {
    pub service_id: String,
    pub authority: Arc<dyn Authority>,
    pub runtime: Runtime,
    pub registry: Registry,
    pub clock: Arc<dyn Clock>,
    /// The server's settings under the keys that the operator gave, without any secret. `SHOW
    /// PROPERTIES` lists them. The engine validates and applies those that a request may override
    /// (`ksql.streams.*`, also without the prefix, the default formats and the output topic prefix).
    pub properties: BTreeMap<String, String>,
    /// `ottla.sql.secret.key`, then the previous key, if any. The first signs commands, so that a
    /// client that may write to the command topic cannot run a query as another user.
    pub secret_keys: Vec<Vec<u8>>,
    /// Of the command topic. The default is the broker's.
    pub replication_factor: Option<i16>,
    /// How long a right is cached, and how often a running query's rights are checked.
    pub authorization_interval: Duration,
    /// `ksql.query.persistent.active.limit`, for all servers of the service together.
    pub max_persistent_queries: usize,
    /// `ksql.max.push.queries`. It also counts `PRINT` statements and insert streams.
    pub max_push_queries: usize,
    /// `ksql.query.pull.max.concurrent.requests`.
    pub max_pull_queries: usize,
    pub max_ad_hoc_queries: usize,
}

/// Clones share the engine.
#[derive(Clone)]
pub struct Engine;

impl Engine {
    /// Creates and replays the command topic, and starts the persistent queries. After a retriable
    /// error, such as an unreachable cluster, it can be called again.
    pub async fn start(options: Options) -> Result<Self> {
        todo!()
    }

    /// Stops following the command topic and ends the transient queries. Call it before the
    /// runtime's shutdown.
    pub async fn shutdown(&self) {}
}
