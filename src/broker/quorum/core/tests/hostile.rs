//! A peer that holds a certificate and says anything: nothing ends this node.

use proptest::prelude::*;
use protobuf::{Message as _, ProtobufEnum as _};
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, EntryType, Snapshot,
};

use super::{member, on_a_fast_disk, voter_of};
use crate::core::*;

/// Peers there are, and some who are none: this node is 1.
const PEERS: std::ops::RangeInclusive<u64> = 0..=5;

/// A number of a message. Those near what this node knows get furthest.
#[derive(Debug, Clone, Copy)]
enum Number {
    Near(i64),
    Is(u64),
}

impl Number {
    fn from(self, known: u64) -> u64 {
        match self {
            Self::Near(by) => known.saturating_add_signed(by),
            Self::Is(number) => number,
        }
    }
}

fn number() -> impl Strategy<Value = Number> {
    let ends = [0, 1, 1 << 32, u64::MAX >> 1, u64::MAX - 1, u64::MAX];
    prop_oneof![
        16 => Just(Number::Near(0)),
        4 => (-3..=3_i64).prop_map(Number::Near),
        1 => proptest::sample::select(ends.to_vec()).prop_map(Number::Is),
    ]
}

/// Mostly what is usual.
fn seldom<T: Clone + std::fmt::Debug + 'static>(
    usual: T,
    other: impl Strategy<Value = T> + 'static,
) -> impl Strategy<Value = T> {
    prop_oneof![12 => Just(usual), 1 => other]
}

fn data() -> impl Strategy<Value = Vec<u8>> {
    let change = (PEERS, 0..3).prop_map(|(node_id, kind)| {
        let change_type = ConfChangeType::from_i32(kind).unwrap();
        let step = ConfChangeSingle { node_id, change_type, ..ConfChangeSingle::default() };
        let change = ConfChangeV2 { changes: vec![step].into(), ..ConfChangeV2::default() };
        change.write_to_bytes().unwrap()
    });
    prop_oneof![change, proptest::collection::vec(any::<u8>(), 0..80)]
}

fn entry() -> impl Strategy<Value = (Number, Number, i32, Vec<u8>)> {
    (number(), number(), 0..3, data())
}

fn peers() -> impl Strategy<Value = Vec<u64>> {
    proptest::collection::vec(PEERS, 0..4)
}

#[derive(Debug, Clone)]
struct Snapshotted {
    index: Number,
    term: Number,
    roles: [Vec<u64>; 4],
    auto_leave: bool,
    is_described: bool,
}

fn snapshot() -> impl Strategy<Value = Snapshotted> {
    let voters = seldom(vec![1, 2, 3], peers());
    let none = || seldom(Vec::new(), peers());
    let roles = (voters, none(), none(), none()).prop_map(|(a, b, c, d)| [a, b, c, d]);
    (number(), number(), roles, seldom(false, Just(true)), seldom(true, Just(false))).prop_map(
        |(index, term, roles, auto_leave, is_described)| Snapshotted {
            index,
            term,
            roles,
            auto_leave,
            is_described,
        },
    )
}

impl Snapshotted {
    fn message(self, core: &Core) -> Snapshot {
        let mut configuration =
            Configuration::of_voters((1..=4).map(|id| (id, member(id))).collect());
        let [voters, learners, outgoing, next] = self.roles;
        let mut roles = ConfState { auto_leave: self.auto_leave, ..ConfState::default() };
        roles.set_voters(voters);
        roles.set_learners(learners);
        roles.set_voters_outgoing(outgoing);
        roles.set_learners_next(next);
        configuration.conf_state = roles;
        let (index, term) = (self.index.from(core.commit() + 1), self.term.from(core.term()));
        let mut snapshot = snapshot_at(&Point { index, term, configuration });
        if !self.is_described {
            snapshot.data = vec![7; 9].into();
        }
        snapshot
    }
}

#[derive(Debug, Clone)]
struct Said {
    kind: MessageType,
    from: u64,
    /// Term, index, term of the log, commit, its term, hint.
    numbers: [Number; 6],
    /// Request for a snapshot, priority, the same in its older form.
    unused: [u64; 3],
    reject: bool,
    entries: Vec<(Number, Number, i32, Vec<u8>)>,
    context: Vec<u8>,
    snapshot: Snapshotted,
}

fn said() -> impl Strategy<Value = Said> {
    let kinds = (0..19).prop_map(|kind| MessageType::from_i32(kind).unwrap());
    let numbers = [number(), number(), number(), number(), number(), number()];
    let unused = || seldom(0, any::<u64>());
    let entries = proptest::collection::vec(entry(), 0..4);
    let context = prop_oneof![Just(b"CampaignTransfer".to_vec()), data()];
    let unused = [unused(), unused(), unused()];
    (kinds, PEERS, numbers, unused, any::<bool>(), entries, context, snapshot()).prop_map(
        |(kind, from, numbers, unused, reject, entries, context, snapshot)| Said {
            kind,
            from,
            numbers,
            unused,
            reject,
            entries,
            context,
            snapshot,
        },
    )
}

impl Said {
    fn message(self, core: &Core) -> Message {
        let log = &core.raw.raft.raft_log;
        let [term, index, log_term, commit, commit_term, hint] = self.numbers;
        let mut message = Message { from: self.from, to: 1, ..Message::default() };
        message.set_msg_type(self.kind);
        message.term = match (self.kind, term) {
            (MessageType::MsgReadIndex, Number::Near(0)) => 0,
            _ => term.from(core.term()),
        };
        message.index = index.from(log.last_index());
        message.log_term = log_term.from(log.term(message.index).unwrap_or_default());
        message.commit = commit.from(log.last_index());
        message.commit_term = commit_term.from(log.term(message.commit).unwrap_or_default());
        message.reject_hint = hint.from(log.last_index());
        message.reject = self.reject;
        let [request_snapshot, priority, deprecated_priority] = self.unused;
        message.request_snapshot = request_snapshot;
        message.priority = priority.cast_signed();
        message.deprecated_priority = deprecated_priority;
        message.context = self.context.into();
        let entries = (1..).zip(self.entries).map(|(at, (index, entry_term, kind, data))| {
            let mut entry = Entry { data: data.into(), ..Entry::default() };
            entry.index = index.from(message.index.saturating_add(at));
            entry.term = entry_term.from(message.term);
            entry.set_entry_type(EntryType::from_i32(kind).unwrap());
            entry
        });
        message.set_entries(entries.collect::<Vec<_>>().into());
        if self.kind == MessageType::MsgSnapshot {
            message.set_snapshot(self.snapshot.message(core));
        }
        message
    }
}

#[derive(Debug, Clone)]
enum Event {
    Hear(Box<Said>),
    /// Honest voters grant what this node asks for.
    Elect,
    Tick(usize),
    Propose,
    Read,
    /// All that was asked for is done.
    Settle,
    Compact,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        12 => said().prop_map(|said| Event::Hear(Box::new(said))),
        1 => Just(Event::Elect),
        2 => (1..25_usize).prop_map(Event::Tick),
        1 => Just(Event::Propose),
        1 => Just(Event::Read),
        3 => Just(Event::Settle),
        1 => Just(Event::Compact),
    ]
}

fn elect(core: &mut Core) {
    for _ in 0..25 {
        core.tick();
        for asked in settle(core) {
            let granted = match asked.get_msg_type() {
                MessageType::MsgRequestPreVote => MessageType::MsgRequestPreVoteResponse,
                MessageType::MsgRequestVote => MessageType::MsgRequestVoteResponse,
                _ => continue,
            };
            let mut grant = Message { from: asked.to, to: 1, ..Message::default() };
            grant.term = asked.term;
            grant.set_msg_type(granted);
            core.step(grant).unwrap();
        }
    }
}

/// Does what the core asks for, as often as one answer brings the next question.
fn settle(core: &mut Core) -> Vec<Message> {
    let mut messages = Vec::new();
    for _ in 0..8 {
        let effects = core.take_effects();
        messages.extend(effects.messages);
        if let Some(write) = effects.writes.last() {
            core.persisted(write.number);
        }
        if let Some(last) = effects.applies.last() {
            core.applied(match last {
                Apply::Install(point) => point.index,
                Apply::Entry(entry) => entry.index,
            });
        }
        for fetch in effects.fetches {
            core.fetched(fetch, Vec::new());
        }
        for wanted in effects.snapshots {
            let (index, term) = (core.status().applied, core.term());
            let configuration = core.configuration().clone();
            core.snapshot_prepared(wanted.to, Some(&Point { index, term, configuration }));
        }
    }
    messages
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_048))]

    #[test]
    fn nothing_that_a_peer_says_ends_a_node(
        voters in 1..=3_u64,
        events in proptest::collection::vec(event(), 1..48),
    ) {
        let mut core = voter_of(voters, 1, 7);
        on_a_fast_disk(&mut core);
        for event in events {
            match event {
                Event::Hear(said) => {
                    let message = said.message(&core);
                    let _ = core.step(message);
                }
                Event::Elect => elect(&mut core),
                Event::Tick(ticks) => (0..ticks).for_each(|_| core.tick()),
                Event::Propose => drop(core.propose(vec![1])),
                Event::Read => core.read_index(1),
                Event::Settle => drop(settle(&mut core)),
                Event::Compact => drop(core.compact(core.status().applied)),
            }
        }
        settle(&mut core);
    }
}
