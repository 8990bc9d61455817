//! Memory budgets for the state that clients create.
//!
//! A node has one [`Budget`] per [`Kind`]. A component that holds such state estimates its size,
//! reports it through an [`Account`], and calls [`Budget::admit`] before it lets a client add more.
//!
//! Invariants:
//! - Charging never fails, so stored and replicated state always loads. Only admission rejects.
//! - A change that needs no more memory is always admitted.
//! - A budget's usage is the sum of its accounts. Dropping an account releases its bytes.

mod kind;
mod usage;

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use ottla_core::{
    base::{LogLimit, error_text::BEFORE_BUDGET_KEY},
    protocol::ResponseError,
    security::Principal,
};
use parking_lot::Mutex;
use tracing::warn;

pub use self::{
    kind::{Kind, memory_limit},
    usage::{Need, Owner, Usage},
};

/// A rejection by a budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the memory budget for {} would be exceeded; {}{BEFORE_BUDGET_KEY}{}", .0.name(), .0.remedy(), .0.key())]
pub struct Exceeded(pub Kind);

impl Exceeded {
    /// Clients do not retry this code, so the application gets the error immediately. Unlike
    /// UNKNOWN_PRODUCER_ID, it does not make a producer resend its batch under a new epoch.
    pub const CODE: ResponseError = ResponseError::PolicyViolation;
}

impl From<Exceeded> for ResponseError {
    fn from(_: Exceeded) -> Self {
        Exceeded::CODE
    }
}

/// Who a request's state is charged to.
#[derive(Debug, Clone, Default)]
pub struct Sender {
    /// `None` if the request came from a node.
    principal: Option<Principal>,
    pub owner: Owner,
}

impl Sender {
    pub fn new(principal: Principal) -> Self {
        Self { owner: Owner::named(principal.as_str()), principal: Some(principal) }
    }

    /// The same sender, for state that belongs to `owner`.
    pub fn charging(&self, owner: Owner) -> Self {
        Self { principal: self.principal.clone(), owner }
    }

    fn name(&self) -> Option<&str> {
        self.principal.as_ref().map(Principal::as_str)
    }
}

/// The limit and the usage of one kind of state on one node.
#[derive(Debug)]
pub struct Budget {
    kind: Kind,
    limit: AtomicU64,
    usage: Mutex<Usage>,
    /// The total of `usage`, for readers that take no lock.
    used: AtomicU64,
    rejected: AtomicU64,
    evicted: AtomicU64,
    log_limit: LogLimit,
}

impl Budget {
    fn unlimited(kind: Kind) -> Self {
        Self {
            kind,
            limit: AtomicU64::new(u64::MAX),
            usage: Mutex::default(),
            used: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
            evicted: AtomicU64::new(0),
            log_limit: LogLimit::default(),
        }
    }

    pub fn limit(&self) -> u64 {
        self.limit.load(Relaxed)
    }

    pub fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    pub fn rejected(&self) -> u64 {
        self.rejected.load(Relaxed)
    }

    pub fn evicted(&self) -> u64 {
        self.evicted.load(Relaxed)
    }

    /// How many more bytes `owner` may hold.
    pub fn available(&self, owner: Owner, need: Need) -> u64 {
        self.usage.lock().available(self.limit(), owner, need)
    }

    /// Whether the owners of producers and groups are worth storing. A node that is far from the
    /// limit writes only Kafka's formats. A restart then adds at most 1/64 of the limit to a share.
    pub fn stores_owners(&self) -> bool {
        self.used() > self.limit() / 16
    }

    pub fn set_limit(&self, bytes: u64) {
        self.limit.store(bytes, Relaxed);
    }

    /// Checks that `sender` may hold `bytes` more for `object`, which the log line names.
    pub fn admit(
        &self,
        sender: &Sender,
        object: &str,
        bytes: u64,
        need: Need,
    ) -> Result<(), Exceeded> {
        if bytes == 0 || bytes <= self.available(sender.owner, need) {
            return Ok(());
        }
        Err(self.reject(sender, object))
    }

    /// Admits a new object that `replicas` nodes will hold, the others without its owner. Each of
    /// them admits objects too, so each grants only its part of the owner's share.
    pub fn admit_replicated(
        &self,
        sender: &Sender,
        object: &str,
        bytes: u64,
        replicas: u64,
    ) -> Result<(), Exceeded> {
        let held = self.usage.lock().of(sender.owner);
        if (held + bytes).saturating_mul(replicas) > Need::New.share(self.limit()) {
            return Err(self.reject(sender, object));
        }
        self.admit(sender, object, bytes, Need::New)
    }

    /// Counts and logs a rejection.
    pub fn reject(&self, sender: &Sender, object: &str) -> Exceeded {
        self.rejected.fetch_add(1, Relaxed);
        let error = Exceeded(self.kind);
        if let Some(suppressed) = self.log_limit.permits() {
            let (principal, object) = (sender.name(), &object[..object.floor_char_boundary(255)]);
            let principal_bytes = Some(self.usage.lock().of(sender.owner)).filter(|it| *it > 0);
            let (used_bytes, limit_bytes) = (self.used(), self.limit());
            warn!(
                principal,
                object,
                principal_bytes,
                used_bytes,
                limit_bytes,
                suppressed,
                "rejected a request: {error}"
            );
        }
        error
    }

    pub fn count_eviction(&self) {
        self.evicted.fetch_add(1, Relaxed);
    }

    fn change(&self, change: impl FnOnce(&mut Usage)) {
        let mut usage = self.usage.lock();
        change(&mut usage);
        self.used.store(usage.total(), Relaxed);
    }
}

/// The bytes that one component holds of a budget.
pub struct Account {
    budget: Arc<Budget>,
    usage: Usage,
}

impl Account {
    pub fn new(budget: &Arc<Budget>) -> Self {
        Self { budget: Arc::clone(budget), usage: Usage::default() }
    }

    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Records that something of `owner` has changed its size.
    pub fn resize(&mut self, owner: Owner, before: u64, after: u64) {
        if before != after {
            self.usage.resize(owner, before, after);
            self.budget.change(|all| all.resize(owner, before, after));
        }
    }

    /// Records that an object was created, replaced or removed.
    pub fn replace(&mut self, before: Option<(Owner, u64)>, after: Option<(Owner, u64)>) {
        if before != after {
            self.usage.replace(before, after);
            self.budget.change(|all| all.replace(before, after));
        }
    }

    /// Sets what this account holds for `owner`.
    pub fn set(&mut self, owner: Owner, bytes: u64) {
        self.resize(owner, self.usage.of(owner), bytes);
    }

    /// Sets everything that this account holds. It costs nothing if `usage` is unchanged.
    pub fn set_all(&mut self, usage: &Usage) {
        if !self.usage.is_clone_of(usage) {
            self.budget.change(|all| all.replace_part(&self.usage, usage));
            self.usage = usage.clone();
        }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.set_all(&Usage::default());
    }
}

impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes of {}", self.usage.total(), self.budget.kind.name())
    }
}

/// The budgets of a node. Clones share them. They have no limits until these are set.
#[derive(Debug, Clone)]
pub struct Budgets(Arc<[Arc<Budget>; Kind::ALL.len()]>);

impl Default for Budgets {
    fn default() -> Self {
        Self(Arc::new(Kind::ALL.map(|kind| Arc::new(Budget::unlimited(kind)))))
    }
}

impl Budgets {
    pub fn of(&self, kind: Kind) -> &Arc<Budget> {
        &self.0[kind as usize]
    }

    pub fn account(&self, kind: Kind) -> Account {
        Account::new(self.of(kind))
    }
}

#[cfg(test)]
mod tests {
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
}
