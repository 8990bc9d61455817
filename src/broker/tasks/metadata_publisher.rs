//! Applies metadata changes to logs, leaderships, coordinators and the configuration. Clients see an
//! image only after the logs and coordinators have applied it.

use std::{sync::Arc, time::Duration};

use kafka_protocol::messages::TopicName;
use ottla_channels::{share_channel::ShareChannel, txn_channel::TxnChannel};
use ottla_cluster::view::{DynamicConfig, Published, RecentlyFenced};
use ottla_coordinators::group::{Groups, OFFSETS_TOPIC};
use ottla_core::{base::PartitionIndex, protocol::StrBytes};
use ottla_metadata::{
    ConfigResourceType, MetadataDelta, MetadataImage, SHARE_STATE_TOPIC, TRANSACTION_TOPIC,
};
use ottla_quorum::{Handle, Subscription, Update};
use ottla_replication::{OpenError, Partitions};
use tokio::time::{Instant, sleep_until};
use tracing::warn;

use super::{config_report, shards::LedShards};

const READ_INDEX_RETRY: Duration = Duration::from_secs(1);
/// How often logs that had to wait for their disks are created again.
const POSTPONED_RETRY: Duration = Duration::from_secs(1);

/// The coordinator shards that this node leads.
#[derive(Debug, Default)]
pub struct Led {
    groups: LedShards,
    transactions: LedShards,
    shares: LedShards,
}

/// Applies metadata updates to the components of the broker, then publishes them.
#[derive(Clone)]
pub struct Publisher {
    pub budget_limits: Arc<super::budgets::BudgetLimits>,
    pub config: DynamicConfig,
    pub published: Published,
    pub recently_fenced: RecentlyFenced,
    pub partitions: Arc<Partitions>,
    pub groups: Groups,
    pub transactions: TxnChannel,
    pub shares: ShareChannel,
    pub quorum: Handle,
}

impl Publisher {
    /// Applies the first image.
    pub async fn start(&self, updates: &mut Subscription<MetadataImage>) -> Result<Led, OpenError> {
        let mut led = Led::default();
        if let Some(update) = updates.next().await {
            self.apply(update, &mut led).await?;
        }
        Ok(led)
    }

    /// Applies updates until the quorum stops.
    pub async fn run(self, mut updates: Subscription<MetadataImage>, mut led: Led) {
        let mut retry_at = Instant::now();
        loop {
            let applied = tokio::select! {
                biased;
                () = sleep_until(retry_at), if self.partitions.has_postponed() => {
                    let created = self.create_postponed(&mut led).await;
                    retry_at = Instant::now() + POSTPONED_RETRY;
                    created
                }
                update = updates.next() => match update {
                    Some(update) => self.apply(update, &mut led).await,
                    None => return,
                },
            };
            if let Err(error) = applied {
                warn!(%error, "cannot apply a metadata update; no further updates are applied");
                return;
            }
        }
    }

    async fn create_postponed(&self, led: &mut Led) -> Result<(), OpenError> {
        let image = self.published.image();
        self.partitions.create_postponed(&image).await?;
        self.update_coordinators(&image, led);
        Ok(())
    }

    async fn apply(&self, update: Update<MetadataImage>, led: &mut Led) -> Result<(), OpenError> {
        let (image, delta) = match &update {
            Update::Image { image, .. } => (image, None),
            Update::Delta { image, delta, .. } => (image, Some(&**delta)),
        };
        match delta {
            Some(delta) => self.partitions.apply(image, delta).await?,
            None => self.partitions.reconcile(image).await?,
        }
        self.budget_limits.apply(image);
        self.update_coordinators(image, led);
        let deleted = match delta {
            Some(delta) => deleted_topics(delta),
            // Some changes were left out.
            None => gone_topics(&self.published.image(), image),
        };
        let brokers_changed = delta.is_none_or(|delta| {
            delta.configs().keys().any(|resource| resource.kind == ConfigResourceType::Broker)
        });
        config_report::report(self.config.node(), &self.published.image(), image, delta);
        self.recently_fenced.update(&self.published.image(), image);
        self.published.publish(Arc::clone(image));
        if brokers_changed {
            self.config.reload(image);
        }
        if !deleted.is_empty() {
            tokio::spawn(self.clone().delete_offsets(self.groups.led(), deleted));
        }
        Ok(())
    }

    fn update_coordinators(&self, image: &Arc<MetadataImage>, led: &mut Led) {
        let (node, groups) = (self.config.node_id(), self.groups.runtime());
        groups.publish(image);
        for elected in
            led.groups.update(image.topic_by_name(OFFSETS_TOPIC), node, &self.partitions, groups)
        {
            tokio::spawn(self.clone().delete_stale_offsets(elected));
        }
        let (topic, transactions) =
            (image.topic_by_name(TRANSACTION_TOPIC), self.transactions.runtime());
        transactions.publish(image);
        led.transactions.update(topic, node, &self.partitions, transactions);
        let (topic, shares) = (image.topic_by_name(SHARE_STATE_TOPIC), self.shares.runtime());
        shares.publish(image);
        led.shares.update(topic, node, &self.partitions, shares);
    }

    /// Deletes the offsets of topics whose deletion the previous leader of `shard` did not handle.
    async fn delete_stale_offsets(self, shard: PartitionIndex) {
        let topics = self.groups.stale_topics(shard).await;
        if !topics.is_empty() {
            self.delete_offsets(vec![shard], topics).await;
        }
    }

    /// Catches up with the metadata log first, because an ID that the image lacks could also be
    /// that of a new topic.
    async fn delete_offsets(self, shards: Vec<PartitionIndex>, topics: Vec<TopicName>) {
        let index = loop {
            if !self.groups.led().iter().any(|shard| shards.contains(shard)) {
                return;
            }
            match self.quorum.read_index().await {
                Ok(index) => break index,
                Err(_) => tokio::time::sleep(READ_INDEX_RETRY).await,
            }
        };
        self.published.catch_up(&self.quorum, index).await;
        let delete = |shard| self.groups.delete_stale_offsets(shard, topics.clone(), |_| true);
        futures::future::join_all(shards.into_iter().map(delete)).await;
    }
}

fn deleted_topics(delta: &MetadataDelta) -> Vec<TopicName> {
    let deleted = delta.topics().values().filter(|topic| topic.deleted);
    deleted.map(|topic| topic_name(&topic.name)).collect()
}

fn gone_topics(before: &MetadataImage, after: &MetadataImage) -> Vec<TopicName> {
    let gone = before.topics().filter(|topic| after.topic(topic.id).is_none());
    gone.map(|topic| topic_name(&topic.name)).collect()
}

fn topic_name(name: &str) -> TopicName {
    StrBytes::from_string(name.to_owned()).into()
}
