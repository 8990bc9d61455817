//! Runs a whole topology in memory, with one task for each stage, for tests.

use std::{mem, sync::Arc};

use crate::operators::{Batch, MemoryStore, Options, Sink, Task};
use crate::{
    encoding,
    model::{
        Event, Headers, Rejected, Result,
        plan::{Input, Stage, Topology},
    },
};

pub(crate) struct Driver {
    stages: Vec<Arc<Stage>>,
    options: Options,
    tasks: Vec<Task>,
    pub(crate) stores: Vec<MemoryStore>,
    /// The processing log.
    pub(crate) rejected: Vec<Rejected>,
}

impl Driver {
    pub(crate) fn new(topology: &Topology, options: Options) -> Self {
        let stages = topology.stages.clone();
        let tasks = stages.iter().map(|stage| Task::new(stage.clone(), options)).collect();
        let stores = vec![MemoryStore::default(); stages.len()];
        Self { stages, options, tasks, stores, rejected: Vec::new() }
    }

    /// Processes one event of the named source, and returns the last stage's results.
    pub(crate) fn send(&mut self, source: &str, event: Event) -> Vec<Event> {
        self.send_batch(&[(source, event)])
    }

    /// Each stage receives one batch: the events of its shuffles first, then those of its sources.
    pub(crate) fn send_batch(&mut self, events: &[(&str, Event)]) -> Vec<Event> {
        let events = events.iter().map(|(name, event)| (*name, Headers::default(), event.clone()));
        self.run(&Vec::from_iter(events), false).into_iter().map(|(_, event)| event).collect()
    }

    pub(crate) fn flush(&mut self) -> Vec<Event> {
        self.run(&[], true).into_iter().map(|(_, event)| event).collect()
    }

    /// Flushes, and replaces the tasks with new ones over the same stores.
    pub(crate) fn restart(&mut self) -> Vec<Event> {
        let results = self.flush();
        for (task, stage) in self.tasks.iter_mut().zip(&self.stages) {
            *task = Task::new(stage.clone(), self.options);
        }
        results
    }

    pub(crate) fn run(&mut self, events: &[(&str, Headers, Event)], flushes: bool) -> Batch {
        let mut outputs: Vec<Batch> = Vec::new();
        for ((stage, task), store) in self.stages.iter().zip(&mut self.tasks).zip(&mut self.stores)
        {
            let mut batch = Vec::new();
            for (index, input) in stage.inputs.iter().enumerate() {
                let Input::Shuffle { stage, .. } = input else { continue };
                for (cause, event) in mem::take(&mut outputs[*stage]) {
                    let record = encoding::encode_event(&event);
                    batch.push((index, cause.headers, encoding::decode_event(&record).unwrap()));
                }
            }
            for (name, headers, event) in events {
                for (index, input) in stage.inputs.iter().enumerate() {
                    if matches!(input, Input::Source(source) if source.name == *name) {
                        batch.push((index, headers.clone(), event.clone()));
                    }
                }
            }
            let mut output = Collected::default();
            task.process(batch, store, &mut output).unwrap();
            if flushes {
                task.flush(store, &mut output).unwrap();
            }
            self.rejected.append(&mut output.rejected);
            outputs.push(output.results);
        }
        outputs.pop().unwrap()
    }
}

/// A [`Sink`] that keeps everything in memory.
#[derive(Default)]
pub(crate) struct Collected {
    results: Batch,
    rejected: Vec<Rejected>,
    pub(crate) late: usize,
}

impl Collected {
    /// What `task` produces from `events`, which all belong to one input and have no headers.
    pub(crate) fn of(
        task: &mut Task,
        store: &mut MemoryStore,
        input: usize,
        events: impl IntoIterator<Item = Event>,
    ) -> Self {
        let events = events.into_iter().map(|event| (input, Headers::default(), event));
        let mut output = Self::default();
        task.process(events.collect(), store, &mut output).unwrap();
        output
    }

    pub(crate) fn into_events(self) -> Vec<Event> {
        self.results.into_iter().map(|(_, event)| event).collect()
    }
}

impl Sink for Collected {
    fn emit(&mut self, batch: Batch) -> Result<()> {
        self.results.extend(batch);
        Ok(())
    }

    fn reject(&mut self, rejected: Rejected) {
        self.rejected.push(rejected);
    }

    fn count_late(&mut self) {
        self.late += 1;
    }
}
