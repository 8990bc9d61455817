//! The topics that a sink consumes, with their IDs, and how they differ from those that it last saw.

use std::{sync::Arc, time::Duration};

use ottla_client::Client;
use ottla_connect_api::{Error, Report, Result};
use tokio::time::Instant;

use super::{
    delivery::Delivery,
    gaps,
    incarnations::Observed,
    inputs::{Inputs, TopicIds},
};
use crate::task::{stamp::Stamp, supervisor::Run};

const DELETED_TOPIC: &str = "deleted_topic";
const RESTORED: &str = "the leader epochs of topics have leapt, as after a restore or a quorum recovery. \
    The sink's destination may have records that the topics have lost. A new record replaces one that \
    has the same key, as with keys that are made from offsets";

pub(super) struct Subscription {
    run: Arc<Run>,
    client: Client,
    report: Report,
    inputs: Inputs,
    max_age: Duration,
    isolates_topics: bool,
    replaces_tables: bool,
    topics: TopicIds,
    /// `None` until the first search, which may find no topic.
    search_at: Option<Instant>,
}

impl Subscription {
    pub(super) fn new(
        run: &Arc<Run>,
        client: Client,
        delivery: &Delivery,
        max_age: Duration,
    ) -> Result<Self> {
        Ok(Self {
            run: Arc::clone(run),
            client,
            report: delivery.pipeline.report.clone(),
            inputs: Inputs::new(&run.config)?,
            max_age,
            isolates_topics: delivery.isolates_topics,
            replaces_tables: delivery.replaces_tables(),
            topics: TopicIds::new(),
            search_at: None,
        })
    }

    pub(super) const fn ids(&self) -> &TopicIds {
        &self.topics
    }

    /// The consumer would retry a deleted topic until the next search, so a failed fetch can start one.
    pub(super) fn is_search_due(&self, has_fetch_error: bool) -> bool {
        self.search_at.is_none_or(|at| Instant::now() >= at)
            || has_fetch_error
                && self.topics.keys().any(|name| self.client.view().topic(name).is_none())
    }

    /// Returns the topics if they have changed, unless the run is interrupted.
    pub(super) async fn search(&mut self) -> Result<Option<TopicIds>> {
        let found = self.run.unless_interrupted(self.inputs.find(&self.client)).await;
        let Some(topics) = found.transpose()? else { return Ok(None) };
        let next = Instant::now() + self.inputs.interval(&topics, self.max_age);
        if self.search_at.replace(next).is_none() || topics != self.topics {
            return Ok(Some(topics));
        }
        if !self.compare(&topics).changes.is_empty() {
            self.observe(&topics).await?;
        }
        Ok(None)
    }

    /// Takes the result of a search, after the task has given up its partitions.
    pub(super) async fn replace(&mut self, topics: TopicIds) -> Result<()> {
        self.observe(&topics).await?;
        self.report_deleted(&topics);
        self.topics = topics;
        Ok(())
    }

    pub(super) fn stamp(&self, topic: &str) -> Option<Stamp> {
        Stamp::new(self.client.view().cluster_id.as_deref(), *self.topics.get(topic)?)
    }

    /// Fails if the topic was deleted and created again, because its offsets have then restarted.
    pub(super) fn check_identity(&self, topic: &str) -> Result<()> {
        match (self.topics.get(topic), self.client.view().topic(topic)) {
            (Some(known), Some(current)) if *known != current.id => {
                Err(Error::retriable(format!("topic '{topic}' was deleted and created again")))
            }
            _ => Ok(()),
        }
    }

    /// Raises the problems of topics that were created again. They stop the task, unless it can pause
    /// each of them at its first record.
    pub(super) async fn report_recreated(
        &self,
        recreated: Vec<&str>,
        topics: &TopicIds,
    ) -> Result<()> {
        match gaps::stop_at_recreated(&self.report, recreated, topics) {
            Err(_) if self.isolates_topics => self.run.store_losses().await,
            outcome => outcome,
        }
    }

    fn compare(&self, topics: &TopicIds) -> Observed {
        let view = self.client.view();
        let existing = topics.iter().map(|(name, id)| {
            let epoch = view.topic(name).and_then(|it| it.partition(0)).map(|it| it.leader_epoch);
            (&**name, (Stamp::new(view.cluster_id.as_deref(), *id), epoch.filter(|it| *it >= 0)))
        });
        // A listed topic that is missing is a current problem instead.
        let is_selected = |name: &str| self.inputs.matches_pattern(name);
        self.run.reporter.incarnations.lock().compare(&existing.collect(), is_selected)
    }

    /// Reports how `topics` differ from those that the connector last saw, and then stores them.
    async fn observe(&self, topics: &TopicIds) -> Result<()> {
        let run = &self.run;
        let (store, incarnations) = (&run.reporter.store, &run.reporter.incarnations);
        if let Some(store) = store {
            let known = store.known_topics().await?;
            incarnations.lock().0 = known;
        }
        let observed = self.compare(topics);
        let recreated = observed.recreated.iter().map(String::as_str);
        self.report_recreated(recreated.collect(), topics).await?;
        if self.replaces_tables {
            // A repair cures the loss of only one topic.
            for topic in &observed.deleted {
                self.report_gone(&gaps::deleted_key(topic), topic);
            }
        } else if !observed.deleted.is_empty() {
            self.report_gone(DELETED_TOPIC, &observed.deleted.join(", "));
        }
        if !observed.restored.is_empty() {
            let problem = format!("{RESTORED}. Topics: {}", observed.restored.join(", "));
            self.report.set_past_problem("restored", problem);
        }
        if let Some(store) = store.as_ref().filter(|_| !observed.changes.is_empty()) {
            run.store_losses().await?;
            store.store_topics(&observed.changes).await?;
        }
        incarnations.lock().apply(observed.changes);
        Ok(())
    }

    fn report_gone(&self, key: &str, topics: &str) {
        tracing::warn!(task = %self.run.reporter.id, topics, "topics of the sink are gone");
        let problem = format!(
            "topics that match topics.regex were deleted or are no longer readable, and any records \
             that the sink had not read are missing. Let the sink's lag reach zero before you delete \
             a topic. Topics: {topics}"
        );
        self.report.set_past_problem(key, problem);
    }

    /// Reports a listed topic that the connector has seen, and that is not among `topics` any more.
    fn report_deleted(&self, topics: &TopicIds) {
        let incarnations = self.run.reporter.incarnations.lock();
        match self.inputs.missing(topics).find(|name| incarnations.has_existed(name)) {
            Some(name) => self.report.set_problem(
                DELETED_TOPIC,
                format!(
                    "topic '{name}' was deleted, with any records that the sink had not read, and \
                     the sink waits for it; let its source connector create it again, create it \
                     yourself, or remove it from the connector's topics"
                ),
            ),
            None => self.report.clear_problem(DELETED_TOPIC),
        }
    }
}
