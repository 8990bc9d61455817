//! Admits the producer state that transaction markers create.
//!
//! A marker cannot be rejected, and it gives its producer an entry in the partition even if the
//! producer wrote nothing there. So the entry is admitted when the partition joins the transaction.

use std::{collections::BTreeSet, mem, sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::{Context, request::RequestContext};
use crate::{
    base::{PartitionIndex, ProducerId, TopicPartition},
    budget::{Account, Budget, Exceeded, Need, Sender},
    log::PRODUCER_BYTES,
};

const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Reserves this node's budget for the entries that its transactions create on other nodes. Those
/// nodes see only the markers, and every node is a coordinator, so this bounds their total.
#[derive(Debug)]
pub(super) struct RemoteProducers {
    budget: Arc<Budget>,
    /// The current period and the one before it. Each lasts `producer.id.expiration.ms`.
    periods: Mutex<[Period; 2]>,
}

#[derive(Debug)]
struct Period {
    start_ms: i64,
    entries: BTreeSet<(ProducerId, TopicPartition)>,
    account: Account,
}

impl Period {
    fn new(budget: &Arc<Budget>, start_ms: i64) -> Self {
        Self { start_ms, entries: BTreeSet::new(), account: Account::new(budget) }
    }
}

impl RemoteProducers {
    pub(super) fn new(budget: &Arc<Budget>) -> Self {
        let periods = Mutex::new([(); 2].map(|()| Period::new(budget, 0)));
        Self { budget: Arc::clone(budget), periods }
    }

    /// Releases the reservations of the periods whose entries have expired.
    fn expire(&self, now_ms: i64, expiration_ms: i64) {
        let [current, previous] = &mut *self.periods.lock();
        let age_ms = now_ms.saturating_sub(current.start_ms);
        if age_ms >= expiration_ms {
            *previous = mem::replace(current, Period::new(&self.budget, now_ms));
        }
        if age_ms >= expiration_ms.saturating_mul(2) {
            *previous = Period::new(&self.budget, now_ms);
        }
    }

    fn admit(
        &self,
        sender: &Sender,
        topic: &str,
        entry: (ProducerId, TopicPartition),
    ) -> Result<(), Exceeded> {
        let [current, previous] = &mut *self.periods.lock();
        if current.entries.contains(&entry) {
            return Ok(());
        }
        if !previous.entries.contains(&entry) {
            self.budget.admit(sender, topic, PRODUCER_BYTES, Need::New)?;
        }
        current.entries.insert(entry);
        current.account.resize(sender.owner, 0, PRODUCER_BYTES);
        Ok(())
    }
}

impl Context {
    /// A task that releases the expired reservations of [`RemoteProducers`].
    pub(crate) fn expire_remote_producers(&self) -> impl Future<Output = ()> + Send + use<> {
        let context = self.weakly();
        async move {
            loop {
                let Some(context) = context() else { return };
                let expiration_ms = context.broker_config().producer_id_expiration_ms;
                if let Some(now_ms) = context.clock.trusted_ms() {
                    context.remote_producers.expire(now_ms, expiration_ms.into());
                }
                drop(context);
                tokio::time::sleep(EXPIRY_CHECK_INTERVAL).await;
            }
        }
    }
}

impl RequestContext {
    /// Admits the entry that a marker of `producer` creates in a partition.
    pub(super) fn admit_marker(
        &self,
        producer: ProducerId,
        topic: &str,
        index: i32,
    ) -> Result<(), Exceeded> {
        let image = self.image();
        let Some(found) = image.topic_by_name(topic) else { return Ok(()) };
        let id = TopicPartition { topic: found.id, partition: PartitionIndex(index) };
        let (principal, now_ms) = (&self.caller.principal, self.clock.wall_ms());
        if let Some(replica) = self.partitions.lookup(id) {
            return replica.log().admit_producer(producer, principal, now_ms);
        }
        self.remote_producers.admit(&Sender::new(principal.clone()), topic, (producer, id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::TopicId,
        budget::{Budgets, Kind},
    };

    #[test]
    fn a_reservation_lasts_until_the_remote_entry_has_expired() {
        let budget = Arc::clone(Budgets::default().of(Kind::Producers));
        budget.set_limit(4 * PRODUCER_BYTES);
        let (remote, sender) = (RemoteProducers::new(&budget), Sender::default());
        let partition = TopicPartition { topic: TopicId::NONE, partition: PartitionIndex(0) };
        let admit = |id| remote.admit(&sender, "t", (ProducerId(id), partition)).is_ok();
        assert_eq!([1, 2, 3, 4, 1].map(admit), [true, true, true, false, true]);
        remote.expire(100, 100);
        assert_eq!([4, 1].map(admit), [false, true]);
        remote.expire(200, 100);
        assert_eq!(budget.used(), PRODUCER_BYTES);
        remote.expire(400, 100);
        assert_eq!(budget.used(), 0);
    }
}
