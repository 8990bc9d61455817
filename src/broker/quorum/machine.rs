//! What the quorum replicates: a state machine that it does not look into.

use bytes::Bytes;

/// A committed entry that the state machine cannot take. All nodes meet it at the same index, so no
/// node may pass it by: the driver ends the process.
#[derive(Debug, thiserror::Error)]
#[error("entry {index} cannot be applied")]
pub struct ApplyError {
    /// The entry's index in the log.
    pub index: u64,
    /// Why.
    pub source: Box<dyn std::error::Error + Send + Sync>,
}

/// A stored state that cannot be read back: it is damaged, or of a later release.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the metadata image")]
pub struct UnreadableImage(#[source] pub Box<dyn std::error::Error + Send + Sync>);

/// One change of the stored image: a key, and its value or its absence.
pub(crate) type ImageWrite = (Bytes, Option<Bytes>);

/// An immutable state that entries are folded into, stored as keys and values.
///
/// Implementations are pure: the same entries in the same order give the same state on every node,
/// and a [`Machine::Loader`] makes the state again of everything that [`Machine::writes`] ever said.
pub trait Machine: Sized + Send + Sync + 'static {
    /// What an entry changed.
    type Delta: Send + Sync + 'static;
    /// Reads a stored state back.
    type Loader: Loader<Self>;

    /// The state before any entry.
    fn empty() -> Self;

    /// The state after the entry at `index`, and what changed.
    ///
    /// # Errors
    /// Where the payload cannot be read.
    fn apply(&self, index: u64, payload: &[u8]) -> Result<(Self, Self::Delta), ApplyError>;

    /// The change in its stored form, given the state after it.
    fn writes(&self, delta: &Self::Delta) -> Vec<ImageWrite>;
}

/// A state on its way back from its stored form: pair by pair, so that it can be read while the rest
/// still arrives.
pub trait Loader<M>: Default + Send + 'static {
    /// Takes the next pair, in the order of the keys.
    ///
    /// # Errors
    /// Where it is none that the machine writes.
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), UnreadableImage>;

    /// The state, once all pairs were put.
    ///
    /// # Errors
    /// Where pairs are missing.
    fn finish(self) -> Result<M, UnreadableImage>;
}
