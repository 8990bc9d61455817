//! Drives the archiver of one leadership.

use std::{borrow::Cow, ops::Range, pin::pin, time::Duration};

use ottla_cluster::ReplicaRequest;
use ottla_core::base::{LeaderEpoch, Offset};
use ottla_tiering::{
    bucket::Version,
    tier::{Action, Archiver, Failing, Fence, Inputs, Policy, Problem, Replica, Retention, Shape},
};
use rand::RngExt;
use tokio::time::{self, Instant};
use tracing::{debug, error, info, warn};

use super::{local::Local, requests::Requests, settings::TopicSettings};

/// How often eviction and the status proceed while an action is slow.
const SLOW_ACTION_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two notifications of the followers about a lost object, and their timeout.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the leadership, the generation or the topic's incarnation ends. This replica has found
/// the `suspect` offsets damaged in the bucket.
pub(super) async fn lead(
    local: &mut Local,
    generation: u64,
    leader_epoch: LeaderEpoch,
    suspect: Option<Range<Offset>>,
) {
    let (place, fence) = (local.place(&local.settings()), Fence { generation, leader_epoch });
    let seed = local.shared.random.lock().random();
    let mut archiver = Archiver::new(place, fence, Shape::default(), seed);
    let mut requests = Requests::new(place, fence);
    let mut saved_tail = local.shared.statuses.watch_tail(place.id);
    suspect.into_iter().for_each(|offsets| archiver.handle_suspect(offsets));
    let mut reported =
        Reported { fence, problem: None, revision: None, failures: Vec::new(), notified: None };
    loop {
        let (settings, now) = (local.settings(), local.shared.now());
        let log = local.snapshot(now);
        // After the snapshot, which is of this leadership only if that has not ended.
        let is_current = local.is_wanted()
            && local.partition.state().leader_epoch() == Some(leader_epoch)
            && local.place(&settings) == place
            && local.shared.remote.claimed().ok().is_none_or(|it| it.generation == generation);
        if !is_current {
            break;
        }
        let policy = effective_policy(local, &settings, &log);
        let inputs = Inputs { log: &log, policy: &policy, now };
        if let Some(offset) = local.poll_failed_read() {
            archiver.handle_failed_read(offset);
        }
        if let Some(tail) = *saved_tail.borrow_and_update() {
            archiver.handle_tail(tail, inputs);
        }
        let action = archiver.next(inputs);
        if matches!(action, Action::Wait(_)) && !archiver.is_retrying(now) {
            requests.forget_obsolete_failures();
        }
        reported.failures.clone_from(&requests.failures);
        reported.publish(local, &archiver, inputs);
        if !archiver.is_replacing() {
            requests.resume_compaction();
        }
        if let Action::Wait(mut wait) = action {
            if !local.evict(&log, archiver.covered(), archiver.manifest(), &settings).await {
                // A segment that is due but not uploaded is evicted after the upload.
                let first = log.segments.first();
                let is_covered = first.is_some_and(|it| it.end <= archiver.uploaded());
                let is_awaited = is_covered || policy.uploads && policy.lag.is_none();
                let eviction = log.eviction_deadline(&policy, now).filter(|_| is_awaited);
                wait.until_ms = wait.until_ms.into_iter().chain(eviction).min();
                tokio::select! {
                    biased;
                    () = local.sleep(wait, &log) => {}
                    Ok(()) = saved_tail.changed() => {}
                }
            }
            continue;
        }
        // A partition with a backlog never waits.
        if matches!(action, Action::Upload(_) | Action::Verify { .. }) {
            local.evict(&log, archiver.covered(), archiver.manifest(), &settings).await;
        }
        let mut outcome = pin!(requests.perform(local, action, &settings));
        let meanwhile = async {
            loop {
                time::sleep(SLOW_ACTION_INTERVAL).await;
                let now = local.shared.now();
                let log = local.snapshot(now);
                if local.partition.state().leader_epoch() == Some(leader_epoch) {
                    reported.publish(local, &archiver, Inputs { log: &log, policy: &policy, now });
                    local.evict(&log, archiver.covered(), archiver.manifest(), &settings).await;
                } else {
                    local.shared.statuses.remove(place.id, fence);
                }
            }
        };
        let outcome = tokio::select! {
            outcome = &mut outcome => outcome,
            never = meanwhile => never,
        };
        archiver.handle(outcome, local.shared.now());
    }
    local.shared.statuses.remove(place.id, fence);
    requests.resume_compaction();
    requests.discard(local, archiver.resign()).await;
}

/// The topic's policy, adapted to this partition.
fn effective_policy<'a>(
    local: &Local,
    settings: &'a TopicSettings,
    log: &Replica,
) -> Cow<'a, Policy> {
    let mut policy = Cow::Borrowed(&settings.policy);
    if policy.is_copy && log.local_start > log.start {
        // A node's file made a tiered topic compacted. A copy would replace the evicted records.
        policy.to_mut().is_copy = false;
    } else if !policy.is_copy && local.partition.state().is_read_only_mirror() {
        // A mirror keeps every record that its source has, so only the link deletes any.
        policy.to_mut().total = Retention::default();
    }
    policy
}

/// What has been logged, so that each change is logged once.
struct Reported {
    fence: Fence,
    problem: Option<Problem>,
    revision: Option<u64>,
    failures: Vec<Failing>,
    /// When the followers last learned of a lost object.
    notified: Option<Instant>,
}

impl Reported {
    fn publish(&mut self, local: &Local, archiver: &Archiver<Version>, inputs: Inputs<'_>) {
        let (mut status, log) = (archiver.status(inputs), local.partition.log());
        status.failures.clone_from(&self.failures);
        let log = log.name();
        if status.problem != self.problem {
            match &status.problem {
                // Usual during a failover.
                Some(problem @ Problem::Fenced(_)) => info!(log, %problem, "stopped uploading"),
                Some(problem) => error!(log, %problem, "tiered storage needs an operator"),
                None => info!(log, "the problem with tiered storage is resolved"),
            }
            self.problem.clone_from(&status.problem);
        }
        if let Some(manifest) = &status.manifest
            && self.revision.replace(manifest.revision) != Some(manifest.revision)
            && let cut = manifest.cuts.last().filter(|cut| cut.revision == manifest.revision)
            && (cut.is_some()
                || manifest.branches.iter().any(|it| it.ended_in == manifest.revision))
        {
            warn!(
                log, offset = cut.map(|cut| cut.offset.0), directory = %manifest.place,
                "the bucket had records that this leader lacks; their objects stay there until an \
                 operator deletes them"
            );
        }
        local.shared.statuses.set(local.partition.id(), self.fence, status);
        if let Some(lost) = archiver.lost_offsets()
            && self.notified.is_none_or(|at| at.elapsed() >= NOTIFY_INTERVAL)
        {
            self.notified = Some(Instant::now());
            notify_followers(local, &lost);
        }
    }
}

/// A follower that still has the `lost` records takes over, and uploads them again.
fn notify_followers(local: &Local, lost: &Range<Offset>) {
    let (id, image) = (local.partition.id(), local.shared.quorum.image());
    let in_sync = image.partition(id).into_iter().flat_map(|it| it.isr.iter().copied());
    for node in in_sync.filter(|node| *node != local.shared.reporter.node) {
        let (replica_calls, request) =
            (local.shared.replica_calls.clone(), ReplicaRequest::LostObject(id, lost.clone()));
        tokio::spawn(async move {
            let deadline = Instant::now() + NOTIFY_INTERVAL;
            if let Err(error) = replica_calls.call(node, request, deadline).await {
                debug!(%error, "cannot notify a follower of a lost object; retrying");
            }
        });
    }
}
