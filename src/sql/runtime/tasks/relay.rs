//! Passes a stream's repairs and truncates on to the tables that are declared on the query's sink.
//!
//! They apply to the sink only if it has exactly one record for each of the source's, in the same
//! order. Any other sink gets a *notice* instead, at which a table fails. A notice is a repair's
//! last marker without its first, so a connector removes no row either, and reports that its copy
//! may be stale.
//!
//! Invariant: the query commits past a removal only if the sink has that removal or a notice, or if
//! the [catalog](SinkCatalog::mark_stale) admits no table on the sink.

use std::{iter, sync::Arc};

use ottla_client::{ConsumedRecord, Header, Record};
use ottla_core::base::Clock;
use ottla_data::capture::{MERGED_HEADER, Marker, Phase, TRUNCATE_HEADER};

use super::{active::Environment, output::SinkLimits};
use crate::{
    format::{Decoder, has_header},
    model::{
        Error, Headers, Rejected, RejectedAt, Removal, Result, Source, SourceKind,
        plan::{Input, Node},
    },
    runtime::{
        PersistentQuery, SinkCatalog, compute::Worker, metadata::Topic, processing_log::Logger,
        writer::Outbox,
    },
};

/// What a task does with a record of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::runtime) enum Relayed {
    Process,
    /// The result needs a header, because it may lack the fields that identify a `TRUNCATE`.
    ProcessTruncate,
    /// A marker, which waits for the earlier records and then goes to [`Relay::pass_on`].
    PassOn(Removal),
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
    catalog: Arc<dyn SinkCatalog>,
    /// The query's source, if the sink has one record for each of the source's, in the same order.
    copied: Option<Arc<Source>>,
    /// Whether the query is a copy or may have been one, so that the sink can have an open repair.
    /// Such a query reads no table.
    pub(super) passes_markers: bool,
}

impl Relay {
    /// `None` if the sink is a table.
    pub(in crate::runtime) fn new(environment: &Environment<'_>) -> Option<Self> {
        let Environment { context, query, layout, limits, outbox, .. } = environment;
        if query.sink.kind == SourceKind::Table {
            return None;
        }
        let sink = layout.stages.last()?.output.clone();
        let single = single_input(query).filter(|_| !limits.is_compacted);
        let projected = single.filter(|(_, root)| only_projects(root));
        // With several partitions, a key's encoding in the sink can move it to another one.
        let copied = projected.filter(|_| sink.partitions == 1);
        let may_have_copied = (projected.is_some() && query.sink.partitions == 1)
            || (single.is_some() && query.sink_catalog.was_replaced());
        Some(Self {
            sink,
            limits: *limits,
            outbox: Arc::clone(outbox),
            clock: Arc::clone(&context.shared.clock),
            catalog: Arc::clone(&query.sink_catalog),
            copied: copied.map(|(source, _)| Arc::clone(source)),
            passes_markers: copied.is_some() || may_have_copied,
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
        let applies = || self.copied.is_some() && !is_merged && !self.catalog.is_shared();
        let (table, relayed) = match Marker::from_consumed(record) {
            Some(Marker { id, phase, table, .. }) => match phase {
                Phase::Begin if applies() => return Ok(Relayed::PassOn(Removal::Begin(id))),
                // No row precedes the marker.
                Phase::Begin if record.offset == 0 => return Ok(Relayed::Skip),
                // An `End` removes only the rows before its `Begin`, so it stays right whatever the
                // query or another writer has written since. Without that `Begin`, it removes none.
                Phase::End if !is_merged && self.passes_markers => {
                    return Ok(Relayed::PassOn(Removal::End(id)));
                }
                Phase::End if !is_merged => return Ok(Relayed::Skip),
                Phase::Begin | Phase::End => (table, Relayed::Skip),
            },
            None if !worker.wait(decoder.is_truncate(record))? => return Ok(Relayed::Process),
            None if applies() && !has_failed => return Ok(Relayed::ProcessTruncate),
            None => (decoder.source().topic.clone(), Relayed::Process),
        };
        self.write_notice(table, log, worker).map(|()| relayed)
    }

    /// Takes the headers of a result that the sink's format or its topic cannot hold.
    pub(super) fn handle_rejected(
        &self,
        headers: &[Header],
        log: &Logger,
        worker: &mut Worker,
    ) -> Result<()> {
        match self.copied.as_ref().filter(|_| has_header(headers, TRUNCATE_HEADER)) {
            Some(source) => self.write_notice(source.topic.clone(), log, worker),
            None => Ok(()),
        }
    }

    /// Writes the marker with these headers. It bypasses the operators, as a filter would drop it.
    pub(super) fn pass_on(
        &self,
        headers: &[Header],
        timestamp_ms: i64,
        worker: &mut Worker,
    ) -> Result<()> {
        let now_ms = self.clock.wall_ms();
        let is_accepted =
            self.limits.violation(&Record { timestamp_ms, ..Record::default() }, now_ms).is_none();
        // A sink that has grown has the `Begin` only in its first partition.
        let marker = (0, None, None, if is_accepted { timestamp_ms } else { now_ms }, headers);
        worker.wait(self.outbox.append(&self.sink, self.limits.max_batch_bytes, iter::once(marker)))
    }

    /// The notice precedes the record's own results, so that no table applies a `TRUNCATE` first.
    fn write_notice(&self, table: String, log: &Logger, worker: &mut Worker) -> Result<()> {
        let (now_ms, partitions) = (self.clock.wall_ms(), self.sink.partitions);
        let mut notice =
            Marker { id: now_ms, phase: Phase::End, table, partitions }.to_produced(now_ms);
        notice.headers.push(flag(MERGED_HEADER));
        if let Some(cause) = self.limits.violation(&notice, now_ms) {
            return self.mark_stale(cause, log, worker);
        }
        let records = (0..partitions).map(|to| (to, None, None, now_ms, &notice.headers[..]));
        worker.wait(self.outbox.append(&self.sink, self.limits.max_batch_bytes, records))
    }

    /// Handles a sink that rejects even a notice. Fails while a table depends on the sink.
    fn mark_stale(&self, cause: &str, log: &Logger, worker: &mut Worker) -> Result<()> {
        let topic = &self.sink.name;
        let failure =
            format!("cannot write the record of a TRUNCATE or a repair to topic {topic}: {cause}");
        if let Some(table) = worker.wait(self.catalog.mark_stale())? {
            let step = match self.limits.is_compacted {
                true => "set cleanup.policy=delete",
                false => "raise max.message.bytes",
            };
            return Err(Error::fatal(format!(
                "{failure}, so table {table} would keep deleted rows; drop that table and declare \
                 it on the capture's own topic, or {step} on topic {topic}"
            )));
        }
        let error = Error::data(format_args!(
            "{failure}, so the topic keeps deleted rows; declare tables on the capture's own topic"
        ));
        log.reject(&Rejected { at: RejectedAt::Production, error, origin: None });
        Ok(())
    }
}

fn flag(name: &str) -> Header {
    Header { name: name.into(), value: Some("true".into()) }
}

/// The source and the operators of a query that is a copy, or that can replace one.
fn single_input(query: &PersistentQuery) -> Option<(&Arc<Source>, &Node)> {
    let [stage] = &query.topology.stages[..] else { return None };
    let [Input::Source(source)] = &stage.inputs[..] else { return None };
    // A `TRUNCATE` has no value for a timestamp column.
    let fits_sink = !query.sink.keys.is_empty() && query.sink.timestamp.is_none();
    (stage.partitions == 1 && fits_sink && !source.is_lossy()).then_some((source, &stage.root))
}

fn only_projects(node: &Node) -> bool {
    match node {
        Node::Input { .. } => true,
        Node::Project { input, .. } => only_projects(input),
        _ => false,
    }
}
