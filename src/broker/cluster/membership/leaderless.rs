//! What a member does while it knows no quorum leader.
//!
//! It announces itself to the leader that its seeds know, which may lack its address or may have
//! replaced it ([`super::rejoin`]). If no seed knows a leader, it reports which voters are missing.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use ottla_core::base::NodeId;
use ottla_quorum::{Configuration, Handle};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tracing::{error, info, warn};

use super::{
    formation::{Blocker, LastBlocker},
    rejoin::{self, diverged_store, rolled_back_store},
    seeds::{Seed, Seeds, diagnose},
};
use crate::{
    LocalNode,
    reports::diagnosis::{Cause, Diagnosis, Unreachable},
    wire::{Answer, Ask, Inquire, Joined},
};

/// The shortest pause before each attempt to find the leader.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Each attempt is a handshake with every seed. All learners together make one per such interval.
const ATTEMPT_SPACING: Duration = Duration::from_millis(100);
/// How long a voter may take to respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a majority may be missing, as during a restart, before that is logged as an error.
const GRACE: Duration = Duration::from_secs(5);

/// Qualifies every mention of quorum recovery: a node cannot tell lost voters from unreachable ones.
pub(crate) const RECOVERY_ADVICE: &str = "Only if a majority of the voters has permanently lost \
     its disks or metadata stores, use `ottla quorum recover` (see docs/recovery/quorum.md); \
     if those voters still run, it splits the cluster. If every node has lost its disks, see \
     docs/recovery/restore-cluster.md instead";

/// The result of one attempt to find the leader.
enum Attempt {
    /// The leader replaced this node's peer id with a new one.
    Readmitted(u64),
    /// The leader did not accept this node, or could not be reached.
    Rejected(Blocker),
    /// Too few voters respond to elect a leader.
    NoMajority(String),
    /// A leader should be known soon.
    Pending,
}

/// Searches for the quorum leader, and records why there is none.
pub struct LeaderSearch {
    local: Arc<LocalNode>,
    seeds: Arc<Seeds>,
    blocker: Arc<LastBlocker>,
    is_shut_out: Mutex<bool>,
}

impl LeaderSearch {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        seeds: Arc<Seeds>,
        blocker: Arc<LastBlocker>,
    ) -> Arc<Self> {
        Arc::new(Self { local, seeds, blocker, is_shut_out: Mutex::default() })
    }

    /// Searches for the leader whenever none is known, until the quorum stops. `report` receives
    /// the reason why there is none, if it is known.
    pub async fn run(self: Arc<Self>, report: impl Fn(Option<String>)) {
        let Some(quorum) = self.local.quorum() else { return };
        let mut status = quorum.watch_status();
        while status.wait_for(|status| status.raft.leader.is_none()).await.is_ok() {
            self.search(false, &report).await;
        }
    }

    /// Returns `None` once a leader is known. If `may_rejoin` is set and this node's peer id is no
    /// longer a member, returns the new peer id that the leader assigned instead.
    pub async fn search(&self, may_rejoin: bool, report: impl Fn(Option<String>)) -> Option<u64> {
        let quorum = self.local.quorum()?;
        let report = |blocker: Option<String>| {
            self.blocker.set(blocker.clone());
            report(blocker);
        };
        let started = Instant::now();
        let (mut logged_rejection, mut logged_outage) = (None, false);
        let search = async {
            let (first, later) = pauses(&quorum.status().configuration, self.local.node_id());
            // The leader may lack the address of a node that starts.
            let mut pause = if may_rejoin { RETRY_INTERVAL } else { first };
            loop {
                sleep(std::mem::replace(&mut pause, later)).await;
                let attempt = self.announce(quorum, may_rejoin).await;
                *self.is_shut_out.lock() = matches!(attempt, Attempt::Rejected(_));
                match attempt {
                    Attempt::Readmitted(peer_id) => return peer_id,
                    Attempt::Pending => report(None),
                    Attempt::Rejected(blocker) => {
                        let is_warning = blocker.is_warning(started.elapsed());
                        let reason = blocker.text;
                        if is_warning && logged_rejection.as_ref() != Some(&reason) {
                            warn!("{reason}");
                            logged_rejection = Some(reason.clone());
                        }
                        report(Some(reason));
                    }
                    Attempt::NoMajority(reason) => {
                        if !logged_outage && started.elapsed() >= GRACE {
                            error!("{reason}");
                            logged_outage = true;
                        }
                        report(Some(reason));
                    }
                }
            }
        };
        let mut status = quorum.watch_status();
        let peer_id = tokio::select! {
            biased;
            _ = status.wait_for(|status| status.raft.leader.is_some()) => None,
            peer_id = search => Some(peer_id),
        };
        if logged_outage {
            info!("the metadata quorum has a leader again");
        }
        *self.is_shut_out.lock() = false;
        report(None);
        peer_id
    }

    /// Whether this node lacks a leader for a cause of its own: its peers reject it, or they have a
    /// leader that it cannot join. The cluster then continues without it.
    pub fn is_shut_out(&self) -> bool {
        *self.is_shut_out.lock()
    }

    async fn announce(&self, quorum: &Handle, may_rejoin: bool) -> Attempt {
        let integrity = quorum.integrity();
        if integrity.diverged_from.is_some() && !integrity.is_rolled_back {
            return Attempt::Rejected(Blocker::fault(diverged_store()));
        }
        let deadline = Instant::now() + PROBE_TIMEOUT;
        let (seeds, callers) =
            tokio::join!(self.seeds.poll_all(), self.seeds.poll_callers(deadline));
        let mut asked = vec![self.local.node_id().0];
        let mut rejection = None;
        for seed in seeds.iter().map(|(_, seed)| seed).chain(&callers) {
            let Seed::Node(peer, standing) = seed else { continue };
            let Some(leader) = standing.leader.as_ref() else { continue };
            if asked.contains(&leader.node_id) {
                continue;
            }
            asked.push(leader.node_id);
            let join = rejoin::request(self.local.member(), quorum, may_rejoin);
            match self.seeds.join_through(peer, standing, join).await {
                Ok(Joined { peer_id, is_new: true }) => return Attempt::Readmitted(peer_id),
                Ok(_) => return Attempt::Pending,
                Err(reason) => rejection = Some(reason),
            }
        }
        if quorum.integrity().is_rolled_back {
            let text = rolled_back_store(rejection.map(|blocker| blocker.text));
            return Attempt::Rejected(Blocker::fault(text));
        }
        if let Some(reason) = rejection {
            return Attempt::Rejected(reason);
        }
        match no_majority(&self.probe_voters(quorum).await) {
            Some(reason) => Attempt::NoMajority(reason),
            None => diagnose(&seeds)
                .explain_rejection()
                .map(Blocker::fault)
                .map_or(Attempt::Pending, Attempt::Rejected),
        }
    }

    /// Each voter, and why it cannot vote, if it cannot.
    async fn probe_voters(&self, quorum: &Handle) -> Vec<(NodeId, Option<Unreachable>)> {
        let status = quorum.status();
        let configuration = &status.configuration;
        let voters = configuration.members.iter().filter(|(id, _)| configuration.is_voter(**id));
        let voters: Vec<NodeId> = voters.map(|(_, member)| member.node_id).collect();
        let deadline = Instant::now() + PROBE_TIMEOUT;
        let probe = |node: NodeId| async move {
            if node == self.local.node_id() {
                return (node, None);
            }
            let failure = match self.local.request(node, Ask::Inquire(Inquire {}), deadline).await {
                Ok(Answer::Standing(standing)) if standing.has_bad_store => {
                    let detail = "its metadata store is damaged or went back in time".to_owned();
                    Some(Unreachable { cause: Cause::BadStore, detail })
                }
                Ok(Answer::Standing(standing)) if standing.is_member => None,
                Ok(_) => {
                    let detail = "its metadata directory is empty".to_owned();
                    Some(Unreachable { cause: Cause::NoMetadata, detail })
                }
                Err(error) => Some((&error).into()),
            };
            (node, failure)
        };
        join_all(voters.into_iter().map(probe)).await
    }
}

/// The pauses before a node's first attempt and between later ones. Learners take turns, because the
/// seeds are usually the voters, which must hold an election meanwhile.
fn pauses(configuration: &Configuration, own: NodeId) -> (Duration, Duration) {
    let learners = configuration.members.iter().filter(|(peer, _)| !configuration.is_voter(**peer));
    let learners: Vec<NodeId> = learners.map(|(_, member)| member.node_id).collect();
    let Some(turn) = learners.iter().position(|node| *node == own) else {
        return (RETRY_INTERVAL, RETRY_INTERVAL);
    };
    let spacing = |count: usize| ATTEMPT_SPACING * u32::try_from(count).unwrap_or(u32::MAX);
    (RETRY_INTERVAL + spacing(turn), RETRY_INTERVAL.max(spacing(learners.len())))
}

/// Describes the outage if at most half of the voters can vote.
fn no_majority(voters: &[(NodeId, Option<Unreachable>)]) -> Option<String> {
    let mut diagnosis = Diagnosis::default();
    for (node, failure) in voters {
        if let Some(failure) = failure {
            diagnosis.add(format!("voter {node}"), failure.clone());
        }
    }
    let available = voters.iter().filter(|(_, failure)| failure.is_none()).count();
    let explanation = diagnosis.explain().filter(|_| available <= voters.len() / 2)?;
    let outage = format!(
        "the metadata quorum has no leader, and only {available} of {} voters are available to \
         this node",
        voters.len()
    );
    Some(if diagnosis.cause().is_some_and(Cause::is_rejection) {
        // The voters are running, so a recovery is not the remedy.
        format!("{explanation}. Until then, {outage}")
    } else {
        format!("{outage}: {explanation}. {RECOVERY_ADVICE}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(causes: &[Option<Cause>]) -> Vec<(NodeId, Option<Unreachable>)> {
        let failure = |cause| Unreachable { cause, detail: "detail".to_owned() };
        (1..).zip(causes).map(|(id, cause)| (NodeId(id), cause.map(failure))).collect()
    }

    #[test]
    fn learners_take_turns_and_voters_do_not() {
        let directory_id = ottla_core::base::DirectoryId(uuid::Uuid::nil());
        let member =
            |id: u32| (u64::from(id), ottla_quorum::Member { node_id: NodeId(id), directory_id });
        let mut configuration = Configuration::of_voters((1..=103).map(member).collect());
        configuration.conf_state.learners = configuration.conf_state.voters.split_off(3);
        let pauses_ms = [1, 4, 103].map(|id| {
            let (first, later) = pauses(&configuration, NodeId(id));
            (first.as_millis(), later.as_millis())
        });
        assert_eq!(pauses_ms, [(1000, 1000), (1000, 10_000), (10_900, 10_000)]);
    }

    #[test]
    fn half_of_the_voters_is_no_majority() {
        let down = Some(Cause::NoResponse);
        assert_eq!(no_majority(&voters(&[None, None, down])), None);
        assert_eq!(no_majority(&[]), None);
        let text = no_majority(&voters(&[None, None, down, down])).unwrap();
        for expected in ["only 2 of 4 voters", "voter 3", "voter 4", "ottla quorum recover"] {
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn recovery_is_not_suggested_while_a_voter_rejects_connections() {
        let causes = [None, Some(Cause::NoResponse), Some(Cause::Certificate)];
        let text = no_majority(&voters(&causes)).unwrap();
        assert!(text.starts_with("TLS authentication") && !text.contains("recover"), "{text}");
    }
}
