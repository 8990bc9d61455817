//! What plugins, the task runtime and the REST API share: data, configs, errors and traits.
//!
//! It imports no other module of this crate.

mod adjustment;
pub(crate) mod calendar;
mod capture;
mod comparison;
pub(crate) mod headers;
mod history;
mod ignored;
pub(crate) mod java_regex;
mod losses;
mod lossy;
mod outputs;
mod pins;
pub(crate) mod placeholder;
mod plugin;
mod record;
mod report;
mod state;

pub(crate) use adjustment::Adjustment;
pub(crate) use capture::{CHANGED_OFFSETS, Capture, CaptureState, CapturedTable, Reading};
pub(crate) use comparison::{
    ComparisonOptions, ComparisonRequest, ConnectorPair, Progress, SinkTables,
};
#[cfg(test)]
pub(crate) use history::model::Log as ModelLog;
pub(crate) use history::{Cluster, EpochEnd, History, Mark, Position, Positions};
pub(crate) use ignored::ignored_keys;
pub(crate) use losses::{
    Gaps, KnownTopic, KnownTopics, Loss, LossChanges, LossStore, Losses, TopicChanges, loss_id,
};
pub(crate) use lossy::{Lossy, LossyModes, loss_rule};
pub(crate) use ottla_data::api::{
    Converter, Data, Environment, Field, MAX_DEPTH, Part, Plugin, Schema, SchemaCache, SchemaRef,
    Type, Value, logical,
};
pub(crate) use ottla_data::capture::{Marker, Phase};
pub(crate) use ottla_service::{
    Config, ConfigDef, Error, Importance, Key, KeyType, Problem, RawConfig, Result, Sandbox,
    Validation, security::Clients, with_prefix,
};
pub(crate) use outputs::OutputTopics;
pub(crate) use pins::{
    Layout, Pin, PinChanges, PinStore, PinnedColumn, PinnedPartition, Pins, Proposal, Review,
    TargetId, Version,
};
pub(crate) use plugin::{
    Catalog, ChangedDefault, Connector, ConnectorKind, FailedTopic, OnRepair, OnUnchanged,
    OwnershipChecks, Predicate, RETAINED_KEYS, Rejected, Route, SinkConnector, SinkTask,
    SourceConnector, SourceTask, TaskContext, Transform, is_retained,
};
pub(crate) use record::{
    BadRecord, Header, Origin, Record, SinkOffsets, SinkRecord, SourceBatch, SourceOffset,
    SourceOffsets, SourcePartition, field_values,
};
pub(crate) use report::{Commits, PROBLEM_PREFIX, Report};
pub(crate) use state::{Prepared, Preparer, RunState, Status, StoredConfig, TargetState, TaskId};
