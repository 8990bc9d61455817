//! Answers a pull query from a table's copy.

use std::sync::Arc;

use super::{
    events::{ClientOutput, Events},
    failed_rows::FailedRows,
    table_copy::{KeyRange, Latest, Rows},
};
use crate::{
    model::{Error, Headers, Result, plan::Input},
    operators::{self, MemoryStore},
    runtime::{PullQuery, Shared, compute::Worker, processing_log::Logger, tasks::task},
};

/// The keys that are looked up at a time. A query with more waits for a core, like a scan.
const KEYS_PER_PAGE: usize = 256;

pub(in crate::runtime) fn start(
    shared: &Shared,
    query: PullQuery,
    rows: Arc<Rows>,
) -> Result<Events> {
    let [stage] = &query.topology.stages[..] else {
        return Err(Error::fatal("the plan of a pull query must have one stage"));
    };
    let [Input::Source(source)] = &stage.inputs[..] else {
        return Err(Error::fatal("the plan of a pull query must read one source"));
    };
    let registry = shared.registry.with_rights(query.owner.subject_rights());
    let log = shared.processing_log.transient(&query.id);
    let (output, mut events) = ClientOutput::new(query.limit, false, &log);
    events.copy_statistics = Some(rows.log.statistics.clone());
    let is_short = query.keys.as_ref().is_some_and(|keys| keys.len() <= KEYS_PER_PAGE);
    let mut pull = Pull {
        operators: operators::Task::new(Arc::clone(stage), operators::Options::default()),
        failed_rows: FailedRows::new(Arc::clone(source), registry),
        is_lookup: query.keys.is_some(),
        log,
        output: output.clone(),
        query,
    };
    let (compute, job) =
        (shared.compute.clone(), move |worker: &mut Worker| pull.run(&rows, worker));
    output.supervise(async move {
        if is_short { compute.run_now(job).await } else { compute.run(job).await }
    });
    Ok(events)
}

struct Pull {
    query: PullQuery,
    operators: operators::Task,
    failed_rows: FailedRows,
    /// A scan skips a failed row. For a lookup, that would claim that the key has none.
    is_lookup: bool,
    log: Arc<Logger>,
    output: ClientOutput,
}

impl Pull {
    fn run(&mut self, rows: &Rows, worker: &mut Worker) -> Result<()> {
        match self.query.keys.take() {
            None => self.scan(rows, KeyRange::all(), worker),
            Some(keys) if self.query.source.window.is_some() => keys.iter().try_for_each(|key| {
                self.scan(rows, KeyRange::windows(key, &self.query.window_start_ms), worker)
            }),
            Some(keys) => keys.chunks(KEYS_PER_PAGE).try_for_each(|keys| {
                let found = keys.iter().filter_map(|key| rows.get(key).transpose());
                self.process(found.collect::<Result<_>>()?, worker)
            }),
        }
    }

    fn scan(&mut self, rows: &Rows, mut range: KeyRange, worker: &mut Worker) -> Result<()> {
        while !range.is_empty() && !self.output.is_done() {
            let mut page = rows.next_page(&mut range)?;
            let PullQuery { window_start_ms, window_end_ms, .. } = &self.query;
            page.retain(|Latest { event, .. }| {
                event.window.is_none_or(|it| {
                    window_start_ms.contains(&it.start_ms) && window_end_ms.contains(&it.end_ms)
                })
            });
            self.process(page, worker)?;
        }
        Ok(())
    }

    fn process(&mut self, page: Vec<Latest>, worker: &mut Worker) -> Result<()> {
        let mut events = Vec::with_capacity(page.len());
        for Latest { partition, has_failed, event, .. } in page {
            let decoded = match &event.row {
                Some(row) if has_failed => self.failed_rows.decode(partition, row, worker)?,
                _ => Ok(event),
            };
            match decoded {
                Ok(event) => events.push((0, Headers::default(), event)),
                Err(rejected) if self.is_lookup => {
                    return Err(self.failed_rows.lookup_error(rejected));
                }
                Err(rejected) => self.log.reject(&rejected),
            }
        }
        if !events.is_empty() {
            let mut output = task::Output { destination: &mut self.output, log: &self.log, worker };
            let mut store = MemoryStore::default();
            self.operators.process(events, &mut store, &mut output)?;
            self.operators.flush(&mut store, &mut output)?;
        }
        worker.yield_core();
        Ok(())
    }
}
