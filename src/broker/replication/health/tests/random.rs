//! Seeded histories of samples. Each verdict is checked against the history alone.

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::*;

const SEEDS: u64 = 200;
const ROUNDS: usize = 200;

fn some_followers(rng: &mut SmallRng) -> BTreeSet<NodeId> {
    (2..=4).filter(|_| rng.random_bool(0.8)).map(NodeId).collect()
}

fn one_of<T: Copy>(rng: &mut SmallRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}

#[test]
fn disk_verdicts_need_a_fault_and_healthy_successors_and_are_bounded() {
    let mut resignations = 0;
    let mut departures = 0;
    for seed in 0..SEEDS {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut health = Health::new(0);
        let mut replica = replica(HEALTHY);
        let mut now_ms: u64 = 0;
        let mut had_space_ms = 0;
        // The verdicts since the leader epoch or the fault began.
        let mut earlier = Vec::new();
        for _ in 0..ROUNDS {
            now_ms += rng.random_range(250..2_500_u64);
            if rng.random_bool(0.2) {
                replica.disk =
                    one_of(&mut rng, &[HEALTHY, FULL, APPENDS_HANG, READS_HANG, OVERDUE]);
            }
            if rng.random_bool(0.1) {
                replica.leader_epoch.0 += 1;
                earlier.clear();
            }
            replica.others = some_followers(&mut rng);
            replica.quorum = rng.random_range(2..=3);
            replica.is_leading = rng.random_bool(0.9);
            replica.is_judged = rng.random_bool(0.9);
            let reports = [(); 3].map(|()| {
                let fault = one_of(&mut rng, &[Stalled, Faulty, NotReady, Silent]);
                if rng.random_bool(0.8) { Healthy } else { fault }
            });

            let disk = replica.disk;
            if !disk.lacks_space {
                had_space_ms = now_ms;
            }
            let is_full = now_ms - had_space_ms > 6_000;
            let hangs = !disk.append_wait.is_zero() || disk.reads_hang || disk.is_creation_overdue;
            assert_eq!(health.handle_disks(disk, now_ms).is_some(), is_full || hangs, "{seed}");
            if !is_full && !hangs {
                earlier.clear();
            }
            let led = std::slice::from_ref(&replica);
            let probed = health.peers_to_probe(led);
            let verdict = health.judge_disks(led, &peers(&reports)).pop().map(|(_, one)| one);

            let is_better = |node: &NodeId| match reports[node.0 as usize - 2] {
                Healthy => true,
                Stalled => is_full,
                Faulty | NotReady | Silent => false,
            };
            let has_quorum = replica.others.len() >= replica.quorum;
            let must_leave = (is_full || (hangs && replica.is_judged && has_quorum))
                && !replica.others.is_empty()
                && replica.others.iter().all(is_better);
            let has_left = earlier.contains(&Verdict::LeaveIsr);
            let Some(verdict) = verdict else {
                assert!(has_left || !must_leave, "seed {seed}: {replica:?} stays");
                continue;
            };
            assert!(!has_left, "seed {seed}: a verdict follows the final one");
            assert_eq!(probed, replica.others, "seed {seed}");
            match &verdict {
                Verdict::Resign { successors, .. } => {
                    assert!(replica.is_leading && !successors.is_empty(), "seed {seed}");
                    assert!(successors.is_subset(&replica.others), "seed {seed}");
                    assert!(successors.iter().all(is_better), "seed {seed}: {reports:?}");
                    let cannot_read = disk.reads_hang && replica.is_judged;
                    assert!(if must_leave { earlier.is_empty() } else { cannot_read }, "{seed}");
                    resignations += 1;
                }
                Verdict::LeaveIsr => {
                    assert!(must_leave, "seed {seed}: {replica:?} {reports:?}");
                    assert!(!replica.is_leading || !earlier.is_empty(), "seed {seed}");
                    departures += 1;
                }
            }
            earlier.push(verdict);
        }
    }
    assert!(resignations > SEEDS && departures > SEEDS, "{resignations} {departures}");
}

#[test]
fn link_verdicts_need_two_failed_dials_and_come_in_one_epoch_of_each_fault() {
    let mut resignations = 0;
    for seed in 0..SEEDS {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut health = Health::new(0);
        let mut sample = LinkSample { quorum: 3, active_followers: 3, ..links(&[]) };
        let mut failed_before = BTreeSet::<NodeId>::new();
        let mut resigned_in: Option<LeaderEpoch> = None;
        for _ in 0..ROUNDS {
            sample.leader_epoch.0 += i32::from(rng.random_bool(0.2));
            sample.isr = &some_followers(&mut rng) | &nodes(&[1]);
            sample.absent = some_followers(&mut rng);
            let failed = if rng.random_bool(0.1) { nodes(&[]) } else { some_followers(&mut rng) };
            let has_controller = rng.random_bool(0.9);
            health.handle_dials(failed.clone(), has_controller);
            if failed.is_empty() {
                resigned_in = None;
            }

            let lost = &(&failed & &failed_before) & &sample.absent;
            let reachable = 4 - lost.len();
            let must_resign = has_controller
                && reachable < sample.quorum
                && !lost.is_disjoint(&sample.isr)
                && resigned_in.is_none_or(|epoch| epoch == sample.leader_epoch);
            let verdict = health.judge_links(id(seed as i32), &sample);
            assert_eq!(verdict.is_some(), must_resign, "seed {seed}: {sample:?} {lost:?}");
            if let Some(verdict) = verdict {
                let Verdict::Resign { successors, .. } = verdict else { panic!("seed {seed}") };
                assert_eq!(successors.len(), 1, "seed {seed}");
                assert!(successors.is_subset(&(&lost & &sample.isr)), "seed {seed}");
                resigned_in = Some(sample.leader_epoch);
                resignations += 1;
            }
            failed_before = failed;
        }
    }
    assert!(resignations > SEEDS, "{resignations}");
}
