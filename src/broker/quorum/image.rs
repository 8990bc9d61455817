//! The cluster's metadata as the state machine that the quorum replicates.

use bytes::Bytes;
use ottla_metadata::{Batch, ImageLoader, MetadataDelta, MetadataImage};

use super::{
    Configuration, Member, Store, StoreError, last_image,
    machine::{ApplyError, ImageWrite, Loader, Machine, UnreadableImage},
};

/// Holds the first pairs of a stored image, which have its features.
const FEATURES_BYTES: usize = 4096;

/// The content of a store whose metadata needs a migration.
#[derive(Debug)]
pub struct OutdatedStore {
    /// The metadata after the last entry, whether or not that is committed.
    pub image: MetadataImage,
    pub configuration: Configuration,
}

impl OutdatedStore {
    /// `None` if the metadata needs no migration, or the store is not that of `member`.
    pub fn read(store: &dyn Store, member: Member) -> Result<Option<Self>, StoreError> {
        // A level is never lowered, so most starts need not load the whole image twice.
        let first_pairs = store.open_image()?.read(None, FEATURES_BYTES)?;
        let features = MetadataImage::load_features(first_pairs);
        if features.is_ok_and(|image| image.cluster_id().is_some() && !image.needs_migration()) {
            return Ok(None);
        }
        let loaded = store.load()?;
        if loaded.identity.is_none_or(|identity| identity.member != member) {
            return Ok(None);
        }
        let image = last_image(store)?;
        let configuration = loaded.applied.configuration;
        Ok(image.needs_migration().then_some(Self { image, configuration }))
    }
}

impl Machine for MetadataImage {
    type Delta = MetadataDelta;
    type Loader = ImageLoader;

    fn empty() -> Self {
        Self::default()
    }

    fn apply(&self, index: u64, payload: &[u8]) -> Result<(Self, MetadataDelta), ApplyError> {
        let batch = Batch::decode(payload)
            .map_err(|error| ApplyError { index, source: Box::new(error) })?;
        Ok(self.apply(index, &batch))
    }

    fn writes(&self, delta: &MetadataDelta) -> Vec<ImageWrite> {
        let writes = delta.writes().into_iter();
        writes.map(|(key, value)| (key.into(), value.map(Bytes::from))).collect()
    }
}

impl Loader<MetadataImage> for ImageLoader {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), UnreadableImage> {
        self.put(key, value).map_err(|error| UnreadableImage(Box::new(error)))
    }

    fn finish(self) -> Result<MetadataImage, UnreadableImage> {
        self.finish().map_err(|error| UnreadableImage(Box::new(error)))
    }
}
