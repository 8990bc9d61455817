//! Checks the election's claims in every state of a small model, and that each condition is needed.

mod claims;
mod model;

use std::collections::BTreeSet;

use ottla_metadata::ReportedEpoch;

use self::{
    claims::{Outcome, Violation},
    model::{History, logs},
};
use super::*;

/// Each condition, and a claim that fails without it.
const NEEDED: [(Condition, Violation); 19] = [
    (Condition::Candidate, Violation::LosesRecords),
    (Condition::NoLostTail, Violation::LosesRecords),
    (Condition::CurrentHistory, Violation::RevivesAbandoned),
    (Condition::Flushed, Violation::TooEarly),
    (Condition::Grace, Violation::TooEarly),
    (Condition::WitnessMajority, Violation::LosesRecords),
    (Condition::AccountedMajority, Violation::LosesRecords),
    (Condition::AllAccounted, Violation::LosesRecords),
    (Condition::Covers, Violation::LosesRecords),
    (Condition::Watermarks, Violation::BelowWatermark),
    (Condition::NewestDeletions, Violation::UndoesDeletion),
    (Condition::SharedDeletions, Violation::UndoesDeletion),
    (Condition::Repairable, Violation::CannotRepair),
    (Condition::NoneProven, Violation::LosesRecords),
    (Condition::NotAbandoned, Violation::LosesRecords),
    (Condition::NoWitness, Violation::LosesRecords),
    (Condition::ReplacesTail, Violation::LosesRecords),
    (Condition::Credible, Violation::LosesRecords),
    (Condition::Available, Violation::Unavailable),
];

fn check_all(length: usize, epochs: i32) {
    let logs = logs(length, epochs);
    let mut outcomes = BTreeSet::new();
    for history in logs.iter().flat_map(|committed| History::variants(committed, epochs)) {
        history.for_each_case(&logs, |case| {
            let outcome = case.check(&case.evidence());
            outcomes.insert(outcome.unwrap_or_else(|violation| panic!("{violation:?}: {case:#?}")));
        });
    }
    // The page lists no exception that cannot occur.
    let expected = [
        Outcome::Waits,
        Outcome::Complete,
        Outcome::Unflushed,
        Outcome::OnlyCandidateDamaged,
        Outcome::TwoCandidatesDiverge,
        Outcome::OnlyWitnessDamagedAtTimeout,
    ];
    assert_eq!(outcomes, expected.into());
}

#[test]
fn the_claims_hold_for_two_records_in_two_epochs() {
    check_all(2, 2);
}

#[test]
fn a_claim_fails_without_any_one_condition() {
    let is_missed = |&(condition, violation): &(Condition, Violation)| {
        let plain = History::plain(&[0, 0]);
        let history = match condition {
            Condition::Flushed => History { flushes: false, ..plain },
            Condition::Grace => History { has_waited: false, ..plain },
            Condition::NewestDeletions | Condition::SharedDeletions => {
                History { deleted: 2, ..plain }
            }
            Condition::CurrentHistory => History { unclean_epoch: 1, ..History::plain(&[0]) },
            Condition::NotAbandoned => History { unclean_epoch: 2, ..History::plain(&[0, 1]) },
            Condition::Repairable | Condition::NoWitness => History::plain(&[0]),
            _ => plain,
        };
        let logs = logs(2, if condition == Condition::NoWitness { 3 } else { 2 });
        let mut is_found = false;
        history.for_each_case(&logs, |case| {
            let evidence = || Evidence { waived: Some(condition), ..case.evidence() };
            is_found = is_found || case.check(&evidence()) == Err(violation);
        });
        !is_found
    };
    assert_eq!(NEEDED.into_iter().filter(is_missed).collect::<Vec<_>>(), []);
}

#[test]
fn each_condition_is_tested_and_documented() {
    let (_, variants) = include_str!("../mod.rs").split_once("enum Condition {").unwrap();
    let variants = variants.split_once('}').unwrap().0.replace(',', "");
    let names = NEEDED.map(|(condition, _)| format!("{condition:?}"));
    assert_eq!(variants.split_whitespace().collect::<Vec<_>>(), names);
    let page = include_str!("../../elections.md");
    for name in names {
        assert!(page.contains(&format!("| `{name}` |")), "elections.md lacks {name}");
    }
}

#[test]
fn a_tie_in_one_key_of_the_rank_is_broken_by_the_next() {
    // The replica that is worse in the keys for which `is_worse` holds.
    let replica = |is_worse: &dyn Fn(usize) -> bool| {
        let value = |key| i32::from(!is_worse(key));
        let epoch = 1 + value(1);
        let log = LogReport {
            leader_epoch: 9 * value(0),
            epochs: vec![ReportedEpoch { epoch, start_offset: 0 }],
            log_end_offset: (5 + value(2)).into(),
            has_lost_tail: is_worse(4),
            log_start_offset: value(5).into(),
            damaged_below: is_worse(6).into(),
            ..LogReport::default()
        };
        let replica = Replica {
            node: NodeId(1),
            is_candidate: true,
            is_adding: false,
            is_gone: false,
            may_lead: !is_worse(3),
            log: Some(&log),
        };
        Evidence::new(Vec::new(), -1, true).rank(&replica, &log)
    };
    for decisive in 0..7 {
        assert!(replica(&|key| key > decisive) > replica(&|key| key == decisive), "{decisive}");
    }
}

mod long {
    #[test]
    #[ignore = "slow"]
    fn the_claims_hold_for_three_records_in_two_epochs() {
        super::check_all(3, 2);
    }

    #[test]
    #[ignore = "slow"]
    fn the_claims_hold_for_two_records_in_three_epochs() {
        super::check_all(2, 3);
    }
}
