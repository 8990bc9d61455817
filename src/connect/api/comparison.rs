//! The comparison of a sink's tables with the database tables that a capture reads.
//!
//! The sink decides how to compare. The runtime lends it both connectors, as a [`ConnectorPair`].

use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value as Json;

use super::{CapturedTable, Reading, Record, Result, SinkOffsets, SinkRecord, SourceOffsets};

/// The tables that a sink writes, without its task. It changes none of them.
pub trait SinkTables: Send + Sync {
    /// Whether each table has the current row of each key, instead of every record.
    fn is_mirror(&self) -> bool;

    /// The name of each listed table, whether it exists, the rows in its data files, the topics that
    /// `connector` has written to it, and the columns of those rows.
    fn describe<'a>(&'a self, connector: &'a str) -> BoxFuture<'a, Result<Json>>;

    /// Returns the result of each table. No text in it has a secret of either connector.
    fn compare(
        self: Box<Self>,
        request: ComparisonRequest,
    ) -> BoxFuture<'static, Result<Json, String>>;
}

pub struct ComparisonRequest {
    pub pair: Box<dyn ConnectorPair>,
    pub options: ComparisonOptions,
    /// Whether each connector is paused or stopped, or has failed.
    pub is_source_halted: bool,
    pub is_sink_halted: bool,
    pub progress: Progress,
}

/// A capture and a sink outside their tasks, and the topics between the two.
pub trait ConnectorPair: Send {
    /// Removes the secrets of both connectors from a message.
    fn redact(&self, message: &str) -> String;

    fn has_transforms(&self) -> bool;

    fn is_consumed(&self, topic: &str) -> bool;

    /// Whether the sink had paused the topic when the comparison started.
    fn is_paused(&self, topic: &str) -> bool;

    /// The name under which the sink receives a field. `None` if a transform masks or drops it.
    fn field_after<'a>(&'a self, name: &'a str) -> Option<&'a str>;

    fn source_tables(&mut self) -> BoxFuture<'_, Result<Vec<CapturedTable>>>;

    /// The capture's committed offsets.
    fn source_offsets(&mut self) -> BoxFuture<'_, Result<SourceOffsets>>;

    fn read_tables<'a>(
        &'a mut self,
        tables: &'a [String],
    ) -> BoxFuture<'a, Result<Box<dyn Reading>>>;

    /// A source's record as the sink would receive it. `None` if it would not.
    fn deliver(&mut self, record: Record) -> BoxFuture<'_, Result<Option<SinkRecord>>>;

    /// The offsets of the sink's group. A sink has stored every record below them.
    fn sink_offsets(&mut self) -> BoxFuture<'_, Result<SinkOffsets>>;

    /// Passes the records of a topic to `visit`, from `starts` to at least its present end. It omits
    /// those that the sink's converters and transforms reject, which change no table.
    ///
    /// Returns whether the topic exists. Fails unless the user may read it, even without records.
    fn read_topic<'a>(
        &'a mut self,
        topic: &'a str,
        starts: &'a SinkOffsets,
        visit: &'a mut (dyn FnMut(SinkRecord) -> Result<()> + Send),
    ) -> BoxFuture<'a, Result<bool>>;
}

/// The body of a request.
#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ComparisonOptions {
    pub source: Option<String>,
    /// Names in the database or in the sink. Empty for all tables.
    pub tables: Vec<String>,
    pub ignored_columns: Vec<String>,
    pub max_keys: usize,
}

impl Default for ComparisonOptions {
    fn default() -> Self {
        Self { source: None, tables: Vec::new(), ignored_columns: Vec::new(), max_keys: 20 }
    }
}

/// The table that is being read, and the rows that were read of all tables.
#[derive(Clone, Default)]
pub struct Progress(Arc<Mutex<(String, u64)>>);

impl Progress {
    pub fn read(&self) -> (String, u64) {
        self.0.lock().clone()
    }

    pub fn start_table(&self, name: &str) {
        name.clone_into(&mut self.0.lock().0);
    }

    pub fn add(&self, rows: usize) {
        self.0.lock().1 += rows as u64;
    }
}
