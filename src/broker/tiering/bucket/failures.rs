//! Finds the requests to the object store that keep failing, whichever task sends them.
//!
//! Failures are counted for each operation and target, so no other success hides them. The target
//! of a write is its directory, because a repeated upload has a new name.

use std::{collections::BTreeMap, time::Duration};

use ottla_core::base::LogLimit;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use super::{BucketError, CLAIM_KEY, ErrorKind};

/// A failure lasts once it has occurred this many times in a row, over this time.
const ATTEMPTS_MIN: u32 = 3;
const DURATION_MIN: Duration = Duration::from_secs(10);
/// A failure is forgotten if nothing repeats its request for this long.
const MEMORY: Duration = Duration::from_secs(120);
/// The same for the removal of old backups, which only the next backup repeats.
const PRUNING_MEMORY: Duration = Duration::from_secs(3_600);
/// For each operation. Further targets wait for a place.
const TARGETS_MAX: usize = 1_024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Get,
    Put,
    Delete,
    List,
    Head,
}

impl Operation {
    pub(super) const ALL: [Self; 5] = [Self::Get, Self::Put, Self::Delete, Self::List, Self::Head];

    /// The value of the `operation` label in metrics.
    pub(super) const fn label(self) -> &'static str {
        ["get", "put", "delete", "list", "head"][self as usize]
    }
}

/// The requests of one operation that keep failing with one code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lasting {
    pub operation: &'static str,
    /// The provider's code, or the kind of error if it sent none.
    pub code: String,
    /// The number of objects or directories. The next fields are of the one that failed first.
    pub targets: u32,
    pub attempts: u32,
    pub duration: Duration,
    pub error: String,
}

#[derive(Debug)]
struct Streak {
    attempts: u32,
    first: Instant,
    last: Instant,
    expires: Instant,
    error: BucketError,
}

impl Streak {
    fn lasts(&self) -> bool {
        self.attempts >= ATTEMPTS_MIN && self.last - self.first >= DURATION_MIN
    }

    fn is_temporary(&self) -> bool {
        matches!(self.error.kind, ErrorKind::Unavailable | ErrorKind::Unknown)
    }
}

/// See the module.
#[derive(Debug, Default)]
pub struct Failures {
    streaks: Mutex<[BTreeMap<String, Streak>; Operation::ALL.len()]>,
    warnings: [LogLimit; Operation::ALL.len()],
}

impl Failures {
    pub(super) fn record(&self, operation: Operation, key: &str, error: Option<&BucketError>) {
        let target = match key.rsplit_once('/') {
            Some((directory, _)) if operation == Operation::Put => directory,
            _ => key,
        };
        let (mut all, now) = (self.streaks.lock(), Instant::now());
        let is_outage = all[Operation::Get as usize].contains_key(CLAIM_KEY);
        let is_claim = operation == Operation::Get && key == CLAIM_KEY;
        let streaks = &mut all[operation as usize];
        // The caller judges these responses.
        let error =
            error.filter(|it| !matches!(it.kind, ErrorKind::Missing | ErrorKind::WrongSize));
        let Some(error) = error.cloned() else {
            // An outage that has ended explains the other failures of its kind.
            if let Some(outage) = streaks.remove(target).filter(|_| is_claim) {
                let remains = |it: &Streak| it.is_temporary() != outage.is_temporary();
                all.iter_mut().for_each(|streaks| streaks.retain(|_, it| remains(it)));
            }
            return;
        };
        streaks.retain(|_, streak| streak.expires > now);
        if streaks.len() >= TARGETS_MAX && !streaks.contains_key(target) && !is_claim {
            return;
        }
        let is_pruning =
            matches!(operation, Operation::Delete | Operation::List) && key.starts_with("backups");
        let expires = now + if is_pruning { PRUNING_MEMORY } else { MEMORY };
        let (attempts, first) =
            streaks.get(target).map_or((1, now), |it| (it.attempts.saturating_add(1), it.first));
        let streak = Streak { attempts, first, last: now, expires, error };
        // The node logs an outage as a change of the store's state.
        if streak.lasts()
            && !is_outage
            && let Some(more) = self.warnings[operation as usize].permits()
        {
            let (operation, error) = (operation.label(), &streak.error);
            warn!(operation, attempts, %error, more, "a request to the object store keeps failing");
        }
        streaks.insert(target.to_owned(), streak);
    }

    pub fn lasting(&self) -> Vec<Lasting> {
        let (all, now) = (self.streaks.lock(), Instant::now());
        let mut found = BTreeMap::new();
        for (operation, streaks) in Operation::ALL.map(Operation::label).into_iter().zip(&*all) {
            for streak in streaks.values().filter(|it| it.lasts() && it.expires > now) {
                let code =
                    streak.error.code.as_deref().unwrap_or_else(|| streak.error.kind.label());
                let (targets, oldest) = found.entry((operation, code)).or_insert((0, streak));
                *targets += 1;
                if streak.first < oldest.first {
                    *oldest = streak;
                }
            }
        }
        let lasting = found.into_iter().map(|((operation, code), (targets, oldest))| Lasting {
            operation,
            code: code.to_owned(),
            targets,
            attempts: oldest.attempts,
            duration: oldest.last - oldest.first,
            error: oldest.error.to_string(),
        });
        lasting.collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::{Operation::*, *};

    /// Three rounds over ten seconds, in each of which `round` records requests.
    async fn rounds(round: impl Fn(u32)) {
        for number in 0..3 {
            advance(Duration::from_secs(5)).await;
            round(number);
        }
    }

    fn error(kind: ErrorKind) -> BucketError {
        BucketError::new(kind, "cause")
    }

    fn summary(failures: &Failures) -> Vec<String> {
        let line = |it: Lasting| format!("{} {} {}", it.operation, it.code, it.targets);
        failures.lasting().into_iter().map(line).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_success_for_the_same_target_ends_a_failure() {
        let (failures, denied) = (Failures::default(), error(ErrorKind::Denied));
        let archived = BucketError { code: Some("InvalidObjectState".into()), ..denied.clone() };
        rounds(|number| {
            assert_eq!(failures.lasting(), []);
            for key in ["t/chunks/old", "t/chunks/older"] {
                failures.record(Get, key, Some(&archived));
            }
            failures.record(Put, "t/manifest", Some(&error(ErrorKind::Conflict)));
            failures.record(Put, &format!("backups/{number}"), Some(&denied));
            failures.record(Get, "t/absent", Some(&error(ErrorKind::Missing)));
            for key in [CLAIM_KEY, "t/chunks/new"] {
                failures.record(Get, key, None);
                failures.record(Put, key, None);
            }
            failures.record(Get, "t/manifest", None);
        })
        .await;
        assert_eq!(
            summary(&failures),
            ["get InvalidObjectState 2", "put conflict 1", "put denied 1"]
        );
        failures.record(Get, "t/chunks/old", None);
        failures.record(Put, "backups/9", None);
        assert_eq!(summary(&failures), ["get InvalidObjectState 1", "put conflict 1"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_does_not_last_and_an_abandoned_request_is_forgotten() {
        let (failures, denied) = (Failures::default(), error(ErrorKind::Denied));
        (0..9).for_each(|_| failures.record(Get, "burst", Some(&denied)));
        rounds(|_| {
            failures.record(List, "topics", Some(&denied));
            failures.record(Delete, "backups/1", Some(&denied));
        })
        .await;
        assert_eq!(summary(&failures), ["delete denied 1", "list denied 1"]);
        advance(MEMORY).await;
        assert_eq!(summary(&failures), ["delete denied 1"]);
        advance(PRUNING_MEMORY).await;
        assert_eq!(failures.lasting(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_takes_bounded_memory_and_leaves_only_other_failures() {
        let (failures, down) = (Failures::default(), error(ErrorKind::Unavailable));
        rounds(|_| (0..1_100).for_each(|key| failures.record(Get, &key.to_string(), Some(&down))))
            .await;
        rounds(|_| failures.record(Put, "t/manifest", Some(&error(ErrorKind::Denied)))).await;
        assert_eq!(summary(&failures), ["get unavailable 1024", "put denied 1"]);
        failures.record(Get, CLAIM_KEY, Some(&down));
        failures.record(Get, CLAIM_KEY, None);
        assert_eq!(summary(&failures), ["put denied 1"]);
    }
}
