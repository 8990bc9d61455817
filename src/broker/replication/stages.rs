//! The time that writes spend in each stage. docs/reference/metrics.md defines the stages.

use std::fmt;

use metrics::{Histogram, describe_histogram, histogram};

const NAME: &str = "ottla_produce_stage_seconds";

/// One histogram per stage, in the order in which a write passes them.
#[derive(Clone)]
pub struct Stages {
    pub validate: Histogram,
    pub(super) append_queue: Histogram,
    pub(super) append: Histogram,
    pub(super) flush_queue: Histogram,
    /// Part of `flush_queue`.
    pub(super) pacing: Histogram,
    pub(super) journal: Histogram,
    pub(super) segment_sync: Histogram,
    pub(super) followers: Histogram,
    /// No write waits for it, but it shares the disk with those that do.
    pub(super) writeback: Histogram,
}

impl Stages {
    /// Handles of the current recorder.
    pub(super) fn new() -> Self {
        describe_histogram!(
            NAME,
            "Duration of each stage between a produce request and its acknowledgement."
        );
        let stage = |name: &'static str| histogram!(NAME, "stage" => name);
        Self {
            validate: stage("validate"),
            append_queue: stage("append_queue"),
            append: stage("append"),
            flush_queue: stage("flush_queue"),
            pacing: stage("pacing"),
            journal: stage("journal"),
            segment_sync: stage("segment_sync"),
            followers: stage("followers"),
            writeback: stage("writeback"),
        }
    }
}

impl fmt::Debug for Stages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stages").finish_non_exhaustive()
    }
}
