//! Lists and reads the tables of a connector for change data capture, outside its task.
//!
//! A reading is a snapshot with the task's own code, so masks, column lists and pinned
//! columns apply. It is one read-only transaction, without a replication slot or a write lock, and
//! it ends when it is dropped.

use futures::future::BoxFuture;
use serde::Serialize;

use super::{
    Config, Environment, Pins, RawConfig, Record, Report, Result, SourceOffset, SourceOffsets,
};

/// The key of the problem that a change of an exact capture's offsets leaves.
pub const CHANGED_OFFSETS: &str = "changed_offsets";

/// A source that captures the changes of a database's tables.
pub trait Capture: Send + Sync {
    fn tables<'a>(
        &self,
        config: &'a Config,
        environment: &'a Environment,
    ) -> BoxFuture<'a, Result<Vec<CapturedTable>>>;

    /// Whether the offsets are of the config's present tables, and no table waits for a snapshot
    /// that blocks the stream.
    fn is_snapshot_complete(&self, config: &Config, offsets: &SourceOffsets) -> Result<bool>;

    /// The bytes of the database's log after the connector's position, which include the changes of
    /// other tables. `None` if that log has no such position.
    fn backlog<'a>(
        &self,
        config: &'a Config,
        environment: &'a Environment,
        offsets: &'a SourceOffsets,
    ) -> BoxFuture<'a, Result<Option<u64>>>;

    /// Starts to read `tables`, after a check against the connector's pinned columns.
    fn read<'a>(
        &self,
        config: &'a Config,
        environment: &'a Environment,
        state: CaptureState,
        tables: &'a [String],
    ) -> BoxFuture<'a, Result<Box<dyn Reading>>>;

    /// The tables that `offset` holds for an operator, and whose copies `next` would overwrite.
    fn forgotten_holds(
        &self,
        config: &RawConfig,
        offset: &SourceOffset,
        next: Option<&SourceOffset>,
    ) -> Vec<String>;
}

/// What the cluster stores for a capture.
pub struct CaptureState {
    pub connector: String,
    pub offsets: SourceOffsets,
    pub pins: Pins,
}

/// A table that has a topic.
#[derive(Debug, Clone, Default, Serialize)]
pub struct CapturedTable {
    /// `schema.table`.
    pub name: String,
    /// Before any transform.
    pub topic: String,
    pub key: Vec<String>,
    /// The database's estimate, or 0.
    pub rows: u64,
    /// Why the records cannot keep a copy current. It continues a sentence after the name.
    pub obstacle: Option<String>,
    /// How a copy can differ without a problem. It also continues a sentence.
    pub warning: Option<String>,
    /// The field of each column, and whether the config masks or excludes it.
    #[serde(skip)]
    pub fields: Vec<(String, bool)>,
}

/// The rows of some tables at one moment.
pub trait Reading: Send {
    /// Whether a connector with these offsets has written every change that the rows reflect.
    fn is_captured(&self, offsets: &SourceOffsets) -> Result<bool>;

    /// The next records, which may be none, and whether they are the last.
    fn next(&mut self) -> BoxFuture<'_, Result<(Vec<Record>, bool)>>;

    /// The problems that the reading has found.
    fn report(&self) -> &Report;
}
