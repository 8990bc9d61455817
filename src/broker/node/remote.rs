//! Connects a node to its object store, and keeps the store's claim and the metadata in agreement.

use std::{fmt, fs, io, sync::Arc, time::Duration};

use ottla_cluster::Controllers;
use ottla_controller::Request;
use ottla_core::{
    base::Backoff,
    config::{NodeConfig, REMOTE_URL, RemoteConfig, RemoteStoreConfig},
};
use ottla_log::Dir;
use ottla_metadata::{ConfigResource, MetadataImage, RemoteRequest};
use ottla_quorum::Handle;
use ottla_tiering::{
    backup::{self, Duty},
    bucket::{
        BucketError, CLAIM_LEASE, ErrorKind, Expected, HeartbeatWriter, Keeper, Metadata, Position,
        Remote, Reply, SetupError, Status, Store,
    },
};
use rand::{RngExt, rngs::StdRng};
use tokio::{
    task::JoinSet,
    time::{self, Instant},
};
use tracing::{debug, info, warn};

use super::{Seams, StartError};

/// Lets one check fail without ending the lease.
const CHECK_INTERVAL: Duration = Duration::from_secs(CLAIM_LEASE.as_secs() / 3);
const FIRST_RETRY: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a start waits for a store that the cluster has never used, to report wrong settings.
const FIRST_USE_WAIT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum RemoteError {
    #[error(
        "topic {topic} has remote.storage.enable=true, but this node has no {REMOTE_URL}: set the \
         URL that the cluster has used"
    )]
    NoUrl { topic: String },
    #[error("cannot use the object store {store}: {status}")]
    Rejected { store: String, status: String },
    #[error(transparent)]
    Setup(#[from] SetupError),
}

impl From<RemoteError> for StartError {
    fn from(error: RemoteError) -> Self {
        Self::ObjectStore(error.into())
    }
}

/// The node's store, if it has one.
pub(super) fn store(config: &NodeConfig) -> Result<Option<Store>, SetupError> {
    Store::from_config(&RemoteStoreConfig::resolve(config.layers(&(), &())))
}

/// Starts the task that checks the store. Call it when the metadata has caught up.
///
/// Once the cluster has used a store, no fault of that store fails or delays a start.
pub(super) async fn start(
    config: &NodeConfig,
    seams: &Seams,
    (controllers, quorum): (&Controllers, &Handle),
    rng: &mut StdRng,
    tasks: &mut JoinSet<()>,
) -> Result<Option<Remote>, StartError> {
    let image = quorum.image();
    let Some(store) = store(config).map_err(RemoteError::from)? else {
        return match image.tiered_topics().next() {
            Some(topic) => Err(RemoteError::NoUrl { topic: topic.to_owned() }.into()),
            None => Ok(None),
        };
    };
    let store = store.reloading(&seams.tls_files);
    let bucket =
        seams.bucket.clone().map_or_else(|| store.open(), Ok).map_err(RemoteError::from)?;
    let keeper =
        metrics::with_local_recorder(&seams.registry, || Keeper::new(bucket, rng.random()));
    let home = seams.metadata.iter().chain(&seams.directories).next().cloned();
    let (node, unique) = (config.node_id, rng.random::<u64>());
    let lock = seams.log_io.run(move || lock_id(&*home?)).await.ok().flatten();
    let lock = lock.map_or_else(|| format!("{unique:x}"), |lock| format!("{node}-{lock}"));
    let metadata = Arc::new(QuorumMetadata {
        config: config.clone(),
        controllers: controllers.clone(),
        quorum: quorum.clone(),
    });
    let writer = HeartbeatWriter { node, lock, clock: Arc::clone(&seams.clock), metadata };
    let keeper = keeper.with_heartbeat(writer.clone());
    let remote = keeper.remote();
    info!(%store, "using an object store");
    if let Some(warning) = store.warning() {
        warn!("{warning}");
    }
    tasks.spawn(keep(keeper, store.fingerprint(), controllers.clone(), quorum.clone()));
    let handle = quorum.clone();
    tasks.spawn(backup::beat(remote.clone(), writer, rng.random(), move || duty(&handle)));
    if image.remote_store_id().is_none()
        && let Ok(status @ Status::Rejected(_)) =
            time::timeout(FIRST_USE_WAIT, remote.first_status()).await
    {
        let (store, status) = (store.to_string(), status.to_string());
        return Err(RemoteError::Rejected { store, status }.into());
    }
    Ok(Some(remote))
}

/// The same value in a later process proves that this one has ended. Blocks.
///
/// Linux gives no other file the device and inode of an open one, and the kernel's boot ID tells
/// hosts apart. A copy or a snapshot of the directory therefore has another value.
fn lock_id(home: &dyn Dir) -> Option<String> {
    let file = match home.identify(".lock") {
        // A simulated directory is locked without a file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Some(home.location()),
        identified => identified.ok()??.0,
    };
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(format!("{}-{file:x}", boot.trim()))
}

/// This node's part in the heartbeat.
fn duty(quorum: &Handle) -> Duty {
    let status = quorum.status();
    match status.raft.leader {
        _ if status.is_leader() => Duty::Leader,
        Some(_) => Duty::None,
        None => Duty::Leaderless,
    }
}

/// Keeps the heartbeat's token in the metadata log.
#[derive(Debug)]
struct QuorumMetadata {
    config: NodeConfig,
    controllers: Controllers,
    quorum: Handle,
}

impl Metadata for QuorumMetadata {
    fn position(&self) -> Position {
        let (image, status) = (self.quorum.image(), self.quorum.status());
        let term = status.raft.leader.map_or(0, |_| status.raft.term);
        Position { generation: image.remote_generation(), token: image.heartbeat_token(), term }
    }

    fn backup_interval(&self) -> Duration {
        intervals(&self.config, &self.quorum.image()).0
    }

    fn catch_up(&self) -> Reply<'_, ()> {
        Box::pin(async move {
            let read = time::timeout(REQUEST_TIMEOUT, self.quorum.read_index()).await;
            read.map_err(no_quorum)?.map(drop).map_err(no_quorum)
        })
    }

    fn replace_token(&self, previous: u64, token: u64) -> Reply<'_, ()> {
        Box::pin(async move {
            let request = RemoteRequest::heartbeat(previous, token);
            let deadline = Instant::now() + REQUEST_TIMEOUT;
            let sent = self.controllers.request(Request::Remote(request), None, deadline);
            let (_, index) = sent.await.map_err(no_quorum)?;
            time::timeout_at(deadline, self.quorum.wait_applied(index)).await.map_err(no_quorum)?;
            Ok(())
        })
    }
}

fn no_quorum(error: impl fmt::Display) -> BucketError {
    let what = "cannot compare the object store's heartbeat with the metadata quorum";
    BucketError::new(ErrorKind::Unavailable, format!("{what}: {error}"))
}

/// The cluster's intervals between backups, and between uploads.
pub(super) fn intervals(config: &NodeConfig, image: &MetadataImage) -> (Duration, Duration) {
    let all = image.config(&ConfigResource::all_brokers());
    let remote = RemoteConfig::resolve(config.layers(&(), &all));
    let duration = |ms: i64| Duration::from_millis(ms.unsigned_abs());
    (duration(remote.backup_interval_ms), duration(remote.upload_interval_ms))
}

/// Checks the store periodically, and whenever the metadata about it changes.
async fn keep(mut keeper: Keeper, location: String, controllers: Controllers, quorum: Handle) {
    let mut updates = quorum.subscribe();
    let mut backoff = Backoff::new(FIRST_RETRY, CHECK_INTERVAL);
    loop {
        let image = quorum.image();
        let (seen, expected) = (recorded(&image), expected(&image, &location));
        drop(image);
        let request = match expected {
            Some(expected) => {
                let claimed = keeper.check(&expected).await;
                let request = claimed.map(|id| RemoteRequest::store(id, expected.store_id));
                request.or_else(|| keeper.offered_generation.map(RemoteRequest::resume))
            }
            None => Some(RemoteRequest::token()),
        };
        if let Some(request) = request {
            let request = Request::Remote(request);
            let outcome =
                controllers.request(request, None, Instant::now() + REQUEST_TIMEOUT).await;
            // Only the metadata shows the result, because another node's request may have won.
            debug!(?outcome, "requested a record of the object store");
        }
        let is_ready = keeper.remote().status() == Status::Ready;
        let pause = if is_ready {
            backoff.reset();
            CHECK_INTERVAL
        } else {
            backoff.next_pause()
        };
        let next_check = Instant::now() + pause;
        while recorded(&quorum.image()) == seen {
            match time::timeout_at(next_check, updates.next()).await {
                Ok(None) => return,
                Ok(Some(_)) if Instant::now() < next_check => {}
                _ => break,
            }
        }
        if recorded(&quorum.image()) != seen {
            backoff.reset();
        }
    }
}

/// The metadata whose change calls for a check.
fn recorded(image: &MetadataImage) -> (bool, Option<String>, u64) {
    let (has_token, store_id) = (image.remote_token().is_some(), image.remote_store_id());
    (has_token, store_id.map(str::to_owned), image.remote_generation())
}

fn expected(image: &MetadataImage, location: &str) -> Option<Expected> {
    let is_agreed = image.nodes().next().is_some()
        && image.nodes().all(|broker| broker.remote_location() == Some(location));
    Some(Expected {
        cluster_id: image.cluster_id()?.to_string(),
        token: image.remote_token()?.to_owned(),
        store_id: image.remote_store_id().map(str::to_owned),
        generation: image.remote_generation(),
        location: location.to_owned(),
        may_move: is_agreed && image.tiered_topics().next().is_none(),
    })
}
