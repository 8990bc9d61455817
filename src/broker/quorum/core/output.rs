//! Turns the library's `Ready` into effects: writes, messages that wait for them, and entries to
//! apply.

use bytes::Bytes;
use raft::{
    INVALID_ID, ReadState, Ready,
    eraftpb::{Entry, EntryType, Message, MessageType},
};

use super::{Apply, Bug, Committed, Core, Effects, Pending, point::point_of};
use crate::{log_sizes::size_bytes, store::Write};

/// The bound on pending steps, as a multiple of the leader's window of appends.
const PENDING_WINDOWS: usize = 4;

impl Core {
    /// What to do since the last call.
    #[must_use]
    pub fn take_effects(&mut self) -> Effects {
        // raft-rs keeps a record of every `Ready` until it is persisted, and does not limit them.
        let pending_max = PENDING_WINDOWS * self.config.inflight_messages_max;
        while self.pending.len() < pending_max && self.raw.has_ready() {
            let ready = self.raw.ready();
            self.process(ready);
        }
        if self.pending.len() >= pending_max {
            self.defer_ready(pending_max);
        }
        let mut effects = std::mem::take(&mut self.effects);
        effects.fetches = self.raw.store().take_fetches();
        effects.snapshots = self.raw.store().take_snapshots_wanted();
        effects
    }

    /// Emits only what depends on no write. Entries and the hard state stay in the library, and the
    /// next `Ready` covers them all. Raft tolerates the loss of the messages beyond `held_max`.
    fn defer_ready(&mut self, held_max: usize) {
        let reads = std::mem::take(&mut self.raw.raft.read_states);
        self.emit_reads(reads);
        let mut messages = std::mem::take(&mut self.raw.raft.msgs);
        self.send_before_write(&mut messages);
        // The oldest are dropped, as they are the most likely to be outdated.
        messages.drain(..messages.len().saturating_sub(held_max));
        self.raw.raft.msgs = messages;
    }

    fn emit_reads(&mut self, reads: Vec<ReadState>) {
        for state in reads {
            // A late response for an earlier incarnation has another prefix. Its index may be too
            // old for the read that now has the same number.
            let context = state.request_ctx.strip_prefix(&self.read_prefix);
            if let Some(Ok(context)) = context.map(<[u8; 8]>::try_from) {
                self.effects.reads.push((u64::from_be_bytes(context), state.index));
            }
        }
    }

    fn process(&mut self, mut ready: Ready) {
        let number = ready.number();
        let is_newest = self.pending.back().is_none_or(|step| step.number < number);
        assert!(is_newest, "pending steps are in the order of their numbers");
        let write = self.write_of(&mut ready);
        self.emit_reads(ready.take_read_states());
        let hard_state = self.raw.raft.hard_state();
        let vote = (hard_state.term, hard_state.vote);
        let commit = hard_state.commit;
        // The library would let a leader send before its term and vote are durable, and hold back
        // all of a follower's messages. `send_before_write` decides instead.
        let mut messages = ready.take_messages();
        messages.extend(ready.take_persisted_messages());
        self.send_before_write(&mut messages);
        self.attach_evidence(&mut messages);
        if self.config.bug.is(Bug::SendBeforePersist) {
            self.effects.messages.append(&mut messages);
        }
        let committed = ready.take_committed_entries();
        let install = write.as_ref().and_then(|w| w.install.clone());
        let is_write = write.is_some();
        // A step without a write must not advance the durable commit index when it settles.
        let commit = if is_write { commit } else { self.written_commit };
        self.written_commit = commit;
        self.raw.advance_append_async(ready);
        if let Some(point) = &install {
            // The library has adopted the snapshot's configuration already. The image follows in
            // `settle`, once the write is durable.
            self.installing = Some(point.index);
            self.configuration = point.configuration.clone();
            self.configuration_index = point.index;
        }
        let since = self.ticks;
        self.pending.push_back(Pending {
            number,
            since,
            is_write,
            messages,
            install,
            vote,
            commit,
        });
        self.effects.writes.extend(write);
        // These need not wait for this step: the library returns only entries that are both
        // committed and durable on this node.
        for entry in committed {
            self.hand_out(entry);
        }
        // With no write in flight, no call to `persisted` will settle this step.
        if self.pending.iter().all(|p| !p.is_write) {
            self.settle(number);
        }
    }

    /// Sends and removes the messages that need only a durable term and vote: all of a leader's, and
    /// a follower's heartbeat responses, so that a busy disk does not look like a dead node.
    fn send_before_write(&mut self, messages: &mut Vec<Message>) {
        if (self.term(), self.vote()) != self.durable_vote {
            return;
        }
        let mut early = Vec::new();
        if self.is_leader() {
            early = std::mem::take(messages);
            early.retain(|message| self.large_appends.admit(message, self.ticks, &self.config));
        } else if !self.is_write_overdue(self.slow_writes.extension_ticks(self.ticks)) {
            let is_response = |m: &mut Message| m.msg_type == MessageType::MsgHeartbeatResponse;
            for mut response in messages.extract_if(.., is_response) {
                // The leader assumes that this commit index survives a crash.
                response.commit = response.commit.min(self.durable_commit);
                early.push(response);
            }
        }
        self.attach_evidence(&mut early);
        self.effects.messages.append(&mut early);
    }

    /// What must be durable before this step settles. A new commit index alone is not written,
    /// because it goes with the next write and the applied index implies it. The exception is one
    /// that covers a membership change: a node that forgot it might wait for removed peers.
    fn write_of(&mut self, ready: &mut Ready) -> Option<Write> {
        let entries = ready.take_entries();
        // `advance_append_async` drops the library's copy of the entries. It then reads them from
        // the view, although they are not durable yet.
        self.raw.mut_store().append_after(ready.snapshot(), &entries);
        // `commits_change` comes first because it must advance `checked_commit` in every step.
        if !self.commits_change() && !ready.must_sync() {
            return None;
        }
        let mut write = Write { number: ready.number(), ..Write::default() };
        // Every write has the hard state, even if Raft's part is unchanged, because the floors and
        // the history are stored in it.
        self.rollback.store(write.hard_state.insert(self.raw.raft.hard_state()));
        if let Some(hard_state) =
            write.hard_state.as_mut().filter(|_| self.config.bug.is(Bug::ForgetVote))
        {
            hard_state.vote = INVALID_ID;
        }
        if !ready.snapshot().is_empty() {
            write.install = Some(point_of(ready.snapshot()));
        }
        write.entries = entries;
        Some(write)
    }

    /// Whether the commit index has come to cover a change of the configuration.
    fn commits_change(&mut self) -> bool {
        let commit = self.commit();
        let since = std::mem::replace(&mut self.checked_commit, commit);
        self.raw.store().has_change(since + 1, commit)
    }

    pub(super) fn settle(&mut self, number: u64) {
        let mut last = None;
        // A step without a write settles with the write before it, on which its messages may
        // depend.
        while let Some(step) = self.pending.pop_front_if(|p| p.number <= number || !p.is_write) {
            last = Some(step.number);
            if step.is_write {
                self.slow_writes.record(step.since, self.ticks);
            }
            self.durable_vote = step.vote;
            self.durable_commit = step.commit;
            self.effects.messages.extend(step.messages);
            if let Some(point) = step.install {
                self.effects.applies.push(Apply::Install(point));
            }
        }
        if let Some(last) = last {
            self.raw.on_persist_ready(last);
        }
    }

    fn hand_out(&mut self, entry: Entry) {
        let mut committed = Committed {
            index: entry.index,
            term: entry.term,
            data: Bytes::new(),
            configuration: None,
        };
        match entry.entry_type {
            EntryType::EntryNormal => committed.data = entry.data.clone(),
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                // Here and not in the applier, because the library and the core own the
                // configuration. The applier gets a copy to store with the image.
                self.change_configuration(&entry);
                committed.configuration = Some(self.configuration.clone());
            }
        }
        let size = size_bytes(&entry);
        self.unapplied.push_back((entry.index, size));
        self.unapplied_bytes += size;
        self.effects.applies.push(Apply::Entry(committed));
    }
}
