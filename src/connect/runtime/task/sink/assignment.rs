//! A sink's membership in its group: where each partition starts, and the commits of its offsets.
//!
//! Invariants: a sink receives records only if the task still owned their partition after `open` had
//! returned. A task never resumes from an offset whose [`Stamp`](crate::task::stamp::Stamp) names
//! another topic.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ottla_client::{Client, ClientError, Committed, OffsetSpec, Partition};
use ottla_connect_api::{Error, Position, Result, SinkOffsets};
use ottla_core::base::TopicId;
use ottla_service::topic_log::client_error;
use tokio::time::Instant;

use super::{
    add_epochs,
    commits::Committer,
    delivery::Delivery,
    failures::Failures,
    inputs::{TopicIds, refresh_topics},
    member::Member,
    subscription::Subscription,
};
use crate::task::{overrides::ConsumerSettings, supervisor::Run};

pub(super) struct Assignment {
    run: Arc<Run>,
    pub(super) client: Client,
    pub(super) settings: ConsumerSettings,
    pub(super) consumer: Member,
    pub(super) subscription: Subscription,
    committer: Committer,
    pub(super) commit_at: Instant,
}

impl Assignment {
    pub(super) fn new(
        run: &Arc<Run>,
        client: Client,
        settings: ConsumerSettings,
        delivery: &Delivery,
    ) -> Result<Self> {
        let (report, history) = (delivery.pipeline.report.clone(), delivery.history.clone());
        let max_age = settings.metadata_max_age;
        Ok(Self {
            run: Arc::clone(run),
            subscription: Subscription::new(run, client.clone(), delivery, max_age)?,
            consumer: Member::new(client.clone(), settings.consumer.clone()),
            committer: Committer::new(run.reporter.id.clone(), client.clone(), history, report),
            client,
            settings,
            commit_at: Instant::now() + run.flush_interval(),
        })
    }

    /// Joins the group again, for other topics. The sink must have no open partition.
    pub(super) async fn subscribe(&mut self, topics: TopicIds) -> Result<()> {
        self.consumer.leave().await;
        self.subscription.replace(topics).await?;
        let names = Vec::from_iter(self.subscription.ids().keys().map(|name| &**name));
        if !names.is_empty() {
            self.consumer.subscribe(&names, self.settings.group.clone());
            self.consumer.heartbeat_until_rejoin();
        }
        Ok(())
    }

    pub(super) async fn open(
        &mut self,
        partitions: Vec<Partition>,
        delivery: &mut Delivery,
        failures: &mut Failures,
    ) -> Result<()> {
        let Delivery { task, progress, history, .. } = delivery;
        let committed = self.client.committed(&self.settings.group.group, Some(&partitions)).await;
        let mut committed = committed.map_err(|error| self.consumer_error(&error))?;
        // Another task may already read a new topic, whose offsets and epochs have restarted.
        refresh_topics(&self.client, partitions.iter()).await?;
        partitions
            .iter()
            .try_for_each(|partition| self.subscription.check_identity(&partition.topic))?;
        let stale = self.remove_stale(&mut committed);
        let recreated = BTreeSet::from_iter(stale.iter().map(|partition| &*partition.topic));
        let recreated = Vec::from_iter(recreated);
        self.subscription.report_recreated(recreated, self.subscription.ids()).await?;
        let dated = add_epochs(&self.client, &mut committed).await?;
        let position = |(partition, it): (&Partition, &Committed)| {
            let epoch = (it.leader_epoch >= 0).then_some(it.leader_epoch);
            (partition.clone(), Position { epoch, ..it.offset.into() })
        };
        let group = committed.iter().map(position).collect();
        let rewound = history.check_group(group).await?;
        committed.extend(rewound.iter().map(|(it, to)| (it.clone(), Committed::at(to.offset))));
        let with_offset = |partition| {
            let offset = committed.get(&partition).map(|committed| committed.offset);
            (partition, offset)
        };
        let partitions: Vec<_> = partitions.into_iter().map(with_offset).collect();
        for (topic, id) in self.subscription.ids().iter().filter(|(_, id)| **id != TopicId::NONE) {
            task.identify_topic(topic, *id);
            if self.run.reporter.incarnations.lock().is_recreated(topic) {
                task.identify_recreated_topic(topic, *id);
            }
        }
        task.use_client(&self.client, &self.settings.group.group);
        let seeks = task.open(&partitions).await?;
        // `open` fences earlier writers, but after a stall it may have fenced a successor instead.
        // Writing from the old offsets would then replace newer data.
        let is_owner = self.consumer.confirm_assignment().await;
        if !is_owner.map_err(|error| self.consumer_error(&error))? {
            tracing::info!(task = %self.run.reporter.id, "lost partitions while opening them");
            drop(task.take_failed_topics());
            return Ok(());
        }
        for (partition, committed) in partitions {
            let assigned = self.consumer.positions().get(&partition).copied().unwrap_or(0);
            let is_stale = stale.contains(&partition);
            // All records of such a topic are new to the sink, even with the policy `latest`.
            let is_new = is_stale
                || committed.is_none()
                    && self.run.reporter.incarnations.lock().is_recreated(&partition.topic);
            let is_rewound = rewound.contains_key(&partition);
            let default =
                if is_new { 0 } else { committed.filter(|_| is_rewound).unwrap_or(assigned) };
            let own = seeks.get(&partition).copied().filter(|it| *it >= 0);
            let start = own.unwrap_or(default);
            self.consumer.seek(&partition, failures.pauses.resume(&partition, start));
            // The end of the log must be committed even without records, or the next owner would
            // skip the records in between. A stale offset must be replaced, even by the same number.
            let is_repeatable =
                !is_stale && self.settings.consumer.reset != Some(OffsetSpec::Latest);
            // An offset that has gained an epoch is committed again, because no record may follow.
            let is_current = !is_rewound && dated.binary_search(&partition).is_err();
            let committed = committed.or(is_repeatable.then_some(assigned)).filter(|_| is_current);
            progress.assign(partition, start, committed, own.is_some());
        }
        failures.collect(task.take_failed_topics());
        Ok(())
    }

    /// Removes the offsets that were committed for a deleted topic, and returns their partitions.
    fn remove_stale(&self, committed: &mut BTreeMap<Partition, Committed>) -> BTreeSet<Partition> {
        let is_stale = |partition: &Partition, offset: &mut Committed| {
            self.subscription
                .stamp(&partition.topic)
                .is_some_and(|it| it.contradicts(&offset.metadata))
        };
        committed.extract_if(.., is_stale).map(|(it, _)| it).collect()
    }

    pub(super) fn seek(&mut self, offsets: &SinkOffsets) {
        offsets.iter().for_each(|(partition, offset)| self.consumer.seek(partition, *offset));
    }

    /// Commits the offsets that the sink reports as durable.
    pub(super) async fn commit(
        &mut self,
        delivery: &mut Delivery,
        failures: &mut Failures,
    ) -> Result<()> {
        let Delivery { task, progress, .. } = delivery;
        self.run.store_losses().await?;
        let consumed = progress.consumed();
        let durable = task.pre_commit(&consumed).await?;
        failures.pauses.handle_commit(&consumed, &durable, Instant::now());
        failures.collect(task.take_failed_topics());
        self.run.store_losses().await?;
        self.commit_at = Instant::now() + self.run.flush_interval();
        let offsets = progress.committable(durable);
        let commit = self.committer.commit(&mut self.consumer, &self.subscription, offsets);
        if let Some(offsets) = commit.await? {
            progress.set_committed(&offsets);
            task.committed(&offsets);
        }
        delivery.resolve_cured(&self.client).await
    }

    pub(super) fn consumer_error(&self, error: &ClientError) -> Error {
        let group = &self.settings.group.group;
        match error {
            ClientError::OutOfRange { partition, .. } => Error::fatal(format!(
                "group '{group}' has no valid offset for {partition}; alter the connector's \
                 offsets, or change consumer.override.auto.offset.reset"
            )),
            _ => client_error(error).context(format!("cannot consume in group '{group}'")),
        }
    }
}
