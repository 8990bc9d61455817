//! Charges transactional ids and their open transactions to the node's budgets.
//!
//! The two have separate budgets, so the existing ids keep working when no new one fits. Both are
//! charged to the principal that last initialized the id. Ending a transaction needs no memory.

use ottla_limits::budget::{Account, Budgets, Exceeded, Kind, Need, Sender};

use super::{Entry, State};

const ID_BYTES: usize = 320;
/// The timers, and the task that writes the markers.
const TRANSACTION_BYTES: usize = 2048;
const TOPIC_BYTES: usize = 256;
const PARTITION_BYTES: usize = 64;

/// What one shard holds of the budgets.
#[derive(Debug)]
pub(super) struct Accounts {
    ids: Account,
    open: Account,
}

impl Accounts {
    pub(super) fn new(budgets: &Budgets) -> Self {
        Self {
            ids: budgets.account(Kind::TransactionalIds),
            open: budgets.account(Kind::OpenTransactions),
        }
    }

    /// Checks that the entry of `id` may change from `before` to `after`.
    pub(super) fn admit(
        &self,
        sender: &Sender,
        id: &str,
        before: Option<&Entry>,
        after: &Entry,
    ) -> Result<(), Exceeded> {
        let sender = sender.charging(after.owner);
        let Some(before) = before else {
            return self.ids.budget().admit(&sender, id, id_bytes(id), Need::New);
        };
        let held = open_bytes(id, before);
        let need = if held == 0 { Need::New } else { Need::Growth };
        self.open.budget().admit(&sender, id, open_bytes(id, after).saturating_sub(held), need)
    }

    /// Records that the entry of `id` has changed.
    pub(super) fn replace(&mut self, id: &str, before: Option<&Entry>, after: Option<&Entry>) {
        let of_id = |entry: &Entry| (entry.owner, id_bytes(id));
        self.ids.replace(before.map(of_id), after.map(of_id));
        let of_open = |entry: &Entry| (entry.owner, open_bytes(id, entry));
        self.open.replace(before.map(of_open), after.map(of_open));
    }
}

const fn id_bytes(id: &str) -> u64 {
    (ID_BYTES + id.len()) as u64
}

fn open_bytes(id: &str, entry: &Entry) -> u64 {
    if entry.state != State::Ongoing && !entry.state.is_prepared() {
        return 0;
    }
    // The markers in flight have a copy of the id and of the partitions.
    let topics = entry.partitions.iter();
    let topics =
        topics.map(|(topic, indexes)| TOPIC_BYTES + topic.len() + PARTITION_BYTES * indexes.len());
    (TRANSACTION_BYTES + 2 * id.len() + topics.sum::<usize>()) as u64
}
