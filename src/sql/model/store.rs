//! The seam between keyed operators and their state.

use std::ops::Range;

use bytes::Bytes;

use super::Result;

pub(crate) type Entry = (Bytes, Bytes);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Forward,
    Backward,
}

/// One task's ordered map. Reads see earlier writes. The runtime commits the writes together with
/// the task's outputs and input offsets, or discards them together with the task.
pub(crate) trait Store: Send {
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>>;

    /// Neither the key nor the value is empty.
    fn put(&mut self, key: &[u8], value: Bytes) -> Result<()>;

    fn delete(&mut self, key: &[u8]) -> Result<()>;

    /// Returns the first `limit` entries of `range`, from the end that `direction` starts at.
    fn scan(
        &mut self,
        range: Range<&[u8]>,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<Entry>>;
}
