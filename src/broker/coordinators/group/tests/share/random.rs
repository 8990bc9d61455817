//! Random requests with reloads, compaction, rejected appends, and lost and late effects.

use rand::{RngExt, seq::IndexedRandom};

use super::*;

const MEMBERS: [&str; 3] = ["a", "b", "c"];

/// Removes some of the records that a later one with the same key replaces.
fn compact(log: &mut Vec<Record>, rng: &mut StdRng) {
    let last: BTreeMap<_, _> =
        log.iter().enumerate().map(|(at, it)| (it.key.clone(), at)).collect();
    let records = std::mem::take(log).into_iter().enumerate();
    let kept = records.filter(|(at, record)| last[&record.key] == *at || rng.random_bool(0.3));
    *log = kept.map(|(_, record)| record).collect();
}

fn random_request(rng: &mut StdRng) -> Request {
    let (group, member) = (s(GROUP).into(), MEMBERS.choose(rng).unwrap());
    let heartbeat = |beat| Request::ShareHeartbeat(validated(beat).unwrap());
    match rng.random_range(0..12) {
        0 | 1 => heartbeat(joining(member, ["t", "u", "tu"].choose(rng).unwrap())),
        2..8 => heartbeat(beat(member, -1)),
        8 => {
            let offsets = alter('t', &[(rng.random_range(0..3), rng.random_range(0..3))]);
            Request::AlterShareOffsets(group, offsets)
        }
        9 => Request::DeleteShareOffsets(group, vec![s("t").into()]),
        10 => Request::AwaitShareState(group),
        _ => Request::Delete { groups: vec![group] },
    }
}

fn run(seed: u64) {
    let (mut shares, rng) = (Shares::new(), &mut StdRng::seed_from_u64(seed));
    shares.sim.grow('u', 1);
    shares.sim.hold = true;
    let (mut tokens, mut late) = (vec![], Vec::<StateWork>::new());
    for _ in 0..300 {
        match rng.random_range(0..40) {
            0..16 => tokens.push(shares.sim.send(random_request(rng))),
            16..24 => shares.sim.commit(),
            24 | 25 if shares.sim.pipeline().pending_bytes() > 0 => shares.sim.refuse(),
            26 => {
                late.extend(shares.effect());
                let committed = shares.sim.shard().committed.shares.clone();
                compact(&mut shares.sim.log, rng);
                shares.sim.resign();
                assert_eq!(shares.sim.shard().committed.shares, committed, "seed {seed}");
            }
            27 if shares.sim.partition_count('t') < 5 => shares.sim.grow('t', 1),
            28 => shares.sim.advance(rng.random_range(0..30_000)),
            29..32 if !late.is_empty() => {
                let (before, initialized) = (shares.stored.clone(), shares.initialized());
                shares.stored.apply(late.choose(rng).unwrap());
                for key in initialized {
                    assert_eq!(shares.stored.0.get(&key), before.0.get(&key), "seed {seed}");
                }
            }
            _ => {
                if let Some(work) = shares.effect() {
                    let is_late = rng.random_bool(0.3);
                    let outcome =
                        if is_late { timed_out(&work) } else { shares.stored.apply(&work) };
                    shares.sim.send(outcome);
                    late.push(work);
                }
            }
        }
        let initialized = shares.initialized();
        assert!(initialized.iter().all(|key| shares.stored.0.contains_key(key)), "seed {seed}");
        for member in shares.described().map(|group| group.members).unwrap_or_default() {
            for topic in member.assignment.topic_partitions {
                let is_ready = |at: &i32| initialized.contains(&(TopicId(topic.topic_id), *at));
                assert!(topic.partitions.iter().all(is_ready), "seed {seed}");
            }
        }
    }

    // Without further faults, every request gets a response and every partition a member.
    shares.sim.hold = false;
    shares.sim.commit();
    for _ in 0..2 {
        shares.work();
        shares.sim.advance(45_000);
    }
    assert!(tokens.into_iter().all(|token| shares.sim.poll(token).is_some()), "seed {seed}");
    shares.step(joining("z", "tu"));
    shares.work();
    let all = &of('t', 0..shares.sim.partition_count('t')) | &of('u', [0]);
    assert_eq!(shares.step(joining("z", "tu")).1, Some(all), "seed {seed}");
}

#[test]
fn assigned_partitions_keep_their_state_under_faults() {
    (0..12).for_each(run);
}

mod long {
    #[test]
    #[ignore = "slow"]
    fn assigned_partitions_keep_their_state_with_many_seeds() {
        (12..500).for_each(super::run);
    }
}
