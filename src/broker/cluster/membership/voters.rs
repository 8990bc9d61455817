//! Joins, voter changes and descriptions of the quorum, which its leader serves.
//!
//! [`Members`] keeps no state: the members are in the quorum's configuration, and the nodes that must
//! not vote are in the metadata.

use std::{sync::Arc, time::Duration};

use ottla_controller::{ExcludeVoterRequest, Request};
use ottla_core::base::{DirectoryId, NodeId};
use ottla_quorum::{
    CAUGHT_UP_MAX_ENTRIES, Change, ChangeError, Configuration, Handle, Member, MembersError, Status,
};
use ottla_transport::PeerInfo;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{info, warn};
use uuid::Uuid;

use super::rejoin::{self, RejoinError};
pub use crate::wire::VotersChange;
use crate::{
    Controllers, Description, Fencer, LeaderError, LocalNode,
    driver::RequestError,
    wire::{Answer, Ask, Describe, Done, Join, Joined, Voters},
};

mod choice;
mod target;
#[cfg(test)]
mod tests;

/// The pause before a change is tried again that another one is in the way of.
const PAUSE: Duration = Duration::from_millis(50);
/// How long a leader waits to hear of the others, of whom one could take its place.
const SUCCESSOR_MAX: Duration = Duration::from_secs(2);
/// How long before the deadline an asker is told what still is in the way, so that it hears of it.
const LAST_WORD: Duration = Duration::from_millis(500);
/// How long a node that leaves may take to fall silent and be removed.
const FAREWELL: Duration = Duration::from_secs(2);

/// Why the voters are not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VotersError {
    /// The leader said why. Nothing was done.
    #[error("{0}")]
    Refused(String),
    /// The leader gave no answer.
    #[error(transparent)]
    Leader(#[from] LeaderError),
}

/// What came of a change here.
enum Outcome {
    Done,
    NotLeader,
    Unknown,
    Refused(String),
}

impl From<Outcome> for Answer {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Done => Self::Done(Done {}),
            // The asker asks the next leader.
            Outcome::NotLeader => Self::NotLeader(crate::wire::NotLeader { leader: None }),
            Outcome::Unknown => Self::Unknown(Done {}),
            Outcome::Refused(text) => Self::refused(text),
        }
    }
}

/// Changes and describes the quorum's members.
pub struct Members {
    local: Arc<LocalNode>,
    controllers: Controllers,
    fencer: Arc<Fencer>,
}

impl Members {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        controllers: Controllers,
        fencer: Arc<Fencer>,
    ) -> Arc<Self> {
        Arc::new(Self { local, controllers, fencer })
    }

    /// Adds or removes a voter, or hands the leadership to one. Waits for a learner to catch up and
    /// for a change that is under way.
    ///
    /// # Errors
    /// See [`VotersError`].
    pub async fn change_voters(
        &self,
        change: VotersChange,
        node: NodeId,
        directory: Option<DirectoryId>,
        deadline: Instant,
    ) -> Result<(), VotersError> {
        let request = Voters {
            node_id: node.0,
            directory_id: directory.map(|id| id.0.as_bytes().to_vec()),
            change: change.into(),
        };
        let ask = Ask::Voters(request.clone());
        let serve_here = || self.change_voters_here(request.clone(), deadline);
        // Every change is idempotent, so it may be repeated.
        match self.local.request_leader(&ask, true, deadline, serve_here).await? {
            Answer::Done(_) => Ok(()),
            Answer::Refused(refused) => Err(VotersError::Refused(refused.text)),
            _ => Err(LeaderError::Unknown.into()),
        }
    }

    pub(crate) async fn change_voters_here(&self, asked: Voters, deadline: Instant) -> Answer {
        let Some(quorum) = self.local.quorum() else { return self.local.not_leader() };
        let node = NodeId(asked.node_id);
        let directory = asked.directory_id.as_deref().and_then(|id| Uuid::from_slice(id).ok());
        let place = Place { node, directory: directory.map(DirectoryId) };
        let changing = async {
            // Before anything is noted down of a node that is not meant.
            if let Err(outcome) = place.find(&quorum.status()) {
                return outcome;
            }
            match asked.change() {
                VotersChange::Add => match self.exclude(node, false, deadline).await {
                    Ok(()) => promote(quorum, place, deadline).await,
                    Err(outcome) => outcome,
                },
                VotersChange::Remove => {
                    // First, so that it is not promoted again in between.
                    let excluded = self.exclude(node, true, deadline).await;
                    let outcome = match excluded {
                        Ok(()) => demote(quorum, place).await,
                        Err(outcome) => outcome,
                    };
                    if let Outcome::Refused(_) = outcome {
                        // Where it stays excluded, it is a voter all the same.
                        let _ = self.exclude(node, false, deadline).await;
                    }
                    outcome
                }
                VotersChange::Lead => lead(quorum, place).await,
            }
        };
        match timeout_at(deadline, changing).await {
            Ok(outcome) => {
                if let Outcome::Done = outcome {
                    info!(%node, change = ?asked.change(), "the voters of the metadata quorum changed");
                }
                outcome.into()
            }
            Err(_) => Answer::Unknown(Done {}),
        }
    }

    /// Keeps a node from being promoted by itself, or allows it again.
    async fn exclude(
        &self,
        node: NodeId,
        excluded: bool,
        deadline: Instant,
    ) -> Result<(), Outcome> {
        let request = Request::ExcludeVoter(ExcludeVoterRequest { node_id: node.0, excluded });
        match self.controllers.decide_here(request, None, deadline).await {
            Ok(_) => Ok(()),
            Err(RequestError::NotController) => Err(Outcome::NotLeader),
            Err(_) => Err(Outcome::Unknown),
        }
    }

    /// Admits a node as a learner, unless it is a member already.
    pub(crate) async fn handle_join(
        &self,
        from: &PeerInfo,
        join: &Join,
        deadline: Instant,
    ) -> Answer {
        let Some(quorum) = self.local.quorum() else { return self.local.not_leader() };
        let who = Member { node_id: from.node_id, directory_id: from.directory_id };
        if join.who.member() != Some(who) {
            return Answer::refused("a node can only send a join request for itself");
        }
        if let Err(outcome) = self.lift_former_exclusion(quorum, who, deadline).await {
            return match outcome {
                Outcome::NotLeader => self.local.not_leader(),
                outcome => outcome.into(),
            };
        }
        match timeout_at(deadline, admit(quorum, who, join)).await {
            Ok(Ok(joined)) => {
                if joined.peer_id != join.who.peer_id {
                    self.fencer.fence_former(who.node_id).await;
                }
                Answer::Joined(joined)
            }
            Ok(Err(Outcome::NotLeader)) => self.local.not_leader(),
            Ok(Err(outcome)) => outcome.into(),
            Err(_) => Answer::Unknown(Done {}),
        }
    }

    /// Lets a new node vote although an unregistered node with its id was removed from the voters.
    /// Unregistering cannot do this: the stopped node counts as active for a moment longer, and
    /// would be promoted.
    async fn lift_former_exclusion(
        &self,
        quorum: &Handle,
        who: Member,
        deadline: Instant,
    ) -> Result<(), Outcome> {
        let (image, node) = (quorum.image(), who.node_id);
        let is_new =
            image.broker(node).is_none() && quorum.status().configuration.peer_of(who).is_none();
        if is_new && image.is_excluded_voter(node) {
            self.exclude(node, false, deadline).await?;
        }
        Ok(())
    }

    /// Requests the status of the quorum from its leader.
    ///
    /// # Errors
    /// If no leader responds.
    pub async fn describe(&self, deadline: Instant) -> Result<Description, LeaderError> {
        let ask = Ask::Describe(Describe {});
        let serve_here = || self.describe_here(deadline);
        match self.local.request_leader(&ask, true, deadline, serve_here).await? {
            Answer::Description(description) => Ok(description),
            _ => Err(LeaderError::NoLeader),
        }
    }

    pub(crate) async fn describe_here(&self, deadline: Instant) -> Answer {
        let Some(quorum) = self.local.quorum() else { return self.local.not_leader() };
        // A leader that was deposed without noticing would report an outdated status.
        let mut deposed = quorum.watch_status();
        let is_confirmed = tokio::select! {
            read = timeout_at(deadline, quorum.read_index()) => matches!(read, Ok(Ok(_))),
            _ = deposed.wait_for(|status| !status.is_leader()) => false,
        };
        let status = quorum.status();
        if is_confirmed && status.is_leader() {
            Answer::Description(Description::of(&status))
        } else {
            self.local.not_leader()
        }
    }
}

/// Removes the learner of an unregistered node once it is silent, because a running one would join
/// again. As in Kafka, an operator must remove a voter first.
pub(crate) async fn dismiss(quorum: &Handle, node: NodeId, deadline: Instant) {
    let until = deadline.min(Instant::now() + FAREWELL);
    // After a timeout, unregistering the broker again completes the removal.
    let _ = timeout_at(until, remove_learner(quorum, node)).await;
}

/// Whom a change is about.
#[derive(Debug, Clone, Copy)]
struct Place {
    node: NodeId,
    directory: Option<DirectoryId>,
}

impl Place {
    /// The peer that is meant, where this node leads and so knows.
    fn find(self, status: &Status) -> Result<u64, Outcome> {
        let is_meant = |member: &Member| {
            let directory = self.directory.is_none_or(|id| id == member.directory_id);
            member.node_id == self.node && directory
        };
        let mut members = status.configuration.members.iter();
        match members.rfind(|(_, member)| is_meant(member)) {
            Some((peer_id, _)) => Ok(*peer_id),
            None if status.is_leader() => Err(self.unknown()),
            None => Err(Outcome::NotLeader),
        }
    }

    fn lags(self, is_active: bool, behind_entries: u64) -> Outcome {
        let node = self.node;
        Outcome::Refused(if is_active {
            format!(
                "node {node} did not catch up in time and is still {behind_entries} entries \
                 behind; replication continues, so try again later"
            )
        } else {
            format!("node {node} has not responded recently: start it and try again")
        })
    }

    fn unknown(self) -> Outcome {
        Outcome::Refused(match self.directory {
            None => format!(
                "node {} is not part of the cluster: start it with the cluster's seeds, and it \
                 joins as a learner automatically. If it has formed a second quorum by mistake, \
                 first stop all nodes of that quorum and wipe their data directories",
                self.node
            ),
            Some(directory) => format!(
                "node {} with directory {directory} is not part of the cluster; list the members \
                 with `ottla quorum describe`",
                self.node
            ),
        })
    }
}

async fn promote(quorum: &Handle, place: Place, deadline: Instant) -> Outcome {
    let started = Instant::now();
    loop {
        let status = quorum.status();
        let peer_id = match place.find(&status) {
            Ok(peer_id) => peer_id,
            Err(outcome) => return outcome,
        };
        let error = match quorum.change(Change::Promote(peer_id)).await {
            // Done before, perhaps for an asker that did not hear of it.
            Ok(_) | Err(MembersError::Refused(ChangeError::AlreadyVoter(_))) => {
                return Outcome::Done;
            }
            Err(error) => error,
        };
        let why = match (&error, outcome(&error, started)) {
            (MembersError::Refused(ChangeError::NotCaughtUp { behind_entries, .. }), _) => {
                place.lags(is_active(&status, peer_id), *behind_entries)
            }
            (_, Some(outcome)) => return outcome,
            (_, None) => Outcome::Refused(error.to_string()),
        };
        if Instant::now() + LAST_WORD >= deadline {
            return why;
        }
        sleep(PAUSE).await;
    }
}

async fn demote(quorum: &Handle, place: Place) -> Outcome {
    let started = Instant::now();
    loop {
        let status = quorum.status();
        let peer_id = match place.find(&status) {
            Ok(peer_id) => peer_id,
            Err(outcome) => return outcome,
        };
        match quorum.change(Change::Demote(peer_id)).await {
            Ok(_) | Err(MembersError::Refused(ChangeError::NotAVoter(_))) => return Outcome::Done,
            // The next leader does it.
            Err(MembersError::Refused(ChangeError::Leads(_))) => {
                let Some(successor) = successor(&status) else {
                    // A new leader has yet to hear of the others.
                    if started.elapsed() < SUCCESSOR_MAX {
                        sleep(PAUSE).await;
                        continue;
                    }
                    return Outcome::Refused(
                        "no other voter is caught up enough to take over as leader".to_owned(),
                    );
                };
                hand_over(quorum, successor).await;
            }
            Err(error) => match outcome(&error, started) {
                Some(outcome) => return outcome,
                None => sleep(PAUSE).await,
            },
        }
    }
}

async fn remove_learner(quorum: &Handle, node: NodeId) {
    let started = Instant::now();
    loop {
        let status = quorum.status();
        let Configuration { conf_state, members, .. } = &status.configuration;
        let mut learners = conf_state.learners.iter();
        let is_meant = |id: &&u64| members.get(*id).is_some_and(|member| member.node_id == node);
        let Some(peer_id) = learners.find(is_meant).filter(|_| status.is_leader()) else { return };
        if !is_active(&status, *peer_id) {
            match quorum.change(Change::Remove(*peer_id)).await {
                Ok(_) => return info!(%node, "a node has left the cluster"),
                Err(error) if outcome(&error, started).is_none() => {}
                Err(error) => {
                    return warn!(%node, %error, "a departed node remains a quorum learner");
                }
            }
        }
        sleep(PAUSE).await;
    }
}

/// The leader takes no change of metadata while it hands over, so it does that only to a voter that
/// can take over, and does not try for long.
async fn lead(quorum: &Handle, place: Place) -> Outcome {
    let started = Instant::now();
    loop {
        let status = quorum.status();
        let peer_id = match place.find(&status) {
            Ok(peer_id) => peer_id,
            Err(outcome) => return outcome,
        };
        if status.raft.leader == Some(peer_id) {
            return Outcome::Done;
        }
        if !status.is_leader() {
            return Outcome::NotLeader;
        }
        if !status.configuration.is_voter(peer_id) {
            return Outcome::Refused(format!(
                "node {} is a learner, and only a voter can be the leader; promote it with `ottla \
                 quorum add-voter {}`",
                place.node, place.node
            ));
        }
        let (is_active, behind_entries) = progress(&status, peer_id);
        let is_ready = is_active && behind_entries <= CAUGHT_UP_MAX_ENTRIES;
        match (is_ready, started.elapsed() < SUCCESSOR_MAX) {
            (true, true) => hand_over(quorum, peer_id).await,
            // A new leader has yet to hear of the others.
            (false, true) => sleep(PAUSE).await,
            (false, false) => return place.lags(is_active, behind_entries),
            (true, false) => {
                return Outcome::Refused(format!(
                    "the leadership transfer to node {} timed out and the leader is unchanged: try \
                     again later",
                    place.node
                ));
            }
        }
    }
}

fn votes(status: &Status, node: NodeId) -> bool {
    let Configuration { conf_state, members, .. } = &status.configuration;
    let mut voters = conf_state.voters.iter().filter_map(|peer_id| members.get(peer_id));
    voters.any(|member| member.node_id == node)
}

fn is_active(status: &Status, peer_id: u64) -> bool {
    progress(status, peer_id).0
}

/// Whether a peer was heard of lately, and how many entries it is not known to have.
fn progress(status: &Status, peer_id: u64) -> (bool, u64) {
    let peer = status.raft.peers.iter().find(|peer| peer.peer_id == peer_id);
    let (is_active, matched) = peer.map_or((false, 0), |peer| (peer.active, peer.matched));
    (is_active, status.raft.last_index.saturating_sub(matched))
}

/// Asks for the leadership to move, and waits for a while.
async fn hand_over(quorum: &Handle, to: u64) {
    quorum.transfer_leader(to).await;
    let mut status = quorum.watch_status();
    let moved = status.wait_for(|status| !status.is_leader() && status.raft.leader.is_some());
    // Raft gives up after an election timeout; then it is asked again.
    let _ = tokio::time::timeout(Duration::from_secs(1), moved).await;
}

fn successor(status: &Arc<Status>) -> Option<u64> {
    let voters = status.raft.peers.iter();
    let voters = voters.filter(|peer| peer.active && status.configuration.is_voter(peer.peer_id));
    voters.max_by_key(|peer| (peer.matched, std::cmp::Reverse(peer.peer_id))).map(|p| p.peer_id)
}

/// Returns the peer id of `who`, after adding it as a learner if necessary.
async fn admit(quorum: &Handle, who: Member, join: &Join) -> Result<Joined, Outcome> {
    let started = Instant::now();
    let claimed = join.who.peer_id;
    let mut is_new = false;
    loop {
        let status = quorum.status();
        if !status.is_leader() {
            return Err(Outcome::NotLeader);
        }
        let members = &status.configuration.members;
        if rejoin::has_diverged(quorum, join) {
            return Err(Outcome::Refused(rejoin::diverged_store()));
        }
        if members.get(&claimed) == Some(&who) {
            return Ok(Joined { peer_id: claimed, is_new: false });
        }
        let current = status.configuration.peer_of(who);
        // A first join that is retried has not used the id that the earlier attempt created.
        let is_first_join = claimed == 0 && !join.wants_new_id;
        if let Some(peer_id) = current.filter(|_| is_new || is_first_join) {
            return Ok(Joined { peer_id, is_new });
        }
        if claimed != 0 {
            rejoin::check(&status.configuration, &quorum.image(), who, join)
                .map_err(|error| not_readmitted(who, error))?;
        }
        let has_node_id =
            |peer_id| members.get(&peer_id).is_some_and(|member| member.node_id == who.node_id);
        let mut active = status.raft.peers.iter().filter(|peer| peer.active);
        if has_node_id(status.raft.peer_id) || active.any(|peer| has_node_id(peer.peer_id)) {
            // The node's previous incarnation counts as active for one more election timeout.
            if current.is_some() && started.elapsed() < 2 * quorum.election_timeout() {
                sleep(PAUSE).await;
                continue;
            }
            return Err(Outcome::Refused(format!(
                "another node has the same node.id: node {} is already an active member. Give each \
                 node a unique node.id and its own certificate",
                who.node_id
            )));
        }
        // The directory's current peer id may have voted with a Raft log that the node has lost.
        // A voter on another disk is readmitted too, so that it gets its vote back.
        let changed = if current.is_some() || votes(&status, who.node_id) {
            quorum.readmit(who).await
        } else {
            quorum.change(Change::Join(who)).await
        };
        match changed {
            Ok(_) => {
                is_new = true;
                let node = who.node_id;
                info!(%node, directory = %who.directory_id, "a node is joining the cluster");
            }
            Err(MembersError::Refused(ChangeError::AlreadyMember(..))) => {}
            Err(error) => match outcome(&error, started) {
                Some(outcome) => return Err(outcome),
                None => sleep(PAUSE).await,
            },
        }
    }
}

fn not_readmitted(who: Member, error: RejoinError) -> Outcome {
    let Member { node_id: node, directory_id: directory } = who;
    warn!(%node, %directory, reason = ?error, "rejected a former member of the cluster");
    Outcome::Refused(format!(
        "node {node} with directory {directory} is no longer part of the cluster: {error}"
    ))
}

/// What an error means for the asker, who has `started` to try; nothing where it is to be tried again.
fn outcome(error: &MembersError, started: Instant) -> Option<Outcome> {
    match error {
        MembersError::Refused(ChangeError::Busy) => None,
        // A new leader has yet to hear of the others.
        MembersError::Refused(ChangeError::NoMajority { .. })
            if started.elapsed() < SUCCESSOR_MAX =>
        {
            None
        }
        MembersError::Refused(ChangeError::NotLeader) => Some(Outcome::NotLeader),
        MembersError::Refused(refused) => Some(Outcome::Refused(refused.to_string())),
        MembersError::Unknown(_) => Some(Outcome::Unknown),
    }
}
