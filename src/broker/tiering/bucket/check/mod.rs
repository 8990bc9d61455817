//! `ottla remote check`: tests whether a store does what tiered storage relies on.
//!
//! Invariant: every key that it reads, writes or deletes is below `probes`, and has a random part,
//! so it is harmless beside a running cluster.

mod steps;

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
};

use ottla_core::config::{NodeConfig, RemoteStoreConfig};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;
use uuid::Uuid;

use super::{BucketError, ErrorKind, SetupError, SharedBucket, Store, probe::retry};

const DIRECTORY: &str = "probes";
/// As in the probe.
const LISTING_MAX: usize = 10_000;

const UNSUITABLE: &str = "do not use this store for tiered storage; a newer release of it, or an \
                          endpoint without a proxy or a cache, may pass";

/// Scripts match on the fields and on the names of the checks, so never rename one.
#[derive(Debug, Serialize)]
pub struct Report {
    /// The URL without its options.
    pub store: String,
    /// The start of the keys that were written, relative to the URL.
    pub scratch_prefix: String,
    pub checks: Vec<Outcome>,
}

#[derive(Debug, Serialize)]
pub struct Outcome {
    pub check: &'static str,
    /// `passed`, `warning`, `failed` or `skipped`.
    pub result: &'static str,
    pub duration_ms: u64,
    pub detail: String,
    /// The provider's code, if the store rejected a request.
    pub code: Option<String>,
    pub next: Option<&'static str>,
    /// Whether it failed only because the store gave no usable response.
    #[serde(skip)]
    pub is_unavailable: bool,
}

impl Outcome {
    #[must_use]
    pub fn is_failed(&self) -> bool {
        self.result == "failed"
    }
}

/// Why a check did not pass.
enum Fault {
    Request(BucketError),
    /// The store responded, but wrongly.
    Wrong(String),
    /// Tiered storage works, but worse. The second text is the next step.
    Warning(String, &'static str),
}

impl From<BucketError> for Fault {
    fn from(error: BucketError) -> Self {
        Self::Request(error)
    }
}

/// What a check has found out.
type Finding = Result<String, Fault>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    List,
    Missing,
    Put,
    Get,
    Delete,
    Conditions,
    CreateRace,
    ReplaceRace,
    Ranges,
    Listing,
    Checksums,
    Latency,
}

/// Each step with its name, and the next step if the store denies its request. The rights come
/// first, so that a store which cannot delete keeps only one small object.
const STEPS: [(Step, &str, &str); 12] = [
    (Step::List, "list", "check the URL and the credentials, and allow them to list the prefix"),
    (
        Step::Missing,
        "missing",
        "allow the credentials to get objects; S3 also needs s3:ListBucket to report a missing one",
    ),
    (Step::Put, "put", "allow the credentials to put objects below the prefix"),
    (Step::Get, "get", "allow the credentials to get objects, and to use the bucket's KMS key"),
    (Step::Delete, "delete", ALLOW_DELETION),
    (Step::Conditions, "conditions", ALLOW_REPLACEMENT),
    (Step::CreateRace, "create-race", CORRECT),
    (Step::ReplaceRace, "replace-race", ALLOW_REPLACEMENT),
    (Step::Ranges, "ranges", CORRECT),
    (Step::Listing, "listing", CORRECT),
    (Step::Checksums, "checksums", CORRECT),
    (Step::Latency, "latency", CORRECT),
];
const ALLOW_DELETION: &str =
    "allow the credentials to delete objects, and check that no retention policy protects them";
const ALLOW_REPLACEMENT: &str = "check that the store has conditional writes, and that no \
                                 immutability policy forbids replacing an object";
const CORRECT: &str = "correct the error, and run the check again";

/// One run of the checks.
#[derive(Debug)]
pub struct Check {
    store: String,
    warning: Option<String>,
    bucket: SharedBucket,
    random: u64,
    /// The keys that may exist.
    written: Mutex<BTreeSet<String>>,
    /// Whether a write has an unknown outcome, and so may take effect after the cleanup.
    is_in_doubt: AtomicBool,
    is_stopped: AtomicBool,
}

impl Check {
    /// For the store that a node with `config` would use, if any. Sends no request.
    pub fn open(config: &NodeConfig) -> Result<Option<Self>, SetupError> {
        let config = RemoteStoreConfig::resolve(config.layers(&(), &()));
        let Some(store) = Store::from_config(&config)? else { return Ok(None) };
        Ok(Some(Self { warning: store.warning(), ..Self::new(store.to_string(), store.open()?) }))
    }

    fn new(store: String, bucket: SharedBucket) -> Self {
        let (warning, written, is_in_doubt, is_stopped) = Default::default();
        let random = Uuid::new_v4().as_u64_pair().1;
        Self { store, warning, bucket, random, written, is_in_doubt, is_stopped }
    }

    /// What a node would log about the URL.
    #[must_use]
    pub fn warning(&self) -> Option<&str> {
        self.warning.as_deref()
    }

    /// The start of its keys, which is also the key of its probe.
    #[must_use]
    pub fn scratch_prefix(&self) -> String {
        format!("{DIRECTORY}/{:016x}", self.random)
    }

    /// Makes [`Self::run`] clean up after its current check. A cancelled write could still arrive.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    /// Runs the checks, and removes their objects.
    pub async fn run(&self) -> Report {
        let (mut checks, mut blocker) = (Vec::new(), None);
        for (step, check, if_denied) in STEPS {
            if self.is_stopped.load(Ordering::Relaxed) {
                blocker.get_or_insert_with(|| "interrupted".to_owned());
            }
            if let Some(reason) = &blocker {
                let skipped = outcome(check, if_denied, async { Ok(reason.clone()) }).await;
                checks.push(Outcome { result: "skipped", ..skipped });
                continue;
            }
            let outcome = outcome(check, if_denied, self.step(step)).await;
            let blocks = match step {
                // Some servers create a missing bucket on a write.
                Step::List | Step::Missing => {
                    outcome.is_unavailable
                        || matches!(
                            outcome.code.as_deref(),
                            Some("NoSuchBucket" | "ContainerNotFound")
                        )
                }
                Step::Put | Step::Delete => true,
                _ => false,
            };
            // The remaining checks need all rights.
            let lacks_right = step == Step::Delete && checks.iter().any(Outcome::is_failed);
            if lacks_right || blocks && outcome.is_failed() {
                blocker = Some("needs the checks above".to_owned());
            }
            checks.push(outcome);
        }
        let mut cleanup = outcome("cleanup", CORRECT, self.clean_up()).await;
        cleanup.next = cleanup.next.and(Some("delete the objects of the scratch prefix yourself"));
        checks.push(cleanup);
        Report { store: self.store.clone(), scratch_prefix: self.scratch_prefix(), checks }
    }

    /// The objects of this run that the store lists, in order, with their sizes.
    async fn listed(&self) -> Result<Vec<(String, u64)>, BucketError> {
        let prefix = self.scratch_prefix();
        let entries = retry(|| self.bucket.list(DIRECTORY, LISTING_MAX)).await?.into_iter();
        let own = entries.filter(|it| it.key.starts_with(&prefix)).map(|it| (it.key, it.size));
        Ok(BTreeSet::from_iter(own).into_iter().collect())
    }

    async fn clean_up(&self) -> Finding {
        let (keys, prefix) = (self.written.lock().clone(), self.scratch_prefix());
        if keys.is_empty() {
            return Ok("nothing was written".to_owned());
        }
        let remains = |error: BucketError| {
            let message = format!("objects may remain at {prefix}*: {error}");
            BucketError { message, ..error }
        };
        let deletions = keys.iter().map(|key| retry(|| self.bucket.delete(key)));
        let deleted = futures::future::join_all(deletions).await;
        deleted.into_iter().collect::<Result<(), _>>().map_err(remains)?;
        // The check `list` reports a listing that fails.
        if let Some((key, _)) = self.listed().await.unwrap_or_default().first() {
            return Err(Fault::Wrong(format!("objects remain at {prefix}*, such as '{key}'")));
        }
        if self.is_in_doubt.load(Ordering::Relaxed) {
            let detail = format!("a failed write may still take effect, and appear at {prefix}*");
            return Err(Fault::Warning(detail, CORRECT));
        }
        Ok(format!("removed {prefix}*"))
    }
}

fn is_lack_of_rights(code: &str) -> bool {
    matches!(code, "AccessDenied" | "403") || code.contains("Permission")
}

async fn outcome(
    check: &'static str,
    if_denied: &'static str,
    finding: impl Future<Output = Finding>,
) -> Outcome {
    let (started, mut code, mut is_unavailable) = (Instant::now(), None, false);
    let (result, detail, next) = match finding.await {
        Ok(detail) => ("passed", detail, None),
        Err(Fault::Warning(detail, next)) => ("warning", detail, Some(next)),
        Err(Fault::Wrong(detail)) => ("failed", detail, Some(UNSUITABLE)),
        Err(Fault::Request(error)) => {
            code = error.code;
            is_unavailable = matches!(error.kind, ErrorKind::Unavailable | ErrorKind::Unknown);
            let next = match error.kind {
                ErrorKind::Denied if code.as_deref().is_some_and(is_lack_of_rights) => if_denied,
                // The error has its own advice.
                ErrorKind::Denied => CORRECT,
                _ if is_unavailable => "check the store, the endpoint and the network path to it",
                _ if check == "list" => {
                    "check that the endpoint has no bucket or prefix in its path"
                }
                _ => UNSUITABLE,
            };
            ("failed", error.message, Some(next))
        }
    };
    let duration_ms = started.elapsed().as_millis() as u64;
    Outcome { check, result, duration_ms, detail, code, next, is_unavailable }
}

#[cfg(test)]
mod tests {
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
            let is_recent =
                written.get(key).is_some_and(|at| at.elapsed() < Duration::from_secs(1));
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
            Err(BucketError {
                code: Some(code.into()),
                ..BucketError::new(ErrorKind::Denied, code)
            })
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

        fn put<'a>(
            &'a self,
            key: &'a str,
            body: Vec<Bytes>,
            when: Condition,
        ) -> Reply<'a, Version> {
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
}
