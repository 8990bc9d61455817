//! Runs one stage for one partition.

use std::sync::Arc;

use crate::model::{
    Error, Event, Rejected, Result, Store,
    plan::{Node, Stage},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// This task's share of `cache.max.bytes.buffering`. With 0, every input record emits its
    /// updates immediately. Otherwise a table's updates are coalesced per key until
    /// [`Task::flush`], or until the cache is full.
    pub cache_bytes: usize,
    /// The memory for live aggregate states if `cache_bytes` is 0. It does not affect results.
    pub live_state_bytes: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self { cache_bytes: 0, live_state_bytes: 4 << 20 }
    }
}

/// Receives what a task produces.
pub trait Output {
    /// Takes the next results, in order. One call to a task may emit any number of chunks, each of
    /// a bounded size. This may block for back-pressure. An error aborts the task's call.
    fn emit(&mut self, events: Vec<Event>) -> Result<()>;

    /// Takes an entry for the processing log.
    fn reject(&mut self, rejected: Rejected);
}

/// An [`Output`] that keeps everything in memory.
#[derive(Debug, Default)]
pub struct Collected {
    pub events: Vec<Event>,
    pub rejected: Vec<Rejected>,
}

impl Output for Collected {
    fn emit(&mut self, mut events: Vec<Event>) -> Result<()> {
        self.events.append(&mut events);
        Ok(())
    }

    fn reject(&mut self, rejected: Rejected) {
        self.rejected.push(rejected);
    }
}

/// Whether the stage's tasks use their store. They never use keys that start with byte 0.
#[must_use]
pub fn is_stateful(stage: &Stage) -> bool {
    let mut node = &stage.root;
    loop {
        match node {
            Node::Input { .. } => return false,
            Node::Filter { input, .. }
            | Node::Project { input, .. }
            | Node::Explode { input, .. }
            | Node::Rekey { input, .. } => node = input,
            _ => return true,
        }
    }
}

/// The operators of one stage for one partition. It is `Send`.
///
/// Every call must receive the same store. After an error, or an aborted transaction, discard the
/// task together with the store's uncommitted writes.
pub struct Task {}

impl Task {
    #[must_use]
    pub fn new(_stage: Arc<Stage>, _options: Options) -> Self {
        Self {}
    }

    /// Processes events in the given order. Each comes with its index in `Stage::inputs`.
    pub fn process(
        &mut self,
        _events: Vec<(usize, Event)>,
        _store: &mut dyn Store,
        _output: &mut dyn Output,
    ) -> Result<()> {
        Err(Error::fatal("the operators are not implemented"))
    }

    /// Emits coalesced updates, and writes all cached state to the store. Call it before each commit.
    pub fn flush(&mut self, _store: &mut dyn Store, _output: &mut dyn Output) -> Result<()> {
        Ok(())
    }
}
