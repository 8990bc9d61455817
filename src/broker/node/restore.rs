//! `ottla cluster restore`: writes an empty node's metadata store from the object store.
//!
//! Everything is read and checked before the first write. The store is built under another name and
//! renamed last, so an interrupted restore leaves the node empty and can be repeated. The partitions'
//! histories are installed later, by the running nodes (`restorer`).

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use ottla_core::{
    base::{Clock as _, ClusterId, DirectoryId, SystemClock},
    config::{NodeConfig, RemoteStoreConfig, Sources, TopicConfig, TopicLayers},
};
use ottla_log::{LogDirectory, MetaProperties, is_log_name};
use ottla_metadata::MetadataImage;
use ottla_quorum::Member;
use ottla_tiering::{
    backup::{
        Keys, Notify, Plan, Retrying, Survey, Target, Watch, load_backup, report::ClusterReport,
    },
    bucket::{Bucket, Claim, Store, probe},
};
use rand::{
    SeedableRng as _,
    rngs::{StdRng, SysRng},
};

use super::{
    ProcessError,
    admission::{self, MissingSetting},
    credentials,
    directories::{
        foreign,
        locked::{Identified, Locked, QUORUM_DIRECTORY, STAGING_DIRECTORY},
    },
    process::in_words,
    recover::query_seeds,
};

pub use ottla_tiering::backup::report as restore_report;

/// Why a cluster was not restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The configuration is not usable, or a directory cannot be written.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// The config file names no object store.
    #[error("ottla.remote.url is not set: set it to the former cluster's object store")]
    NoUrl,
    /// No cluster has claimed the bucket.
    #[error("no cluster has used this object store: check ottla.remote.url, including its prefix")]
    Unclaimed,
    /// The bucket has a metadata backup, but no claim. This is the content that the claim had.
    #[error(
        "the object store has metadata backups, but no cluster.json. Put that object back, or \
         create it with: {0}"
    )]
    LostClaim(String),
    /// The node's certificate is of another cluster.
    #[error(
        "the object store belongs to cluster {stored}, but this node's cluster secret or \
         certificate is of cluster {certified}. Use the former secret or CA, or create a secret \
         with `ottla cert secret --cluster={stored}`"
    )]
    OtherCluster { stored: ClusterId, certified: ClusterId },
    /// The node has data.
    #[error(
        "{} is not empty: it has {found}. A restore needs a node without data. If a restore has \
         completed here, start the node. If the node was started after its disks were lost, it has \
         bootstrapped a new cluster: stop every such node, empty its directories, and run the \
         command again before any starts",
        directory.display()
    )]
    NotEmpty { directory: PathBuf, found: String },
    /// The restored node would not start with its config file.
    #[error("{0}. Nothing was changed")]
    MissingSetting(#[from] MissingSetting),
    /// The seeds know a quorum leader.
    #[error(
        "the cluster is running, with node {0} as its quorum leader. Start this node to join it, or \
         stop the cluster and wipe its nodes before you restore it"
    )]
    Running(u32),
    /// This object has changed while the restore watched the store.
    #[error(
        "a running cluster uses this object store: {0} has just changed. A restore would stop that \
         cluster's uploads, so nothing was changed. Check ottla.remote.url, or stop the cluster. To \
         fence it while it runs, pass --force with the token that --dry-run prints"
    )]
    Live(&'static str),
    /// The token is of another command, URL or generation.
    #[error(
        "the token is not for this object store in its current state, so nothing was changed. Check \
         ottla.remote.url, and take the token from a run that only shows the plan"
    )]
    WrongToken,
    /// The object store cannot be used.
    #[error("{0}; nothing was changed")]
    Bucket(String),
    /// A step after the fence failed.
    #[error("{0}. The former cluster may be fenced already; run the command again")]
    Unfinished(String),
    /// A write of `ottla cluster unfence` failed.
    #[error("{0}. The cluster may still be fenced; run the command again without --confirm")]
    NotUnfenced(String),
}

pub(super) fn unusable(error: impl std::error::Error) -> RestoreError {
    RestoreError::Bucket(error.to_string())
}

fn unfinished(error: impl std::error::Error) -> RestoreError {
    RestoreError::Unfinished(error.to_string())
}

/// The options of `ottla cluster restore`. Not a stable API.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestoreOptions<'a> {
    /// A metadata backup other than the newest.
    pub backup: Option<&'a str>,
    /// Only read the object store. This also works on a node that has data or is running.
    pub dry_run: bool,
    /// The token of a dry run, with which the restore does not check that the cluster has stopped.
    pub force: Option<&'a str>,
}

/// The object store that a config file names, for an offline command.
pub(super) struct Source {
    pub(super) bucket: Retrying,
    url: String,
}

impl Source {
    pub(super) fn open(config: &NodeConfig, notify: Notify) -> Result<Self, RestoreError> {
        let settings = RemoteStoreConfig::resolve(config.layers(&(), &()));
        let store = Store::from_config(&settings).map_err(unusable)?.ok_or(RestoreError::NoUrl)?;
        let seed = uuid::Uuid::new_v4().as_u64_pair().1;
        let bucket = Retrying::new(store.open().map_err(unusable)?, seed, notify);
        Ok(Self { bucket, url: settings.url.unwrap_or_default() })
    }

    /// Confirms one `action` on one state of the claim. A copy of the prefix has another token.
    pub(super) fn token(&self, action: &str, claim: &Claim) -> String {
        let text = format!("{action} {} {} {}", self.url, claim.store_id, claim.generation);
        format!("{:08x}", crc32c::crc32c(text.as_bytes()))
    }
}

/// Restores the metadata of the cluster in the object store that the file `config` names, and fences
/// that cluster. `backup` names a metadata backup other than the newest. A dry run only reads the
/// object store, and also works on a node that has data or is running. `notify` receives the reason
/// of each wait.
///
/// # Errors
/// See [`RestoreError`].
pub async fn restore_cluster(
    config: &Path,
    RestoreOptions { backup, dry_run, force }: RestoreOptions<'_>,
    notify: Notify,
) -> Result<ClusterReport, RestoreError> {
    let config = load(config)?;
    let source = Source::open(&config, Arc::clone(&notify))?;
    let keys = super::restorer::keys(&config).map_err(unusable)?;
    let directories = (!dry_run).then(|| lock_empty(&config)).transpose()?;
    let bucket: &dyn Bucket = &source.bucket;
    let Some(claim) = Claim::read(bucket).await.map_err(unusable)? else {
        return Err(unclaimed(bucket, &keys).await);
    };
    let cluster_id: ClusterId = claim.cluster_id.parse().map_err(unusable)?;
    let credentials =
        credentials::load(&config, SystemClock.wall_ms()).map_err(ProcessError::from)?;
    if let Some(certified) = credentials.as_ref().map(|it| it.cluster_id())
        && certified != cluster_id
    {
        return Err(RestoreError::OtherCluster { stored: cluster_id, certified });
    }
    let token = source.token("restore", &claim);
    if force.is_some_and(|force| force != token) {
        return Err(RestoreError::WrongToken);
    }
    let target = |claim: &Claim| target(&config, cluster_id, claim);
    let pass = if dry_run { Pass::DryRun } else { Pass::Check };
    let mut trial = plan(bucket, &keys, backup, &target(&claim), pass).await.map_err(unusable)?;
    match admission::check(&config, &trial.image) {
        Err(missing) if dry_run => trial.report.warnings.push(missing.to_string()),
        checked => checked?,
    }
    let intervals = super::remote::intervals(&config, &trial.image);
    let watch = Watch::new(bucket, trial.written_ms, intervals, SystemClock.wall_ms());
    let watch = watch.await.map_err(unusable)?;
    let Some(mut directories) = directories else {
        let force_token = Some(token);
        return Ok(ClusterReport { dry_run, force_token, ..with_watch(trial.report, &watch) });
    };
    drop(trial);

    // The directory gets its ID only once every check has passed.
    let directory_id = directory_id(&config)?;
    let visitor = Member { node_id: config.node_id, directory_id };
    if let Some(credentials) = credentials.filter(|_| !config.seeds.is_empty())
        && let (Some(quorum), _) = query_seeds(&config, &credentials, visitor).await?
    {
        return Err(RestoreError::Running(quorum.leader));
    }
    let progress = |left: Duration| {
        let left = left.as_millis().div_ceil(1_000);
        notify(&format!("checking that no cluster writes to the object store: {left} s left"));
    };
    if force.is_none()
        && let Some(changed) = watch.run(bucket, progress).await.map_err(unusable)?
    {
        return Err(RestoreError::Live(changed));
    }
    probe(bucket).await.map_err(unusable)?;
    let member = claim_home(&config, &mut directories, directory_id)?;
    let claim = Claim::take_over(bucket, &claim.cluster_id).await.map_err(unfinished)?;
    // The former cluster may have written more until now.
    let plan =
        plan(bucket, &keys, backup, &target(&claim), Pass::Fence).await.map_err(unfinished)?;
    plan.ends.store(bucket, claim.generation).await.map_err(unfinished)?;
    let write = || write_store(config.metadata_home(), &directories, cluster_id, member, &plan);
    let written = directories.keeping_owner(write).and_then(|written| written);
    written.map_err(|error| RestoreError::Unfinished(in_words(&error)))?;
    Ok(with_watch(plan.report, &watch))
}

fn load(path: &Path) -> Result<NodeConfig, ProcessError> {
    let config = Sources::of_process(Some(path)).load()?.config;
    if config.is_controller_only() {
        let source = io::Error::other(
            "the first node may have to host replicas. Restore on a broker, then start the \
             controllers and make them voters",
        );
        let what = "restore a cluster on a controller-only node";
        return Err(ProcessError::System { what, source });
    }
    Ok(config)
}

fn target(config: &NodeConfig, cluster_id: ClusterId, claim: &Claim) -> Target {
    let layers = TopicLayers { topic: &(), broker: config.layers(&(), &()) };
    Target {
        cluster_id,
        store_id: claim.store_id.clone(),
        generation: claim.generation,
        node: config.node_id,
        has_voters_target: config.voters_target > 0,
        compacts_by_default: TopicConfig::resolve(layers).cleanup_policy.compact,
    }
}

fn with_watch(mut report: ClusterReport, watch: &Watch) -> ClusterReport {
    report.last_write_ms = Some(watch.last_write_ms).filter(|ms| *ms > 0);
    (report.heartbeat, report.watch_ms) = (watch.has_heartbeat, watch.duration.as_millis() as u64);
    if !watch.has_heartbeat {
        let warning = "the object store has no current heartbeat, which needs \
                       ottla.metadata.version 5, so a restore detects the former cluster only while \
                       that uploads; make sure that it has stopped";
        report.warnings.push(warning.to_owned());
    }
    report
}

/// Why a bucket without a claim cannot be restored.
async fn unclaimed(bucket: &dyn Bucket, keys: &Keys) -> RestoreError {
    let backup = match load_backup(bucket, keys, None).await {
        Ok(chosen) => chosen.backup,
        Err(error) => return RestoreError::Bucket(format!("cluster.json is missing, and {error}")),
    };
    let Some((_, backup)) = backup else { return RestoreError::Unclaimed };
    let image = MetadataImage::default().apply(1, &backup.batch).0;
    let Some((cluster_id, store_id)) = image.cluster_id().zip(image.remote_store_id()) else {
        return RestoreError::Unclaimed;
    };
    let (cluster_id, store_id) = (cluster_id.to_string(), store_id.to_owned());
    let claim = Claim { cluster_id, store_id, generation: image.remote_generation() };
    RestoreError::LostClaim(claim.encode())
}

/// Why a restore is planned.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    DryRun,
    /// Before the first write. Its report is not shown.
    Check,
    Fence,
}

async fn plan(
    bucket: &dyn Bucket,
    keys: &Keys,
    backup: Option<&str>,
    target: &Target,
    pass: Pass,
) -> Result<Plan, ottla_tiering::backup::Error> {
    let chosen = load_backup(bucket, keys, backup).await?;
    ottla_tiering::backup::check_tails(bucket).await?;
    let generation = (pass == Pass::Fence).then_some(target.generation);
    let mut survey = Survey::take(bucket, |_| true, generation).await?;
    if pass != Pass::Check {
        survey.find_missing(bucket).await?;
    }
    Plan::new(target, chosen, &survey)
}

fn lock_empty(config: &NodeConfig) -> Result<Identified<'_>, RestoreError> {
    foreign::check(config)?;
    let locked = Locked::new(config, true)?;
    check_empty(config, &locked)?;
    Ok(locked.identify(None)?)
}

/// Accepts what a node leaves behind that has never joined a cluster.
fn check_empty(config: &NodeConfig, locked: &Locked<'_>) -> Result<(), RestoreError> {
    for directory in config.metadata_dir.iter().chain(&config.data_dirs) {
        let failed = |source| ProcessError::Directory { path: directory.clone(), source };
        let not_empty = |found| Err(RestoreError::NotEmpty { directory: directory.clone(), found });
        let entries = match fs::read_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries.map_err(failed)?,
        };
        for entry in entries {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if is_log_name(&name) && entry.path().is_dir() {
                return not_empty(format!("the log {name}"));
            }
            if name != "meta.properties" {
                continue;
            }
            let meta = fs::read(entry.path()).map_err(failed)?;
            if String::from_utf8_lossy(&meta).contains("cluster.id") {
                return not_empty("the meta.properties of a cluster".to_owned());
            }
            if let Ok(MetaProperties { node_id, .. }) = MetaProperties::decode(&meta)
                && node_id != config.node_id
                && directory == config.metadata_home()
            {
                return not_empty(format!("the meta.properties of node {node_id}"));
            }
        }
        if locked.stored_identity(directory)?.is_some() {
            return not_empty("the metadata store of a cluster".to_owned());
        }
    }
    Ok(())
}

fn directory_id(config: &NodeConfig) -> Result<DirectoryId, ProcessError> {
    let path = config.metadata_home().to_owned();
    let rng = StdRng::try_from_rng(&mut SysRng);
    let mut rng =
        rng.map_err(|it| ProcessError::Directory { path, source: io::Error::other(it) })?;
    Ok(super::new_directory_id(&mut rng))
}

/// Gives the metadata directory `directory_id`, unless it has an ID.
fn claim_home(
    config: &NodeConfig,
    directories: &mut Identified<'_>,
    directory_id: DirectoryId,
) -> Result<Member, RestoreError> {
    let (dir, node_id) = (directories.home()?, config.node_id);
    // If the directory was missing, another restore may have completed before this one had the lock.
    check_empty(config, directories.locked())?;
    let claimed = directories.keeping_owner(|| -> io::Result<_> {
        let directory = LogDirectory::open(dir).map_err(io::Error::other)?;
        if let Some(meta) = directory.ownership().meta().filter(|meta| meta.node_id == node_id) {
            return Ok(meta.directory_id);
        }
        // The node adds the cluster ID when it starts with the store.
        let meta = MetaProperties { cluster_id: None, node_id, directory_id };
        directory.ownership().set_meta(meta).map_err(io::Error::other)?;
        Ok(directory_id)
    })?;
    let path = config.metadata_home().to_owned();
    let directory_id = claimed.map_err(|source| ProcessError::Directory { path, source })?;
    Ok(Member { node_id, directory_id })
}

fn write_store(
    home: &Path,
    directories: &Identified<'_>,
    cluster_id: ClusterId,
    member: Member,
    plan: &Plan,
) -> Result<(), ProcessError> {
    let failed = |source| ProcessError::Directory { path: home.to_owned(), source };
    let (staging, path) = (home.join(STAGING_DIRECTORY), home.join(QUORUM_DIRECTORY));
    // The store that may be there was never used.
    for unused in [&staging, &path].into_iter().filter(|it| it.exists()) {
        fs::remove_dir_all(unused).map_err(failed)?;
    }
    let (term, last_peer_id) = (plan.header.term, plan.header.last_peer_id);
    let store = directories.open_store(STAGING_DIRECTORY)?;
    let written =
        ottla_quorum::restore(&store, cluster_id, member, &plan.image, term, last_peer_id);
    drop(store);
    written.map_err(|source| ProcessError::Store { path: staging.clone(), source })?;
    fs::rename(&staging, &path).and_then(|()| fs::File::open(home)?.sync_all()).map_err(failed)
}
