//! Remembers the IDs of a source's topics, to stop at one that was deleted.
//!
//! The connector's offsets pass every record that it has written. Without a stop, a topic that is
//! created again would look complete, and lack those records.
//!
//! An exact capture repairs the topic's table instead. It learns of a deletion only when it starts.
//! Invariant: the store keeps the deleted topic's ID until that repair is durable, so each start
//! before then finds the deletion again.

use std::{collections::BTreeSet, sync::Arc};

use ottla_client::{Client, WireError, retrying};
use ottla_connect_api::{
    Error, KnownTopic, KnownTopics, LossStore, OutputTopics, Report, Result, TopicChanges,
};
use ottla_service::topic_log::client_error;

use crate::task::stamp::Stamp;

pub(super) struct Outputs {
    client: Client,
    store: Option<Arc<dyn LossStore>>,
    report: Report,
    known: KnownTopics,
    /// Only for an exact capture: the topics that were deleted before this run, and that it has not
    /// created again.
    deleted_at_start: Option<BTreeSet<String>>,
    shared: OutputTopics,
    /// The new topics whose repair is not durable yet.
    unstored: BTreeSet<String>,
}

impl Outputs {
    /// A connector without offsets starts from scratch, so it forgets its topics.
    pub(super) async fn load(
        client: Client,
        store: Option<Arc<dyn LossStore>>,
        report: Report,
        has_offsets: bool,
    ) -> Result<Self> {
        let mut known = KnownTopics::new();
        if let Some(store) = &store {
            known = store.known_topics().await?;
            if !has_offsets && !known.is_empty() {
                let topics = std::mem::take(&mut known).into_keys();
                store.store_topics(&topics.map(|topic| (topic, None)).collect()).await?;
            }
        }
        let (deleted_at_start, shared, unstored) = Default::default();
        Ok(Self { client, store, report, known, deleted_at_start, shared, unstored })
    }

    /// Precedes the start of an exact capture. Returns the topics that were deleted.
    pub(super) async fn share(&mut self, shared: OutputTopics) -> Result<&BTreeSet<String>> {
        let (client, names) = (&self.client, Vec::from_iter(self.known.keys().map(String::as_str)));
        if !names.is_empty() {
            retrying!(client, client.deadline(), client.refresh(&names, false)).map_err(
                |error| client_error(&error).context("cannot check the source's topics"),
            )?;
        }
        let deleted = self.known.keys().filter(|topic| self.is_deleted(topic)).cloned().collect();
        self.shared = shared;
        self.share_partitions(self.known.keys().map(String::as_str));
        Ok(self.deleted_at_start.insert(deleted))
    }

    /// Passes on the partition counts in the client's metadata.
    pub(super) fn share_partitions<'a>(&self, topics: impl IntoIterator<Item = &'a str>) {
        let view = self.client.view();
        for topic in topics.into_iter().filter_map(|name| view.topic(name)) {
            self.shared.set_partitions(&topic.name, topic.partitions.len());
        }
    }

    pub(super) fn is_known(&self, topic: &str) -> bool {
        self.known.contains_key(topic)
    }

    /// Whether the client's metadata lacks the topic that the connector has written to.
    pub(super) fn is_deleted(&self, topic: &str) -> bool {
        let Some(known) = self.known.get(topic) else { return false };
        self.client.view().errors.get(topic) == Some(&WireError::UnknownTopicOrPartition)
            || self.stamp(topic).is_some_and(|stamp| stamp.contradicts(&known.stamp))
    }

    /// Fails if the topic was deleted, unless a repair follows or a user has accepted that. The
    /// client's metadata for it must be current.
    pub(super) fn check(&self, topic: &str) -> Result<()> {
        let Some(known) = self.known.get(topic).filter(|_| self.is_deleted(topic)) else {
            return Ok(());
        };
        let key = format!("deleted {topic}");
        if self.deleted_at_start.as_ref().is_some_and(|deleted| !deleted.contains(topic)) {
            return Err(Error::retriable(format!("topic '{topic}' was deleted")));
        } else if self.shared.is_refilled(topic) {
            self.report.resolve_past_problem(&key);
            return Ok(());
        }
        let mut message = format!(
            "topic '{topic}' was deleted, with all records that the connector had written to it, and \
             the connector does not repeat them. To write them again, stop the connector and reset its \
             offsets, or accept the loss and request a snapshot"
        );
        if self.deleted_at_start.is_some() {
            message += ". For the topic of a table with a key, run 'ottla connect resync' instead";
        }
        self.report.stop_at_gaps(&key, &[&known.stamp], message)
    }

    /// Stores the ID of a topic that exists. It precedes the first record for that topic.
    pub(super) async fn remember(&mut self, topic: &str) -> Result<()> {
        let Some(stamp) = self.stamp(topic) else { return Ok(()) };
        let current =
            KnownTopic { stamp: stamp.metadata(), is_output: true, ..KnownTopic::default() };
        let was_deleted = self.deleted_at_start.as_mut().is_some_and(|it| it.remove(topic));
        if was_deleted && self.shared.is_refilled(topic) {
            self.unstored.insert(topic.to_owned());
        } else if self.known.get(topic) != Some(&current) {
            self.store(topic, &current).await?;
        }
        self.known.insert(topic.to_owned(), current);
        Ok(())
    }

    /// Follows the commit of a repair's `End`.
    pub(super) async fn handle_repair(&mut self, topic: &str) -> Result<()> {
        match self.known.get(topic).filter(|_| self.unstored.remove(topic)) {
            Some(current) => self.store(topic, current).await,
            None => Ok(()),
        }
    }

    async fn store(&self, topic: &str, current: &KnownTopic) -> Result<()> {
        let Some(store) = &self.store else { return Ok(()) };
        store.store_topics(&TopicChanges::from([(topic.to_owned(), Some(current.clone()))])).await
    }

    fn stamp(&self, topic: &str) -> Option<Stamp> {
        let view = self.client.view();
        Stamp::new(view.cluster_id.as_deref(), view.topic(topic)?.id)
    }
}
