//! Chooses the task of the next stage that receives an event.

use ottla_client::partition_for_key;

use crate::{
    encoding,
    format::{Encoder, Registry},
    model::{
        ErrorKind, Event, Rejected, RejectedAt, Result, Value,
        plan::{Input, Partitioning, Topology},
    },
    operators::{Sweep, is_stateful},
    runtime::{compute::Worker, processing_log::Logger},
};

/// The stage and the input that read the results of `stage`. `None` for the last stage.
pub(in crate::runtime) fn consumer(
    topology: &Topology,
    stage: usize,
) -> Option<(usize, usize, &Partitioning)> {
    topology.stages.iter().enumerate().find_map(|(consumer, candidate)| {
        candidate.inputs.iter().enumerate().find_map(|(index, input)| match input {
            Input::Shuffle { stage: from, partitioning } if *from == stage => {
                Some((consumer, index, partitioning))
            }
            _ => None,
        })
    })
}

/// Whether `stage` passes a table's [removals](crate::model::Removal) on to the stage that stores its
/// rows. With several tasks, that stage could not tell which task's marker precedes a row.
pub(in crate::runtime) fn carries_removals(topology: &Topology, stage: usize) -> bool {
    consumer(topology, stage).is_some_and(|(consumer, input, _)| {
        let (from, to) = (&topology.stages[stage], &topology.stages[consumer]);
        (from.partitions, to.partitions) == (1, 1)
            && !is_stateful(from)
            && Sweep::new(to, input).is_some()
    })
}

pub(in crate::runtime) struct Partitioner {
    /// Encodes keys as a source's producers do. Without it, the internal encoding applies.
    encoder: Option<Box<Encoder>>,
    partitions: i32,
    key: Vec<u8>,
}

impl Partitioner {
    pub(in crate::runtime) fn new(
        partitioning: &Partitioning,
        partitions: i32,

        registry: &Registry,
    ) -> Result<Self> {
        let encoder = match partitioning {
            Partitioning::Internal => None,
            Partitioning::Like(source) => Some(Box::new(Encoder::new(source.clone(), registry)?)),
        };
        Ok(Self { encoder, partitions, key: Vec::new() })
    }

    /// `None` if the key cannot be encoded, which is logged.
    pub(in crate::runtime) fn partition(
        &mut self,
        event: &Event,
        log: &Logger,
        worker: &mut Worker,
    ) -> Result<Option<i32>> {
        if self.partitions == 1 {
            return Ok(Some(0));
        }
        let Some(encoder) = &mut self.encoder else {
            self.key.clear();
            encoding::write_key(&event.key, &mut self.key);
            return Ok(Some(partition_for_key(&self.key, self.partitions)));
        };
        // A foreign-key join requires all null keys in one partition.
        if event.key.iter().all(Value::is_null) {
            return Ok(Some(0));
        }
        match worker.wait(encoder.encode_key(&event.key)) {
            Ok(key) => Ok(Some(key.map_or(0, |it| partition_for_key(&it, self.partitions)))),
            Err(error) if error.kind == ErrorKind::Data => {
                log.reject(&Rejected { at: RejectedAt::Serialization, error, origin: None });
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}
