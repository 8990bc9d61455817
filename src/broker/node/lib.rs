//! The composition root: puts a whole node together from its parts and seams.
//!
//! [`Node::start`] takes everything that touches the world as an argument ([`Seams`] and the
//! listeners), so that a simulation starts the very node that a process does.
//!
//! `start` has the phases of the start. The stop takes them in reverse order. Services start after
//! all phases, and stop first.
#![cfg_attr(doc, doc = include_str!("README.md"))]

mod admission;
mod check;
mod credentials;
mod dev;
mod directories;
mod endpoint;
mod error;
mod fatal;
mod health;
mod membership;
mod metadata_store;
mod operator;
mod process;
mod readiness;
mod recover;
mod recover_bucket;
mod remote;
mod restore;
mod restorer;
mod rollback;
mod seams;
mod security_warnings;
mod services;
mod share_work;
mod start;
mod startup_topics;
mod superuser;
mod tiered_reads;
mod unfence;

use std::{sync::Arc, time::Duration};

use ottla_access::net::{Listener, Server};
use ottla_api::{Api, Context};
use ottla_cluster::Cluster;
use ottla_core::{
    base::{DirectoryId, Runtimes, host_port, random_uuid},
    config::NodeConfig,
};
use ottla_log::LogDirectory;
use ottla_observability::Readiness;
use ottla_quorum::Quorum;
use ottla_tasks::{
    audit::AuditWriter,
    lifecycle::{self, REGISTRATION},
    monitoring::collector,
    storage::failure,
};
use ottla_tiering::bucket::Remote;
use rand::Rng;
use tokio::{sync::watch, task::JoinSet, time};
use tracing::{info, warn};

use readiness::{DIRECTORIES, QUORUM, RECOVERY, SERVING, SHUTTING_DOWN};

pub use check::check_settings;
pub use dev::DevNode;
pub use directories::foreign::check_directory;
pub use error::StartError;
pub use failure::NodeFailure;
pub use fatal::restart_for_repairs;
pub use membership::{Beginning, ClusterSeams};
pub use operator::{BootstrapRequest, Operator, VotersChangeRequest, VotersRequest};
pub use ottla_tiering::bucket::check as remote_check;
pub use process::{ProcessError, Ready, run_node};
pub use recover::{AffectedPartition, RecoverError, Recovery, RecoveryError, Survivor, recover};
pub use restore::{RestoreError, RestoreOptions, restore_cluster, restore_report};
pub use seams::Seams;
pub use services::{ConsoleParts, Launcher, Launchers};
pub use unfence::unfence_cluster;

/// The conditions of [`Seams::readiness`].
pub const READINESS: &[&str] = &[QUORUM, DIRECTORIES, RECOVERY, REGISTRATION, SERVING];

/// How long a stopping node waits for requests under way.
const DRAIN: Duration = Duration::from_secs(5);

/// A node that serves clients.
pub struct Node {
    context: Context,
    audit_writer: AuditWriter,
    lifecycle: lifecycle::Lifecycle,
    failures: failure::FailureMonitor,
    /// The node reports its on-demand metrics for as long as this lives.
    _collector: Arc<collector::Collector>,
    /// Peers are served for as long as this exists.
    cluster: Arc<Cluster>,
    quorum: Quorum,
    server: Arc<Server<Api>>,
    services: Arc<services::Services>,
    tasks: JoinSet<()>,
    /// The controller's driver.
    deciding: JoinSet<()>,
    listening: JoinSet<()>,
    stopping: watch::Sender<bool>,
    /// Locked as long as the node lives.
    _home: Arc<LogDirectory>,
    endpoints: watch::Receiver<Vec<lifecycle::Endpoint>>,
    remote: Option<Remote>,
    readiness: Readiness,
}

impl Node {
    /// Starts a node that serves clients on `listeners`, named as in its configuration, and returns
    /// once it does. Raft, the controller and heartbeats run on the control runtime. Must be called on
    /// the data runtime.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start<L: Listener>(
        config: Arc<NodeConfig>,
        seams: Seams,
        listeners: Vec<(String, L)>,
        runtimes: &Runtimes,
    ) -> Result<Self, StartError> {
        start::run(config, seams, listeners, runtimes).await
    }

    /// The addresses that the node advertises to clients.
    pub fn bootstrap_servers(&self) -> impl Iterator<Item = String> {
        let endpoints = self.endpoints.borrow().clone();
        endpoints.into_iter().map(|endpoint| host_port(&endpoint.host, endpoint.port))
    }

    /// The state that its request handlers share.
    #[must_use]
    pub const fn context(&self) -> &Context {
        &self.context
    }

    /// Its object store, if it has one.
    #[must_use]
    pub const fn remote(&self) -> Option<&Remote> {
        self.remote.as_ref()
    }

    /// Returns once the node has no log directory left that works, or the controller cannot be
    /// told of one that failed. It is of no use from then on.
    pub async fn failed(&self) -> NodeFailure {
        self.failures.watch().await
    }

    /// Ends in order: others lead what this node led, requests under way are answered, logs closed, so
    /// that the next start has nothing to recover.
    ///
    /// # Errors
    /// Where the quorum's store cannot be synced; nothing acknowledged depends on that.
    pub async fn stop(mut self) -> Result<(), StartError> {
        info!("stop");
        self.readiness.set(SERVING, Err(SHUTTING_DOWN.to_owned()));
        self.services.stop().await;
        // This node may have the audit topic's only replica, which is leaderless afterwards.
        self.audit_writer.flush().await;
        self.stopping.send_replace(true);
        self.lifecycle.controlled_shutdown().await;
        self.server.stop(DRAIN);
        let drained = async { while self.listening.join_next().await.is_some() {} };
        if time::timeout(DRAIN * 2, drained).await.is_err() {
            warn!("timed out waiting for connections to close");
        }
        self.services.close_connections().await;
        self.audit_writer.flush().await;
        self.context.groups.shut_down();
        self.context.transactions.runtime().shut_down();
        self.context.shares.runtime().shut_down();
        // Logs may take a while to close.
        self.quorum.hand_over().await;
        self.tasks.shutdown().await;
        self.context.partitions.shut_down().await?;
        self.quorum.stop().await?;
        // Not before: whoever leads the quorum has to decide, and this node may do so again.
        self.deciding.shutdown().await;
        if let Some(transport) = self.cluster.local.transport() {
            transport.stop().await;
        }
        Ok(())
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("endpoints", &*self.endpoints.borrow()).finish_non_exhaustive()
    }
}

fn rng_uuid(rng: &mut impl Rng) -> uuid::Uuid {
    let mut bytes = [0; 16];
    rng.fill_bytes(&mut bytes);
    random_uuid(bytes)
}

/// An id for a directory that was never used.
fn new_directory_id(rng: &mut impl Rng) -> DirectoryId {
    DirectoryId(rng_uuid(rng))
}
