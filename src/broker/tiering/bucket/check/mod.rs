//! `ottla remote check`: tests whether a store does what tiered storage relies on.
//!
//! Invariant: every key that it reads, writes or deletes is below `probes`, and has a random part,
//! so it is harmless beside a running cluster.

mod steps;
#[cfg(test)]
mod tests;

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
