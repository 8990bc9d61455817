//! What plugins, the task runtime and the REST API share: data, configs, errors and traits.
//!
//! A connector depends on this crate, and never on the runtime. This crate is internal.

mod adjustment;
pub mod calendar;
mod capture;
mod comparison;
pub mod headers;
mod history;
mod ignored;
pub mod java_regex;
mod losses;
mod lossy;
mod outputs;
mod pins;
pub mod placeholder;
mod plugin;
mod record;
mod report;
mod state;
pub mod text_mark;

pub use adjustment::Adjustment;
pub use capture::{CHANGED_OFFSETS, Capture, CaptureState, CapturedTable, Reading};
pub use comparison::{ComparisonOptions, ComparisonRequest, ConnectorPair, Progress, SinkTables};
#[cfg(any(test, feature = "testing"))]
pub use history::model::Log as ModelLog;
pub use history::{Cluster, EpochEnd, History, Mark, Position, Positions};
pub use ignored::ignored_keys;
pub use losses::{
    Gaps, KnownTopic, KnownTopics, Loss, LossChanges, LossStore, Losses, TopicChanges, loss_id,
};
pub use lossy::{Lossy, LossyModes, loss_rule};
pub use ottla_data::api::{
    Converter, Data, Environment, Field, MAX_DEPTH, Part, Plugin, Schema, SchemaCache, SchemaRef,
    Type, Value, logical,
};
pub use ottla_data::capture::{Marker, Phase};
pub use ottla_service::{
    Config, ConfigDef, Error, Importance, Key, KeyType, Problem, RawConfig, Result, Sandbox,
    Validation, security::Clients, with_prefix,
};
pub use outputs::OutputTopics;
pub use pins::{
    Layout, Pin, PinChanges, PinStore, PinnedColumn, PinnedPartition, Pins, Proposal, Review,
    TargetId, Version,
};
pub use plugin::{
    Catalog, ChangedDefault, Connector, ConnectorKind, FailedTopic, OnRepair, OnUnchanged,
    OwnershipChecks, Predicate, RETAINED_KEYS, Rejected, Route, SinkConnector, SinkTask,
    SourceConnector, SourceTask, TaskContext, Transform, is_retained,
};
pub use record::{
    BadRecord, Header, Origin, Record, SinkOffsets, SinkRecord, SourceBatch, SourceOffset,
    SourceOffsets, SourcePartition, field_values,
};
pub use report::{Commits, PROBLEM_PREFIX, Report};
pub use state::{Prepared, Preparer, RunState, Status, StoredConfig, TargetState, TaskId};
