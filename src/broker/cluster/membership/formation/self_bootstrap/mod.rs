//! Bootstraps a cluster from `ottla.bootstrap.voters`, without a command.
//!
//! `attempt` makes the decisions. This module sends its requests, which are those of a manual
//! bootstrap. A failed attempt changes nothing, and the next poll of the seeds starts another.

mod attempt;

use std::collections::BTreeSet;

use futures::future::join_all;
use ottla_core::{
    base::{ClusterId, NodeId},
    config::Address,
};
use ottla_quorum::{Bootstrap, Origin};
use tokio::time::Instant;
use tracing::{info, warn};

use self::attempt::{Attempt, Survey, Wait, list};
pub(crate) use self::attempt::{Unused, check_proposal};
use super::{Blocker, Formation};
use crate::{
    membership::seeds::{RESPONSE_TIMEOUT, Seed},
    wire::{Answer, Ask, Found, Inquire, Promise, Standing},
};

impl Formation {
    /// This node's statement that it is unused. `None` until it has found its store empty.
    pub(crate) fn unused(&self) -> Option<Unused> {
        let voters = self.bootstrap_voters.get()?.clone();
        let is_unused = self.used_directory.get().is_none() && self.local.quorum().is_none();
        is_unused.then(|| Unused { directory_id: self.local.member().directory_id, voters })
    }

    /// Makes one attempt, given the responses of the seeds and of the nodes that connect to this one.
    /// Returns `None` if the setting is absent, or if the blocker also rules out a manual bootstrap:
    /// a used directory or a silent seed.
    pub(crate) async fn try_self_bootstrap(
        &self,
        seeds: &[(Address, Seed)],
        callers: &[Seed],
    ) -> Option<Result<Origin, Blocker>> {
        let own = self.unused().filter(|own| !own.voters.is_empty())?;
        let survey = self.survey_voters(&own, seeds, callers).await;
        let cluster_id =
            self.local.config().cluster_id.unwrap_or_else(|| ClusterId(self.local.new_id()));
        let (cause, needs_repair) =
            match Attempt::start(self.local.node_id(), &own.voters, cluster_id, &survey) {
                Ok(attempt) => match self.run_attempt(attempt).await {
                    Ok(bootstrap) => return Some(Ok(Origin::Bootstrap(bootstrap))),
                    Err(cause) => (cause, false),
                },
                Err(Wait::SilentSeed) => return None,
                Err(wait) => {
                    let needs_repair =
                        matches!(wait, Wait::Duplicate(_) | Wait::OtherVoters { .. });
                    (wait.to_string(), needs_repair)
                }
            };
        let voters = list(&own.voters);
        let text = format!("waiting to bootstrap with ottla.bootstrap.voters={voters}: {cause}");
        Some(Err(Blocker::of_setup(text, needs_repair)))
    }

    async fn survey_voters(
        &self,
        own: &Unused,
        seeds: &[(Address, Seed)],
        callers: &[Seed],
    ) -> Survey {
        let report = |standing: &Standing| standing.unused.as_ref()?.read();
        let has_silent_seed = seeds.iter().any(|(_, seed)| matches!(seed, Seed::Silent(_)));
        let mut reports = vec![(self.local.node_id(), Some(own.clone()))];
        for seed in seeds.iter().map(|(_, seed)| seed).chain(callers) {
            if let Seed::Node(peer, standing) = seed {
                reports.push((peer.node_id, report(standing)));
            }
        }
        if has_silent_seed {
            return Survey { has_silent_seed, reports };
        }
        // A seed's name may stand for several nodes, of which a poll reaches one. Dialing by node id
        // tries all its addresses.
        let found: BTreeSet<NodeId> = reports.iter().map(|(node, _)| *node).collect();
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let mut requests = Vec::new();
        for &node in own.voters.difference(&found) {
            let request = self.local.request(node, Ask::Inquire(Inquire {}), deadline);
            requests.push(async move { (node, request.await) });
        }
        for (node, response) in join_all(requests).await {
            if let Ok(Answer::Standing(standing)) = response {
                reports.push((node, report(&standing)));
            }
        }
        Survey { has_silent_seed, reports }
    }

    /// Collects the reservations and names the voters, this node last: it stops polling once named.
    async fn run_attempt(&self, mut attempt: Attempt) -> Result<Bootstrap, String> {
        let id = self.local.new_id();
        let found = Found::new(id, attempt.proposal());
        let promise = Promise { founding: found.founding.clone(), proposal: Some(found.clone()) };
        let nodes = attempt.pending().clone();
        let mut rejections = Vec::new();
        for (node, result) in self.request_all(nodes, &Ask::Promise(promise)).await {
            match result {
                Ok(()) => attempt.handle_grant(node),
                Err(cause) => rejections.push(format!("node {node} is not ready: {cause}")),
            }
        }
        let bootstrap = attempt.committed().ok_or_else(|| rejections.join("; "))?.clone();

        let mut others: BTreeSet<_> = bootstrap.voters.values().map(|one| one.node_id).collect();
        let (cluster_id, voters) = (bootstrap.cluster_id, list(&others));
        info!(%cluster_id, voters, "all initial voters are unused; bootstrapping the cluster");
        others.remove(&self.local.node_id());
        for (node, result) in self.request_all(others, &Ask::Found(found)).await {
            if let Err(cause) = result {
                warn!(%node, cause, "an initial voter did not confirm the bootstrap");
            }
        }
        self.stage.name(id.as_bytes(), bootstrap.clone()).map_err(str::to_owned)?;
        Ok(bootstrap)
    }

    async fn request_all(
        &self,
        nodes: BTreeSet<NodeId>,
        request: &Ask,
    ) -> Vec<(NodeId, Result<(), String>)> {
        let mut requests = Vec::new();
        for node in nodes {
            requests.push(async move { (node, self.request_step(node, request.clone()).await) });
        }
        join_all(requests).await
    }
}

#[cfg(test)]
mod tests {
    //! The automatic bootstrap: single decisions, and a seeded simulation of delays, losses, crashes and
    //! wiped disks.

    use std::{collections::BTreeSet, mem, time::Duration};

    use ottla_core::base::{ClusterId, DirectoryId, NodeId};
    use ottla_quorum::{Bootstrap, Member};
    use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
    use tokio::time::Instant;
    use uuid::Uuid;

    use super::attempt::{Attempt, Survey, Unused, Wait, check_proposal};
    use crate::membership::formation::stage::{RESERVATION, Stage};

    const CLUSTER: ClusterId = ClusterId(Uuid::from_u128(1));
    const VOTERS: [u32; 3] = [1, 2, 3];

    fn ids(nodes: &[u32]) -> BTreeSet<NodeId> {
        nodes.iter().copied().map(NodeId).collect()
    }

    fn unused(directory: u64, voters: &[u32]) -> Unused {
        Unused { directory_id: DirectoryId(Uuid::from_u128(directory.into())), voters: ids(voters) }
    }

    /// All voters are unused, on these directories.
    fn survey(directories: [u64; 3]) -> Survey {
        let report = |(node, directory)| (NodeId(node), Some(unused(directory, &VOTERS)));
        let reports = VOTERS.into_iter().zip(directories).map(report).collect();
        Survey { has_silent_seed: false, reports }
    }

    fn start(own: u32, survey: &Survey) -> Result<Attempt, Wait> {
        Attempt::start(NodeId(own), &ids(&VOTERS), CLUSTER, survey)
    }

    fn proposal(directories: [u64; 3]) -> Bootstrap {
        start(1, &survey(directories)).unwrap().proposal().clone()
    }

    #[test]
    fn only_the_lowest_voter_starts_and_only_if_every_node_is_unused() {
        let with = |node, report| {
            let mut survey = survey([1, 2, 3]);
            survey.reports.push((NodeId(node), report));
            start(1, &survey).err()
        };
        assert_eq!(with(2, Some(unused(2, &VOTERS))), None);
        assert_eq!(with(4, Some(unused(4, &[]))), None);
        assert_eq!(with(4, None), Some(Wait::NotUnused(NodeId(4))));
        assert_eq!(with(2, Some(unused(9, &VOTERS))), Some(Wait::Duplicate(NodeId(2))));
        assert!(matches!(with(2, Some(unused(2, &[]))), Some(Wait::OtherVoters { .. })));
        assert!(matches!(with(4, Some(unused(4, &[4]))), Some(Wait::OtherVoters { .. })));

        let mut survey = survey([1, 2, 3]);
        for own in [2, 4] {
            assert_eq!(start(own, &survey).err(), Some(Wait::Coordinator(NodeId(1))));
        }
        survey.reports.pop();
        assert_eq!(start(1, &survey).err(), Some(Wait::MissingVoter(NodeId(3))));
        survey.has_silent_seed = true;
        assert_eq!(start(1, &survey).err(), Some(Wait::SilentSeed));
    }

    #[test]
    fn a_commit_needs_the_reservation_of_every_surveyed_node() {
        let mut survey = survey([1, 2, 3]);
        survey.reports.push((NodeId(4), Some(unused(4, &[]))));
        let mut attempt = start(1, &survey).unwrap();
        for node in [1, 2, 2, 3] {
            attempt.handle_grant(NodeId(node));
            assert_eq!(attempt.committed(), None);
        }
        attempt.handle_grant(NodeId(4));
        assert_eq!(attempt.committed(), Some(&proposal([1, 2, 3])));
    }

    #[test]
    fn a_voter_that_changed_since_the_survey_grants_no_reservation() {
        let check =
            |now: Option<Unused>| check_proposal(NodeId(2), now.as_ref(), &proposal([1, 2, 3]));
        check(Some(unused(2, &VOTERS))).unwrap();
        for changed in [None, Some(unused(9, &VOTERS)), Some(unused(2, &[1, 2]))] {
            check(changed).unwrap_err();
        }
    }

    #[test]
    fn a_reservation_admits_a_retry_but_no_other_outcome() {
        let (now, mut stage) = (Instant::now(), Stage::Waiting(None));
        let (stale, current) = (proposal([1, 2, 3]), proposal([9, 2, 3]));
        stage.reserve(vec![1], Some(current.clone()), now).unwrap();
        stage.reserve(vec![2], Some(stale.clone()), now).unwrap_err();
        stage.reserve(vec![3], None, now).unwrap_err();
        assert!(!stage.learn(&stale, now));
        assert!(stage.clone().learn(&stale, now + RESERVATION));
        stage.reserve(vec![4], Some(current.clone()), now).unwrap();
        stage.name(&[1], current.clone(), now).unwrap_err();
        stage.name(&[4], current, now).unwrap();
        stage.reserve(vec![5], Some(stale), now + RESERVATION).unwrap_err();
    }

    const TICK: Duration = Duration::from_millis(100);
    /// Ticks with faults, and then as many without.
    const PHASE_TICKS: u32 = 600;
    /// The voters, and a seed that is not listed.
    const NODES: [u32; 4] = [1, 2, 3, 4];

    #[derive(Clone)]
    enum Body {
        Inquire,
        Standing(Option<Unused>, Option<Bootstrap>),
        Reserve(Bootstrap),
        Granted,
        Name(Bootstrap),
    }

    struct Message {
        due: u32,
        from: u32,
        to: u32,
        /// The poll or the attempt that it belongs to.
        round: u64,
        body: Body,
    }

    enum Work {
        Idle,
        Polling(Survey, Vec<Bootstrap>),
        Reserving(Attempt),
    }

    struct Process {
        /// `None` while the store is loading.
        stage: Option<Stage>,
        work: Work,
        round: u64,
        until: u32,
    }

    struct Node {
        directory: u64,
        disk: Option<Bootstrap>,
        process: Option<Process>,
    }

    impl Node {
        fn unused(&self) -> Option<Unused> {
            let stage = self.process.as_ref()?.stage.as_ref()?;
            (*stage != Stage::Member).then(|| unused(self.directory, &VOTERS))
        }

        fn is_voter_of(&self, id: u32, bootstrap: &Bootstrap) -> bool {
            let directory_id = unused(self.directory, &[]).directory_id;
            bootstrap
                .voters
                .values()
                .any(|one| *one == Member { node_id: NodeId(id), directory_id })
        }
    }

    /// How often the runs reached the cases that they exist for.
    #[derive(Debug, Default)]
    struct Coverage {
        learned: u32,
        rejected_reservations: u32,
        crashes_halfway: u32,
        wiped_members: u32,
    }

    struct World<'a> {
        rng: SmallRng,
        epoch: Instant,
        tick: u32,
        last_id: u64,
        nodes: [Node; 4],
        network: Vec<Message>,
        coverage: &'a mut Coverage,
    }

    const fn index(id: u32) -> usize {
        id as usize - 1
    }

    impl World<'_> {
        fn now(&self) -> Instant {
            self.epoch + TICK * self.tick
        }

        fn fault(&mut self, probability: f64) -> bool {
            self.tick < PHASE_TICKS && self.rng.random_bool(probability)
        }

        const fn new_id(&mut self) -> u64 {
            self.last_id += 1;
            self.last_id
        }

        fn send(&mut self, from: u32, to: &[u32], round: u64, body: &Body) {
            for &to in to {
                let delay_max = if self.fault(0.03) { 150 } else { 9 };
                let due = self.tick + self.rng.random_range(1..=delay_max);
                if !self.fault(0.03) {
                    self.network.push(Message { due, from, to, round, body: body.clone() });
                }
            }
        }

        fn deliver(&mut self, Message { from, to, round, body, .. }: Message) {
            let now = self.now();
            let node = &mut self.nodes[index(to)];
            let unused = node.unused();
            let is_named = matches!(&body, Body::Name(named) if node.is_voter_of(to, named));
            let Some(process) = &mut node.process else { return };
            let (id, is_current) = (round.to_be_bytes(), process.round == round);
            match (body, &mut process.stage, &mut process.work) {
                (Body::Inquire, stage, _) => {
                    let found = node.disk.clone().filter(|_| stage.is_some());
                    self.send(to, &[from], round, &Body::Standing(unused, found));
                }
                (Body::Standing(report, found), _, Work::Polling(survey, known)) if is_current => {
                    survey.reports.push((NodeId(from), report));
                    known.extend(found);
                }
                (Body::Reserve(proposal), Some(stage), _) => {
                    let granted = check_proposal(NodeId(to), unused.as_ref(), &proposal)
                        .and_then(|()| stage.reserve(id.to_vec(), Some(proposal), now));
                    match granted {
                        Ok(()) => self.send(to, &[from], round, &Body::Granted),
                        Err(_) => self.coverage.rejected_reservations += 1,
                    }
                }
                (Body::Granted, _, Work::Reserving(attempt)) if is_current => {
                    attempt.handle_grant(NodeId(from));
                    if let Some(bootstrap) = attempt.committed().cloned() {
                        process.work = Work::Idle;
                        self.send(to, &VOTERS, round, &Body::Name(bootstrap));
                    }
                }
                (Body::Name(bootstrap), Some(stage), _) if is_named => {
                    // A voter that rejects it learns the outcome from a poll.
                    let _ = stage.name(&id, bootstrap, now);
                }
                _ => {}
            }
        }

        /// Ends the node's poll or attempt, and starts the next.
        fn next_round(&mut self, id: u32) {
            let (now, round) = (self.now(), self.new_id());
            // A slow DNS lookup makes the other responses of a poll stale.
            let poll_ticks = self.rng.random_range(20..=50);
            let node = &mut self.nodes[index(id)];
            let Some(mut process) = node.process.take() else { return };
            let mut next =
                (Work::Polling(Survey::default(), Vec::new()), Body::Inquire, poll_ticks);
            let mut targets = NODES.to_vec();
            if let (Work::Polling(mut survey, known), Some(stage)) =
                (mem::replace(&mut process.work, Work::Idle), &mut process.stage)
            {
                // The last node is a seed only in some polls, so the voters' rules must suffice.
                survey.has_silent_seed =
                    survey.reports.len() < NODES.len() && round.is_multiple_of(2);
                if known.iter().any(|found| node.is_voter_of(id, found) && stage.learn(found, now))
                {
                    self.coverage.learned += 1;
                } else if let Ok(attempt) = start(id, &survey) {
                    targets = attempt.pending().iter().map(|node| node.0).collect();
                    let request = Body::Reserve(attempt.proposal().clone());
                    next = (Work::Reserving(attempt), request, 50);
                }
            }
            let (work, request, ticks) = next;
            node.process = Some(Process { work, round, until: self.tick + ticks, ..process });
            self.send(id, &targets, round, &request);
        }

        fn step(&mut self, id: u32) {
            let (crashes, wipes) = (self.fault(0.004), self.rng.random_bool(0.5));
            let (progresses, directory) = (self.rng.random_bool(0.2), self.new_id());
            let holders = self.nodes.iter().filter(|node| node.disk.is_some()).count();
            let node = &mut self.nodes[index(id)];
            if crashes {
                node.process = None;
                self.coverage.crashes_halfway += u32::from((1..VOTERS.len()).contains(&holders));
                if wipes {
                    self.coverage.wiped_members += u32::from(node.disk.take().is_some());
                    node.directory = directory;
                }
                return;
            }
            let Some(process) = &mut node.process else {
                let started = Process { stage: None, work: Work::Idle, round: 0, until: 0 };
                node.process = progresses.then_some(started);
                return;
            };
            match &process.stage {
                None if progresses && node.disk.is_some() => process.stage = Some(Stage::Member),
                None if progresses => process.stage = Some(Stage::Waiting(None)),
                Some(Stage::Named(bootstrap)) if progresses => {
                    assert_eq!(
                        node.disk.replace(bootstrap.clone()),
                        None,
                        "a store was overwritten"
                    );
                    process.stage = Some(Stage::Member);
                }
                Some(Stage::Waiting(_)) if process.until <= self.tick => self.next_round(id),
                _ => {}
            }
        }

        /// The bootstrap that the disks hold. Fails if they hold two.
        fn cluster(&self, seed: u64) -> Option<&Bootstrap> {
            let mut held = self.nodes.iter().filter_map(|node| node.disk.as_ref());
            let first = held.next()?;
            assert!(held.all(|other| other == first), "seed {seed}: two clusters at {}", self.tick);
            Some(first)
        }
    }

    fn simulate(seed: u64, coverage: &mut Coverage) {
        let mut world = World {
            rng: SmallRng::seed_from_u64(seed),
            epoch: Instant::now(),
            tick: 0,
            last_id: 10,
            nodes: NODES.map(|id| Node { directory: id.into(), disk: None, process: None }),
            network: Vec::new(),
            coverage,
        };
        for tick in 0..2 * PHASE_TICKS {
            world.tick = tick;
            let due: Vec<_> = world.network.extract_if(.., |message| message.due <= tick).collect();
            for message in due {
                world.deliver(message);
            }
            for id in NODES {
                world.step(id);
            }
            world.cluster(seed);
        }
        let cluster =
            world.cluster(seed).unwrap_or_else(|| panic!("seed {seed}: no cluster formed"));
        // Every other node joins through the leader, which this simulation leaves out.
        for (id, node) in NODES.into_iter().zip(&world.nodes) {
            assert_eq!(
                node.disk.is_some(),
                node.is_voter_of(id, cluster),
                "seed {seed}, node {id}"
            );
        }
    }

    #[test]
    fn one_cluster_forms_under_any_order_of_delays_crashes_and_wipes() {
        let mut coverage = Coverage::default();
        for seed in 0..200 {
            simulate(seed, &mut coverage);
        }
        let Coverage { learned, rejected_reservations, crashes_halfway, wiped_members } = coverage;
        let counts = [learned, rejected_reservations, crashes_halfway, wiped_members];
        assert!(counts.iter().all(|count| *count > 0), "{counts:?}");
    }
}
