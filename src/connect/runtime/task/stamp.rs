//! Names a committed offset's topic by its ID, in the offset's metadata.
//!
//! A commit names its topics, so one that is in flight while a topic is deleted and created again
//! stores the old topic's offset for the new one. The stamp is written with the offset, so any later
//! owner of the partition recognizes such an offset, also after a crash.
//!
//! A stored format: `ottla.topic:CLUSTER_ID:TOPIC_ID`. It has the cluster, because a cluster link
//! copies the metadata to a mirror whose topic has another ID.

use ottla_core::base::TopicId;

pub(super) struct Stamp {
    /// What the stamps of all topics in the cluster start with.
    cluster: String,
    topic: String,
}

impl Stamp {
    /// `None` if the cluster does not report both IDs.
    pub(super) fn new(cluster: Option<&str>, topic: TopicId) -> Option<Self> {
        let cluster = format!("ottla.topic:{}:", cluster?);
        (topic != TopicId::NONE).then(|| Self { cluster, topic: topic.to_string() })
    }

    pub(super) fn metadata(&self) -> String {
        format!("{}{}", self.cluster, self.topic)
    }

    /// Whether an offset with this metadata belongs to another topic of the same cluster.
    pub(super) fn contradicts(&self, metadata: &str) -> bool {
        metadata.strip_prefix(&self.cluster).is_some_and(|topic| topic != self.topic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_stamp_of_another_topic_in_the_same_cluster_contradicts() {
        const STORED: &str = "ottla.topic:a:AAAAAAAAAAAAAAAAAAAABw";
        let id = |number| TopicId(uuid::Uuid::from_u128(number));
        let stamp = |cluster, topic| Stamp::new(Some(cluster), id(topic)).unwrap();
        assert_eq!(stamp("a", 7).metadata(), STORED);
        assert!(stamp("a", 8).contradicts(STORED));
        assert!(!stamp("a", 7).contradicts(STORED));
        assert!(!stamp("mirror", 8).contradicts(STORED));
        assert!(!stamp("a", 8).contradicts("") && !stamp("a", 8).contradicts("a tool's note"));
        assert!(Stamp::new(None, id(7)).is_none());
        assert!(Stamp::new(Some("a"), TopicId::NONE).is_none());
    }
}
