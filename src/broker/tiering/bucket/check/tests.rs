//! The check against stores that each have one fault.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{Check, Outcome, Report};
use crate::bucket::{
    Bucket, BucketError, Condition, Entry, ErrorKind, Faults, Features, Object, Reply,
    SimulatedBucket, Version, directory::DirectoryBucket, get_if_exists,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    None,
    NoBucket,
    /// Like S3 without `s3:ListBucket`.
    NoListing,
    ReadOnly,
    NoDeletion,
    Immutable,
    IgnoresConditions,
    /// It checks a condition, and writes later.
    RacyCreation,
    RacyReplacement,
    ShiftsLargeRanges,
    ListsNoDirectories,
    WrongChecksum,
    Slow,
    /// The limit of Google Cloud Storage for one object. It applies before the condition.
    OneWritePerSecond,
}

/// A store, its flaw, and the time of each object's last write.
#[derive(Debug)]
struct Flawed(SimulatedBucket, Flaw, Mutex<BTreeMap<String, Instant>>);

impl Flawed {
    fn new(store: &SimulatedBucket, flaw: Flaw) -> Self {
        Self(store.clone(), flaw, Mutex::default())
    }

    fn throttle(&self, key: &str) -> Result<(), BucketError> {
        let written = self.2.lock();
        let is_recent = written.get(key).is_some_and(|at| at.elapsed() < Duration::from_secs(1));
        if self.1 == Flaw::OneWritePerSecond && is_recent {
            return Err(BucketError::new(ErrorKind::Unavailable, "status 429"));
        }
        Ok(())
    }

    fn deny(&self, flaw: Flaw, code: &str) -> Result<(), BucketError> {
        let code = match self.1 {
            Flaw::NoBucket => "NoSuchBucket",
            own if own == flaw => code,
            _ => return Ok(()),
        };
        Err(BucketError { code: Some(code.into()), ..BucketError::new(ErrorKind::Denied, code) })
    }
}

const FORBIDDEN: &str = "AccessDenied";

impl Bucket for Flawed {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> Reply<'a, Object> {
        Box::pin(async move {
            if self.0.peek(key).is_none() {
                self.deny(Flaw::NoListing, FORBIDDEN)?;
            }
            sleep(Duration::from_secs((self.1 == Flaw::Slow).into())).await;
            let shift =
                |it: &Range<u64>| u64::from(self.1 == Flaw::ShiftsLargeRanges && it.start > 9);
            self.0.get(key, range.map(|it| it.start - shift(&it)..it.end - shift(&it))).await
        })
    }

    fn put<'a>(&'a self, key: &'a str, body: Vec<Bytes>, when: Condition) -> Reply<'a, Version> {
        Box::pin(async move {
            assert!(self.1 != Flaw::NoBucket, "a write could create the bucket");
            self.deny(Flaw::ReadOnly, FORBIDDEN)?;
            let current = get_if_exists(&self.0, key).await?.map(|object| object.version);
            let holds = when.holds(current.as_ref());
            if holds && current.is_some() {
                self.deny(Flaw::Immutable, "BlobImmutableDueToPolicy")?;
            }
            sleep(Duration::from_millis(1)).await;
            let when = match (self.1, &when) {
                (Flaw::IgnoresConditions, _) => Condition::Always,
                (Flaw::RacyCreation, Condition::Absent)
                | (Flaw::RacyReplacement, Condition::Matches(_))
                    if holds =>
                {
                    Condition::Always
                }
                _ => when,
            };
            self.throttle(key)?;
            if holds {
                self.2.lock().insert(key.to_owned(), Instant::now());
            }
            self.0.put(key, body, when).await
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Reply<'a, ()> {
        Box::pin(async move {
            self.deny(Flaw::NoDeletion, FORBIDDEN)?;
            self.0.delete(key).await
        })
    }

    fn list<'a>(&'a self, directory: &'a str, limit: usize) -> Reply<'a, Vec<Entry>> {
        Box::pin(async move {
            self.deny(Flaw::NoListing, FORBIDDEN)?;
            self.0.list(directory, limit).await
        })
    }

    fn directories<'a>(&'a self, directory: &'a str) -> Reply<'a, Vec<String>> {
        self.0.directories(if self.1 == Flaw::ListsNoDirectories { "none" } else { directory })
    }

    fn verified_size<'a>(&'a self, key: &'a str) -> Reply<'a, Option<u64>> {
        if self.1 == Flaw::WrongChecksum {
            self.0.damage(key);
        }
        self.0.verified_size(key)
    }

    fn features<'a>(&'a self, scratch: &'a str) -> Reply<'a, Features> {
        self.0.features(scratch)
    }
}

const LIVE: [&str; 3] = ["cluster.json", "probes/0000000000000001", "topics/t/0/0/manifest"];

/// A store that verifies checksums, with the objects of a running cluster.
async fn live_store() -> SimulatedBucket {
    let store = SimulatedBucket::new(2);
    for key in LIVE {
        store.put(key, vec![key.into()], Condition::Absent).await.unwrap();
    }
    store
}

fn check(bucket: impl Bucket) -> Check {
    Check::new("test".to_owned(), Arc::new(bucket))
}

/// The checks that have run and not passed.
fn summary(report: &Report) -> String {
    let line = |Outcome { check, result, code, next, .. }: &Outcome| {
        assert!(next.is_some(), "{check}");
        format!("{check} {result} {}", code.as_deref().unwrap_or("-"))
    };
    let faults = report.checks.iter().filter(|it| !["passed", "skipped"].contains(&it.result));
    faults.map(line).collect::<Vec<_>>().join(", ")
}

#[tokio::test(start_paused = true)]
async fn each_flaw_fails_its_check_and_only_a_store_without_deletion_keeps_an_object() {
    for (flaw, expected) in [
        (Flaw::None, ""),
        (Flaw::NoBucket, "list failed NoSuchBucket"),
        (Flaw::NoListing, "list failed AccessDenied, missing failed AccessDenied"),
        (Flaw::ReadOnly, "put failed AccessDenied"),
        (Flaw::NoDeletion, "delete failed AccessDenied, cleanup failed AccessDenied"),
        (
            Flaw::Immutable,
            "conditions failed BlobImmutableDueToPolicy, replace-race failed BlobImmutableDueToPolicy",
        ),
        (
            Flaw::IgnoresConditions,
            "conditions failed -, create-race failed -, replace-race failed -",
        ),
        (Flaw::RacyCreation, "create-race failed -"),
        (Flaw::RacyReplacement, "replace-race failed -"),
        (Flaw::ShiftsLargeRanges, "ranges failed -"),
        (Flaw::ListsNoDirectories, "listing failed -"),
        (Flaw::WrongChecksum, "checksums failed -"),
        (Flaw::Slow, "latency warning -"),
        (Flaw::OneWritePerSecond, ""),
    ] {
        let store = live_store().await;
        let report = check(Flawed::new(&store, flaw)).run().await;
        assert_eq!(summary(&report), expected, "{flaw:?}: {report:#?}");
        assert!(LIVE.iter().all(|key| store.peek(key) == Some((*key).into())));
        assert_eq!(store.keys().len(), LIVE.len() + usize::from(flaw == Flaw::NoDeletion));
        if flaw == Flaw::NoDeletion {
            assert!(report.checks.last().unwrap().detail.contains(&report.scratch_prefix));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_correct_but_unreliable_store_fails_no_check() {
    for seed in 0..20 {
        let store = SimulatedBucket::new(seed);
        let latency = Duration::from_millis(20);
        store.set_faults(Faults {
            latency,
            failures: 0.1,
            lost_responses: 0.1,
            ..Faults::default()
        });
        let report = check(store.clone()).run().await;
        assert!(!report.checks.iter().any(Outcome::is_failed), "{seed}: {report:#?}");
        assert_eq!(store.keys(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_unavailable_and_ends_the_check() {
    let store = SimulatedBucket::new(2);
    store.set_down(true);
    let report = check(store).run().await;
    assert_eq!(summary(&report), "list failed -");
    assert!(report.checks[0].is_unavailable);
}

#[tokio::test(start_paused = true)]
async fn a_stop_at_any_time_leaves_nothing() {
    for seconds in 0..12 {
        let store = live_store().await;
        let check = check(Flawed::new(&store, Flaw::Slow));
        let stop = async {
            sleep(Duration::from_secs(seconds)).await;
            check.stop();
        };
        let (report, ()) = tokio::join!(check.run(), stop);
        assert!(report.checks.iter().any(|it| it.detail == "interrupted"), "{report:#?}");
        assert_eq!(store.keys(), LIVE);
    }
}

#[tokio::test]
async fn a_directory_passes_without_checksums() {
    let root = tempfile::TempDir::new().unwrap();
    let report = check(DirectoryBucket::new(root.path().to_owned()).unwrap()).run().await;
    // The latency depends on the machine.
    assert_eq!(summary(&report).trim_end_matches(", latency warning -"), "checksums warning -");
    assert!(!root.path().join("probes").exists());
}

#[tokio::test]
async fn the_next_step_is_about_rights_only_if_the_store_denies_those() {
    for (code, expected) in [
        (FORBIDDEN, "grant it"),
        ("AuthorizationPermissionMismatch", "grant it"),
        ("InvalidAccessKeyId", super::CORRECT),
        ("NotImplemented", super::CORRECT),
    ] {
        let error =
            BucketError { code: Some(code.into()), ..BucketError::new(ErrorKind::Denied, "") };
        let outcome = super::outcome("put", "grant it", async { Err(error.into()) }).await;
        assert_eq!(outcome.next, Some(expected), "{code}");
    }
}
