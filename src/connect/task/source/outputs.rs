//! Remembers the IDs of a source's topics, to stop at one that was deleted.
//!
//! The connector's offsets pass every record that it has written. Without a stop, a topic that is
//! created again would look complete, and lack those records.

use std::sync::Arc;

use ottla_client::{Client, WireError};

use crate::{
    api::{KnownTopic, KnownTopics, LossStore, Report, Result, TopicChanges},
    task::stamp::Stamp,
};

pub(super) struct Outputs {
    client: Client,
    store: Option<Arc<dyn LossStore>>,
    report: Report,
    known: KnownTopics,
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
        Ok(Self { client, store, report, known })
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

    /// Fails if the topic was deleted, unless a user has accepted that. The client's metadata for it
    /// must be current.
    pub(super) fn check(&self, topic: &str) -> Result<()> {
        let Some(known) = self.known.get(topic).filter(|_| self.is_deleted(topic)) else {
            return Ok(());
        };
        let message = format!(
            "topic '{topic}' was deleted, with all records that the connector had written to it, and \
             the connector does not repeat them. To write them again, stop the connector and reset its \
             offsets, or accept the loss and request a snapshot"
        );
        self.report.stop_at_gaps(&format!("deleted {topic}"), &[&known.stamp], message)
    }

    /// Stores the ID of a topic that exists. It precedes the first record for that topic.
    pub(super) async fn remember(&mut self, topic: &str) -> Result<()> {
        let Some(stamp) = self.stamp(topic) else { return Ok(()) };
        let current =
            KnownTopic { stamp: stamp.metadata(), is_output: true, ..KnownTopic::default() };
        if let Some(store) = self.store.as_ref().filter(|_| self.known.get(topic) != Some(&current))
        {
            let change = TopicChanges::from([(topic.to_owned(), Some(current.clone()))]);
            store.store_topics(&change).await?;
        }
        self.known.insert(topic.to_owned(), current);
        Ok(())
    }

    fn stamp(&self, topic: &str) -> Option<Stamp> {
        let view = self.client.view();
        Stamp::new(view.cluster_id.as_deref(), view.topic(topic)?.id)
    }
}
