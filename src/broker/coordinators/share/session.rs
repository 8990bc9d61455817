//! The share sessions of a node: for each member, its partitions and the epoch of its next request.
//!
//! Invariants: a rejected request changes nothing. A member has at most one session, and that belongs
//! to the connection that opened it.

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::{base::TopicPartition, protocol::ResponseError};
use ottla_limits::budget::{Account, Budget, Exceeded, Need, Sender};

/// The epoch of a request that opens a session.
pub const OPEN_EPOCH: i32 = 0;
/// The epoch of a request that closes one.
pub const CLOSE_EPOCH: i32 = -1;

const SESSION_BYTES: u64 = 768;
/// Includes what a waiting fetch needs.
const PARTITION_BYTES: u64 = 320;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberKey {
    pub group: Arc<str>,
    pub member: Arc<str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    #[error("the member has no share session on this broker; open one with epoch 0")]
    NotFound,
    #[error("the share session's epoch is not the expected one; open a session with epoch 0")]
    Epoch,
    #[error("the broker has group.share.max.share.sessions share sessions; close unused consumers")]
    Limit,
    #[error(transparent)]
    Budget(#[from] Exceeded),
}

impl SessionError {
    pub const fn code(self) -> ResponseError {
        match self {
            Self::NotFound => ResponseError::ShareSessionNotFound,
            Self::Epoch => ResponseError::InvalidShareSessionEpoch,
            Self::Limit => ResponseError::ShareSessionLimitReached,
            Self::Budget(_) => Exceeded::CODE,
        }
    }
}

/// One session. The driver keeps an `S` with it, and a `P` with each partition.
#[derive(Debug)]
pub struct Session<S, P> {
    pub state: S,
    pub partitions: BTreeMap<TopicPartition, P>,
    pub sender: Sender,
    connection: u64,
    next_epoch: i32,
}

/// The partitions that a request adds and removes. Removal wins.
#[derive(Debug, Clone, Copy, Default)]
pub struct Change<'a> {
    pub added: &'a [TopicPartition],
    pub forgotten: &'a [TopicPartition],
}

impl<S, P: Default> Session<S, P> {
    fn bytes(&self, key: &MemberKey) -> u64 {
        SESSION_BYTES + key.group.len() as u64 + PARTITION_BYTES * self.partitions.len() as u64
    }

    fn apply(&mut self, change: Change<'_>) {
        for id in change.added {
            self.partitions.entry(*id).or_default();
        }
        for id in change.forgotten {
            self.partitions.remove(id);
        }
    }
}

#[derive(Debug)]
pub struct Sessions<S, P> {
    sessions: BTreeMap<MemberKey, Session<S, P>>,
    account: Account,
}

impl<S: Default, P: Default> Sessions<S, P> {
    pub fn new(budget: &Arc<Budget>) -> Self {
        Self { sessions: BTreeMap::new(), account: Account::new(budget) }
    }

    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    pub fn find(&mut self, key: &MemberKey) -> Option<&mut Session<S, P>> {
        self.sessions.get_mut(key)
    }

    /// The members whose sessions a connection opened.
    pub fn of_connection(&self, connection: u64) -> Vec<MemberKey> {
        let own = self.sessions.iter().filter(|(_, session)| session.connection == connection);
        own.map(|(key, _)| key.clone()).collect()
    }

    /// Opens a session, in place of the member's current one.
    pub fn open(
        &mut self,
        key: &MemberKey,
        connection: u64,
        sender: Sender,
        added: &[TopicPartition],
        max_sessions: usize,
    ) -> Result<&mut Session<S, P>, SessionError> {
        let before = self.sessions.get(key).map(|old| (old.sender.owner, old.bytes(key)));
        if before.is_none() && self.len() >= max_sessions {
            return Err(SessionError::Limit);
        }
        let (state, partitions) = Default::default();
        let mut session = Session { state, partitions, sender, connection, next_epoch: 1 };
        session.apply(Change { added, forgotten: &[] });
        let (owner, bytes) = (session.sender.owner, session.bytes(key));
        let freed = before.filter(|(old, _)| *old == owner).map_or(0, |(_, bytes)| bytes);
        let budget = self.account.budget();
        // Growth, so that groups are still consumed when the coordinator can store no more of them.
        budget.admit(&session.sender, &key.group, bytes.saturating_sub(freed), Need::Growth)?;
        self.account.replace(before, Some((owner, bytes)));
        self.sessions.remove(key);
        Ok(self.sessions.entry(key.clone()).or_insert(session))
    }

    /// Accepts the session's next request.
    pub fn advance(
        &mut self,
        key: &MemberKey,
        epoch: i32,
        change: Change<'_>,
    ) -> Result<&mut Session<S, P>, SessionError> {
        if epoch == OPEN_EPOCH {
            return Err(SessionError::Epoch);
        }
        let session = self.sessions.get_mut(key).ok_or(SessionError::NotFound)?;
        if epoch != session.next_epoch {
            return Err(SessionError::Epoch);
        }
        let new = change.added.iter().filter(|id| !session.partitions.contains_key(id)).count();
        let (budget, before) = (self.account.budget(), session.bytes(key));
        budget.admit(&session.sender, &key.group, PARTITION_BYTES * new as u64, Need::Growth)?;
        session.apply(change);
        session.next_epoch = epoch.checked_add(1).unwrap_or(1);
        self.account.resize(session.sender.owner, before, session.bytes(key));
        Ok(session)
    }

    pub fn close(&mut self, key: &MemberKey) -> Result<Session<S, P>, SessionError> {
        let session = self.sessions.remove(key).ok_or(SessionError::NotFound)?;
        self.account.resize(session.sender.owner, session.bytes(key), 0);
        Ok(session)
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::base::{PartitionIndex, TopicId};
    use ottla_limits::budget::{Budgets, Kind};

    use super::*;

    fn key(member: &str) -> MemberKey {
        MemberKey { group: "g".into(), member: member.into() }
    }

    fn ids(indexes: std::ops::Range<i32>) -> Vec<TopicPartition> {
        let topic = TopicId(uuid::Uuid::from_u128(1));
        indexes.map(|index| TopicPartition { topic, partition: PartitionIndex(index) }).collect()
    }

    fn sessions() -> (Sessions<(), ()>, Arc<Budget>) {
        let budget = Arc::clone(Budgets::default().of(Kind::Share));
        (Sessions::new(&budget), budget)
    }

    #[test]
    fn a_request_with_another_epoch_changes_nothing() {
        let (mut sessions, _) = sessions();
        let change = Change { added: &ids(1..4), forgotten: &ids(0..2) };
        assert_eq!(sessions.advance(&key("a"), 1, change).err(), Some(SessionError::NotFound));
        sessions.open(&key("a"), 1, Sender::default(), &ids(0..1), 9).unwrap();
        for epoch in [0, 2, -2] {
            assert_eq!(sessions.advance(&key("a"), epoch, change).err(), Some(SessionError::Epoch));
        }
        assert!(sessions.find(&key("a")).unwrap().partitions.keys().eq(&ids(0..1)));
        let session = sessions.advance(&key("a"), 1, change).unwrap();
        assert!(session.partitions.keys().eq(&ids(2..4)));
        session.next_epoch = i32::MAX;
        sessions.advance(&key("a"), i32::MAX, Change::default()).unwrap();
        sessions.advance(&key("a"), 1, Change::default()).unwrap();
    }

    #[test]
    fn at_the_limit_a_member_can_still_replace_its_session_from_a_new_connection() {
        let (mut sessions, _) = sessions();
        let mut open = |member, connection| {
            sessions.open(&key(member), connection, Sender::default(), &[], 1).err()
        };
        assert_eq!(
            [open("a", 1), open("b", 2), open("a", 3)],
            [None, Some(SessionError::Limit), None]
        );
        assert_eq!(sessions.of_connection(1), []);
        assert_eq!(sessions.of_connection(3), [key("a")]);
    }

    #[test]
    fn a_session_opens_although_stored_state_has_used_up_its_part_of_the_budget() {
        let ((mut sessions, budget), sender) = (sessions(), Sender::default());
        budget.set_limit(100_000);
        let mut stored = Account::new(&budget);
        stored.set(sender.owner, budget.available(sender.owner, Need::New));
        sessions.open(&key("a"), 1, sender, &ids(0..9), 9).unwrap();
    }

    #[test]
    fn the_budget_bounds_sessions_and_their_partitions() {
        let (mut sessions, budget) = sessions();
        budget.set_limit(10_000);
        let exceeded = Some(SessionError::Budget(Exceeded(Kind::Share)));
        assert_eq!(sessions.open(&key("a"), 1, Sender::default(), &ids(0..99), 9).err(), exceeded);
        sessions.open(&key("a"), 1, Sender::default(), &ids(0..9), 9).unwrap();
        let change = Change { added: &ids(0..99), forgotten: &[] };
        assert_eq!(sessions.advance(&key("a"), 1, change).err(), exceeded);
        sessions.advance(&key("a"), 1, Change { added: &ids(0..12), forgotten: &[] }).unwrap();
        sessions.close(&key("a")).unwrap();
        assert_eq!(budget.used(), 0);
    }
}
