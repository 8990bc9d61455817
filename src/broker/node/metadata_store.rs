//! Verifies the metadata store of a running node, and reports its health.
//!
//! A store is replaced only while the node starts (`membership`), because every part of a running node
//! relies on a metadata image that never goes back. A node that finds damage later therefore restarts.

use std::{sync::Arc, time::Duration};

use metrics::{Gauge, counter, describe_counter, describe_gauge, gauge};
use ottla_cluster::{Cluster, Members};
use ottla_core::config::{NodeConfig, RepairConfig};
use ottla_observability::Registry;
use ottla_quorum::{Handle, StoreError};
use tokio::time::{Instant, sleep};
use tracing::{error, warn};

use super::{Seams, process::in_words};

/// The longest time between two verifications. The store is small compared with the partition logs.
const VERIFY_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// How often the node checks whether it has to verify or exit.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the leader may take to describe the quorum.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

const REPAIRS: &str = "ottla_metadata_store_repairs_total";
const DAMAGED: &str = "ottla_metadata_store_damaged";

/// Why a node replaces its metadata store.
#[derive(Debug, Clone, Copy)]
pub(super) enum Cause {
    Damaged,
    Missing,
    /// It went back in time, or its peer ID was retired.
    Outdated,
}

impl Cause {
    const fn label(self) -> &'static str {
        match self {
            Self::Damaged => "damaged",
            Self::Missing => "missing",
            Self::Outdated => "outdated",
        }
    }
}

/// The metrics of the store's health.
pub(super) struct Health {
    registry: Registry,
    damaged: Gauge,
}

impl Health {
    pub(super) fn new(registry: &Registry) -> Self {
        metrics::with_local_recorder(registry, || {
            describe_counter!(
                REPAIRS,
                "Times this node replaced its metadata store with a copy from the quorum leader."
            );
            describe_gauge!(
                DAMAGED,
                "1 while this node's metadata store is damaged, missing or rolled back."
            );
            for cause in [Cause::Damaged, Cause::Missing, Cause::Outdated] {
                counter!(REPAIRS, "cause" => cause.label()).increment(0);
            }
            Self { registry: registry.clone(), damaged: gauge!(DAMAGED) }
        })
    }

    pub(super) fn set_damaged(&self, is_damaged: bool) {
        self.damaged.set(u8::from(is_damaged));
    }

    pub(super) fn record_repair(&self, cause: Cause) {
        let cause = cause.label();
        warn!(
            cause,
            "replaced the metadata store; rejoining as a learner, which copies the metadata from the \
             quorum leader. The partition logs are kept. If this node was a voter and `ottla quorum \
             describe` keeps listing it as a learner, run `ottla quorum add-voter`"
        );
        metrics::with_local_recorder(&self.registry, || {
            counter!(REPAIRS, "cause" => cause).increment(1);
        });
        self.set_damaged(false);
    }
}

/// Verifies the store periodically. Calls the fatal hook if a restart would repair it.
pub(super) fn scrub(
    config: &NodeConfig,
    seams: &Seams,
    cluster: &Cluster,
    quorum: &Handle,
) -> impl Future<Output = ()> + use<> {
    let interval = RepairConfig::resolve(config.layers(&(), &())).scrub_interval_ms;
    let interval = Duration::from_millis(interval.unsigned_abs()).min(VERIFY_INTERVAL_MAX);
    let (store, fatal) = (Arc::clone(&seams.store), Arc::clone(&seams.fatal));
    let (blocking, health) = (seams.quorum_io.clone(), Health::new(&seams.registry));
    let checks = Arc::clone(&cluster.health);
    let members = Arc::clone(&cluster.members);
    let quorum = quorum.clone();
    let has_seeds = !config.seeds.is_empty();
    async move {
        let mut due = Instant::now() + interval;
        loop {
            sleep(POLL_INTERVAL).await;
            if quorum.integrity().is_rolled_back && quorum.status().raft.leader.is_none() {
                let index = quorum.status().raft.last_index + 1;
                return fatal(StoreError::MissingEntry { index }.into());
            }
            if Instant::now() < due {
                continue;
            }
            let store = Arc::clone(&store);
            let Ok(verified) = blocking.run_aside(move || store.verify()).await else { return };
            due = Instant::now() + interval;
            if verified.as_ref().err().is_none_or(StoreError::is_damage) {
                checks.set_store_verdict(verified.is_err());
            }
            match verified {
                Ok(()) => health.set_damaged(false),
                Err(error) if !error.is_damage() => {
                    warn!(cause = in_words(&error), "cannot verify the metadata store; will retry");
                }
                Err(error) if others_suffice(&members, &quorum).await => {
                    if has_seeds {
                        return fatal(error.into());
                    }
                    health.set_damaged(true);
                    error!(
                        cause = in_words(&error),
                        "the metadata store is damaged, and this node has no seeds to repair it \
                         from. It keeps serving from memory. List the other voters in ottla.seeds, \
                         and then restart it"
                    );
                }
                Err(error) => {
                    health.set_damaged(true);
                    error!(
                        cause = in_words(&error),
                        "the metadata store is damaged, and the other voters are too few to repair \
                         it. This node keeps serving from memory, but could not start again: do \
                         not stop it. Start the voters that are down. If there are none, add voters \
                         or copy the topics to another cluster"
                    );
                }
            }
        }
    }
}

/// Whether the other active voters are a majority, and so can readmit this node.
async fn others_suffice(members: &Members, quorum: &Handle) -> bool {
    let described = members.describe(Instant::now() + DESCRIBE_TIMEOUT).await;
    let own = quorum.status().raft.peer_id;
    described.is_ok_and(|quorum| {
        let voters = quorum.replicas.iter().filter(|replica| replica.is_voter);
        let others = voters.clone().filter(|voter| voter.is_active && voter.peer_id != own);
        !quorum.is_changing && others.count() > voters.count() / 2
    })
}
