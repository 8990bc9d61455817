//! Passes the messages, requests and streams of peers to the part of the [`Cluster`] that serves them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use ottla_core::base::{NodeId, Workload};
use ottla_quorum::{
    Bootstrap, Configuration, Member,
    raftpb::{Message, MessageType},
};
use ottla_transport::{NotServed, PeerInfo, Service, Stream, StreamClass};
use protobuf::Message as _;
use tokio::time::Instant;

use super::{
    Cluster, transactions,
    wire::{Answer, Ask, Done, Found, MigrationStage, Standing, UnusedNode},
};

/// Serves the transport. Holds the cluster weakly, as the cluster holds the transport.
#[derive(Clone)]
pub struct Plane(Weak<Cluster>);

impl std::fmt::Debug for Plane {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Plane")
    }
}

impl Service for Plane {
    fn message(&self, from: &Arc<PeerInfo>, message: Bytes) {
        let Some(cluster) = self.0.upgrade() else { return };
        let Ok(message) = Message::parse_from_bytes(&message) else {
            return tracing::warn!(node = %from.node_id, "cannot decode a Raft message");
        };
        let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        if let (false, Some(quorum)) = (is_snapshot, cluster.local.quorum())
            && cluster.raft_peers.accept(from, &message)
        {
            cluster.contacts.handle_message(from.node_id);
            quorum.step(message);
        }
    }

    fn call(
        &self,
        from: Arc<PeerInfo>,
        request: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Bytes, NotServed>> {
        let cluster = self.0.upgrade();
        async move {
            let cluster = cluster.ok_or(NotServed::NotReady)?;
            let ask = Ask::of_bytes(request).ok_or(NotServed::Unknown)?;
            Ok(cluster.respond(&from, ask, deadline).await.into_bytes())
        }
        .boxed()
    }

    fn stream(&self, _from: Arc<PeerInfo>, class: StreamClass, stream: Stream) {
        let Some(cluster) = self.0.upgrade() else { return };
        match class {
            StreamClass::Snapshot => {
                let raft_peers = Arc::clone(&cluster.raft_peers);
                tokio::spawn(Arc::clone(&cluster.replica_calls).accept(raft_peers, stream));
            }
            StreamClass::Transactions => {
                transactions::accept(&cluster.transaction_calls, &cluster.share_calls, stream);
            }
            StreamClass::ServiceConnection | StreamClass::ServiceCall => {
                if let Some(serve) = cluster.service_streams.get() {
                    serve(class, stream);
                }
            }
            StreamClass::Replica | StreamClass::CatchUp => {
                // While this node opens its logs it is dropped, and the peer sees it cancelled.
                if let Some(serve) = cluster.replica_streams.get() {
                    serve(class, stream);
                }
            }
        }
    }

    fn connected(&self, peer: &Arc<PeerInfo>) {
        let Some(cluster) = self.0.upgrade() else { return };
        cluster.contacts.handle_connected(peer.node_id);
        cluster.address_book.set_reachable(peer.node_id, true);
    }

    fn unreachable(&self, node: NodeId) {
        let Some(cluster) = self.0.upgrade() else { return };
        cluster.contacts.handle_unreachable(node);
        cluster.address_book.set_reachable(node, false);
    }
}

impl Cluster {
    /// The service of this node's transport.
    #[must_use]
    pub fn plane(self: &Arc<Self>) -> Plane {
        Plane(Arc::downgrade(self))
    }

    async fn respond(&self, from: &PeerInfo, ask: Ask, deadline: Instant) -> Answer {
        match ask {
            Ask::Inquire(_) => Answer::Standing(self.standing()),
            Ask::Promise(promise) => match self.formation.handle_reservation(promise).await {
                Ok(()) => Answer::Done(Done {}),
                Err(why) => Answer::refused(why),
            },
            Ask::Found(found) => self.formation.become_voter(&found, deadline).await,
            Ask::Join(join) => self.members.handle_join(from, &join, deadline).await,
            Ask::StorageUsage(request) => {
                Answer::StorageUsage(self.storage_usage.table().respond(from.node_id, request))
            }
            // Requests arrive on the control runtime, which must not take a partition's lock.
            Ask::Figures(_) => {
                let metrics = Arc::clone(&self.metrics);
                let figures = async move { metrics.own_metrics() };
                let figures = self.local.runtimes().run(Workload::Data, figures).await;
                figures.map_or_else(|| Answer::refused("it is starting"), Answer::Figures)
            }
            Ask::LogOffsets(request) => {
                let log_offsets = Arc::clone(&self.log_offsets);
                let offsets = async move { log_offsets.handle_request(request).await };
                self.local.runtimes().run(Workload::Data, offsets).await
            }
            Ask::Health(_) => {
                let health = Arc::clone(&self.health);
                self.local.runtimes().run(Workload::Data, async move { health.own_health() }).await
            }
            Ask::Audit(events) => {
                let audit = Arc::clone(&self.audit);
                let append = async move { audit.handle_events(events).await };
                self.local.runtimes().run(Workload::Data, append).await
            }
            Ask::Controller(request) => self.controllers.handle_request(request, deadline).await,
            Ask::Voters(voters) => self.members.change_voters_here(voters, deadline).await,
            Ask::Describe(_) => self.members.describe_here(deadline).await,
        }
    }

    /// This node's status, for the peers that poll it.
    fn standing(&self) -> Standing {
        let is_starting = self.metrics.is_starting();
        let (clock, stage) = (self.clocks.vote(), self.migration.stage());
        let migration = stage.into();
        let Some(quorum) = self.local.quorum() else {
            let unused = self.formation.unused().as_ref().map(UnusedNode::new);
            let has_bad_store = self.formation.has_damaged_store();
            // A node that waits for its migration has a Raft log, although its quorum does not run.
            let is_member = stage != MigrationStage::Unknown;
            let (found, leader) = (None, None);
            return Standing {
                is_member,
                found,
                leader,
                is_starting,
                unused,
                has_bad_store,
                clock,
                migration,
            };
        };
        let status = quorum.status();
        let found = first_voters(&status.configuration).map(|voters| {
            let bootstrap = Bootstrap { cluster_id: status.identity.cluster_id, voters };
            Found::new(uuid::Uuid::nil(), &bootstrap)
        });
        Standing {
            is_member: true,
            found,
            leader: self.local.leader_hint(),
            is_starting,
            unused: None,
            has_bad_store: quorum.integrity().is_rolled_back,
            clock,
            migration,
        }
    }
}

/// The first voters, unless a member was ever added or removed.
fn first_voters(now: &Configuration) -> Option<BTreeMap<u64, Member>> {
    (*now == Configuration::of_voters(now.members.clone())).then(|| now.members.clone())
}
