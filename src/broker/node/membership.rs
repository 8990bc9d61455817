//! This node's place in a cluster: how it comes into one, and what keeps it there.

use std::sync::Arc;

use futures::FutureExt as _;
use ottla_cluster::{
    Cluster, ClusterConfig, LocalNode, MIGRATES, loopback_warnings, promote_successors,
};
use ottla_core::{
    base::{ClusterId, Runtimes, Workload},
    config::{Address, BudgetConfig, NodeConfig},
};
use ottla_observability::Readiness;
use ottla_quorum::{
    Bootstrap, Environment, Handle, Identity, Member, Origin, OutdatedStore, Quorum, QuorumConfig,
};
use ottla_replication::{Opener, wire};
use ottla_transport::{
    ConnectError, Resolve, Socket, Transport, TransportConfig,
    cert::{self, Credentials},
};
use rand::{RngExt as _, rngs::StdRng};
use tokio::{sync::watch, task::JoinSet};
use tracing::{info, warn};

use super::{
    Seams, StartError,
    directories::{
        self, Directories,
        owner::{self, Label},
    },
    metadata_store::{Cause, Health},
    process::in_words,
    readiness,
    readiness::QUORUM,
};

/// How a node that was never used comes into a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Beginning {
    /// It makes a cluster of its own, such as for development.
    Alone,
    /// It waits until a bootstrap names it as an initial voter, or a cluster admits it.
    Waits,
}

/// The way to other nodes.
#[derive(Debug)]
pub struct ClusterSeams {
    /// Who this node is, and whom it trusts.
    pub credentials: Credentials,
    /// Where datagrams go.
    pub socket: Socket,
    /// Finds the addresses behind names.
    pub resolver: Arc<dyn Resolve>,
    /// Notices new certificates.
    pub watch: Option<cert::Watch>,
}

/// Starts the quorum, after joining or rejoining a cluster if necessary, and claims the directories
/// for that cluster.
pub(super) async fn begin(
    config: &NodeConfig,
    directories: &Directories,
    seams: &mut Seams,
    runtimes: &Runtimes,
    rng: &mut StdRng,
) -> Result<(Arc<Cluster>, Quorum), StartError> {
    let member = Member { node_id: config.node_id, directory_id: directories.home().id };
    let cluster_seams = seams.cluster.take();
    let certified = cluster_seams.as_ref().map(|seams| seams.credentials.cluster_id());
    let labels: Vec<_> = directories.all().iter().map(|one| Label::of(&one.log)).collect();
    let cluster_id = owner::cluster(config, &labels, certified)?;
    let cluster_config = ClusterConfig {
        member,
        cluster_id,
        seeds: config.seeds.clone(),
        voters_target: config.voters_target,
        suspicion_timeout: config.cluster_suspicion_timeout,
        seed: rng.random(),
    };
    let cluster = Cluster::new(cluster_config, runtimes.clone());
    cluster.zones.set_static_min_isr(config);
    if let Some((location, _)) = owner::used(&labels, certified.is_some()) {
        cluster.formation.set_used_directory(location);
    }
    for warning in loopback_warnings(config) {
        warn!("{warning}");
    }
    if let Some(cluster_seams) = cluster_seams {
        connect(&cluster, config, member, cluster_seams, seams, runtimes, rng.random())?;
    }
    seams.operator.serve(cluster.clone());

    if let Some(store) = read_outdated_store(seams, member).await? {
        let report = |blocker: String| seams.readiness.set(QUORUM, Err(blocker));
        let absent = config.migration_absent_nodes();
        cluster.migration.await_upgraded_nodes(&store, &absent, report).await;
        seams.readiness.set(QUORUM, Err(readiness::NO_LEADER.to_owned()));
    }

    let mut quorum_config = QuorumConfig::new(member, rng.random());
    quorum_config.election_timeout = config.election_timeout();
    quorum_config.cluster_id = cluster_id;
    let memory = BudgetConfig::resolve(config.layers(&(), &()));
    quorum_config.log_margin_bytes =
        memory.cache_bytes(quorum_config.log_margin_bytes as usize) as u64;
    let environment = Environment {
        store: Arc::clone(&seams.store),
        blocking: seams.quorum_io.clone(),
        peers: cluster.raft_peers.clone(),
        fatal: Arc::clone(&seams.fatal),
    };
    let start = |origin: Option<Origin>| {
        let (quorum_config, environment) = (quorum_config.clone(), environment.clone());
        until_space(&seams.readiness, move || {
            let (config, environment) = (quorum_config.clone(), environment.clone());
            let start = Quorum::start(config, origin.clone(), environment);
            runtimes.run(Workload::Control, start)
        })
    };
    let replace_store = |identity: Identity| {
        let environment = &environment;
        until_space(&seams.readiness, move || {
            let (store, blocking) = (Arc::clone(&environment.store), environment.blocking.clone());
            async move {
                Ok::<_, ottla_quorum::StartError>(
                    blocking.run(move || store.replace(identity)).await??,
                )
            }
        })
    };
    let health = Health::new(&seams.registry);
    let can_rejoin = owner::can_rejoin(config, certified.is_some());
    let find_cluster = |has_lost_store| {
        health.set_damaged(has_lost_store);
        let readiness = seams.readiness.clone();
        let say = move |why| readiness.set(QUORUM, Err(why));
        cluster.formation.find_cluster(has_lost_store, config.bootstrap_voters(), say)
    };
    let started = start(None).await.map_err(|error| match error {
        // The store has outlived the files of its directory, so nothing vouches for it.
        ottla_quorum::StartError::Foreign { found, .. }
            if can_rejoin
                && found.member.node_id == member.node_id
                && Some(found.cluster_id) == cluster_id =>
        {
            ottla_quorum::StoreError::Corrupt {
                what: "identity: meta.properties has another directory ID",
            }
            .into()
        }
        error => error,
    });
    let was_member = started.is_ok();
    if matches!(started, Ok(_) | Err(ottla_quorum::StartError::NotBootstrapped)) {
        seams.operator.security.loaded(started.as_ref().ok().map(Quorum::handle));
    }
    let mut quorum: Quorum = match started {
        Err(ottla_quorum::StartError::Store(error)) if error.is_damage() && can_rejoin => {
            let cause = in_words(&error);
            warn!(cause, "the metadata store is damaged; asking the quorum leader for readmission");
            cluster.formation.set_store_damage(cause);
            seams.operator.security.loaded(None);
            let Origin::Join { cluster_id, peer_id } = find_cluster(true).await else {
                return Err(ottla_quorum::StartError::Store(error).into());
            };
            replace_store(Identity { cluster_id, member, peer_id }).await?;
            health.record_repair(Cause::Damaged);
            start(None).await?
        }
        Err(ottla_quorum::StartError::NotBootstrapped) => {
            owner::check_unused_store(config, &labels, certified.is_some(), seams.beginning)?;
            let origin = match (seams.beginning, labels[0].cluster()) {
                (Beginning::Waits, None) => find_cluster(false).await,
                (Beginning::Waits, Some(_)) => {
                    let origin = find_cluster(true).await;
                    health.record_repair(Cause::Missing);
                    origin
                }
                (Beginning::Alone, _) => alone(member, cluster_id, rng),
            };
            start(Some(origin)).await?
        }
        other => other?,
    };
    cluster.formation.complete(quorum.handle());
    let identity = quorum.handle().status().identity;
    directories::claim(directories.all(), &identity, &seams.log_io).await?;

    if was_member
        && let Some(peer_id) =
            new_peer_id(&cluster, quorum.handle(), &seams.readiness, &health).await
    {
        if quorum.handle().integrity().is_rolled_back {
            super::rollback::suspect_all(directories.all(), &seams.log_io).await?;
        }
        quorum.stop().await?;
        replace_store(Identity { peer_id, ..identity }).await?;
        health.record_repair(Cause::Outdated);
        quorum = start(None).await?;
        cluster.local.replace_quorum(quorum.handle());
    }
    Ok((cluster, quorum))
}

/// The content of the metadata store, if it needs a migration. A damaged store needs none, because the
/// start of the quorum either replaces it or fails.
async fn read_outdated_store(
    seams: &Seams,
    member: Member,
) -> Result<Option<OutdatedStore>, ottla_quorum::StartError> {
    let read = until_space(&seams.readiness, || {
        let (store, blocking) = (Arc::clone(&seams.store), seams.quorum_io.clone());
        async move { Ok(blocking.run(move || OutdatedStore::read(&*store, member)).await??) }
    });
    match read.await {
        Err(ottla_quorum::StartError::Store(error)) if error.is_damage() => Ok(None),
        read => read,
    }
}

/// Repeats `attempt` while the metadata store lacks disk space.
async fn until_space<T, F: Future<Output = Result<T, ottla_quorum::StartError>>>(
    readiness: &Readiness,
    attempt: impl Fn() -> F,
) -> Result<T, ottla_quorum::StartError> {
    let mut is_logged = false;
    loop {
        match attempt().await {
            Err(ottla_quorum::StartError::Store(error)) if error.is_no_space() => {
                if !std::mem::replace(&mut is_logged, true) {
                    let cause = in_words(&error);
                    warn!(cause, "the start waits for disk space for the metadata store");
                    readiness.set(QUORUM, Err(format!("waiting for disk space: {cause}")));
                }
            }
            result => return result,
        }
        tokio::time::sleep(ottla_replication::SPACE_RETRY).await;
    }
}

/// Waits until this node has caught up with a quorum leader. Returns a new peer id instead if the
/// store went back in time, or if the leader no longer knows the stored id.
async fn new_peer_id(
    cluster: &Cluster,
    quorum: Handle,
    readiness: &Readiness,
    health: &Health,
) -> Option<u64> {
    cluster.local.transport()?;
    let report = |blocker: Option<String>| {
        health.set_damaged(quorum.integrity().is_rolled_back);
        readiness.set(QUORUM, Err(blocker.unwrap_or_else(|| readiness::NO_LEADER.to_owned())));
    };
    let search = async {
        let mut status = quorum.watch_status();
        loop {
            report(None);
            if let Some(peer_id) = cluster.leader_search.search(true, report).await {
                return Some(peer_id);
            }
            readiness.set(QUORUM, Ok(()));
            // The leader's first message does not always reveal a rollback.
            tokio::select! {
                biased;
                _ = quorum.read_index() => break,
                _ = status.wait_for(|status| status.raft.leader.is_none()) => {}
            }
        }
        health.set_damaged(false);
        None
    };
    tokio::select! {
        biased;
        () = Arc::clone(&cluster.address_book).run() => None,
        peer_id = search => peer_id,
    }
}

fn alone(member: Member, cluster_id: Option<ClusterId>, rng: &mut StdRng) -> Origin {
    let cluster_id = cluster_id.unwrap_or_else(|| ClusterId(super::rng_uuid(rng)));
    info!(%cluster_id, "bootstrapping a single-node cluster");
    Bootstrap::single(member, cluster_id).into()
}

/// Opens the way to other nodes.
fn connect(
    cluster: &Arc<Cluster>,
    config: &NodeConfig,
    member: Member,
    cluster_seams: ClusterSeams,
    seams: &Seams,
    runtimes: &Runtimes,
    seed: u64,
) -> Result<(), StartError> {
    let ClusterSeams { credentials, socket, resolver, watch } = cluster_seams;
    let address = socket.local_addr().map_err(ottla_transport::StartError::from)?;
    let advertised = advertised(config, address.port());
    if socket.is_system() {
        cluster.exit_watch.set_system_address(address);
    }
    let transport_config = TransportConfig {
        advertised,
        features: wire::FEATURES | MIGRATES,
        ..TransportConfig::new(config, member.directory_id)
    };
    let mut options = ottla_transport::Options::for_node(config, &socket)
        .map_err(ottla_transport::StartError::from)?;
    options.runtimes = runtimes.clone();
    let transport_seams =
        ottla_transport::Seams { socket, clock: Arc::clone(&seams.clock), resolver, seed };
    let service = Arc::new(cluster.plane());
    let transport = metrics::with_local_recorder(&seams.registry, || {
        Transport::start(transport_config, &credentials, transport_seams, service, options)
    })?;
    let fingerprints = credentials.secret_fingerprints().join(",");
    if !fingerprints.is_empty() {
        info!(fingerprints, "issued this node's certificate from the cluster secret");
    }
    let shown = transport.clone();
    seams.registry.on_render(Box::new(move |render| {
        ottla_tasks::monitoring::collector::transport(&shown, render);
    }));
    if let Some(watch) = watch {
        let renewed = transport.clone();
        // Ends with the runtime: it holds nothing but the transport.
        tokio::spawn(watch.run(credentials, move |credentials| {
            if let Err(error) = renewed.set_credentials(&credentials) {
                warn!(%error, "the new certificate cannot be used");
            }
        }));
    }
    info!(%address, "listening for other nodes");
    cluster.local.connect(transport);
    Ok(())
}

/// Where other nodes reach this one, where any can.
pub(super) fn reached_at(local: &LocalNode, config: &NodeConfig) -> Option<Address> {
    let bound = local.transport()?.local_addr().ok()?.port();
    Some(advertised(config, bound))
}

/// A port of 0 stands for the one that was bound.
fn advertised(config: &NodeConfig, bound: u16) -> Address {
    let mut advertised = config.cluster_advertised_listener.clone();
    if advertised.port == 0 {
        advertised.port = bound;
    }
    advertised
}

/// Opens streams to other nodes.
pub(super) fn opener(local: Arc<LocalNode>) -> Opener {
    Arc::new(move |node, class, deadline| {
        let local = Arc::clone(&local);
        async move {
            match local.transport() {
                Some(transport) => transport.open(node, class, deadline).await,
                None => Err(ConnectError::NoAddress(node).into()),
            }
        }
        .boxed()
    })
}

/// Spawns the tasks that maintain the node's quorum membership and detect silent brokers.
pub(super) fn keep(
    cluster: &Cluster,
    quorum: &Handle,
    readiness: &Readiness,
    stop: &watch::Receiver<bool>,
    runtimes: &Runtimes,
    tasks: &mut JoinSet<()>,
) {
    tasks.spawn(Arc::clone(&cluster.log_report_delay).start(quorum.clone()));
    let (refused, refusal) = watch::channel(None);
    tasks.spawn(readiness::follow_quorum(
        quorum.watch_status(),
        |status| status.raft.leader.is_some(),
        refusal,
        readiness.clone(),
    ));
    runtimes.spawn(Workload::Control, tasks, Arc::clone(&cluster.address_book).run());
    let search = Arc::clone(&cluster.leader_search).run(move |why| drop(refused.send_replace(why)));
    runtimes.spawn(Workload::Control, tasks, search);
    runtimes.spawn(Workload::Control, tasks, Arc::clone(&cluster.foreign_seeds).run());
    let voters = Arc::clone(&cluster.members).maintain_voters(stop.clone());
    runtimes.spawn(Workload::Control, tasks, voters);
    runtimes.spawn(Workload::Control, tasks, promote_successors(quorum.clone()));
    runtimes.spawn(Workload::Control, tasks, Arc::clone(&cluster.fencer).run());
}

/// Waits until this node knows all that the cluster had agreed on when it came.
pub(super) async fn caught_up(quorum: &Handle) {
    let mut status = quorum.watch_status();
    if quorum.read_index().await.is_err() {
        // It has stopped, and the node stops as well.
        return;
    }
    // The first leader's first entry makes the cluster.
    while quorum.image().cluster_id().is_none() {
        if status.changed().await.is_err() {
            return;
        }
    }
}
