//! Passes a stream's repairs and truncates on to the tables that are declared on the query's sink.
//!
//! They apply to the sink only if it has exactly one record for each of the source's, in the same
//! order. Any other sink gets a *notice* instead, at which a table fails. A notice is a repair's
//! last marker without its first, so a connector removes no row either, and reports that its copy
//! may be stale.

use std::sync::Arc;

use ottla_client::{ConsumedRecord, Header};
use ottla_core::base::Clock;
use ottla_data::capture::{MERGED_HEADER, Marker, Phase, TRUNCATE_HEADER};

use super::{active::Environment, output::SinkLimits};
use crate::{
    format::{Decoder, has_header},
    model::{Error, Headers, Rejected, RejectedAt, Result, SourceKind, plan::Node},
    runtime::{compute::Worker, metadata::Topic, processing_log::Logger, writer::Outbox},
};

/// What a task does with a record of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::runtime) enum Relayed {
    /// A marker then passes through the operators as a tombstone without a key.
    Process,
    /// The result needs a header, because it may lack the fields that identify a `TRUNCATE`.
    ProcessTruncate,
    Skip,
}

impl Relayed {
    pub(in crate::runtime) fn headers(self, headers: Headers) -> Headers {
        if self != Self::ProcessTruncate || has_header(&headers, TRUNCATE_HEADER) {
            return headers;
        }
        let all = headers.iter().cloned().chain([flag(TRUNCATE_HEADER)]).collect();
        Headers::with_originals(all, headers.originals().map(Option::<&_>::cloned))
    }
}

pub(in crate::runtime) struct Relay {
    sink: Topic,
    limits: SinkLimits,
    outbox: Arc<Outbox>,
    clock: Arc<dyn Clock>,
    /// Whether the query writes one record for each of its source's, in the same order.
    is_copy: bool,
    shares_sink: Arc<dyn Fn() -> bool + Send + Sync>,
}

impl Relay {
    /// `None` if the sink is a table, or has no key for one.
    pub(in crate::runtime) fn new(environment: &Environment<'_>) -> Option<Self> {
        let Environment { context, query, layout, limits, outbox, .. } = environment;
        if query.sink.kind == SourceKind::Table || query.sink.keys.is_empty() {
            return None;
        }
        let sink = layout.stages.last()?.output.clone();
        // With several partitions, a key's encoding in the sink can move it to another one.
        let is_copy = matches!(&query.topology.stages[..], [stage]
            if (stage.partitions, sink.partitions) == (1, 1) && only_projects(&stage.root));
        Some(Self {
            sink,
            limits: *limits,
            outbox: Arc::clone(outbox),
            clock: Arc::clone(&context.shared.clock),
            // A marker has no value for a timestamp column.
            is_copy: is_copy && query.sink.timestamp.is_none(),
            shares_sink: Arc::clone(&query.shares_sink),
        })
    }

    /// Takes a record without a key. `has_failed` is whether `decoder` has rejected it.
    pub(in crate::runtime) fn handle(
        &self,
        (record, has_failed): (&ConsumedRecord, bool),
        decoder: &mut Decoder,
        log: &Logger,
        worker: &mut Worker,
    ) -> Result<Relayed> {
        let is_merged = has_header(&record.headers, MERGED_HEADER);
        let applies = || self.is_copy && !is_merged && !has_failed && !(self.shares_sink)();
        let (table, relayed) = match Marker::from_consumed(record) {
            Some(marker) => match marker.phase {
                Phase::Begin if applies() => return Ok(Relayed::Process),
                // It removes only the rows before its `Begin`, so a later writer loses none.
                Phase::End if self.is_copy => return Ok(Relayed::Process),
                // No row precedes it.
                Phase::Begin if record.offset == 0 => return Ok(Relayed::Skip),
                Phase::End if !is_merged => return Ok(Relayed::Skip),
                Phase::Begin | Phase::End => (marker.table, Relayed::Skip),
            },
            None if !worker.wait(decoder.is_truncate(record))? => return Ok(Relayed::Process),
            None if applies() => return Ok(Relayed::ProcessTruncate),
            None => (decoder.source().topic.clone(), Relayed::Process),
        };
        self.write_notice(table, log, worker).map(|()| relayed)
    }

    /// The notice precedes the record's own results, so that no table applies a `TRUNCATE` first.
    fn write_notice(&self, table: String, log: &Logger, worker: &mut Worker) -> Result<()> {
        let (now_ms, partitions) = (self.clock.wall_ms(), self.sink.partitions);
        let mut notice =
            Marker { id: now_ms, phase: Phase::End, table, partitions }.to_produced(now_ms);
        notice.headers.push(flag(MERGED_HEADER));
        if let Some(cause) = self.limits.violation(&notice, now_ms) {
            let error = Error::data(format_args!(
                "a table on topic {} may keep deleted rows, because the query cannot write the \
                 record of a TRUNCATE or a repair there: {cause}; declare the table on the \
                 capture's topic",
                self.sink.name
            ));
            log.reject(&Rejected { at: RejectedAt::Production, error, origin: None });
            return Ok(());
        }
        let records = (0..partitions).map(|to| (to, None, None, now_ms, &notice.headers[..]));
        worker.wait(self.outbox.append(&self.sink, self.limits.max_batch_bytes, records))
    }
}

fn flag(name: &str) -> Header {
    Header { name: name.into(), value: Some("true".into()) }
}

fn only_projects(node: &Node) -> bool {
    match node {
        Node::Input { .. } => true,
        Node::Project { input, .. } => only_projects(input),
        _ => false,
    }
}
