//! Counts the deletions of the Schema Registry's topic, so that its successor assigns other IDs.
//!
//! The count follows from the records that delete topics, whether or not a broker runs the registry.

use ottla_core::service::ServiceName;

use super::{
    MetadataDelta, MetadataImage, Topic, Write,
    records::{SchemasDeletionsRecord, encode_record},
    store::SCHEMAS_DELETIONS,
};

const FIRST_LEVEL: i32 = 7;

impl MetadataImage {
    /// Whether every node's registry skips the IDs that its topic may have lost.
    pub fn skips_schema_ids(&self) -> bool {
        self.metadata_version() >= FIRST_LEVEL
    }

    pub const fn schemas_deletions(&self) -> u32 {
        self.schemas_deletions
    }

    pub(super) fn write_schemas_deletions(&self) -> Write {
        let count = self.schemas_deletions;
        let value = (count > 0).then(|| encode_record(SchemasDeletionsRecord { count }.into()));
        (vec![SCHEMAS_DELETIONS], value)
    }
}

impl MetadataDelta {
    pub(super) fn note_deleted_schemas(&mut self, topic: &Topic) {
        if *topic.name == *ServiceName::Registry.state_topic() && self.after.skips_schema_ids() {
            self.after.schemas_deletions = self.after.schemas_deletions.wrapping_add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::base::TopicId;

    use super::*;
    use crate::{
        Batch, Record,
        features::METADATA_VERSION,
        records::{FeatureLevelRecord, RemoveTopicRecord, TopicRecord},
    };

    fn after_deletions(feature_level: i32) -> (MetadataImage, MetadataDelta) {
        let level = FeatureLevelRecord { name: METADATA_VERSION.to_owned(), feature_level };
        let mut records: Vec<Record> = vec![level.into()];
        for (number, name) in (1..).zip(["_schemas", "other", "_schemas"]) {
            let topic_id = TopicId(uuid::Uuid::from_u128(number)).into();
            records.push(TopicRecord { name: name.to_owned(), topic_id }.into());
            records.push(RemoveTopicRecord { topic_id }.into());
        }
        MetadataImage::default().apply(1, &Batch::new(records))
    }

    #[test]
    fn the_count_is_stored_and_backed_up_from_level_7() {
        let fixture = include_str!(
            "../../../tests/release/fixtures/metadata-version-7-schemas-deletions.txt"
        );
        let bytes = |line: &str| {
            Vec::from_iter(line.split(' ').map(|byte| u8::from_str_radix(byte, 16).unwrap()))
        };
        let (key, value) = fixture.trim().split_once('\n').unwrap();
        let (image, delta) = after_deletions(7);
        assert!(delta.writes().contains(&(bytes(key), Some(bytes(value)))));
        let restored = MetadataImage::default().apply(1, &Batch::new(image.records())).0;
        assert_eq!(restored.schemas_deletions(), 2);

        assert!(after_deletions(6).0.writes().all(|(key, _)| key != [SCHEMAS_DELETIONS]));
    }
}
