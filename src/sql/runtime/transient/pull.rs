//! Answers a pull query from a table's copy.

use std::sync::Arc;

use super::{
    events::{ClientOutput, Events},
    table_copy::{KeyRange, Rows},
};
use crate::{
    model::{Error, Event, Headers, Result},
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
    let log = shared.processing_log.transient(&query.id);
    let (output, mut events) = ClientOutput::new(query.limit, false, &log);
    events.copy_statistics = Some(rows.log.statistics.clone());
    let is_short = query.keys.as_ref().is_some_and(|keys| keys.len() <= KEYS_PER_PAGE);
    let mut pull = Pull {
        operators: operators::Task::new(Arc::clone(stage), operators::Options::default()),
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
            let mut events = rows.next_page(&mut range)?;
            let PullQuery { window_start_ms, window_end_ms, .. } = &self.query;
            events.retain(|event| {
                event.window.is_none_or(|it| {
                    window_start_ms.contains(&it.start_ms) && window_end_ms.contains(&it.end_ms)
                })
            });
            self.process(events, worker)?;
        }
        Ok(())
    }

    fn process(&mut self, events: Vec<Event>, worker: &mut Worker) -> Result<()> {
        if !events.is_empty() {
            let mut output = task::Output { destination: &mut self.output, log: &self.log, worker };
            let (events, mut store) = (
                events.into_iter().map(|event| (0, Headers::default(), event)),
                MemoryStore::default(),
            );
            self.operators.process(events.collect(), &mut store, &mut output)?;
            self.operators.flush(&mut store, &mut output)?;
        }
        worker.yield_core();
        Ok(())
    }
}
