//! A user's clients and rights.
//!
//! Rights are the authorized operations (KIP-430) that the brokers report to the user's own client.
//! A right is cached for the authorization interval. A denial is never cached, so a grant takes
//! effect immediately. An unreachable cluster revokes nothing, because a query cannot use it either.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use futures::{FutureExt as _, future::BoxFuture};
use kafka_protocol::messages::DescribeClusterRequest;
use ottla_client::{Client, Lane, Producer, ProducerConfig, Target, retrying};
use ottla_core::{
    base::TopicId,
    security::{CallerIdentity, Operation, Principal, acl::Groups},
};
use ottla_service::security::Clients;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{
    Authority, Bearers, User, client_error, connect_error,
    subjects::SubjectAcls,
    topics::{self, Topic},
};
use crate::{
    format::{SubjectNeed, SubjectRights},
    model::{Error, ErrorKind, Result},
    runtime::Owner,
};

/// How long the clients of a user without queries are kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const CACHED_USERS: usize = 1024;
const CACHED_TOPICS: usize = 4096;

/// The users that ran a statement recently.
pub(super) struct Users {
    /// Has the server's rights.
    server: Client,
    authority: Arc<dyn Authority>,
    interval: Duration,
    pub(super) bearers: OnceLock<Arc<Bearers>>,
    recent: Mutex<BTreeMap<Login, (Instant, Arc<Access>)>>,
    subjects: Arc<CachedSubjects>,
}

type Login = (User, Groups);
/// The ACLs of all subjects, with the time of their request.
type CachedSubjects = Mutex<Option<(Instant, Arc<SubjectAcls>)>>;

/// One user's access to the cluster.
pub(super) struct Access {
    pub(super) user: User,
    /// Empty for the owner of a persistent query.
    pub(super) groups: Groups,
    /// The user and the groups, as a key.
    login: String,
    pub(super) client: Client,
    pub(super) is_secured: bool,
    authority: Arc<dyn Authority>,
    clients: Arc<dyn Clients>,
    /// Has the server's rights, to describe ACLs.
    server: Client,
    interval: Duration,
    /// The authorized operations, with the time of their request.
    topics: Mutex<BTreeMap<String, (Instant, i32)>>,
    cluster: Mutex<Option<(Instant, i32)>>,
    subjects: Arc<CachedSubjects>,
    producer: Mutex<Option<SharedProducer>>,
}

struct SharedProducer {
    producer: Arc<Producer>,
    topics: BTreeMap<String, TopicId>,
}

/// The topics that a query uses.
#[derive(Debug, Clone, Default)]
pub(super) struct Needs {
    pub(super) reads: Vec<String>,
    pub(super) writes: Option<String>,
}

/// Access that is revoked when the user loses a right that a query needs.
#[derive(Clone)]
pub(super) struct Grant {
    access: Arc<Access>,
    needs: Needs,
}

/// The creator of a persistent query.
#[derive(Clone)]
pub(super) struct QueryOwner {
    pub(super) users: Arc<Users>,
    pub(super) user: User,
    pub(super) needs: Needs,
    pub(super) is_trusted: bool,
}

impl Users {
    pub(super) fn new(server: Client, authority: Arc<dyn Authority>, interval: Duration) -> Self {
        let (bearers, recent, subjects) = Default::default();
        Self { server, authority, interval, bearers, recent, subjects }
    }

    /// The access of `user`, whose groups only deny.
    pub(super) async fn access(&self, user: &User) -> Result<Arc<Access>> {
        self.open((user.clone(), Groups::default()), None).await
    }

    /// The access of `user` with the groups of `caller`.
    pub(super) async fn of_caller(
        &self,
        user: &User,
        caller: &CallerIdentity,
    ) -> Result<Arc<Access>> {
        let groups = &caller.groups;
        if groups.is_empty() {
            return self.access(user).await;
        }
        let bearer = self.bearers.get().and_then(|bearers| bearers.clients(caller));
        let gone = || Error::retriable("the server no longer has the caller's token; try again");
        self.open((user.clone(), groups.clone()), Some(bearer.ok_or_else(gone)?)).await
    }

    async fn open(&self, login: Login, bearer: Option<Arc<dyn Clients>>) -> Result<Arc<Access>> {
        let (is_secured, (user, groups)) = (self.authority.is_secured().await?, &login);
        if let Some((used_at, access)) = self.recent.lock().get_mut(&login)
            && bearer.as_ref().is_none_or(|bearer| Arc::ptr_eq(bearer, &access.clients))
            && access.is_secured == is_secured
            && access.clients.revoked().now_or_never().is_none()
        {
            *used_at = Instant::now();
            return Ok(Arc::clone(access));
        }
        let clients = match bearer {
            Some(clients) => clients,
            None => self.authority.clients(user).await?,
        };
        let access = Arc::new(Access {
            user: user.clone(),
            groups: groups.clone(),
            login: format!("{user}\0{}\0{}", groups.encode(None), user.groups.join("\n")),
            client: clients.client("ottla-sql").await.map_err(connect_error)?,
            is_secured,
            authority: Arc::clone(&self.authority),
            clients,
            server: self.server.clone(),
            interval: self.interval,
            topics: Mutex::default(),
            cluster: Mutex::default(),
            subjects: Arc::clone(&self.subjects),
            producer: Mutex::default(),
        });
        let mut recent = self.recent.lock();
        if recent.len() >= CACHED_USERS {
            recent.pop_first();
        }
        recent.insert(login, (Instant::now(), Arc::clone(&access)));
        Ok(access)
    }

    /// Releases the clients of idle users, and with them their delegation tokens.
    pub(super) async fn evict_idle(self: Arc<Self>) {
        loop {
            sleep(IDLE_TIMEOUT / 2).await;
            self.recent.lock().retain(|_, (used_at, access)| {
                used_at.elapsed() < IDLE_TIMEOUT || Arc::strong_count(access) > 1
            });
        }
    }
}

/// A broker that does not report the operations sets only the sign bit.
const fn allows(operations: i32, operation: Operation) -> bool {
    operations & (1 << operation.code()) != 0
}

impl Access {
    /// Describes a topic with the user's rights. `None` if it does not exist.
    pub(super) async fn topic(&self, name: &str) -> Result<Option<topics::Layout>> {
        match self.describe(&[name]).await?.remove(name) {
            Some(Topic::Found(layout)) => Ok(Some(layout)),
            Some(Topic::Missing) => Ok(None),
            Some(Topic::Denied) | None => Err(self.lacks(Operation::Describe, name)),
        }
    }

    pub(super) async fn existing_topic(&self, name: &str) -> Result<topics::Layout> {
        self.topic(name).await?.ok_or_else(|| {
            Error::statement(format!("topic '{name}' does not exist; SHOW TOPICS lists them"))
        })
    }

    /// Those of `names` that the user may describe, whether they exist or not.
    pub(super) async fn visible(&self, mut names: Vec<&str>) -> Result<Visible> {
        if !self.is_secured {
            return Ok(Visible(None));
        }
        names.sort_unstable();
        names.dedup();
        Ok(Visible(Some(self.describe(&names).await?)))
    }

    pub(super) async fn require(&self, operation: Operation, topic: &str) -> Result<()> {
        let is_cached = || {
            self.topics.lock().get(topic).is_some_and(|(at, operations)| {
                at.elapsed() < self.interval && allows(*operations, operation)
            })
        };
        if !self.is_secured || is_cached() {
            return Ok(());
        }
        match self.describe(&[topic]).await?.remove(topic) {
            Some(Topic::Found(layout)) if allows(layout.operations, operation) => Ok(()),
            Some(Topic::Missing) if operation == Operation::Describe => Ok(()),
            Some(Topic::Missing) => Err(Error::statement(format!(
                "topic '{topic}' does not exist; create it, or drop its streams and tables"
            ))),
            _ => Err(self.lacks(operation, topic)),
        }
    }

    /// Whether the user has `ALTER` on the cluster.
    pub(super) async fn is_administrator(&self) -> Result<bool> {
        self.may_on_cluster(Operation::Alter).await
    }

    pub(super) async fn may_on_cluster(&self, operation: Operation) -> Result<bool> {
        let is_cached = self.cluster.lock().is_some_and(|(at, operations)| {
            at.elapsed() < self.interval && allows(operations, operation)
        });
        if !self.is_secured || is_cached {
            return Ok(true);
        }
        let request =
            DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
        let (client, requested_at) = (&self.client, Instant::now());
        let response =
            retrying!(client, client.deadline(), client.call(Target::Any, Lane::GENERAL, &request))
                .map_err(|error| client_error(&error).context("cannot describe the cluster"))?;
        let operations =
            if response.error_code == 0 { response.cluster_authorized_operations } else { 0 };
        *self.cluster.lock() = Some((requested_at, operations));
        Ok(allows(operations, operation))
    }

    /// The groups with the DENY that a broker reports now. That of the login can be outdated, and
    /// the tokens of a persistent query can lack the groups.
    pub(super) async fn current_groups(&self) -> Result<Groups> {
        if self.groups.is_empty() {
            return Ok(Groups::default());
        }
        let groups = ottla_service::security::groups_of(&self.client)
            .await
            .map_err(|error| client_error(&error).context("cannot describe the cluster"))?;
        groups.filter(|groups| !groups.is_empty()).ok_or_else(|| {
            Error::retriable("a broker did not report the caller's groups; run 'ottla doctor'")
        })
    }

    /// Whether the user may change or stop what `creator` created.
    pub(super) async fn may_manage(&self, creator: &User) -> Result<bool> {
        Ok(creator.principal == self.user.principal || self.is_administrator().await?)
    }

    pub(super) async fn require_manager(&self, creator: &User, object: &str) -> Result<()> {
        if self.may_manage(creator).await? {
            return Ok(());
        }
        Err(Error::forbidden(format!(
            "{} did not create {object}, and so needs ALTER on the cluster to change it",
            self.user
        )))
    }

    /// Checks the rights now, and returns what watches them.
    pub(super) async fn grant(self: &Arc<Self>, needs: Needs) -> Result<Grant> {
        let grant = Grant { access: Arc::clone(self), needs };
        grant.check().await?;
        Ok(grant)
    }

    /// The user's producer. A topic that was created again gets a new one, because its partitions
    /// do not know the old one's sequence numbers.
    pub(super) fn producer(&self, topic: &str, id: TopicId) -> Arc<Producer> {
        let mut slot = self.producer.lock();
        slot.take_if(|shared| {
            shared.topics.len() >= CACHED_TOPICS
                || shared.topics.get(topic).is_some_and(|known| *known != id)
        });
        let shared = slot.get_or_insert_with(|| {
            let config = ProducerConfig {
                linger: Duration::ZERO,
                batch_bytes: 128 << 10,
                buffer_bytes: 4 << 20,
                delivery_timeout: Duration::from_secs(30),
                ..ProducerConfig::default()
            };
            let producer = Arc::new(Producer::new(self.client.clone(), config));
            SharedProducer { producer, topics: BTreeMap::new() }
        });
        shared.topics.insert(topic.to_owned(), id);
        Arc::clone(&shared.producer)
    }

    /// Makes the next statement use a new producer, after a failed write.
    pub(super) fn discard_producer(&self) {
        *self.producer.lock() = None;
    }

    async fn describe(&self, names: &[&str]) -> Result<BTreeMap<String, Topic>> {
        let requested_at = Instant::now();
        let described = topics::describe(&self.client, Some(names)).await?;
        let mut cache = self.topics.lock();
        if cache.len() >= CACHED_TOPICS {
            cache.clear();
        }
        for (name, topic) in &described {
            match topic {
                Topic::Found(it) => cache.insert(name.clone(), (requested_at, it.operations)),
                Topic::Missing | Topic::Denied => cache.remove(name),
            };
        }
        Ok(described)
    }

    async fn meets(&self, acls: &SubjectAcls, need: &SubjectNeed) -> Result<bool> {
        let user = self.user.principal.parse().unwrap_or_else(|_| Principal::anonymous());
        let groups = if self.groups.is_empty() {
            Groups::only_denying(&self.user.groups).map_err(Error::fatal)?
        } else {
            self.groups.clone()
        };
        let caller = CallerIdentity::new(user, groups);
        match acls.allow_any(&caller, need.operation, &need.subjects) {
            Some(is_allowed) => Ok(is_allowed),
            None => self.is_administrator().await,
        }
    }

    fn lacks(&self, operation: Operation, topic: &str) -> Error {
        Error::forbidden(format!("{} needs {operation} on topic '{topic}'", self.user))
    }
}

#[async_trait]
impl SubjectRights for Access {
    async fn are_enforced(&self) -> Result<bool> {
        Ok(self.is_secured)
    }

    async fn authorize(&self, need: &SubjectNeed) -> Result<()> {
        let cached = self.subjects.lock().clone().filter(|(at, _)| at.elapsed() < self.interval);
        if let Some((_, acls)) = cached
            && self.meets(&acls, need).await?
        {
            return Ok(());
        }
        let requested_at = Instant::now();
        let acls = Arc::new(SubjectAcls::describe(&self.server).await?);
        *self.subjects.lock() = Some((requested_at, Arc::clone(&acls)));
        if self.meets(&acls, need).await? {
            return Ok(());
        }
        Err(Error::forbidden(format!("{} needs {} on {}", self.user, need.operation, need.object)))
    }
}

/// The result of [`Access::visible`]. `None` is every topic.
pub(super) struct Visible(Option<BTreeMap<String, Topic>>);

impl Visible {
    pub(super) fn contains(&self, topic: &str) -> bool {
        self.0.as_ref().is_none_or(|topics| {
            matches!(topics.get(topic), Some(Topic::Found(_) | Topic::Missing))
        })
    }
}

impl Grant {
    /// Returns when a right is revoked.
    pub(super) async fn lost(&self) -> Error {
        let watch = async {
            loop {
                sleep(self.access.interval).await;
                if self.access.authority.is_secured().await == Ok(!self.access.is_secured) {
                    return Error::retriable("the cluster now has an authorizer; log in again");
                }
                match self.check().await {
                    Err(error) if error.kind != ErrorKind::Retriable => return error,
                    _ => {}
                }
            }
        };
        tokio::select! {
            error = self.access.clients.revoked() => connect_error(error),
            error = watch => error,
        }
    }

    async fn check(&self) -> Result<()> {
        for topic in &self.needs.reads {
            self.access.require(Operation::Read, topic).await?;
        }
        match &self.needs.writes {
            Some(topic) => self.access.require(Operation::Write, topic).await,
            None => Ok(()),
        }
    }
}

impl Clients for Grant {
    fn client<'a>(&'a self, client_id: &'a str) -> BoxFuture<'a, ottla_service::Result<Client>> {
        self.access.clients.client(client_id)
    }

    fn revoked(&self) -> BoxFuture<'_, ottla_service::Error> {
        Box::pin(self.lost().map(|error| match error.kind {
            ErrorKind::Retriable => ottla_service::Error::Retriable(error.message),
            _ => ottla_service::Error::Fatal(error.message),
        }))
    }
}

#[async_trait]
impl Owner for Grant {
    async fn clients(&self) -> Result<Arc<dyn Clients>> {
        Ok(Arc::new(self.clone()))
    }

    fn principal(&self) -> &str {
        &self.access.login
    }

    fn subject_rights(&self) -> Arc<dyn SubjectRights> {
        Arc::clone(&self.access) as _
    }
}

#[async_trait]
impl Owner for QueryOwner {
    async fn clients(&self) -> Result<Arc<dyn Clients>> {
        if !self.is_trusted && self.users.authority.is_secured().await? {
            return Err(Error::forbidden(
                "the query's command is not signed with ottla.sql.secret.key, so its owner is \
                 unknown; set the key that signed it as the previous key, or replace the query",
            ));
        }
        let access = self.users.access(&self.user).await?;
        Ok(Arc::new(access.grant(self.needs.clone()).await?))
    }

    fn principal(&self) -> &str {
        &self.user.principal
    }

    fn subject_rights(&self) -> Arc<dyn SubjectRights> {
        Arc::new(self.clone())
    }
}

#[async_trait]
impl SubjectRights for QueryOwner {
    async fn are_enforced(&self) -> Result<bool> {
        self.users.authority.is_secured().await
    }

    async fn authorize(&self, need: &SubjectNeed) -> Result<()> {
        self.users.access(&self.user).await?.authorize(need).await
    }
}
