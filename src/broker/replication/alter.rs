//! Sends this node's ISR changes to the controller. One request is in flight at a time, and the
//! next has all changes that queued meanwhile.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use futures::future::BoxFuture;
use kafka_protocol::messages::{AlterPartitionRequest, AlterPartitionResponse};
use ottla_core::base::{BrokerEpoch, TopicPartition};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{
    Partition, Partitions, isr_request,
    leader::{AlterError, AlterPartition},
};

/// The most partitions that one request names.
const REQUEST_MAX: usize = 1_000;

/// Sends a request to the controller. Yields `None` if no response arrives in time.
pub(crate) type AskController<'a> = &'a (
        dyn Fn(AlterPartitionRequest) -> BoxFuture<'static, Option<AlterPartitionResponse>>
            + Send
            + Sync
    );

/// The newest unsent ISR change of each partition.
#[derive(Debug, Default)]
pub(super) struct IsrQuestions {
    waiting: Mutex<BTreeMap<TopicPartition, Question>>,
    wake: Notify,
}

#[derive(Debug)]
struct Question {
    asked: AlterPartition,
    /// Weak, so that a queued change does not keep a deleted replica alive.
    partition: Weak<Partition>,
}

impl IsrQuestions {
    /// Queues a partition's change, which replaces any earlier one.
    pub(super) fn ask(&self, partition: &Arc<Partition>, asked: AlterPartition) {
        let question = Question { asked, partition: Arc::downgrade(partition) };
        self.waiting.lock().insert(partition.id(), question);
        self.wake.notify_one();
    }

    fn take(&self) -> Vec<(TopicPartition, Question)> {
        // In key order, which keeps a topic's partitions together, as `isr_request::request`
        // expects.
        let mut waiting = self.waiting.lock();
        let mut taken = Vec::new();
        while taken.len() < REQUEST_MAX
            && let Some(question) = waiting.pop_first()
        {
            taken.push(question);
        }
        taken
    }
}

impl Partitions {
    /// Logs the changes of the ISRs, until it is dropped.
    pub async fn log_isr_changes(&self) {
        self.shared.isr_log.run().await;
    }

    /// Sends the queued changes and delivers the responses, until it is dropped.
    pub async fn ask_controller(&self, ask: AskController<'_>) {
        let questions = &self.shared.questions;
        loop {
            let taken = questions.take();
            if taken.is_empty() {
                questions.wake.notified().await;
                continue;
            }
            let broker_epoch = self.broker_epoch().unwrap_or(BrokerEpoch(-1));
            let asked: Vec<_> = taken.iter().map(|(id, question)| (*id, &question.asked)).collect();
            let response = ask(isr_request::request(self.shared.node, broker_epoch, &asked)).await;
            for (id, question) in taken {
                let answer = match &response {
                    Some(response) => isr_request::answer(response, id),
                    // Not a rejection: the controller may have applied the request.
                    None => Err(AlterError::Unanswered),
                };
                if let Some(partition) = question.partition.upgrade() {
                    partition.altered(&question.asked, answer);
                }
            }
        }
    }
}
