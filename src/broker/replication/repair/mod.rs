//! The decisions of log repair, without I/O: when a damaged replica tries ([`Schedule`]) and which
//! peer serves which offsets ([`Offers`]). `tasks::storage::repair` carries them out.
//!
//! Reference: Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018.
#![cfg_attr(doc, doc = include_str!("repair.md"))]

mod offers;
mod schedule;

pub use self::{
    offers::{Offer, Offers, Step, shared_end, subtract},
    schedule::{Effect, Schedule},
};

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use ottla_core::base::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId, TopicPartition};

    use super::{Effect::*, *};

    const ID: TopicPartition = id(0);

    const fn id(index: i32) -> TopicPartition {
        TopicPartition { topic: TopicId::NONE, partition: PartitionIndex(index) }
    }

    const fn span(start: i64, end: i64) -> Range<Offset> {
        Offset(start)..Offset(end)
    }

    fn effects(schedule: &mut Schedule, now_ms: u64) -> Vec<Effect> {
        std::iter::from_fn(|| schedule.poll(now_ms)).collect()
    }

    /// The offer for offsets 0 to 100 to a replica that has epoch 1 up to 50 and epoch 3 up to 200.
    fn offer(history: &[(i32, i64)], log_start: i64, missing: &[Range<Offset>]) -> Offer {
        let typed = |&(epoch, end): &(i32, i64)| (LeaderEpoch(epoch), Offset(end));
        let theirs: Vec<_> = history.iter().map(typed).collect();
        let shared = shared_end(&[(1, 50), (3, 200)].each_ref().map(typed), &theirs);
        Offer::new(&span(0, 100), Offset(log_start), shared, missing)
    }

    fn step(offers: &[Offer], from: i64) -> Step {
        Offers((1..).map(NodeId).zip(offers.iter().cloned()).collect()).next_step(&span(from, 100))
    }

    #[test]
    fn a_peer_offers_only_the_history_that_it_shares() {
        assert_eq!(offer(&[(1, 80), (2, 300)], 0, &[]).intact, [span(0, 50)]);
        assert_eq!(offer(&[(1, 50), (3, 70)], 0, &[]).intact, [span(0, 70)]);
        assert_eq!(offer(&[(4, 300)], 0, &[]).intact, []);
        // Compaction removed every record of epoch 1.
        assert_eq!(offer(&[(3, 150)], 0, &[]).intact, [span(0, 100)]);
    }

    #[test]
    fn a_log_start_deletes_only_shared_history_that_no_peer_has() {
        let deleted = offer(&[(3, 200)], 60, &[]);
        assert_eq!(step(std::slice::from_ref(&deleted), 0), Step::Delete { end: Offset(60) });
        let both = [deleted, offer(&[(3, 200)], 0, &[])];
        assert_eq!(step(&both, 0), Step::Copy { peer: NodeId(2), end: Offset(100) });
        assert_eq!(step(&[offer(&[(2, 300)], 250, &[])], 0), Step::Missing { end: Offset(100) });
    }

    #[test]
    fn only_offsets_that_all_peers_lack_are_missing() {
        let offers = [span(20, 60), span(40, 120)].map(|hole| offer(&[(3, 200)], 0, &[hole]));
        assert_eq!(step(&offers, 0), Step::Copy { peer: NodeId(2), end: Offset(40) });
        assert_eq!(step(&offers, 40), Step::Missing { end: Offset(60) });
        assert_eq!(step(&offers, 60), Step::Copy { peer: NodeId(1), end: Offset(100) });
    }

    #[test]
    fn retries_back_off_report_once_and_leave_the_replica_in_service() {
        let mut schedule = Schedule::default();
        assert_eq!(schedule.handle_damage(ID, vec![span(0, 9)], 0), 1);
        let first = [SetRepairing(ID, true), StartRound { id: ID, grace_ms: 2_000 }];
        assert_eq!(effects(&mut schedule, 0), first);
        let mut now_ms = 2_000;
        assert!(!schedule.handle_round_end(ID, now_ms));
        assert_eq!(effects(&mut schedule, now_ms), [SetRepairing(ID, false)]);
        for retry in 0..12 {
            now_ms += (1_000 << retry).min(300_000);
            assert_eq!(schedule.next_deadline_ms(), Some(now_ms));
            assert_eq!(effects(&mut schedule, now_ms), [StartRound { id: ID, grace_ms: 0 }]);
            assert_eq!(schedule.handle_damage(ID, vec![span(0, 10 + retry)], now_ms), 0);
            assert_eq!(schedule.handle_round_end(ID, now_ms), retry == 0);
        }
        schedule.retry_now(ID, now_ms);
        assert_eq!(effects(&mut schedule, now_ms), [StartRound { id: ID, grace_ms: 0 }]);
        assert_eq!(schedule.unrepairable(), 1);
        schedule.handle_damage(ID, vec![], now_ms);
        assert!(!schedule.handle_round_end(ID, now_ms));
        assert_eq!((schedule.unrepairable(), effects(&mut schedule, u64::MAX)), (0, vec![]));
    }

    #[test]
    fn damage_found_during_a_round_gets_its_own_round() {
        let mut schedule = Schedule::default();
        schedule.handle_damage(ID, vec![span(0, 9)], 0);
        effects(&mut schedule, 0);
        assert_eq!(schedule.handle_damage(ID, vec![span(0, 9), span(9, 20)], 1), 1);
        assert!(effects(&mut schedule, 1).is_empty() && !schedule.try_start(ID));
        schedule.handle_round_end(ID, 1);
        assert_eq!(effects(&mut schedule, 1), [StartRound { id: ID, grace_ms: 2_000 }]);
        schedule.handle_damage(ID, vec![], 2);
        assert_eq!(effects(&mut schedule, 2), [SetRepairing(ID, false)]);
    }

    #[test]
    fn all_damaged_replicas_resign_but_few_copy_at_a_time() {
        let mut schedule = Schedule::default();
        for index in 0..10 {
            schedule.handle_damage(id(index), vec![span(0, 9)], 0);
        }
        let effects = effects(&mut schedule, 0);
        let rounds = effects.iter().filter(|effect| matches!(effect, StartRound { .. })).count();
        assert_eq!((effects.len() - rounds, rounds, schedule.next_deadline_ms()), (10, 4, None));
    }
}
