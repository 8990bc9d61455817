//! What the simulation found, in a few steps each.

mod hostile;

use std::collections::BTreeMap;

use ottla_core::base::{ClusterId, DirectoryId, NodeId};
use uuid::Uuid;

use super::*;
use crate::{
    identity::{Identity, Member},
    store::{MemStore, Store as _},
};

pub(super) fn member(peer: u64) -> Member {
    let directory_id = DirectoryId(Uuid::from_u128(peer.into()));
    Member { node_id: NodeId(peer as u32), directory_id }
}

/// One of three voters, which has just started.
fn voter(peer_id: u64, seed: u64) -> Core {
    voter_of(3, peer_id, seed)
}

/// One of `voters`, which has just started.
pub(super) fn voter_of(voters: u64, peer_id: u64, seed: u64) -> Core {
    let store = MemStore::new();
    let cluster_id = ClusterId(Uuid::from_u128(1));
    let identity = Identity { cluster_id, member: member(peer_id), peer_id };
    let first = Configuration::of_voters((1..=voters).map(|id| (id, member(id))).collect());
    store.initialize(identity, Some(first)).unwrap();
    Core::new(CoreConfig::new(peer_id, seed), &store.load().unwrap()).unwrap()
}

fn message(kind: MessageType, from: u64, to: u64, term: u64) -> Message {
    let mut message = Message { from, to, term, ..Message::default() };
    message.set_msg_type(kind);
    message
}

/// Takes what is to be done; the disk is done with all of it at once.
pub(super) fn on_a_fast_disk(core: &mut Core) -> Vec<Message> {
    let mut messages = Vec::new();
    loop {
        let effects = core.take_effects();
        if effects.is_empty() {
            return messages;
        }
        messages.extend(effects.messages);
        for write in effects.writes {
            core.persisted(write.number);
        }
    }
}

#[test]
fn nobody_campaigns_while_a_snapshot_is_installed() {
    let mut core = voter(1, 7);
    let members: BTreeMap<_, _> = (1..=3).map(|id| (id, member(id))).collect();
    let point = Point { index: 50, term: 2, configuration: Configuration::of_voters(members) };
    let mut snapshot = message(MessageType::MsgSnapshot, 2, 1, 2);
    snapshot.set_snapshot(snapshot_at(&point));
    core.step(snapshot).unwrap();
    assert!(core.is_installing());
    let effects = core.take_effects();
    assert_eq!(effects.writes[0].install, Some(point));
    core.persisted(effects.writes[0].number);
    for _ in 0..100 {
        core.tick();
    }
    core.step(message(MessageType::MsgTimeoutNow, 2, 1, 2)).unwrap();
    assert_eq!(core.role(), StateRole::Follower);

    on_a_fast_disk(&mut core);
    core.applied(50);
    for _ in 0..100 {
        core.tick();
    }
    assert_eq!(core.role(), StateRole::PreCandidate);
}

#[test]
fn leave_to_campaign_counts_for_the_term_that_was_asked_for() {
    let mut core = voter(1, 7);
    while core.role() != StateRole::PreCandidate {
        core.tick();
    }
    on_a_fast_disk(&mut core);
    core.step(message(MessageType::MsgRequestPreVoteResponse, 2, 1, 1)).unwrap();
    assert_eq!(core.role(), StateRole::PreCandidate);
    core.step(message(MessageType::MsgRequestPreVoteResponse, 2, 1, 2)).unwrap();
    assert_eq!(core.role(), StateRole::Candidate);
}

/// The ticks until `core` changes its role.
fn ticks_in_role(core: &mut Core) -> usize {
    let role = core.role();
    let is_over = |_: &usize| {
        core.tick();
        on_a_fast_disk(core);
        core.role() != role
    };
    (1..1_000).find(is_over).unwrap()
}

/// A follower of peer 2 whose timeouts are extended by `ticks`.
fn slow_follower(ticks: usize) -> Core {
    let mut core = voter(1, 7);
    core.extend_timeouts(ticks);
    core.step(message(MessageType::MsgHeartbeat, 2, 1, 2)).unwrap();
    core
}

#[test]
fn a_slow_follower_campaigns_later_unless_it_has_other_evidence() {
    let usual = ticks_in_role(&mut slow_follower(0));
    // Three times the least timeout, so the random part grows by the same factor.
    assert_eq!(ticks_in_role(&mut slow_follower(30)), 4 * usual);
    let mut disconnected = slow_follower(30);
    disconnected.unreachable(2);
    assert_eq!(ticks_in_role(&mut disconnected), usual);
    let mut asked = slow_follower(30);
    asked.step(message(MessageType::MsgRequestPreVote, 3, 1, 3)).unwrap();
    assert_eq!(ticks_in_role(&mut asked), usual);
}

#[test]
fn a_slow_leader_waits_longer_for_a_majority() {
    let leads_for = |ticks| {
        let mut core = voter(1, 7);
        ticks_in_role(&mut core);
        for kind in [MessageType::MsgRequestPreVoteResponse, MessageType::MsgRequestVoteResponse] {
            core.step(message(kind, 2, 1, 2)).unwrap();
            on_a_fast_disk(&mut core);
        }
        assert!(core.is_leader());
        core.extend_timeouts(ticks);
        ticks_in_role(&mut core)
    };
    assert_eq!(leads_for(30), 4 * leads_for(0));
}

#[test]
fn no_two_reads_have_the_same_context() {
    let context = |peer, seed| {
        let mut core = voter(peer, seed);
        core.step(message(MessageType::MsgHeartbeat, 3, peer, 2)).unwrap();
        core.read_index(0);
        let messages = on_a_fast_disk(&mut core);
        let asked = messages.into_iter().find(|m| m.get_msg_type() == MessageType::MsgReadIndex);
        asked.unwrap().entries[0].data.clone()
    };
    // Of two nodes, and of two lives of one.
    assert_ne!(context(1, 7), context(2, 7));
    assert_ne!(context(1, 7), context(1, 8));
}

#[test]
fn a_message_for_what_a_node_was_before_is_refused() {
    let mut core = voter(1, 7);
    let refused = core.step(message(MessageType::MsgRequestVote, 2, 4, 9));
    assert!(matches!(refused, Err(CoreError::Misdirected { to: 4, peer_id: 1, .. })));
    assert_eq!(core.term(), 1);
}

#[test]
fn one_message_ends_no_node() {
    let entry = |index, term| Entry { index, term, ..Entry::default() };
    let of = |kind, term| message(kind, 2, 1, term);
    let changed = |mut message: Message, change: fn(&mut Message)| {
        change(&mut message);
        message
    };
    let mut entry_of_no_term = of(MessageType::MsgAppend, 2);
    (entry_of_no_term.index, entry_of_no_term.log_term) = (1, 1);
    entry_of_no_term.commit = 2;
    entry_of_no_term.set_entries(vec![entry(2, 0)].into());
    let hostile = [
        of(MessageType::MsgReadIndex, 0),
        of(MessageType::MsgTransferLeader, 2),
        // A term of 0 would count as this node's own.
        changed(of(MessageType::MsgHeartbeat, 0), |m| m.commit = 9),
        changed(of(MessageType::MsgReadIndexResp, 0), |m| m.index = 9),
        // Nor is there an index of term 0 for entries to follow.
        changed(of(MessageType::MsgAppend, 2), |m| (m.index, m.commit) = (9, 9)),
        entry_of_no_term,
        of(MessageType::MsgRequestVote, u64::MAX),
        of(MessageType::MsgSnapshot, 2),
    ];
    for message in hostile {
        let mut core = voter(1, 7);
        let kind = message.get_msg_type();
        let refused = core.step(message);
        assert!(matches!(refused, Err(CoreError::BadMessage(_, 2))), "{kind:?}: {refused:?}");
        assert_eq!(core.term(), 1, "{kind:?}");
    }
}

#[test]
fn the_best_successor_is_known_right_after_a_check_of_the_quorum() {
    let mut core = voter(1, 7);
    lead(&mut core);
    for _ in 0..40 {
        core.tick();
        // Before the answers to this tick's heartbeats.
        assert_eq!(core.best_successor(), Some(2));
        for heartbeat in on_a_fast_disk(&mut core) {
            let answer = message(MessageType::MsgHeartbeatResponse, heartbeat.to, 1, core.term());
            core.step(answer).unwrap();
        }
    }
    // One that was silent for long is none.
    (0..11).for_each(|_| core.tick());
    assert_eq!(core.best_successor(), None);
}

fn acknowledge(core: &mut Core, from: u64, index: u64) {
    let mut acknowledgement =
        message(MessageType::MsgAppendResponse, from, core.config.peer_id, core.term());
    acknowledgement.index = index;
    core.step(acknowledgement).unwrap();
}

/// One of three voters leads, elected by another.
fn lead(core: &mut Core) {
    while core.role() != StateRole::PreCandidate {
        core.tick();
    }
    core.step(message(MessageType::MsgRequestPreVoteResponse, 2, 1, 2)).unwrap();
    on_a_fast_disk(core);
    core.step(message(MessageType::MsgRequestVoteResponse, 2, 1, 2)).unwrap();
    on_a_fast_disk(core);
    assert!(core.is_leader());
}

/// One of three voters that follows the second in its term, and is given an entry.
fn follow(term: u64) -> Core {
    let mut core = voter(1, 7);
    core.step(message(MessageType::MsgHeartbeat, 2, 1, term)).unwrap();
    on_a_fast_disk(&mut core);
    let (last, log_term) = core.truncated();
    let mut append = message(MessageType::MsgAppend, 2, 1, term);
    (append.index, append.log_term) = (last, log_term);
    append.entries = vec![Entry { index: last + 1, term, ..Entry::default() }].into();
    core.step(append).unwrap();
    core
}

#[test]
fn a_heartbeat_beyond_the_log_reveals_a_rollback_and_ends_all_voting() {
    let mut core = voter(1, 7);
    core.step(Message { commit: 9, ..message(MessageType::MsgHeartbeat, 2, 1, 2) }).unwrap();
    assert!(core.is_rolled_back());
    for kind in [MessageType::MsgRequestVote, MessageType::MsgAppend, MessageType::MsgTimeoutNow] {
        core.step(Message { index: 1, log_term: 1, ..message(kind, 3, 1, 3) }).unwrap();
    }
    (0..100).for_each(|_| core.tick());
    assert!(core.take_effects().is_empty());
    assert_eq!((core.term(), core.commit()), (1, 1));
}

#[test]
fn equal_terms_and_indexes_of_different_leaders_do_not_match() {
    // Peer 1 leads term 2 twice, as it can after it was restored together with peer 2.
    let [first, second] = [7, 8].map(|seed| {
        let mut leader = voter(1, seed);
        lead(&mut leader);
        (0..2).for_each(|_| leader.tick());
        on_a_fast_disk(&mut leader).into_iter().find(|message| message.to == 3).unwrap()
    });
    let mut intact = voter(3, 9);
    intact.step(first).unwrap();
    assert_eq!((on_a_fast_disk(&mut intact).len(), intact.diverged_from()), (1, None));
    intact.step(second).unwrap();
    assert_eq!((on_a_fast_disk(&mut intact).len(), intact.diverged_from()), (0, Some(1)));
}

#[test]
fn a_busy_disk_does_not_silence_a_follower() {
    let mut core = follow(2);
    let effects = core.take_effects();
    assert!(effects.messages.is_empty(), "it acknowledged what is not on disk");
    assert_eq!(effects.writes.len(), 1);
    let committed = core.raw.raft.raft_log.last_index();
    let beat = |commit| Message { commit, ..message(MessageType::MsgHeartbeat, 2, 1, 2) };
    core.step(beat(committed)).unwrap();
    let answers = core.take_effects().messages;
    assert_eq!(answers.len(), 1);
    assert!(answers[0].commit < committed, "it promised what a crash takes back");

    // A disk that hangs for long is as good as none.
    (0..100).for_each(|_| {
        core.step(beat(0)).unwrap();
        core.tick();
    });
    drop(core.take_effects());
    core.step(beat(0)).unwrap();
    assert!(core.take_effects().messages.is_empty());
}

#[test]
fn a_slow_write_that_completed_lets_a_follower_respond_for_longer_during_the_next() {
    let mut core = follow(2);
    let election_ticks = core.config.election_ticks;
    // Completes a write after `elections` timeouts. Returns for how many of them the core responded.
    let mut write_for = |elections: usize| {
        let last = core.status().last_index;
        let mut append = message(MessageType::MsgAppend, 2, 1, 2);
        (append.index, append.log_term) = (last, 2);
        append.entries = vec![Entry { index: last + 1, term: 2, ..Entry::default() }].into();
        core.step(append).unwrap();
        drop(core.take_effects());
        let responds = |_: &usize| {
            core.step(message(MessageType::MsgHeartbeat, 2, 1, 2)).unwrap();
            let has_responded = !core.take_effects().messages.is_empty();
            core.tick();
            has_responded
        };
        let ticks = (0..elections * election_ticks).filter(responds).count();
        core.persisted(core.pending.back().unwrap().number);
        on_a_fast_disk(&mut core);
        ticks / election_ticks
    };
    assert_eq!([2, 20, 20].map(&mut write_for), [2, 7, 12]);
    // Quick writes let the extension expire.
    assert_eq!([1; 61].map(&mut write_for), [1; 61]);
    assert_eq!(write_for(20), 5);
}

#[test]
fn only_a_term_that_is_on_disk_is_promised() {
    let mut core = follow(2);
    drop(core.take_effects());
    core.step(message(MessageType::MsgHeartbeat, 3, 1, 3)).unwrap();
    assert!(core.take_effects().messages.is_empty());
}

#[test]
fn a_leader_whose_disk_hangs_hands_over() {
    let mut core = voter(1, 7);
    lead(&mut core);
    let first = core.raw.raft.raft_log.last_index();
    for peer in [2, 3] {
        acknowledge(&mut core, peer, first);
    }
    on_a_fast_disk(&mut core);
    let last = core.propose(vec![1]).unwrap().index;
    let mut asked = Vec::new();
    for _ in 0..40 {
        core.tick();
        // What is written is never done.
        for message in core.take_effects().messages {
            match message.get_msg_type() {
                MessageType::MsgTimeoutNow => asked.push(message.to),
                MessageType::MsgHeartbeat => {
                    let (kind, term) = (MessageType::MsgHeartbeatResponse, core.term());
                    core.step(self::message(kind, message.to, 1, term)).unwrap();
                    acknowledge(&mut core, message.to, last);
                }
                _ => {}
            }
        }
    }
    assert_eq!(asked.first(), Some(&2));
}

#[test]
fn entries_follow_the_index_that_their_message_names() {
    let mut core = voter(1, 7);
    lead(&mut core);
    let first = core.raw.raft.raft_log.last_index();
    for peer in [2, 3] {
        acknowledge(&mut core, peer, first);
    }
    core.propose(vec![1]).unwrap();
    let last = core.propose(vec![2]).unwrap().index;
    on_a_fast_disk(&mut core);
    // Peer 2 is told that they are committed; then it turns out that it may not have them.
    acknowledge(&mut core, 3, last);
    core.unreachable(2);
    core.propose(vec![3]).unwrap();
    let messages = on_a_fast_disk(&mut core);
    let appends = messages.iter().filter(|m| m.to == 2 && !m.entries.is_empty());
    let appends: Vec<_> = appends.map(|m| (m.index + 1, m.entries[0].index)).collect();
    assert_eq!(appends, [(first + 1, first + 1)]);
}

#[test]
fn entries_that_do_not_follow_their_message_are_refused() {
    for indexes in [[1, 2], [2, 4]] {
        let mut core = voter(1, 7);
        let mut append = message(MessageType::MsgAppend, 2, 1, 2);
        (append.index, append.log_term) = (1, 1);
        let entries = indexes.map(|index| Entry { index, term: 2, ..Entry::default() });
        append.set_entries(entries.to_vec().into());
        let refused = core.step(append);
        assert!(matches!(refused, Err(CoreError::BadMessage(MessageType::MsgAppend, 2))));
        assert_eq!(core.term(), 1);
    }
}

/// The index after which each append to `peer` continues the log.
fn appends_to(core: &mut Core, peer: u64) -> Vec<u64> {
    let is_append = |m: &Message| m.to == peer && m.get_msg_type() == MessageType::MsgAppend;
    on_a_fast_disk(core).into_iter().filter(is_append).map(|m| m.index).collect()
}

fn reject(core: &mut Core, from: u64, index: u64, (reject_hint, log_term): (u64, u64)) {
    let response = message(MessageType::MsgAppendResponse, from, 1, core.term());
    core.step(Message { reject: true, index, reject_hint, log_term, ..response }).unwrap();
}

#[test]
fn a_delayed_rejection_does_not_rewind_a_follower_below_its_acknowledgement() {
    let mut core = voter(1, 7);
    lead(&mut core);
    let start = core.truncated();
    let matched = core.propose(vec![1]).unwrap().index;
    on_a_fast_disk(&mut core);
    acknowledge(&mut core, 2, matched);
    core.propose(vec![2]).unwrap();
    on_a_fast_disk(&mut core);
    core.unreachable(2);
    // Sent before the acknowledgement, on the connection that was lost.
    reject(&mut core, 2, matched, start);
    core.step(message(MessageType::MsgHeartbeatResponse, 2, 1, core.term())).unwrap();
    assert_eq!(appends_to(&mut core, 2), [matched]);
}

#[test]
fn a_current_rejection_rewinds_a_follower_to_its_hint() {
    let mut core = voter(1, 7);
    lead(&mut core);
    let matched = core.raw.raft.raft_log.last_index();
    acknowledge(&mut core, 2, matched);
    let last = core.propose(vec![1]).unwrap().index;
    on_a_fast_disk(&mut core);
    core.unreachable(2);
    // As after a snapshot that the leader believes has arrived.
    core.raw.raft.mut_prs().get_mut(2).unwrap().next_idx = last + 1;
    let term = core.term();
    reject(&mut core, 2, last, (matched, term));
    assert_eq!(appends_to(&mut core, 2), [matched]);
}

/// The steps and messages that wait for the disk.
fn held(core: &Core) -> usize {
    let messages: usize = core.pending.iter().map(|step| step.messages.len()).sum();
    core.pending.len() + messages + core.raw.raft.msgs.len()
}

#[test]
fn a_follower_whose_disk_hangs_holds_a_bounded_backlog_and_then_recovers() {
    let mut core = follow(2);
    let write = core.take_effects().writes.remove(0);
    let last = core.status().last_index;
    let run = |core: &mut Core, terms: std::ops::Range<u64>| {
        // Each new term needs a write, and each heartbeat a response.
        for term in terms.flat_map(|term| [term; 4]) {
            core.tick();
            core.step(message(MessageType::MsgHeartbeat, 2, 1, term)).unwrap();
            assert!(core.take_effects().messages.iter().all(|message| message.term == 2));
        }
        held(core)
    };
    assert_eq!(run(&mut core, 2..200), run(&mut core, 200..400));
    let mut append = message(MessageType::MsgAppend, 2, 1, 399);
    (append.index, append.log_term) = (last, 2);
    append.entries = vec![Entry { index: last + 1, term: 399, ..Entry::default() }].into();
    core.step(append.clone()).unwrap();
    assert_eq!(core.status().last_index, last);

    core.persisted(core.pending.back().unwrap().number.max(write.number));
    on_a_fast_disk(&mut core);
    assert_eq!((core.durable_vote.0, held(&core)), (399, 0));
    core.step(append).unwrap();
    assert_eq!(on_a_fast_disk(&mut core)[0].index, last + 1);
}

#[test]
fn a_deferred_entry_is_acknowledged_only_after_its_own_write() {
    let mut core = follow(2);
    let first = core.take_effects().writes.remove(0);
    for _ in 0..300 {
        core.step(message(MessageType::MsgHeartbeat, 2, 1, 2)).unwrap();
        assert_eq!(core.take_effects().messages.len(), 1, "a busy disk silenced the follower");
    }
    let last = core.status().last_index;
    let mut append = message(MessageType::MsgAppend, 2, 1, 2);
    (append.index, append.log_term) = (last, 2);
    append.entries = vec![Entry { index: last + 1, term: 2, ..Entry::default() }].into();
    core.step(append).unwrap();
    assert!(core.take_effects().is_empty());

    let acknowledged = |effects: &Effects| effects.messages.iter().map(|m| m.index).max();
    core.persisted(first.number);
    let effects = core.take_effects();
    assert_eq!(acknowledged(&effects), Some(last));
    core.persisted(effects.writes[0].number);
    assert_eq!(acknowledged(&core.take_effects()), Some(last + 1));
}

#[test]
fn a_sole_voter_whose_disk_hangs_serves_reads_with_a_bounded_backlog() {
    let mut core = voter_of(1, 1, 7);
    on_a_fast_disk(&mut core);
    core.propose(vec![1]).unwrap();
    let mut run = |contexts: std::ops::Range<u64>| {
        for context in contexts {
            core.tick();
            core.read_index(context);
            assert_eq!(core.take_effects().reads, [(context, core.commit())]);
        }
        held(&core)
    };
    assert_eq!(run(0..500), run(500..1_000));
}

#[test]
fn heartbeat_responses_repeat_a_large_probe_only_after_an_election_timeout() {
    let mut core = voter(1, 7);
    lead(&mut core);
    core.propose(vec![0; 500_000]).unwrap();
    let probes = |core: &mut Core, ticks| -> usize {
        let round = |_| {
            core.tick();
            core.step(message(MessageType::MsgHeartbeatResponse, 2, 1, core.term())).unwrap();
            appends_to(core, 2).len()
        };
        (0..ticks).map(round).sum()
    };
    assert_eq!(probes(&mut core, 10), 1);
    assert_eq!(probes(&mut core, 2), 1);
    core.unreachable(2);
    assert_eq!(probes(&mut core, 2), 1);
}
