//! State that is split into shards, so that threads seldom share a lock or a cache line.

/// A fixed number of values, each in its own cache lines.
#[derive(Debug)]
pub struct Sharded<T>(Box<[Padded<T>]>);

/// Processors fetch cache lines of 64 bytes in pairs.
#[derive(Debug)]
#[repr(align(128))]
struct Padded<T>(T);

impl<T> Sharded<T> {
    /// Creates `shards` values.
    ///
    /// # Panics
    /// If `shards` is not a power of two.
    pub fn new(shards: usize, mut create: impl FnMut() -> T) -> Self {
        assert!(shards.is_power_of_two(), "{shards} shards are not a power of two");
        Self((0..shards).map(|_| Padded(create())).collect())
    }

    /// The shard that the low bits of `hash` select.
    #[must_use]
    pub fn get(&self, hash: usize) -> &T {
        &self.0[hash & (self.0.len() - 1)].0
    }

    /// All shards, in a fixed order.
    pub fn shards(&self) -> impl ExactSizeIterator<Item = &T> {
        self.0.iter().map(|padded| &padded.0)
    }
}
