//! The quorum's core: Raft without I/O.
//!
//! Inputs are ticks, messages, proposals and the ends of what earlier effects asked for; after any
//! of them [`Core::take_effects`] says what to do. The methods come in that order: construction,
//! getters, inputs, outputs.
//!
//! # What the shell owes the core
//! - [`Effects::writes`] become durable in order; then [`Core::persisted`] with the last number.
//! - [`Effects::messages`] may be sent at once, lost, reordered and doubled.
//! - [`Effects::applies`] are applied in order; then [`Core::applied`] with the last index.
//! - Every fetch and every snapshot asked for is answered, if only with nothing.
//!
//! # Invariants
//! - A message that depends on a write is kept back until that write is durable. A leader may send
//!   entries before it has them on disk (thesis 10.2.1), but not before its term and vote are
//!   there: a sole voter needs no other's vote, and could after a crash lead the same term with
//!   other entries.
//! - The steps and messages that wait for the disk are bounded, however long a write takes.
//! - Election timeouts come from the seeded generator alone, one per change of term or role. The
//!   library's own draw is overwritten after every input.

mod bug;
mod evidence;
mod extension;
mod history;
mod inbound;
mod large_appends;
mod members;
mod output;
mod point;
mod rollback;
mod slow_writes;
#[cfg(test)]
mod tests;
mod types;

use std::collections::{BTreeMap, VecDeque};

use raft::{
    Config, ProgressState, RawNode, ReadOnlyOption, SnapshotStatus, StateRole,
    eraftpb::{Entry, Message, MessageType},
};
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

pub(super) use self::members::Proposal;
pub use self::{
    bug::Bug,
    history::History,
    members::{Change, ChangeError},
    types::{
        Apply, CAUGHT_UP_MAX_ENTRIES, Committed, CoreConfig, CoreError, CoreStatus, Effects,
        PeerProgress,
    },
};
use self::{
    evidence::Evidence, extension::Extension, large_appends::LargeAppends, point::snapshot_at,
    rollback::Rollback, slow_writes::SlowWrites,
};
pub(crate) use self::{rollback::Integrity, types::Proposed};
pub use super::log_view::{Fetch, SnapshotWanted};
use super::{
    identity::Configuration,
    log_view::LogView,
    logger::tracing_logger,
    store::{Loaded, Point},
};

/// How many election timeouts a write may take before the disk counts as hung.
const DISK_ELECTIONS: u64 = 3;

/// A step whose consequences wait until it is durable.
#[derive(Debug)]
struct Pending {
    number: u64,
    /// The tick at which it began.
    since: u64,
    is_write: bool,
    messages: Vec<Message>,
    install: Option<Point>,
    vote: (u64, u64),
    /// As of the last write; a later one is not on disk.
    commit: u64,
}

/// See the module.
pub struct Core {
    raw: RawNode<LogView>,
    config: CoreConfig,
    rng: SmallRng,
    timeout_ticks: usize,
    extension: Extension,
    term_and_role: (u64, StateRole),
    configuration: Configuration,
    pending: VecDeque<Pending>,
    /// Term and vote that are on disk.
    durable_vote: (u64, u64),
    /// Commit index that is on disk, at least.
    durable_commit: u64,
    /// Commit index that was last given to the disk.
    written_commit: u64,
    /// Commit index up to which changes of the configuration were looked for.
    checked_commit: u64,
    /// Entry that brought the configuration.
    configuration_index: u64,
    /// Entries handed out and not applied yet: (index, size).
    unapplied: VecDeque<(u64, u64)>,
    unapplied_bytes: u64,
    /// The snapshot that is being installed.
    installing: Option<u64>,
    /// Ticks so far.
    ticks: u64,
    /// When a peer was last heard of, in ticks.
    heard: BTreeMap<u64, u64>,
    /// Sets the reads of this life of the node apart from all others.
    read_prefix: [u8; 16],
    rollback: Rollback,
    large_appends: LargeAppends,
    slow_writes: SlowWrites,
    effects: Effects,
}

impl std::fmt::Debug for Core {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Core").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl Core {
    /// The core of a node whose store holds `loaded`. A sole voter leads immediately.
    ///
    /// # Errors
    /// If the configuration is invalid.
    pub fn new(config: CoreConfig, loaded: &Loaded) -> Result<Self, CoreError> {
        let mut hard_state = loaded.hard_state.clone();
        // The stored commit index can lag, because it is not written on its own. The applied image
        // proves that everything in it was committed.
        hard_state.commit = hard_state.commit.max(loaded.applied.index);
        let configuration = loaded.applied.configuration.clone();
        let durable_vote = (hard_state.term, hard_state.vote);
        let commit = hard_state.commit;
        let slow_writes = SlowWrites::new(config.election_ticks);
        let view = LogView::new(loaded, hard_state, configuration.conf_state.clone());
        let raft_config = Config {
            id: config.peer_id,
            election_tick: config.election_ticks,
            heartbeat_tick: config.heartbeat_ticks,
            applied: loaded.applied.index,
            max_size_per_msg: config.message_max_bytes,
            max_inflight_msgs: config.inflight_messages_max,
            check_quorum: true,
            pre_vote: !config.bug.is(Bug::SkipPreVote) || loaded.hard_state.term <= 1,
            read_only_option: ReadOnlyOption::Safe,
            // The library would put entries behind an empty message for another index.
            batch_append: false,
            max_uncommitted_size: config.uncommitted_max_bytes,
            max_committed_size_per_ready: config.message_max_bytes,
            ..Config::default()
        };
        let raw = RawNode::new(&raft_config, view, &tracing_logger())?;
        let mut rng = SmallRng::seed_from_u64(config.seed);
        let mut read_prefix = [0; 16];
        read_prefix[..8].copy_from_slice(&config.peer_id.to_be_bytes());
        read_prefix[8..].copy_from_slice(&rng.random::<u64>().to_be_bytes());
        let mut core = Self {
            term_and_role: (0, StateRole::Follower),
            timeout_ticks: 0,
            extension: Extension::default(),
            rng,
            ticks: 0,
            heard: BTreeMap::new(),
            read_prefix,
            configuration,
            pending: VecDeque::new(),
            durable_vote,
            durable_commit: commit,
            written_commit: commit,
            checked_commit: commit,
            configuration_index: loaded.applied.index,
            unapplied: VecDeque::new(),
            unapplied_bytes: 0,
            installing: None,
            rollback: Rollback::load(&loaded.hard_state),
            large_appends: LargeAppends::default(),
            slow_writes,
            effects: Effects::default(),
            raw,
            config,
        };
        if core.config.bug.is(Bug::ReuseReadContext) {
            core.read_prefix = [0; 16];
        }
        core.draw_timeout();
        core.after_input();
        if core.is_sole_voter() {
            // No other voter can lead, so there is no reason to wait for an election timeout.
            core.raw.campaign()?;
            core.after_input();
        }
        Ok(core)
    }

    // Getters.

    /// Whether this node leads.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// The configuration as of the last committed entry that was handed out.
    #[must_use]
    pub const fn configuration(&self) -> &Configuration {
        &self.configuration
    }

    /// Index and term of the last compacted entry.
    #[must_use]
    pub fn truncated(&self) -> (u64, u64) {
        self.raw.store().truncated()
    }

    /// The state at a glance.
    #[must_use]
    pub fn status(&self) -> CoreStatus {
        let raft = &self.raw.raft;
        let progress = |(id, p): (&u64, &raft::Progress)| PeerProgress {
            peer_id: *id,
            matched: p.matched,
            active: self.is_heard(*id),
        };
        let mut peers: Vec<_> = if self.is_leader() {
            raft.prs().iter().filter(|(id, _)| **id != raft.id).map(progress).collect()
        } else {
            Vec::new()
        };
        peers.sort_by_key(|p| p.peer_id);
        CoreStatus {
            peer_id: raft.id,
            role: raft.state,
            term: raft.term,
            leader: Some(raft.leader_id).filter(|id| *id != 0),
            last_index: raft.raft_log.last_index(),
            commit: raft.raft_log.committed,
            applied: raft.raft_log.applied,
            settled: self.is_settled().then_some(self.configuration_index),
            peers,
        }
    }

    /// The peer that this node voted for in the current term, or 0.
    pub(crate) fn vote(&self) -> u64 {
        self.raw.raft.vote
    }

    /// Whether a leader could answer a linearizable read: it has committed in its own term.
    #[must_use]
    pub(crate) fn can_read(&self) -> bool {
        self.is_leader() && self.raw.raft.commit_to_current_term()
    }

    /// Whether a snapshot is being installed. Until that is applied another one is not taken, and
    /// must not be staged.
    #[must_use]
    pub fn is_installing(&self) -> bool {
        self.installing.is_some() || self.raw.raft.snap().is_some()
    }

    /// The last index that is committed as far as this node knows.
    #[must_use]
    pub fn commit(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// The role.
    #[must_use]
    pub fn role(&self) -> StateRole {
        self.raw.raft.state
    }

    /// How many ticks the shell may collect before it runs them, if it does so before any other
    /// input. No heartbeat is due before the last of them, and a batch starts no election.
    pub(crate) fn deferrable_ticks(&self) -> usize {
        let raft = &self.raw.raft;
        let ticks = if raft.leader_id == raft::INVALID_ID {
            1
        } else if self.is_leader() && self.configuration.members.len() > 1 {
            self.config.heartbeat_ticks.saturating_sub(raft.heartbeat_elapsed())
        } else if self.is_leader() {
            self.config.election_ticks
        } else {
            self.config.election_ticks.saturating_sub(raft.election_elapsed + 1)
        };
        ticks.max(1)
    }

    /// Whether the last tick made this node send its periodic heartbeats.
    pub(crate) fn has_sent_heartbeats(&self) -> bool {
        self.is_leader() && self.raw.raft.heartbeat_elapsed() == 0
    }

    fn is_sole_voter(&self) -> bool {
        self.configuration.is_sole_voter(self.config.peer_id)
    }

    /// Whether a peer has sent a message within an election timeout. The library's `recent_active`
    /// does not serve, because each quorum check clears it for all peers.
    fn is_heard(&self, peer_id: u64) -> bool {
        let since = self.ticks.saturating_sub(self.config.election_ticks as u64);
        self.heard.get(&peer_id).is_some_and(|at| *at >= since)
    }

    // Inputs.

    /// Time passes.
    pub fn tick(&mut self) {
        self.ticks += 1;
        // The library gets no ticks while this node is rolled back, so it would never time out its
        // leader.
        if self.is_rolled_back() && !self.is_heard(self.raw.raft.leader_id) {
            self.raw.raft.leader_id = raft::INVALID_ID;
        }
        // On a non-leader, the library's tick only counts toward the next election.
        if !self.is_leader() && self.must_not_campaign() {
            return;
        }
        self.tick_raft();
        self.forget_silent_leader();
        self.after_input();
        self.give_way();
    }

    /// The library times out a leader only on voters, so a learner would report a dead one forever.
    fn forget_silent_leader(&mut self) {
        let timeout_ticks = 2 * (self.config.election_ticks + self.extension_ticks());
        let raft = &mut self.raw.raft;
        let follows = raft.state == StateRole::Follower && raft.leader_id != raft::INVALID_ID;
        let is_silent = raft.election_elapsed >= timeout_ticks;
        if follows && is_silent && !raft.promotable() {
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
    }

    fn disk_hangs(&self) -> bool {
        self.is_write_overdue(0)
    }

    fn is_write_overdue(&self, extension_ticks: u64) -> bool {
        let timeout_ticks = DISK_ELECTIONS * self.config.election_ticks as u64 + extension_ticks;
        let oldest = self.pending.iter().find(|step| step.is_write);
        oldest.is_some_and(|step| self.ticks - step.since >= timeout_ticks)
    }

    /// Transfers leadership if the disk hangs. Such a leader still commits, but applies nothing.
    fn give_way(&mut self) {
        // A commit index beyond this node's durable log proves a majority without this node.
        let can_go_on_without = self.commit() > self.raw.raft.raft_log.persisted;
        if self.is_leader()
            && can_go_on_without
            && self.raw.raft.lead_transferee.is_none()
            && self.disk_hangs()
            && let Some(successor) = self.best_successor()
        {
            tracing::warn!(
                "the disk is too slow: transferring metadata quorum leadership to another node"
            );
            self.transfer_leader(successor);
        }
    }

    /// A sole voter wins its election immediately, and the library then asserts that its log is
    /// durable. Before any election, the library also reads the unapplied entries, which a snapshot
    /// that is being installed has replaced.
    fn must_not_campaign(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        let is_writing = !self.pending.is_empty() || log.persisted < log.last_index();
        self.is_sole_voter() && is_writing || self.is_installing() || self.is_rolled_back()
    }

    /// A message arrived.
    ///
    /// # Errors
    /// If no correct peer can have sent it. The library has not seen it then.
    pub fn step(&mut self, mut message: Message) -> Result<(), CoreError> {
        self.check_header(&message)?;
        let evidence = Evidence::read(&message);
        // Before `check_content`: a heartbeat that commits beyond the end of the log reveals a
        // rollback of this node, and would otherwise be rejected as invalid.
        if !self.screen(&message, evidence.as_ref()) {
            return Ok(());
        }
        self.check_content(&message)?;
        let from = message.from;
        let kind = message.get_msg_type();
        let term = message.term;
        if self.is_early(&message) {
            return Ok(());
        }
        let is_member = self.configuration.members.contains_key(&message.from);
        if is_member && message.term == self.raw.raft.term {
            self.heard.insert(message.from, self.ticks);
        }
        // This message starts an election without a tick, so it needs the same guard.
        if kind == MessageType::MsgTimeoutNow && self.must_not_campaign() {
            return Ok(());
        }
        // The store and the applier each hold only one incoming image.
        if kind == MessageType::MsgSnapshot && self.is_installing() {
            return Ok(());
        }
        if self.is_stale_rejection(&message) {
            return Ok(());
        }
        if kind == MessageType::MsgAppendResponse && message.reject {
            self.large_appends.handle_loss(from);
        }
        let is_append = kind == MessageType::MsgAppend && !message.entries.is_empty();
        let has_backlog = self.unapplied_bytes > self.config.apply_backlog_max_bytes;
        // Backpressure: only entries are dropped, so that votes and heartbeats still pass.
        if is_append && (has_backlog || self.disk_hangs()) {
            return Ok(()); // The leader sends it again.
        }
        if is_append && self.config.bug.is(Bug::ApplyPastCommit) {
            message.commit = message.index + message.entries.len() as u64;
        }
        self.corroborate(kind);
        let result = self.raw.step(message);
        // After the step, because `learn` uses the leader and the commit index that it has set.
        if let Some(evidence) = &evidence {
            self.learn(from, kind, term, evidence);
        }
        self.after_input();
        match result {
            // A response from a peer that has since been removed is normal.
            Ok(()) | Err(raft::Error::StepPeerNotFound | raft::Error::ProposalDropped) => Ok(()),
            Err(other) => Err(CoreError::Raft(other)),
        }
    }

    /// Whether a message grants a request that this node has not sent in this term. The library
    /// would count a pre-vote for an earlier term as one for the current campaign. A vote request
    /// is sent only after this node's own vote is durable, and with it the whole log.
    fn is_early(&self, message: &Message) -> bool {
        let term = self.term();
        let own = self.config.peer_id;
        !message.reject
            && match message.get_msg_type() {
                MessageType::MsgRequestPreVoteResponse => message.term != term + 1,
                MessageType::MsgRequestVoteResponse => self.durable_vote != (term, own),
                _ => false,
            }
    }

    /// Whether a follower's rejection of an append is older than its last acknowledgement.
    ///
    /// While probing, raft 0.7.0 would move `next_idx` to or below `matched` (tikv/raft-rs#557), and
    /// then resend acknowledged entries, or a whole snapshot if those are compacted. Responses can
    /// be reordered like this when a connection is replaced.
    fn is_stale_rejection(&self, message: &Message) -> bool {
        let raft = &self.raw.raft;
        let is_rejection =
            message.reject && message.get_msg_type() == MessageType::MsgAppendResponse;
        if !is_rejection || !self.is_leader() || message.term != raft.term {
            return false;
        }
        let progress = raft.prs().get(message.from);
        progress.filter(|peer| peer.state != ProgressState::Replicate).is_some_and(|peer| {
            // The same hint that the library would derive from this rejection.
            let hint = match message.log_term {
                0 => message.reject_hint,
                term => raft.raft_log.find_conflict_by_term(message.reject_hint, term).0,
            };
            message.index <= peer.matched || hint < peer.matched
        })
    }

    /// Proposes an entry.
    ///
    /// # Errors
    /// Where it is refused; nothing was proposed then.
    pub fn propose(&mut self, data: Vec<u8>) -> Result<Proposed, CoreError> {
        let size_bytes = data.len();
        if size_bytes > self.config.entry_max_bytes {
            let max_bytes = self.config.entry_max_bytes;
            return Err(CoreError::TooLarge { size_bytes, max_bytes });
        }
        self.check_leads()?;
        let result = self.raw.propose(Vec::new(), data);
        self.proposed(result)
    }

    fn check_leads(&self) -> Result<(), CoreError> {
        let leads = self.is_leader() && self.raw.raft.lead_transferee.is_none();
        if leads { Ok(()) } else { Err(CoreError::NotLeader) }
    }

    fn proposed(&mut self, result: raft::Result<()>) -> Result<Proposed, CoreError> {
        self.after_input();
        match result {
            Ok(()) => Ok(Proposed {
                index: self.raw.raft.raft_log.last_index(),
                term: self.raw.raft.term,
            }),
            Err(raft::Error::ProposalDropped) => Err(CoreError::Busy),
            Err(other) => Err(CoreError::Raft(other)),
        }
    }

    /// Requests an index from which a read is linearizable. The response is lost if the leader
    /// changes or a message is dropped, so the caller must retry.
    pub fn read_index(&mut self, context: u64) {
        if self.config.bug.is(Bug::StaleRead) {
            return self.effects.reads.push((context, self.commit()));
        }
        // The leader treats a heartbeat response with this context as proof that it still led after
        // the read began. No two reads, of any node or incarnation, may share a context.
        let mut full = self.read_prefix.to_vec();
        full.extend(context.to_be_bytes());
        self.raw.read_index(full);
        self.after_input();
    }

    /// Offers the leadership to a peer, if this node has it.
    pub fn transfer_leader(&mut self, to: u64) {
        if self.is_leader() {
            self.raw.transfer_leader(to);
            self.after_input();
        }
    }

    /// A message to the peer was not delivered.
    pub fn unreachable(&mut self, peer_id: u64) {
        self.large_appends.handle_loss(peer_id);
        if peer_id == self.raw.raft.leader_id {
            self.handle_leader_lost();
        }
        self.raw.report_unreachable(peer_id);
        self.after_input();
    }

    /// The transfer of a snapshot to the peer has ended.
    pub fn snapshot_sent(&mut self, peer_id: u64, arrived: bool) {
        let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(peer_id, status);
        self.after_input();
    }

    /// Completes one of [`Effects::snapshots`]. `point` can be streamed to the peer, and is `None`
    /// if the image could not be opened.
    pub fn snapshot_prepared(&mut self, to: u64, point: Option<&Point>) {
        // The receiver would ignore a snapshot whose configuration does not include it.
        let named = point.filter(|point| point.configuration.members.contains_key(&to));
        let snapshot = named.map(snapshot_at);
        let ready = snapshot.is_some();
        self.raw.store().prepared(to, snapshot);
        // The library has no callback for snapshots, and would otherwise request this one again
        // only with its next append to the peer. The peer may have been removed meanwhile.
        if ready && self.is_leader() && self.raw.raft.prs().get(to).is_some() {
            self.raw.raft.send_append(to);
        }
        self.after_input();
    }

    /// Answers [`Effects::fetches`].
    pub fn fetched(&mut self, fetch: Fetch, entries: Vec<Entry>) {
        // Each callback reads the log again, and finds the entries only until `end_fetched`.
        for context in self.raw.store().begin_fetched(fetch.low, entries) {
            self.raw.on_entries_fetched(context);
        }
        self.raw.store().end_fetched();
        self.after_input();
    }

    /// The write with this number, and all before it, are durable.
    pub fn persisted(&mut self, number: u64) {
        self.settle(number);
        self.after_input();
    }

    /// Everything up to `index` is applied.
    pub fn applied(&mut self, index: u64) {
        while let Some((_, size)) = self.unapplied.pop_front_if(|(first, _)| *first <= index) {
            self.unapplied_bytes -= size;
        }
        self.installing = self.installing.filter(|installing| *installing > index);
        if index > self.raw.raft.raft_log.applied {
            let last_index = self.raw.raft.raft_log.last_index();
            self.raw.advance_apply_to(index);
            // The library appends the entry that leaves a joint configuration here, but does not
            // send it until the next heartbeat response.
            if self.raw.raft.raft_log.last_index() > last_index {
                self.raw.raft.bcast_append();
            }
        }
        let log = &self.raw.raft.raft_log;
        // The library reads unapplied entries synchronously, and panics if they are unavailable.
        let evictable = log.applied.min(log.persisted);
        let tail_max_bytes = self.config.tail_max_bytes;
        self.raw.mut_store().shrink_tail(evictable, tail_max_bytes);
        self.after_input();
    }

    /// The index up to which to compact the log, if the image is stored up to `stored`. The log
    /// keeps `entries` and `bytes` for lagging peers, and grows to at most twice either.
    #[must_use]
    pub(crate) fn compaction_point(&self, stored: u64, entries: u64, bytes: u64) -> Option<u64> {
        // Waiting for twice the margin makes compactions large and rare.
        let truncated = self.truncated().0;
        let sizes = self.raw.store().sizes();
        let is_long = stored.saturating_sub(truncated) >= 2 * entries.max(1);
        let by_entries = is_long.then(|| stored - entries);
        let is_large = sizes.total_bytes() >= 2 * bytes.max(1);
        let by_bytes = sizes.start_within(bytes).filter(|_| is_large).map(|start| start - 1);
        // A restart replays the entries after the stored image, so those stay whatever their size.
        let index = by_entries.max(by_bytes)?.min(stored);
        (index > truncated).then_some(index)
    }

    /// Forgets the log up to `index`, which must be stored as applied. Returns the term to hand to
    /// [`super::Store::compact`] with it; none where there is nothing to forget.
    pub fn compact(&mut self, index: u64) -> Option<u64> {
        let log = &self.raw.raft.raft_log;
        if index <= self.raw.store().truncated().0 || index > log.applied.min(log.persisted) {
            return None;
        }
        self.raw.mut_store().compact(index)
    }

    fn after_input(&mut self) {
        let now = (self.raw.raft.term, self.raw.raft.state);
        if now != self.term_and_role {
            self.term_and_role = now;
            self.extension.restart();
            self.draw_timeout();
        }
        // The library draws from `thread_rng` at every reset, even one that keeps the term and the
        // role. Overwriting its draw each time lets a seed replay a run.
        self.raw.raft.set_randomized_election_timeout(self.timeout_ticks);
        self.update_evidence();
    }

    fn draw_timeout(&mut self) {
        let least = self.config.election_ticks;
        self.timeout_ticks = self.rng.random_range(least..2 * least);
    }
}
