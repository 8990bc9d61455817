//! Removes offsets when they expire (KIP-211).

use super::tombstone;
use crate::{
    coordinator::{Effects, Now},
    group::{
        Str,
        classic::{Group, GroupState},
        shard::GroupShard,
        state::{Change, CommittedOffset},
    },
};

impl GroupShard {
    /// Deletes the offsets whose time is up, and empty groups that have none left.
    pub(crate) fn expire_offsets(&mut self, now: Now, out: &mut Effects<Self>) {
        let is_idle =
            |group: &Group| group.state == GroupState::Empty && group.pending_joins.is_empty();
        let classic = self.groups.iter().map(|(id, group)| (id.clone(), is_idle(group)));
        let managed = self.decided.managed_groups();
        let managed = managed.filter(|(_, group)| group.group_type().has_offsets());
        let managed = managed.map(|(id, group)| (id.clone(), group.is_empty()));
        for (id, idle) in classic.chain(managed).collect::<Vec<_>>() {
            let (expired, all) = self.expired(&id, now);
            if all && idle && !self.decided.pending.has_group(&id) {
                self.remove_group(&id, now, out);
            } else {
                let (_, mut cx) = self.split(now, out);
                cx.write_split(expired);
            }
        }
    }

    /// Tombstones for the group's expired offsets, and whether no other is left.
    fn expired(&self, id: &Str, now: Now) -> (Vec<Change>, bool) {
        let Some(topics) = self.decided.offsets.get(id) else { return (vec![], true) };
        let (classic, managed) = (self.groups.get(id), self.decided.managed(id));
        let expiry = classic.map_or(Some(Expiry::SinceCommit), Group::expiry);
        let Some(expiry) = expiry else { return (vec![], false) };
        let own_ms = i64::try_from(self.config.offsets_retention.as_millis()).unwrap_or(i64::MAX);
        let retention_ms =
            self.topics.image.longest_retention("offsets.retention.minutes", 60_000, own_ms);
        let (mut expired, mut all) = (vec![], true);
        for (topic, partitions) in topics {
            let is_subscribed = classic.is_some_and(|group| group.is_subscribed_to(topic))
                || managed.is_some_and(|group| group.is_subscribed_to(topic));
            for (partition, offset) in partitions {
                if !is_subscribed
                    && expiry.is_due(offset, now.wall_ms, retention_ms)
                    && !self.decided.pending.contains(id, topic, *partition)
                {
                    expired.push(tombstone(id, topic, *partition));
                } else {
                    all = false;
                }
            }
        }
        (expired, all)
    }
}

/// From when on an offset's retention counts.
enum Expiry {
    /// Since the group lost its last member, or was committed to later by somebody without a membership.
    SinceEmpty(i64),
    /// Since the offset was committed.
    SinceCommit,
}

impl Expiry {
    fn is_due(&self, offset: &CommittedOffset, now_ms: i64, retention_ms: i64) -> bool {
        if let Some(at) = offset.expire_timestamp_ms {
            return now_ms >= at;
        }
        let since = match self {
            Self::SinceEmpty(at) => (*at).max(offset.commit_timestamp_ms),
            Self::SinceCommit => offset.commit_timestamp_ms,
        };
        now_ms.saturating_sub(since) >= retention_ms
    }
}

impl Group {
    /// `None` where no offset of the group expires now.
    fn expiry(&self) -> Option<Expiry> {
        match (&self.protocol_type, self.state) {
            (None, _) => Some(Expiry::SinceCommit),
            (Some(_), GroupState::Empty) if self.state_timestamp_ms >= 0 => {
                Some(Expiry::SinceEmpty(self.state_timestamp_ms))
            }
            (Some(_), GroupState::Empty) => Some(Expiry::SinceCommit),
            (Some(_), GroupState::Stable)
                if self.is_consumer_group() && self.subscribed_topics.is_some() =>
            {
                Some(Expiry::SinceCommit)
            }
            _ => None,
        }
    }
}
