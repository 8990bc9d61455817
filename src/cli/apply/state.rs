//! Reads the current topics, configs, ACLs and quotas. Only the requested sections need rights.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::{
    Client, ClientError, ConfigEntry, ConfigSource, Partition, Resource, WireError, bulk, retrying,
};
use ottla_core::{
    config::DEFAULT_REPLICAS,
    link::{
        MirrorState,
        admin::{Command, ErrorKind, Reply},
    },
    security::{
        acl::{Acl, AclFilter},
        quota::Entity,
        tenant,
    },
};

use super::{
    model::{Holder, Prefix, Section},
    owners::Owners,
};
use crate::{
    cluster::config::{CLIENT_METRICS_TYPE, GROUP_TYPE, configured_names},
    common::failure::Failure,
};

/// The configs that are set on one resource. A secret has no value.
pub(super) type Values = BTreeMap<String, Option<String>>;

#[derive(Debug)]
pub(super) struct Layout {
    pub(super) partitions: usize,
    /// After the running reassignments. `None` if the partitions differ.
    pub(super) factor: Option<usize>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) topics: BTreeMap<String, Layout>,
    /// The replication factor that new topics get only because the cluster is too small for more.
    pub(super) interim_factor: Option<usize>,
    /// Has every topic and broker, with the reason if its configs cannot be read.
    pub(super) configs: BTreeMap<Holder, Result<Values, String>>,
    /// `None` if the cluster has no authorizer.
    pub(super) acls: Option<BTreeSet<Acl>>,
    /// Whether the ACLs of groups and roles apply.
    pub(super) has_roles: bool,
    pub(super) quotas: BTreeMap<Entity, BTreeMap<&'static str, f64>>,
    pub(super) owners: Owners,
}

impl State {
    pub(super) async fn read(
        client: &Client,
        sections: &BTreeSet<Section>,
        prefix: Prefix<'_>,
    ) -> Result<Self, Failure> {
        let mut state = Self::default();
        for section in sections.iter().filter(|section| prefix.has_section(**section)) {
            match section {
                Section::Topics => state.read_topics(client, prefix).await?,
                Section::Cluster => state.read_configs(client, Holder::Cluster).await?,
                Section::Brokers => state.read_brokers(client).await?,
                Section::Groups => {
                    for name in configured_names(client, GROUP_TYPE).await? {
                        if prefix.has_name(&name) {
                            state.read_configs(client, Holder::Group(name)).await?;
                        }
                    }
                }
                Section::ClientMetrics => {
                    for name in configured_names(client, CLIENT_METRICS_TYPE).await? {
                        state.read_configs(client, Holder::ClientMetrics(name)).await?;
                    }
                }
                Section::Acls => match client.describe_acls(AclFilter::default()).await {
                    Err(error) if error.wire() == Some(WireError::SecurityDisabled) => {}
                    acls => {
                        state.acls =
                            Some(acls?.into_iter().filter(|acl| prefix.has_acl(acl)).collect());
                        state.has_roles = client.has_roles().await?;
                    }
                },
                Section::Quotas => {}
            }
        }
        // The quotas also identify the tenants.
        match state.read_quotas(client).await {
            Err(error) if is_denied(&error) && !sections.contains(&Section::Quotas) => {
                state.owners.is_incomplete = true;
            }
            read => read?,
        }
        if sections.contains(&Section::Topics) || sections.contains(&Section::Acls) {
            state.read_mirrors(client).await?;
        }
        Ok(state)
    }

    async fn read_topics(
        &mut self,
        client: &Client,
        prefix: Prefix<'_>,
    ) -> Result<(), ClientError> {
        // A reassignment can start or finish while the topics are described.
        let mut targets = target_factors(client).await?;
        let mut topics = client.describe_topics(&[]).await?;
        targets.extend(target_factors(client).await?);
        self.owners.find_services(&topics.iter().map(|topic| &*topic.name).collect());
        topics.retain(|topic| prefix.has_name(&topic.name));
        for topic in &topics {
            let factors = topic.partitions.iter().map(|one| {
                let target = targets.get(&Partition::new(&*topic.name, one.partition));
                target.copied().unwrap_or(one.replicas.len())
            });
            let factors: BTreeSet<usize> = factors.collect();
            let factor = factors.first().copied().filter(|_| factors.len() == 1);
            self.topics.insert(
                topic.name.to_string(),
                Layout { partitions: topic.partitions.len(), factor },
            );
        }
        self.interim_factor = interim_factor(client).await;
        let names: Vec<&str> = topics.iter().map(|topic| &*topic.name).collect();
        for (name, entries) in bulk::topic_configs(client, &names, client.deadline()).await? {
            if entries
                .as_ref()
                .is_err_and(|error| error.wire() == Some(WireError::UnknownTopicOrPartition))
            {
                self.topics.remove(&name);
            } else {
                self.add_configs(Holder::Topic(name), entries);
            }
        }
        Ok(())
    }

    async fn read_brokers(&mut self, client: &Client) -> Result<(), ClientError> {
        for node in client.describe_nodes().await? {
            let holder = Holder::Broker(node.broker.node);
            if node.broker.fenced {
                self.configs.insert(holder, Err("it is offline".to_owned()));
            } else {
                let entries = client.describe_configs(&holder.resource(), None, false).await;
                self.add_configs(holder, entries);
            }
        }
        Ok(())
    }

    async fn read_configs(&mut self, client: &Client, holder: Holder) -> Result<(), ClientError> {
        match client.describe_configs(&holder.resource(), None, false).await {
            Err(error) if error.is_unreachable() => return Err(error),
            entries => self.add_configs(holder, entries),
        }
        Ok(())
    }

    fn add_configs(&mut self, holder: Holder, entries: Result<Vec<ConfigEntry>, ClientError>) {
        let values = entries.map(|entries| {
            let own = entries.into_iter().filter(|entry| entry.source == holder.source());
            own.map(|entry| (entry.name, entry.value)).collect::<Values>()
        });
        self.configs.insert(holder, values.map_err(|error| error.to_string()));
    }

    async fn read_quotas(&mut self, client: &Client) -> Result<(), ClientError> {
        let quotas = client.describe_quotas().await?;
        self.owners.tenants = quotas.tenants().map(str::to_owned).collect();
        for (entity, kind, value) in quotas.iter() {
            self.quotas.entry(entity.clone()).or_default().insert(kind.key(), value);
        }
        for (name, bytes) in quotas.storage_limits() {
            let limits = self.quotas.entry(tenant::entity(name)).or_default();
            limits.insert(tenant::STORAGE_LIMIT, bytes as f64);
        }
        Ok(())
    }

    async fn read_mirrors(&mut self, client: &Client) -> Result<(), ClientError> {
        let Some(Reply::Links(links)) = self.link_reply(client, Command::List).await? else {
            return Ok(());
        };
        for link in links {
            let command = Command::Describe { link: link.spec.name };
            if let Some(Reply::Link(link)) = self.link_reply(client, command).await? {
                let mirrors =
                    link.topics.into_iter().filter(|one| one.state != MirrorState::Promoted);
                self.owners.mirrors.extend(mirrors.map(|topic| topic.name));
            }
        }
        Ok(())
    }

    async fn link_reply(
        &mut self,
        client: &Client,
        command: Command,
    ) -> Result<Option<Reply>, ClientError> {
        let within = client.config().request_timeout / 2;
        let reply =
            retrying!(client, client.deadline(), client.link_command(command.clone(), within))?;
        self.owners.is_incomplete |=
            reply.as_ref().is_err_and(|error| error.kind != ErrorKind::Unsupported);
        Ok(reply.ok())
    }
}

/// The replication factor that each running reassignment leads to.
async fn target_factors(client: &Client) -> Result<BTreeMap<Partition, usize>, ClientError> {
    match client.list_reassignments().await {
        Err(error) if is_denied(&error) => Ok(BTreeMap::new()),
        running => {
            Ok(running?.iter().map(|one| (one.partition.clone(), one.target().len())).collect())
        }
    }
}

fn is_denied(error: &ClientError) -> bool {
    error.wire() == Some(WireError::ClusterAuthorizationFailed)
}

/// One config of any online broker. `None` if the caller cannot read it.
pub(super) async fn broker_config(client: &Client, key: &str) -> Option<ConfigEntry> {
    let brokers = client.describe_brokers().await.ok()?;
    let resource = Resource::Broker(brokers.iter().find(|broker| !broker.fenced)?.node);
    client.describe_configs(&resource, Some(&[key.to_owned()]), false).await.ok()?.pop()
}

async fn interim_factor(client: &Client) -> Option<usize> {
    let entry = broker_config(client, "default.replication.factor").await?;
    let factor = entry.value?.parse().ok()?;
    (entry.source == ConfigSource::Default && factor < DEFAULT_REPLICAS).then_some(factor)
}
