//! Lets the intact node report its partition logs first, after a majority went back in time.
//!
//! The controller elects a partition's leader once a majority of the replicas have reported their
//! logs. Restored nodes could be that majority, and the intact replica would have to follow them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ottla_core::base::NodeId;
use ottla_quorum::Handle;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::warn;

use crate::{Contacts, MetricsExchange};

/// How long the intact node may take to open its logs and register.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// How long it may then take to report them.
const REPORT_TIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// While it is active, this node must not report its logs for elections.
pub struct LogReportDelay {
    contacts: Arc<Contacts>,
    metrics: Arc<MetricsExchange>,
    is_active: AtomicBool,
}

impl LogReportDelay {
    pub(crate) fn new(contacts: Arc<Contacts>, metrics: Arc<MetricsExchange>) -> Arc<Self> {
        Arc::new(Self { contacts, metrics, is_active: AtomicBool::new(false) })
    }

    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// If this node belongs to a rolled-back majority, defers its log reports until the returned
    /// future completes.
    pub fn start(self: Arc<Self>, quorum: Handle) -> impl Future<Output = ()> {
        let status = quorum.status();
        let followed = quorum.integrity().followed;
        let intact = followed.and_then(|peer| status.configuration.members.get(&peer).copied());
        self.is_active.store(intact.is_some(), Ordering::Relaxed);
        async move {
            let Some(node) = intact.map(|member| member.node_id) else { return };
            let deadline = Instant::now() + WAIT_MAX;
            if timeout_at(deadline, self.wait_reported(&quorum, node, deadline)).await.is_err() {
                warn!(%node, "the node with the newest metadata has not registered in time");
            }
            self.is_active.store(false, Ordering::Relaxed);
        }
    }

    async fn wait_reported(&self, quorum: &Handle, node: NodeId, deadline: Instant) {
        self.contacts.wait_for(node, deadline).await;
        let mut since = Instant::now();
        while since.elapsed() < REPORT_TIME {
            sleep(POLL_INTERVAL).await;
            // Partitions may only become leaderless when this node registers.
            let is_starting = self.metrics.is_starting();
            if is_starting || quorum.image().broker(node).is_none_or(|broker| broker.fenced) {
                since = Instant::now();
            }
        }
    }
}
