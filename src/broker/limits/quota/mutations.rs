//! The controller mutation quota of one request (KIP-599).

use std::time::Duration;

use super::{Buckets, Limit};

/// How a client that has used up its mutation quota is treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Enforcement {
    /// Further mutations are rejected.
    Strict,
    /// Mutations are accepted and the client is muted, because its request version does not know
    /// the error code.
    Permissive,
}

/// Charges the partitions that one request creates or deletes. The default has no limit.
#[derive(Debug, Default)]
pub struct MutationQuota<'a> {
    account: Option<Account<'a>>,
    throttle_time: Duration,
}

#[derive(Debug)]
struct Account<'a> {
    buckets: &'a mut Buckets,
    limit: Limit,
    enforcement: Enforcement,
    now: Duration,
}

impl<'a> MutationQuota<'a> {
    pub const fn new(
        buckets: &'a mut Buckets,
        limit: Limit,
        enforcement: Enforcement,
        now: Duration,
    ) -> Self {
        let account = Some(Account { buckets, limit, enforcement, now });
        Self { account, throttle_time: Duration::ZERO }
    }

    /// The throttle time for the response.
    pub const fn throttle_time(&self) -> Duration {
        self.throttle_time
    }

    /// Whether the next topic may be changed. Its size does not matter, so that a topic larger than
    /// the burst can be created.
    pub fn admits(&mut self) -> bool {
        let Some(Account { buckets, limit, enforcement: Enforcement::Strict, now }) = &self.account
        else {
            return true;
        };
        self.throttle_time = buckets.delay(limit, *now);
        self.throttle_time.is_zero()
    }

    /// Records a change that was made.
    pub fn charge(&mut self, partitions: usize) {
        let Some(Account { buckets, limit, enforcement, now }) = &mut self.account else { return };
        let delay = buckets.charge(limit, partitions as f64, *now);
        if *enforcement == Enforcement::Permissive {
            self.throttle_time = delay;
        }
    }
}
