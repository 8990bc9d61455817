//! Runs a whole topology in memory, with one task for each stage, for tests.

use std::{mem, sync::Arc};

use super::{Collected, MemoryStore, Options, Task};
use crate::{
    encoding,
    model::{
        Event, Rejected,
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
        self.run(events, false)
    }

    pub(crate) fn flush(&mut self) -> Vec<Event> {
        self.run(&[], true)
    }

    /// Flushes, and replaces the tasks with new ones over the same stores.
    pub(crate) fn restart(&mut self) -> Vec<Event> {
        let results = self.flush();
        for (task, stage) in self.tasks.iter_mut().zip(&self.stages) {
            *task = Task::new(stage.clone(), self.options);
        }
        results
    }

    fn run(&mut self, events: &[(&str, Event)], flushes: bool) -> Vec<Event> {
        let mut outputs: Vec<Vec<Event>> = Vec::new();
        for ((stage, task), store) in self.stages.iter().zip(&mut self.tasks).zip(&mut self.stores)
        {
            let mut batch = Vec::new();
            for (index, input) in stage.inputs.iter().enumerate() {
                let Input::Shuffle { stage, .. } = input else { continue };
                for event in mem::take(&mut outputs[*stage]) {
                    let record = encoding::encode_event(&event);
                    batch.push((index, encoding::decode_event(&record).unwrap()));
                }
            }
            for (name, event) in events {
                for (index, input) in stage.inputs.iter().enumerate() {
                    if matches!(input, Input::Source(source) if source.name == *name) {
                        batch.push((index, event.clone()));
                    }
                }
            }
            let mut output = Collected::default();
            task.process(batch, store, &mut output).unwrap();
            if flushes {
                task.flush(store, &mut output).unwrap();
            }
            self.rejected.append(&mut output.rejected);
            outputs.push(output.events);
        }
        outputs.pop().unwrap()
    }
}
