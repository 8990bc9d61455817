//! A node that applies changes in memory, and connects to two in-memory brokers.

use std::{
    collections::BTreeSet,
    future::ready,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_client::{Connect, Stream};
use ottla_core::{
    base::{Blocking, Clock, ClusterId, NodeId, TokioClock, TopicPartition},
    config::{Scope, definition},
    http::{Caller, Credentials, Event, HttpError, LoginError, Policy},
    link::*,
    security::{CallerIdentity, Operation, Resource},
    service::{Actor, Duplex, Host, HostError},
};
use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};

use super::{
    super::PartitionStates,
    broker::{self, Broker, Topic},
    fixtures,
};

#[derive(Debug)]
pub(super) struct Node {
    pub(super) source: Arc<Mutex<Broker>>,
    pub(super) local: Arc<Mutex<Broker>>,
    pub(super) links: watch::Sender<Links>,
    pub(super) changes: Mutex<Vec<Change>>,
    pub(super) is_controller: AtomicBool,
    pub(super) is_verified: AtomicBool,
    clock: Arc<TokioClock>,
    blocking: Blocking,
}

impl Node {
    pub(super) fn new() -> Arc<Self> {
        let broker = |cluster_id| Arc::new(Mutex::new(Broker { cluster_id, ..Broker::default() }));
        Arc::new(Self {
            source: broker("source"),
            local: broker("local"),
            links: watch::Sender::default(),
            changes: Mutex::default(),
            is_controller: true.into(),
            is_verified: true.into(),
            clock: TokioClock::starting_at(0),
            blocking: Blocking::inline(),
        })
    }

    pub(super) fn alter(&self, change: impl FnOnce(&mut Link)) {
        self.links.send_modify(|links| {
            let link = Arc::make_mut(links.links.get_mut(&LinkId(1)).unwrap());
            link.version += 1;
            change(link);
        });
    }

    fn apply(&self, links: &mut Links, change: Change) {
        let topics = &mut self.local.lock().topics;
        match change {
            Change::CreateMirrors { mirrors, .. } => {
                for NewMirror { name, source_name, source_id, partitions, configs } in mirrors {
                    let mirror = fixtures::mirror(&name, partitions as usize);
                    let mirror =
                        MirrorTopic { source_name: source_name.into(), source_id, ..mirror };
                    let topic = Topic { id: mirror.id, partitions, configs, ..Topic::default() };
                    assert!(topics.insert(name, topic).is_none());
                    links.mirrors.insert(mirror.id, Arc::new(mirror));
                }
            }
            Change::Follow { topic, partitions, configs, .. } => {
                let mirror = Arc::make_mut(links.mirrors.get_mut(&topic).unwrap());
                mirror.partitions.resize(partitions as usize, mirror.partitions[0]);
                let topic = topics.get_mut(&*mirror.name).unwrap();
                (topic.partitions, topic.configs) = (partitions, configs);
            }
            Change::SetAcls { link, add, remove } => {
                links.acls.extend(add.into_iter().map(|acl| (link, acl)));
                remove.into_iter().for_each(|acl| drop(links.acls.remove(&(link, acl))));
            }
            Change::AlterLink { link, secrets, .. } => {
                let link = Arc::make_mut(links.links.get_mut(&link).unwrap());
                (link.version, link.secrets) = (link.version + 1, secrets);
            }
            other => panic!("unexpected change: {other:?}"),
        }
    }
}

impl PartitionStates for Node {
    fn copying(&self, _: LinkId, _: Instant) -> BoxFuture<'_, BTreeSet<TopicPartition>> {
        let links = self.links.borrow();
        let all = links.mirrors.values().flat_map(|mirror| {
            let indexes = 0..mirror.partitions.len() as i32;
            indexes.map(|index| TopicPartition { topic: mirror.id, partition: index.into() })
        });
        Box::pin(ready(all.filter(|_| self.is_verified.load(Relaxed)).collect()))
    }
}

impl Connect for Node {
    fn connect<'a>(&'a self, _: &'a str, _: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(ready(Ok(Box::new(broker::connect(&self.source)) as _)))
    }
}

impl LinkHost for Node {
    fn links(&self) -> watch::Receiver<Links> {
        self.links.subscribe()
    }

    fn catch_up(&self, _: Instant) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(ready(Ok(())))
    }

    fn is_controller(&self) -> bool {
        self.is_controller.load(Relaxed)
    }

    fn live_brokers(&self) -> Vec<NodeId> {
        vec![NodeId(0)]
    }

    fn topic(&self, name: &str) -> Option<LocalTopic> {
        let Topic { id, configs, .. } = self.local.lock().topics.get(name)?.clone();
        Some(LocalTopic { id, leaders: Vec::new(), configs })
    }

    fn topic_names(&self) -> Vec<Arc<str>> {
        self.local.lock().topics.keys().map(|name| (**name).into()).collect()
    }

    fn default_topic_config(&self, key: &str) -> Option<String> {
        Some(definition(Scope::Topic, key)?.default?.to_owned())
    }

    fn change(&self, change: Change, _: Instant) -> BoxFuture<'_, Result<(), ChangeError>> {
        self.changes.lock().push(change.clone());
        self.links.send_modify(|links| self.apply(links, change));
        Box::pin(ready(Ok(())))
    }

    fn lead(&self, _: TopicPartition) -> BoxFuture<'_, Option<Arc<dyn MirrorLog>>> {
        Box::pin(ready(None))
    }

    fn seal(&self, _: &Secrets) -> Result<SealedSecrets, SecretError> {
        Ok(SealedSecrets("new key".into()))
    }

    fn unseal(&self, _: &SealedSecrets) -> Result<Secrets, SecretError> {
        Ok(Secrets::default())
    }

    fn needs_reseal(&self, sealed: &SealedSecrets) -> bool {
        sealed.0 == "old key"
    }

    fn allows_file(&self, _: &str) -> bool {
        false
    }

    fn set_admin_handler(&self, _: Arc<dyn AdminHandler>) {}
}

impl Host for Node {
    fn node_id(&self) -> NodeId {
        NodeId(0)
    }

    fn cluster_id(&self) -> ClusterId {
        ClusterId::default()
    }

    fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    fn blocking(&self) -> &Blocking {
        &self.blocking
    }

    fn random(&self) -> u64 {
        1
    }

    fn bootstrap_servers(&self) -> Vec<String> {
        vec!["b:1".to_owned()]
    }

    fn connect<'a>(
        &'a self,
        _: &'a Actor,
        _: &'a str,
        _: u16,
    ) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>> {
        Box::pin(ready(Ok(Box::new(broker::connect(&self.local)) as _)))
    }

    fn state_topic_leader(&self, _: Instant) -> BoxFuture<'_, Result<Option<NodeId>, HostError>> {
        Box::pin(ready(Ok(None)))
    }

    fn call(&self, node: NodeId, _: Bytes, _: Instant) -> BoxFuture<'_, Result<Bytes, HostError>> {
        Box::pin(ready(Err(HostError::NotServed(node))))
    }

    fn policy(&self) -> Result<Policy, HttpError> {
        Ok(Policy::Authorized)
    }

    fn authenticate<'a>(
        &'a self,
        _: &'a Credentials,
    ) -> BoxFuture<'a, Result<CallerIdentity, LoginError>> {
        Box::pin(ready(Ok(CallerIdentity::anonymous())))
    }

    fn authorize(&self, _: &Caller, _: Operation, _: Resource<'_>) -> Result<(), HttpError> {
        Ok(())
    }

    fn is_allowed(&self, _: &Caller, _: Operation, _: Resource<'_>) -> bool {
        true
    }

    fn audit(&self, _: Event) {}

    fn failure_delay(&self) -> Duration {
        Duration::ZERO
    }
}
