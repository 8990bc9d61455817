//! The division of a budget between principals, and the bookkeeping of accounts.

use ottla_core::config::{BrokerLayers, BudgetConfig};
use proptest::prelude::*;

use super::*;

const LIMIT: u64 = 64_000;
const ALICE: Owner = Owner(1);
const BOB: Owner = Owner(2);

#[test]
fn the_cli_recognizes_a_rejection_by_each_budget() {
    for kind in Kind::ALL {
        let message = Exceeded(kind).to_string();
        assert!(ottla_core::base::error_text::names_budget(&message), "{message}");
    }
}

fn fill(usage: &mut Usage, owner: Owner, need: Need) -> u64 {
    let bytes = usage.available(LIMIT, owner, need);
    usage.resize(owner, 0, bytes);
    bytes
}

#[test]
fn a_single_principal_gets_most_of_a_budget_and_leaves_a_share() {
    let mut usage = Usage::default();
    assert_eq!(fill(&mut usage, ALICE, Need::New), LIMIT / 4 * 3);
    assert_eq!(fill(&mut usage, ALICE, Need::New), 0);
    assert_eq!(fill(&mut usage, ALICE, Need::Growth), LIMIT / 8);
    assert_eq!(fill(&mut usage, BOB, Need::New), LIMIT / 32 * 3);
    assert_eq!(fill(&mut usage, ALICE, Need::Growth), 0);
}

#[test]
fn neither_loaded_state_nor_one_principal_locks_out_the_others() {
    let mut usage = Usage::default();
    usage.resize(Owner::UNKNOWN, 0, 10 * LIMIT);
    usage.resize(ALICE, 0, 10 * LIMIT);
    assert_eq!(usage.available(LIMIT, ALICE, Need::Growth), 0);
    assert_eq!(usage.available(LIMIT, BOB, Need::New), LIMIT / 32 * 3);
}

#[test]
fn the_stored_hash_of_a_principal_never_changes() {
    // The first bytes of the SHA-256 test vector.
    assert_eq!(Owner::named("abc"), Owner(0xba78_16bf_8f01_cfea));
}

#[test]
fn the_default_limits_leave_memory_for_requests_and_buffers() {
    let mut config = BudgetConfig::resolve(BrokerLayers::DEFAULTS);
    let mut limits_mib = |memory_mib: i64| {
        config.memory_limit_bytes = Some(memory_mib << 20);
        Kind::ALL.map(|kind| kind.limit(&config) >> 20)
    };
    assert_eq!(limits_mib(256), [16, 8, 4, 8, 16, 4, 4, 32, 8, 8, 16]);
    assert_eq!(limits_mib(512), [32, 16, 8, 16, 32, 8, 8, 64, 16, 16, 32]);
    assert_eq!(limits_mib(8_192), [992, 496, 248, 496, 992, 128, 248, 1_984, 496, 496, 992]);
    assert!(Kind::ALL.iter().all(|kind| BudgetConfig::KEYS.contains(&kind.key())));
}

proptest! {
    #[test]
    fn principals_stay_within_the_limit_together(
        requests in prop::collection::vec((1..40u64, 0..LIMIT, any::<bool>()), 0..200),
    ) {
        let mut usage = Usage::default();
        for (owner, bytes, is_new) in requests {
            let need = if is_new { Need::New } else { Need::Growth };
            usage.resize(Owner(owner), 0, bytes.min(usage.available(LIMIT, Owner(owner), need)));
            prop_assert!(usage.total() <= LIMIT);
        }
    }

    #[test]
    fn a_budget_is_the_sum_of_its_accounts(
        changes in prop::collection::vec((0..3usize, 0..60u64, 0..3u64), 0..300),
    ) {
        let budgets = Budgets::default();
        let budget = budgets.of(Kind::Groups);
        let mut parts = [(); 3].map(|()| (Usage::default(), Account::new(budget)));
        for (index, owner, bytes) in changes {
            let (owner, (usage, account)) = (Owner(owner), &mut parts[index]);
            usage.resize(owner, usage.of(owner), bytes);
            account.set_all(usage);
            let sum: u64 = parts.iter().map(|(usage, _)| usage.of(owner)).sum();
            prop_assert_eq!(budget.usage.lock().of(owner), sum);
        }
        drop(parts);
        prop_assert_eq!((budget.used(), &*budget.usage.lock()), (0, &Usage::default()));
    }
}
