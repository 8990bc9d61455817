//! The node's implementation of [`LinkHost`].
//!
//! Invariant: the host refers weakly to everything that holds a log directory, and its waits end when
//! the node stops. The link service therefore cannot keep a stopped node's directories open.

mod audit;
mod feed;
mod keyring;

use std::{
    fmt,
    sync::{Arc, Once, Weak},
};

use futures::future::BoxFuture;
use ottla_access::audit::Audit;
use ottla_cluster::{LeaderError, view::Published};
use ottla_controller::{ControllerRequest as _, LinkChangeRequest, replica_defaults};
use ottla_core::{
    base::{NodeId, TopicPartition},
    config::{BrokerLayers, NodeConfig, Scope, TopicLayers, definition},
    link::{
        AdminHandler, Change, ChangeError, LinkHost, Links, LocalTopic, MirrorLog, SealedSecrets,
        SecretError, Secrets,
    },
    protocol::ResponseError,
    service::{Host, Service, ServiceName},
};
use ottla_metadata::ConfigResource;
use ottla_observability::Registry;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout_at},
};

use self::{feed::Feed, keyring::Keyring};
use super::{ListenerExposure, Services};
use crate::Node;

impl Node {
    /// Starts the service of cluster links on the current runtime, like [`Node::start_service`].
    /// A second call replaces the service; the host of the first then behaves as if the node had
    /// stopped.
    pub fn start_links<S: Service>(
        &self,
        start: impl FnOnce(Arc<dyn Host>, Arc<dyn LinkHost>) -> Arc<S>,
    ) -> Arc<S> {
        let service = self.services.with_link_hosts(start);
        self.services.add(ServiceName::Links, Arc::clone(&service) as _);
        service
    }
}

/// The node's side of a running link service. Dropping it closes [`LinkHost::links`].
pub(super) struct Attachment {
    _follower: JoinSet<()>,
}

impl Services {
    /// Calls `start` with new hosts.
    pub(super) fn with_link_hosts<T>(
        self: &Arc<Self>,
        start: impl FnOnce(Arc<dyn Host>, Arc<dyn LinkHost>) -> T,
    ) -> T {
        let context = &self.context;
        let feed = Arc::new(Feed::new(context.published.clone(), context.quorum.clone()));
        let node = Arc::new(NodeLinks {
            services: Arc::downgrade(self),
            feed: Arc::downgrade(&feed),
            links: feed.subscribe(),
            config: Arc::clone(&context.node),
            published: context.published.clone(),
            quorum: context.quorum.clone(),
            audit: context.audit.clone(),
            metrics: self.metrics.clone(),
            keyring: Keyring::new(&context.node),
            handler_set: Once::new(),
        });
        let mut follower = JoinSet::new();
        follower.spawn(async move { feed.follow().await });
        *self.links.lock() = Some(Attachment { _follower: follower });
        let exposure = ListenerExposure::always(false);
        self.with_host(ServiceName::Links, exposure, |host| start(host, node))
    }
}

struct NodeLinks {
    services: Weak<Services>,
    feed: Weak<Feed>,
    links: watch::Receiver<Links>,
    config: Arc<NodeConfig>,
    published: Published,
    quorum: ottla_quorum::Handle,
    audit: Audit,
    metrics: Registry,
    keyring: Keyring,
    handler_set: Once,
}

fn error(code: ResponseError, message: impl Into<String>) -> ChangeError {
    ChangeError { code, message: message.into() }
}

fn stopping() -> ChangeError {
    error(ResponseError::RequestTimedOut, "the node is shutting down; retry on another node")
}

fn timed_out() -> ChangeError {
    let message = "timed out waiting for the metadata quorum; check `ottla cluster status`";
    error(ResponseError::RequestTimedOut, message)
}

impl NodeLinks {
    fn refresh(&self) {
        if let Some(feed) = self.feed.upgrade() {
            feed.refresh();
        }
    }

    /// `None` if the node stops before `work` completes.
    async fn while_running<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut links = self.links.clone();
        let stopped = async { while links.changed().await.is_ok() {} };
        tokio::select! {
            biased;
            () = stopped => None,
            output = work => Some(output),
        }
    }

    /// Waits until the served image and the feed contain the entry at `index`.
    async fn follow(&self, index: u64, deadline: Instant) -> Result<(), ChangeError> {
        let applied = timeout_at(deadline, self.published.catch_up(&self.quorum, index));
        applied.await.map(|()| self.refresh()).map_err(|_| timed_out())
    }

    /// Returns the controller's decision once this node serves it.
    async fn decide(
        &self,
        change: Change,
        deadline: Instant,
    ) -> Result<Result<(), ChangeError>, ChangeError> {
        let controllers = self.services.upgrade().ok_or_else(stopping)?.context.controllers.clone();
        let id = Some(controllers.new_id());
        let request = LinkChangeRequest::from(change).into_request();
        let response = controllers.request(request, id, deadline).await;
        let (response, index) = response.map_err(|cause| {
            let code = match cause {
                LeaderError::NoLeader | LeaderError::NoCluster => ResponseError::NotController,
                LeaderError::Unknown => ResponseError::RequestTimedOut,
            };
            error(code, cause.to_string())
        })?;
        self.follow(index, deadline).await?;
        LinkChangeRequest::from_response(response).map(Result::from).ok_or_else(|| {
            let message = "cannot read the controller's response; run one release on all nodes";
            error(ResponseError::UnknownServerError, message)
        })
    }
}

impl LinkHost for NodeLinks {
    fn links(&self) -> watch::Receiver<Links> {
        self.refresh();
        let mut links = self.links.clone();
        links.mark_unchanged();
        links
    }

    fn catch_up(&self, deadline: Instant) -> BoxFuture<'_, Result<(), ChangeError>> {
        let catch_up = async move {
            let index = timeout_at(deadline, self.quorum.read_index()).await;
            let index = index.map_err(|_| timed_out())?.map_err(|cause| {
                let message = format!("cannot reach the metadata quorum ({cause}); retry shortly");
                error(ResponseError::NotController, message)
            })?;
            self.follow(index, deadline).await
        };
        Box::pin(async { self.while_running(catch_up).await.unwrap_or_else(|| Err(stopping())) })
    }

    fn is_controller(&self) -> bool {
        self.quorum.status().is_leader()
    }

    fn live_brokers(&self) -> Vec<NodeId> {
        let image = self.published.image();
        image.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id).collect()
    }

    fn topic(&self, name: &str) -> Option<LocalTopic> {
        let image = self.published.image();
        let topic = image.topic_by_name(name)?;
        Some(LocalTopic {
            id: topic.id,
            leaders: feed::leaders(topic).collect(),
            configs: image.config_map(&ConfigResource::topic(name)),
        })
    }

    fn topic_names(&self) -> Vec<Arc<str>> {
        self.published.image().topics().map(|topic| Arc::clone(&topic.name)).collect()
    }

    fn default_topic_config(&self, key: &str) -> Option<String> {
        let key = definition(Scope::Topic, key)?;
        let image = self.published.image();
        let broker = image.config_map(&ConfigResource::broker(self.config.node_id));
        let cluster_default = image.config_map(&ConfigResource::all_brokers());
        let file = image.effective_file(self.config.node_id, &self.config.settings);
        let broker =
            BrokerLayers { broker: &broker, cluster_default: &cluster_default, file: &file };
        let layers = TopicLayers { topic: &(), broker };
        Some(layers.find(key.name).value?.to_property())
    }

    fn default_replication_factor(&self) -> Option<usize> {
        let services = self.services.upgrade()?;
        if !self.config.settings.contains_key(replica_defaults::DEFAULT_FACTOR) {
            return Some(replica_defaults::replication_factor(&services.context.image()));
        }
        usize::try_from(services.context.broker_config().default_replication_factor).ok()
    }

    fn has_authorizer(&self) -> Option<bool> {
        Some(self.services.upgrade()?.context.authorizer().is_some())
    }

    fn change(&self, change: Change, deadline: Instant) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            let before = self.published.image();
            let mut pending = audit::Pending::new(&self.audit, &change, &before);
            let decided = self.while_running(self.decide(change.clone(), deadline)).await;
            let result = decided.unwrap_or_else(|| Err(stopping())).flatten();
            if !result.as_ref().is_err_and(|error| error.code == ResponseError::RequestTimedOut) {
                pending.decided(self.published.image());
            }
            result
        })
    }

    fn lead(&self, partition: TopicPartition) -> BoxFuture<'_, Option<Arc<dyn MirrorLog>>> {
        Box::pin(async move {
            let image = self.published.image();
            let state = image.topic(partition.topic)?.partition(partition.partition)?;
            if state.leader != Some(self.config.node_id) {
                return None;
            }
            let replica = self.services.upgrade()?.context.partitions.lookup(partition)?;
            self.while_running(replica.mirror_log(state.leader_epoch)).await?
        })
    }

    fn seal(&self, secrets: &Secrets) -> Result<SealedSecrets, SecretError> {
        self.keyring.seal(secrets)
    }

    fn unseal(&self, sealed: &SealedSecrets) -> Result<Secrets, SecretError> {
        self.keyring.unseal(sealed)
    }

    fn needs_reseal(&self, sealed: &SealedSecrets) -> bool {
        self.keyring.needs_reseal(sealed)
    }

    fn allows_file(&self, path: &str) -> bool {
        self.config.link_allowed_files().iter().any(|allowed| allowed == path)
    }

    fn set_admin_handler(&self, handler: Arc<dyn AdminHandler>) {
        if let Some(services) = self.services.upgrade() {
            self.handler_set.call_once(|| services.context.link_commands.set_handler(handler));
        }
    }

    fn recorder(&self) -> Arc<dyn metrics::Recorder + Send + Sync> {
        Arc::new(self.metrics.with_transient_gauges())
    }
}

impl fmt::Debug for NodeLinks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeLinks").field("node", &self.config.node_id).finish_non_exhaustive()
    }
}
