//! The check of tiered storage and of the metadata backup.
//!
//! A node whose store is not ready gets one finding, instead of one for each upload that fails
//! because of it. The thresholds are those of `config/alerts.yml`, and rise with the intervals.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use indicatif::{HumanBytes, HumanDuration};
use ottla_cluster::tiering::{
    ControllerState, Failure, LastingFailure, NodeState, PartitionReport, Uploads,
};

use super::{
    diagnosis::{Check, Diagnosis, Fault},
    facts::{Facts, Gap, Node},
    print::some_of,
};
use crate::topic::damage::problem::{self, Kind, Problem};

/// An upload or a backup is late after this many of its intervals, but not before the minimum.
const LATE_INTERVALS: u64 = 3;
const UPLOAD_LAG_MIN_MS: u64 = 300_000;
const BACKUP_LAG_MIN_MS: u64 = 600_000;
const RECOVERY_POINT_MAX_MS: u64 = 86_400_000;
const PURGE_OVERDUE_MAX_MS: u64 = 3_600_000;
/// Fewer consecutive failures are usual in a healthy store.
const FAILURES_MIN: u32 = 3;
const OUTAGE_MARGIN_MIN_MS: u64 = 1_800_000;
const YEAR_MS: u64 = 365 * 86_400_000;

/// The partitions of a topic that have one fault. The text is that of the one that has waited longest.
type Affected = Vec<(Reverse<u64>, i32, i32, String, String)>;

pub(super) fn check(facts: &Facts, out: &mut Diagnosis) {
    let known = || facts.nodes.iter().filter_map(|node| node.tiering.as_ref().ok());
    // Each node knows whether any running node has a store.
    if known().next().is_some() && known().all(Option::is_none) {
        return;
    }
    restores(facts, out);
    let (mut states, mut topics) = (Vec::new(), BTreeMap::<(&str, Fault), Affected>::new());
    for node in &facts.nodes {
        let object = node.object();
        let Some(Some(report)) = out.require(Check::Tiering, &object, &node.tiering) else {
            continue;
        };
        let Some(state) = &report.node else { continue };
        states.push((node.id, state));
        store(&object, state, out);
        if state.hidden > 0 {
            let reason = "the user may not describe some topics that are in the object store";
            out.skip(Check::Tiering, &object, &Gap::new(reason, "grant DESCRIBE on all topics"));
        }
        let mut faults = BTreeSet::new();
        for one in &report.partitions {
            let Some(uploads) = &one.uploads else {
                if is_ready(state) {
                    let reason = "the node has not started to upload some of its partitions yet";
                    out.skip(Check::Tiering, &object, &Gap::new(reason, "check again"));
                }
                continue;
            };
            for (fault, cause, next) in partition(one, uploads, is_ready(state)) {
                faults.insert(fault);
                let affected = topics.entry((one.topic.as_str(), fault)).or_default();
                affected.push((Reverse(uploads.unsaved_ms), one.partition, node.id, cause, next));
            }
        }
        requests(&object, state, &faults, out);
        outage_margins(&object, state, out);
    }
    for ((topic, fault), affected) in topics {
        let count = affected.len();
        let Some((_, partition, node, cause, next)) = affected.into_iter().min() else { continue };
        let mut cause =
            format!("{count} partition(s), such as partition {partition} on node {node}: {cause}");
        if let Some((_, state)) =
            states.iter().find(|it| it.0 == node && fault == Fault::UploadsFailing)
        {
            cause += &time_left(state);
        }
        out.report(fault, &format!("topic {topic}"), cause, next);
    }
    let Some((_, first)) = states.first() else { return };
    mismatch(first, out);
    match states.iter().find_map(|(id, state)| Some((*id, *state, state.controller.as_ref()?))) {
        Some((id, state, controller)) => {
            backup(id, controller, out);
            if is_ready(state) {
                purges(id, controller, out);
            }
        }
        None => {
            let reason = "the active controller did not report its metadata backups and purges";
            let gap = Gap::new(reason, "check again once the quorum's leader is reachable");
            out.skip(Check::Tiering, "cluster", &gap);
        }
    }
}

/// The partitions that wait for their history. The `damage` check reports a missing survey.
fn restores(facts: &Facts, out: &mut Diagnosis) {
    let mut topics = BTreeMap::new();
    let problems = facts.damage.iter().flat_map(problem::all);
    for problem in problems.filter(|problem| problem.kind == Kind::Restoring) {
        topics.entry(problem.topic).or_insert((0, problem)).0 += 1;
    }
    for (topic, (count, Problem { partition, kind, detail, .. })) in topics {
        let cause =
            format!("{count} partition(s) are offline, such as partition {partition}: {detail}");
        let next = kind.next_step(topic, partition);
        out.report(Fault::RestoreIncomplete, &format!("topic {topic}"), cause, next);
    }
}

/// Whether the node has an object store that it cannot use, and so evicts nothing.
pub(super) fn lacks_store(node: &Node) -> bool {
    let report = node.tiering.as_ref().ok().and_then(Option::as_ref);
    report.and_then(|it| it.node.as_ref()).is_some_and(|it| it.state.is_some() && !is_ready(it))
}

fn is_ready(node: &NodeState) -> bool {
    node.state.as_deref() == Some("ready")
}

fn span(ms: u64) -> HumanDuration {
    HumanDuration(Duration::from_millis(ms))
}

/// Appends the node's error, which only a user with DESCRIBE_CONFIGS on the cluster receives.
fn with_error(cause: &str, error: Option<&String>) -> String {
    error.map_or_else(|| cause.to_owned(), |error| format!("{cause}: {error}"))
}

fn store(object: &str, node: &NodeState, out: &mut Diagnosis) {
    let (fault, cause, next) = match node.state.as_deref() {
        None | Some("ready") => return,
        Some("starting") => (
            Fault::StoreUnused,
            "the node has not claimed the object store yet, so it uploads nothing",
            "check again in two minutes; the claim needs a quorum leader, a response from the store, \
             and the end of any other process's heartbeat",
        ),
        Some("rejected") => (
            Fault::StoreRejected,
            "the node cannot use the object store, so it uploads nothing and reads of evicted \
             records may fail",
            "correct the bucket, its permissions or the key's files, or else correct ottla.remote.url \
             or the credentials and restart the node; its log has the error",
        ),
        Some("fenced") => (
            Fault::StoreFenced,
            "a restore, a quorum recovery or another copy of this cluster has the object store, so \
             the node uploads nothing and its disks fill",
            "move the clients to the cluster that has the store, and stop this node; if a restore \
             was a mistake, run 'ottla cluster unfence' instead; if this backup is to replace that \
             cluster, stop both and run 'ottla quorum recover'",
        ),
        Some(_) => (
            Fault::StoreUnavailable,
            "the node's check of the object store fails, so its uploads wait and reads of evicted \
             records may fail",
            "check the store, the node's network path to it and the node's log; the node retries \
             automatically",
        ),
    };
    out.report(fault, object, with_error(cause, node.error.as_ref()) + &time_left(node), next);
}

/// The end of a cause that stops eviction.
fn time_left(node: &NodeState) -> String {
    let least = node.outage_margins_ms.iter().min_by_key(|(_, ms)| **ms);
    least.map_or_else(String::new, |(path, ms)| format!("; without eviction, {}", fills(path, *ms)))
}

fn fills(path: &str, margin_ms: u64) -> String {
    match margin_ms {
        0 => format!("{path} has no space left for writes"),
        YEAR_MS.. => format!("{path} has space for over a year at the current rate"),
        _ => format!("{path} rejects writes in {} at the current rate", span(margin_ms)),
    }
}

fn outage_margins(object: &str, node: &NodeState, out: &mut Diagnosis) {
    for (path, ms) in &node.outage_margins_ms {
        // The finding of a store that is not ready has the time.
        if is_ready(node) && *ms < OUTAGE_MARGIN_MIN_MS {
            out.report(
                Fault::OutageMarginLow,
                object,
                format!("if the object store fails now, {}", fills(path, *ms)),
                "lower ottla.remote.evict.disk.percent or the topics' local.retention.ms, or add \
                 disks or nodes",
            );
        }
    }
}

/// The requests that keep failing, unless the `faults` of the node's partitions report them.
fn requests(object: &str, node: &NodeState, faults: &BTreeSet<Fault>, out: &mut Diagnosis) {
    let is_purge_failing = node.controller.as_ref().is_some_and(|it| it.is_purge_failing);
    for failure in node.lasting_failures.iter().filter(|_| is_ready(node)) {
        let LastingFailure { operation, code, targets, attempts, duration_ms, error, .. } = failure;
        let (fault, what, next) = match &**operation {
            "get" => (Fault::RemoteReadsFailing, "reads of", ALLOW_READS),
            "put" if faults.contains(&Fault::UploadsFailing) => continue,
            "put" => (Fault::StoreRequestsFailing, "writes to", ALLOW_UPLOADS),
            "delete" if is_purge_failing || faults.contains(&Fault::PurgeStuck) => continue,
            "delete" => (Fault::StoreRequestsFailing, "deletions of", ALLOW_DELETION),
            "list" => (Fault::StoreRequestsFailing, "listings of", ALLOW_DELETION),
            _ => (Fault::StoreRequestsFailing, "requests for", ALLOW_UPLOADS),
        };
        let cause = format!(
            "{what} {targets} path(s) in the object store keep failing with {code}, one of them \
             {attempts} times in {}",
            span(*duration_ms)
        );
        out.report(fault, object, with_error(&cause, error.as_ref()), next);
    }
}

fn mismatch(node: &NodeState, out: &mut Diagnosis) {
    let mut parts: Vec<_> = (node.stores.iter().zip(1..))
        .map(|(nodes, number)| format!("store {number} on node(s) {}", some_of(nodes)))
        .collect();
    if !node.nodes_without_store.is_empty() {
        parts.push(format!("no store on node(s) {}", some_of(&node.nodes_without_store)));
    }
    if parts.len() > 1 {
        out.report(
            Fault::StoreMismatch,
            "cluster",
            format!("the running nodes differ in ottla.remote.url: {}", parts.join("; ")),
            "set the same URL on every node, and restart those that you change; a rolling restart \
             that adds or moves the store causes this until it ends",
        );
    }
}

/// The faults of a partition, each with its cause and next step.
fn partition(
    one: &PartitionReport,
    uploads: &Uploads,
    is_ready: bool,
) -> impl Iterator<Item = (Fault, String, String)> {
    let problem = uploads.problem.as_ref().map(|problem| {
        let (fault, next) = match &*problem.kind {
            "missing" => (
                Fault::RemoteRecordsMissing,
                "start any stopped replica, which takes over if it has the records; otherwise put the \
                 partition's objects back from the bucket's versions or a backup, or give the \
                 records up with 'ottla topic delete-records'",
            ),
            "fenced" => (
                Fault::UploadsFenced,
                "this is usual during a failover; if it lasts, check that the node receives \
                 metadata, and that no other cluster writes to the prefix",
            ),
            _ => (Fault::RemoteObjectDamaged, "the node's log has the details"),
        };
        // The message of a missing range has a less specific step.
        match problem.message.split_once("; ") {
            Some((cause, step)) if fault == Fault::RemoteObjectDamaged => {
                (fault, cause.to_owned(), format!("{step}; {next}"))
            }
            Some((cause, _)) => (fault, cause.to_owned(), next.to_owned()),
            None => (fault, problem.message.clone(), next.to_owned()),
        }
    });
    let delay = problem.or_else(|| is_ready.then(|| stall(one, uploads)).flatten());
    let delay = delay.or_else(|| recovery_point(one, uploads));
    let deletion = uploads.failures.iter().find(|it| is_deletion(it) && is_repeated(it));
    let deletion = deletion.filter(|_| is_ready).map(|failure| {
        let cause = format!("{} attempts to delete expired objects failed", failure.attempts);
        (Fault::PurgeStuck, with_error(&cause, failure.error.as_ref()), ALLOW_DELETION.to_owned())
    });
    delay.into_iter().chain(deletion)
}

const ALLOW_READS: &str = "correct the error, such as a missing permission to get objects, or a \
                           lifecycle rule that has archived them; consumers of evicted records \
                           wait until then";
const ALLOW_UPLOADS: &str = "correct the error in the node's log, such as a missing permission to \
                             get or put objects; the node retries automatically";
const ALLOW_DELETION: &str = "check that the credentials may list and delete objects, and that no \
                              object lock protects them; the node retries automatically";

fn is_deletion(failure: &Failure) -> bool {
    failure.operation == "delete"
}

const fn is_repeated(failure: &Failure) -> bool {
    failure.attempts >= FAILURES_MIN
}

/// Why the records that are ready do not reach a working store.
fn stall(one: &PartitionReport, uploads: &Uploads) -> Option<(Fault, String, String)> {
    let mut repeated = uploads.failures.iter().filter(|it| !is_deletion(it) && is_repeated(it));
    if let Some(failure) = repeated.clone().find(|it| it.operation == "verify") {
        let cause = format!(
            "{} attempts to read uploaded records back failed, so any that are still local are not evicted",
            failure.attempts
        );
        let cause = with_error(&cause, failure.error.as_ref());
        return Some((Fault::UploadsFailing, cause, ALLOW_UPLOADS.to_owned()));
    }
    // Any other failure is outdated if nothing is left to do.
    if !uploads.has_backlog && one.remote.size_bytes.is_some() {
        return None;
    }
    if let Some(failure) = repeated.next() {
        let Failure { operation, attempts, error } = failure;
        let cause = format!("uploads have stopped after {attempts} failed '{operation}' steps");
        return Some((
            Fault::UploadsFailing,
            with_error(&cause, error.as_ref()),
            ALLOW_UPLOADS.to_owned(),
        ));
    }
    let limit_ms = uploads.interval_ms.saturating_mul(LATE_INTERVALS).max(UPLOAD_LAG_MIN_MS);
    (uploads.has_backlog && uploads.unsaved_ms > limit_ms).then(|| {
        let size = one.remote.upload_lag_bytes.map(|bytes| format!(" ({})", HumanBytes(bytes)));
        let (size, waited) = (size.unwrap_or_default(), span(uploads.unsaved_ms));
        (
            Fault::UploadLag,
            format!("records{size} have waited {waited} for their upload"),
            "check the store's throughput, and raise remote.log.manager.copy.max.bytes.per.second \
             or remote.log.manager.copier.thread.pool.size"
                .to_owned(),
        )
    })
}

fn recovery_point(one: &PartitionReport, uploads: &Uploads) -> Option<(Fault, String, String)> {
    // The manual recommends that for compacted topics which need no restore.
    let is_excluded = one.remote.is_copy && uploads.is_disabled;
    let limit_ms = uploads.interval_ms.saturating_mul(LATE_INTERVALS).max(RECOVERY_POINT_MAX_MS);
    if is_excluded || uploads.unsaved_ms <= limit_ms {
        return None;
    }
    let topic = &one.topic;
    let next = if uploads.is_disabled {
        format!("run 'ottla config set --topic {topic} remote.log.copy.disable=false'")
    } else if uploads.has_backlog {
        "make the object store available to the node".to_owned()
    } else {
        "lower the topic's remote.copy.lag.ms and remote.copy.lag.bytes, or its segment.ms"
            .to_owned()
    };
    let cause =
        format!("a restore would lose the records of the last {}", span(uploads.unsaved_ms));
    Some((Fault::RecoveryPointOld, cause, next))
}

fn backup(node: i32, controller: &ControllerState, out: &mut Diagnosis) {
    let ControllerState { backup_lag_ms, backup_interval_ms, backup_error, .. } = controller;
    if *backup_lag_ms > backup_interval_ms.saturating_mul(LATE_INTERVALS).max(BACKUP_LAG_MIN_MS) {
        let cause = format!(
            "the object store has lacked a metadata change for {}, so a restore would undo it",
            span(*backup_lag_ms)
        );
        out.report(
            Fault::MetadataBackupLate,
            "cluster",
            with_error(&cause, backup_error.as_ref()),
            format!("check the log of node {node}, and that it may put objects below backups/"),
        );
    }
}

fn purges(node: i32, controller: &ControllerState, out: &mut Diagnosis) {
    let stuck = controller.purges.iter();
    let stuck =
        stuck.filter(|it| controller.is_purge_failing || it.overdue_ms > PURGE_OVERDUE_MAX_MS);
    let Some(oldest) = stuck.clone().max_by_key(|it| it.overdue_ms) else { return };
    let cause = format!(
        "the objects of {} deleted or untiered topic(s) are still in the store, such as {} in {}, \
         due for {}",
        stuck.count(),
        oldest.topic,
        oldest.directory,
        span(oldest.overdue_ms)
    );
    let next = if controller.is_purge_failing {
        ALLOW_DELETION.to_owned()
    } else {
        format!(
            "check the log of node {node}, and that it trusts its clock; a large purge takes hours"
        )
    };
    out.report(
        Fault::PurgeStuck,
        "cluster",
        with_error(&cause, controller.purge_error.as_ref()),
        next,
    );
}
