//! Charges groups and offsets to the node's budgets.
//!
//! An offset is charged to the principal that last committed it, and its record stores that owner. A
//! group's growth is charged to the sender of the request that caused it. After a load, a group
//! belongs to the owner in its record or of its offsets, or else to the next principal that uses it.

use std::{collections::BTreeMap, sync::Arc};

use kafka_protocol::messages::{GroupId, OffsetCommitRequest};
use ottla_limits::budget::{Account, Budgets, Exceeded, Kind, Need, Owner, Sender};

use super::{
    Request, Str,
    classic::{Group, join::Join},
    offsets::Committer,
    shard::{Cx, GroupShard},
    size,
    state::{Change, GroupMetadata},
    types::ManagedGroup,
    wire,
};

/// What one shard holds of the budgets.
#[derive(Debug)]
pub(crate) struct Accounts {
    /// The sender of the request that is being handled.
    pub(super) sender: Sender,
    groups: Account,
    offsets: Account,
    pending_offsets: Account,
    charges: BTreeMap<Str, GroupCharge>,
}

#[derive(Debug, Default)]
struct GroupCharge {
    /// Bytes by owner. Most groups have one.
    shares: Vec<(Owner, u64)>,
    /// The classic group's record with its size, which takes a pass over the members to compute.
    record: Option<(Arc<GroupMetadata>, u64)>,
}

impl GroupCharge {
    fn bytes(&self) -> u64 {
        self.shares.iter().map(|(_, bytes)| bytes).sum()
    }

    fn record_bytes(&self) -> u64 {
        self.record.as_ref().map_or(0, |(_, bytes)| *bytes)
    }

    fn grow(&mut self, owner: Owner, bytes: u64, account: &mut Account) {
        account.resize(owner, 0, bytes);
        match self.shares.iter_mut().find(|(known, _)| *known == owner) {
            Some((_, share)) => *share += bytes,
            None => self.shares.push((owner, bytes)),
        }
    }

    /// Charges growth to `sender`, and releases its share first. The largest share stands in for a
    /// sender that is unknown or has none.
    fn resize(&mut self, bytes: u64, sender: Owner, account: &mut Account) {
        if sender != Owner::UNKNOWN
            && let Some(at) = self.shares.iter().position(|(owner, _)| *owner == Owner::UNKNOWN)
        {
            let (_, unowned) = self.shares.swap_remove(at);
            account.resize(Owner::UNKNOWN, unowned, 0);
            self.grow(sender, unowned, account);
        }
        let held = self.bytes();
        self.shares.sort_unstable_by_key(|(owner, share)| (*owner == sender, *share));
        if bytes > held {
            let largest = self.shares.last().filter(|_| sender == Owner::UNKNOWN);
            self.grow(largest.map_or(sender, |(owner, _)| *owner), bytes - held, account);
        }
        let mut excess = held.saturating_sub(bytes);
        for (owner, share) in self.shares.iter_mut().rev() {
            let released = excess.min(*share);
            account.resize(*owner, released, 0);
            (*share, excess) = (*share - released, excess - released);
        }
        self.shares.retain(|(_, share)| *share > 0);
    }
}

impl Accounts {
    pub(super) fn new(budgets: &Budgets) -> Self {
        Self {
            sender: Sender::default(),
            groups: budgets.account(Kind::Groups),
            offsets: budgets.account(Kind::Offsets),
            pending_offsets: budgets.account(Kind::OpenTransactions),
            charges: BTreeMap::new(),
        }
    }

    /// The owner that the record of group `id` should store.
    pub(super) fn owner_to_store(&self, id: &str) -> Option<Owner> {
        if !self.groups.budget().stores_owners() {
            return None;
        }
        self.main_owner(id)
    }

    /// The owner with the largest share of group `id`, or else the sender.
    pub(super) fn main_owner(&self, id: &str) -> Option<Owner> {
        let shares = self.charges.get(id).into_iter().flat_map(|charge| &charge.shares);
        let largest = shares.max_by_key(|(_, bytes)| *bytes).map(|(owner, _)| *owner);
        largest.into_iter().chain([self.sender.owner]).find(|owner| *owner != Owner::UNKNOWN)
    }

    /// Sets the owner if `change` is the record of a classic group.
    pub(super) fn set_owner(&self, change: &mut Change) {
        if let Change::Group { group, metadata: Some(metadata) } = change {
            metadata.owner = self.owner_to_store(group).unwrap_or_default();
        }
    }

    /// Checks that group `id` may take `bytes` more, and that it may be created if it does not exist.
    fn admit_growth(&self, id: &str, bytes: u64) -> Result<(), Exceeded> {
        let (bytes, need) = if self.charges.contains_key(id) {
            (bytes, Need::Growth)
        } else {
            (size::group(id) + bytes, Need::New)
        };
        self.groups.budget().admit(&self.sender, id, bytes, need)
    }

    /// Checks that the members and assignments of the managed group `id` may take `bytes` in total.
    pub(super) fn admit_managed_group(&self, id: &str, bytes: u64) -> Result<(), Exceeded> {
        let held = self.charges.get(id).map_or(0, |it| it.bytes().saturating_sub(size::group(id)));
        self.admit_growth(id, bytes.saturating_sub(held))
    }

    /// Checks a JoinGroup for the classic group `id`, which may not exist yet.
    pub(super) fn admit_join(
        &self,
        id: &str,
        group: Option<&Group>,
        join: &Join,
    ) -> Result<(), Exceeded> {
        let known = group.and_then(|group| {
            let former = join.instance.as_ref().and_then(|name| group.static_members.get(name));
            group.members.get(former.unwrap_or(&join.member))
        });
        let bytes = match known {
            Some(member) => member.bytes_with(&join.protocols).saturating_sub(member.bytes()),
            None => size::new_member(join),
        };
        // As much again is reserved for the group's record.
        self.admit_growth(id, 2 * bytes)
    }

    /// Checks that the record of a classic group may be replaced by one with its new assignment.
    pub(super) fn admit_record(
        &self,
        group: &Group,
        record: &GroupMetadata,
    ) -> Result<(), Exceeded> {
        let held = self.charges.get(&group.id).map_or(0, GroupCharge::record_bytes);
        self.admit_growth(&group.id, record.bytes().saturating_sub(held.max(group.member_bytes)))
    }
}

impl Cx<'_> {
    /// Checks a commit whose offsets take `growth` bytes more than those that they replace.
    pub(super) fn admit_offsets(&self, group: &str, growth: u64) -> Result<(), Exceeded> {
        if growth == 0 {
            return Ok(());
        }
        let Accounts { sender, offsets, .. } = self.accounts;
        let need = if self.state.has_offsets(group) { Need::Growth } else { Need::New };
        offsets.budget().admit(sender, group, growth, need)?;
        self.accounts.admit_growth(group, 0)
    }

    /// Checks that the offsets of a transactional commit may be held until its transaction ends.
    pub(super) fn admit_pending(
        &self,
        request: &OffsetCommitRequest,
        committer: Committer,
    ) -> Result<(), Exceeded> {
        if !committer.is_transactional() {
            return Ok(());
        }
        let group = request.group_id.as_str();
        let sizes = request.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(move |partition| {
                let metadata = partition.committed_metadata.as_deref().unwrap_or_default();
                size::pending_offset(group, &topic.name, metadata)
            })
        });
        let Accounts { sender, pending_offsets, .. } = self.accounts;
        pending_offsets.budget().admit(sender, group, sizes.sum(), Need::Growth)
    }
}

impl Request {
    /// The group that this request may create, grow or shrink, other than by deleting it.
    pub(super) fn charged_group(&self) -> Option<GroupId> {
        let id = match self {
            Self::Join { request, .. } => &request.group_id,
            Self::Sync(request) => &request.group_id,
            Self::Heartbeat(request) => &request.group_id,
            Self::Leave(request) => &request.group_id,
            Self::ConsumerHeartbeat(heartbeat) => heartbeat.group_id(),
            Self::ShareHeartbeat(heartbeat) => heartbeat.group_id(),
            Self::AlterShareOffsets(id, _) | Self::DeleteShareOffsets(id, _) => id,
            Self::ShareWorkFinished(outcome) => return Some(wire(&outcome.work.group).into()),
            Self::StreamsHeartbeat(heartbeat) => heartbeat.group_id(),
            Self::UpdateStreamsDescription(update) => &update.group,
            Self::CommitOffsets { request, .. } => &request.group_id,
            Self::CommitInTransaction(commit) => &commit.request.group_id,
            Self::ConsumerDescribe(_)
            | Self::ShareDescribe(_)
            | Self::ListSharePartitions(_)
            | Self::AwaitShareState(_)
            | Self::StreamsDescribe { .. }
            | Self::FetchOffsets { .. }
            | Self::DeleteOffsets(_)
            | Self::Describe { .. }
            | Self::List(_)
            | Self::Delete { .. }
            | Self::TopicsDeleted(_)
            | Self::Committed
            | Self::EndTransaction(_) => return None,
        };
        Some(id.clone())
    }
}

impl GroupShard {
    /// Charges the shard's state to `budgets`. Call it before the shard is loaded.
    pub fn with_budgets(mut self, budgets: &Budgets) -> Self {
        self.accounts = Accounts::new(budgets);
        self
    }

    pub(super) fn charge_offsets(&mut self) {
        self.accounts.offsets.set_all(&self.decided.usage);
        self.accounts.pending_offsets.set_all(&self.decided.pending.usage);
    }

    /// Updates the charge of a group after it may have changed.
    pub(super) fn charge_group(&mut self, id: &str) {
        let Accounts { sender, groups: account, charges, .. } = &mut self.accounts;
        let (classic, managed) = (self.groups.get(id), self.decided.managed(id));
        if classic.is_none() && managed.is_none() {
            if let Some(mut charge) = charges.remove(id) {
                charge.resize(0, Owner::UNKNOWN, account);
            }
            return;
        }
        let mut owner = sender.owner;
        let charge = match charges.get_mut(id) {
            Some(charge) => charge,
            None => {
                if owner == Owner::UNKNOWN {
                    owner = self.decided.owner(id);
                }
                charges.entry(id.into()).or_default()
            }
        };
        let record = self.decided.groups.get(id);
        if charge.record.as_ref().map(|(known, _)| Arc::as_ptr(known)) != record.map(Arc::as_ptr) {
            charge.record = record.map(|record| (Arc::clone(record), record.bytes()));
        }
        let bytes = size::group(id)
            + classic.map_or(0, |group| group.bytes(charge.record_bytes()))
            + managed.map_or(0, ManagedGroup::bytes)
            + self.streams.bytes(id);
        charge.resize(bytes, owner, account);
    }

    /// Updates every charge, after a load or a rollback.
    pub(super) fn charge_all(&mut self) {
        let managed = self.decided.managed_groups().map(|(id, _)| id);
        let is_new = |id: &&Str| !self.accounts.charges.contains_key(*id);
        let new = self.groups.keys().chain(managed).filter(is_new);
        for id in self.accounts.charges.keys().chain(new).cloned().collect::<Vec<_>>() {
            self.charge_group(&id);
        }
        self.charge_offsets();
    }
}
