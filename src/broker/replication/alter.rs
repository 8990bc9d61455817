//! Sends the ISR changes and the resignations of this node's leaders to the controller. One request of
//! each kind is in flight at a time, and the next ones have all that was queued meanwhile.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use futures::future::{BoxFuture, join};
use kafka_protocol::messages::{AlterPartitionRequest, AlterPartitionResponse};
use ottla_core::base::{BrokerEpoch, TopicPartition};
use ottla_metadata::{ResignRequest, ResignResponse};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{
    Partition, Partitions, isr_request,
    leader::{AlterError, AlterPartition},
};

/// The most partitions that one request names.
const REQUEST_MAX: usize = 1_000;

/// Sends a request to the controller. Yields `None` if no response arrives in time.
pub(crate) type AskController<'a, Request, Response> =
    &'a (dyn Fn(Request) -> BoxFuture<'static, Option<Response>> + Send + Sync);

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

impl Question {
    /// `None` is no rejection: without a response, the controller may have applied the request.
    fn complete(self, answer: Option<Result<(), AlterError>>) {
        if let Some(partition) = self.partition.upgrade() {
            partition.altered(&self.asked, answer.unwrap_or(Err(AlterError::Unanswered)));
        }
    }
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

    /// Sends the queued requests and delivers the responses, until it is dropped.
    pub async fn ask_controller(
        &self,
        alter: AskController<'_, AlterPartitionRequest, AlterPartitionResponse>,
        resign: AskController<'_, ResignRequest, ResignResponse>,
    ) {
        let questions = &self.shared.questions;
        loop {
            let taken = questions.take();
            if taken.is_empty() {
                questions.wake.notified().await;
                continue;
            }
            let node = self.shared.node;
            let broker_epoch = self.broker_epoch().unwrap_or(BrokerEpoch(-1));
            let (resigning, changing): (Vec<_>, Vec<_>) =
                taken.into_iter().partition(|(_, question)| question.asked.resignation.is_some());
            let changes = async {
                if changing.is_empty() {
                    return;
                }
                let asked: Vec<_> = changing.iter().map(|(id, one)| (*id, &one.asked)).collect();
                let response = alter(isr_request::request(node, broker_epoch, &asked)).await;
                for (id, question) in changing {
                    question.complete(response.as_ref().map(|one| isr_request::answer(one, id)));
                }
            };
            let resignations = async {
                if resigning.is_empty() {
                    return;
                }
                let asked: Vec<_> = resigning
                    .iter()
                    .filter_map(|(id, one)| isr_request::resignation(*id, &one.asked))
                    .collect();
                let response = resign(ResignRequest::new(node, broker_epoch, asked)).await;
                for (index, (_, question)) in resigning.into_iter().enumerate() {
                    let answer = |response| isr_request::resignation_answer(response, index);
                    question.complete(response.as_ref().map(answer));
                }
            };
            join(changes, resignations).await;
        }
    }
}
