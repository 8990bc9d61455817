//! Seeded runs of stream threads, with lost responses, crashes, rollbacks and reloads.

use rand::RngExt;

use super::{assignment::assert_complete, *};

const THREADS: usize = 6;
/// With 100 ms per step, shorter than a session: only a thread that crashed can time out.
const CHAOS_STEPS: usize = 300;

/// Like the Java client, it reports its tasks only when they change, and after an error.
#[derive(Default)]
struct Thread {
    /// Empty while it is stopped. The first letter names its process.
    id: String,
    instance: Option<StrBytes>,
    epoch: i32,
    assigned: Owned,
    /// What it runs, which includes tasks that it has yet to revoke.
    owned: Owned,
    reported: Option<Owned>,
    in_flight: Option<Token>,
}

impl Thread {
    fn start(slot: usize, serial: usize) -> Self {
        let id = format!("{}{serial}", ["a", "b", "c"][slot / 2]);
        Self {
            id,
            instance: slot.is_multiple_of(3).then(|| s(&format!("i{slot}"))),
            ..Self::default()
        }
    }

    fn submit(&self, app: &mut App, request: Beat) -> Token {
        let heartbeat = App::validate(request.with_instance_id(self.instance.clone()), 1).unwrap();
        app.send(Request::StreamsHeartbeat(heartbeat))
    }

    fn send(&mut self, app: &mut App) {
        if self.id.is_empty() || self.in_flight.is_some() {
            return;
        }
        let request = if self.epoch == 0 {
            joining_with(&self.id, topology(&["t *store", "t"])).with_rebalance_timeout_ms(60_000)
        } else if self.reported.replace(self.owned.clone()).as_ref() == Some(&self.owned) {
            beat(&self.id, self.epoch)
        } else {
            owning(beat(&self.id, self.epoch), &self.owned)
        };
        self.in_flight = Some(self.submit(app, request));
    }

    fn receive(&mut self, app: &mut App, is_lost: bool) {
        let Some(result) = self.in_flight.and_then(|token| app.poll(token)) else {
            return;
        };
        self.in_flight = None;
        match response_of!(result, StreamsHeartbeat).ok().filter(|_| !is_lost) {
            None => self.reported = None,
            Some(Ok(HeartbeatResult { response, .. })) => {
                self.epoch = response.member_epoch;
                self.assigned = assigned(&response).unwrap_or(self.assigned.clone());
                // It starts new tasks immediately, and revokes the others later.
                self.owned.active.extend(&self.assigned.active);
                self.owned.standby.extend(&self.assigned.standby);
            }
            Some(Err(error)) => {
                let expected = [FencedMemberEpoch, UnknownMemberId, UnreleasedInstanceId];
                assert!(expected.contains(&error.code), "{error:?}");
                *self =
                    Self { id: self.id.clone(), instance: self.instance.take(), ..Self::default() };
            }
        }
    }

    fn revoke(&mut self) {
        self.owned = self.assigned.clone();
    }

    fn stop(&mut self, app: &mut App, crashes: bool) {
        if !crashes {
            self.submit(app, beat(&self.id, if self.instance.is_some() { -2 } else { -1 }));
        }
        *self = Self::default();
    }
}

fn assert_exclusive(threads: &[Thread], seed: u64) {
    let (mut active, mut on_process) = (BTreeSet::new(), BTreeSet::new());
    for thread in threads {
        let Owned { active: running, standby } = &thread.owned;
        assert!(running.iter().all(|task| active.insert(*task)), "seed {seed}: a task runs twice");
        let is_alone =
            running.union(standby).all(|task| on_process.insert((&thread.id[..1], *task)));
        assert!(is_alone, "seed {seed}: two threads of a process have one task");
    }
}

fn run(seed: u64) {
    let (mut rng, mut app) = (StdRng::seed_from_u64(seed), App::new());
    let (mut partitions, standbys) = (4, (seed % 3) as usize);
    app.configure("streams.num.standby.replicas", &standbys.to_string());
    app.configure("streams.initial.rebalance.delay.ms", &rng.random_range(0..500).to_string());
    app.configure("streams.assignment.interval.ms", &rng.random_range(0..500).to_string());
    let mut threads: Vec<_> = (0..THREADS).map(|slot| Thread::start(slot, slot)).collect();
    app.hold = true;
    for step in 0..CHAOS_STEPS {
        for (slot, thread) in threads.iter_mut().enumerate() {
            match rng.random_range(0..100) {
                0..5 if thread.id.is_empty() => {
                    *thread = Thread::start(slot, (step + 1) * THREADS + slot);
                }
                0 if step % 2 == 0 => thread.stop(&mut app, rng.random_bool(0.1)),
                5..35 => thread.send(&mut app),
                35..70 => thread.receive(&mut app, rng.random_bool(0.1)),
                70..90 => thread.revoke(),
                _ => {}
            }
        }
        match rng.random_range(0..100) {
            0..2 => app.resign(),
            2..8 if app.shard().decided != app.shard().committed => app.refuse(),
            8 => {
                partitions += 1;
                app.resize("t", partitions);
            }
            9..30 => app.resize("store", partitions),
            30..80 => app.commit(),
            _ => {}
        }
        app.advance(100);
        assert_exclusive(&threads, seed);
    }

    app.hold = false;
    app.commit();
    app.resize("store", partitions);
    for round in 0..40 {
        for (slot, thread) in threads.iter_mut().enumerate() {
            if thread.id.is_empty() {
                *thread = Thread::start(slot, 1_000_000 + slot);
            }
            thread.send(&mut app);
            thread.receive(&mut app, false);
            thread.revoke();
        }
        assert_exclusive(&threads, seed);
        if round == 2 {
            app.assert_replays_after_compaction(&mut rng);
        }
        app.advance(4_000);
    }
    assert_eq!(app.listed(), ["streams Stable"], "seed {seed}");
    let members = threads.into_iter().map(|thread| (thread.id, thread.owned)).collect();
    assert_complete(&members, partitions, standbys);
}

#[test]
fn no_task_runs_twice_and_the_group_converges() {
    (0..6).for_each(run);
}

mod long {
    #[test]
    #[ignore = "slow"]
    fn no_task_runs_twice_and_the_group_converges() {
        (6..200).for_each(super::run);
    }
}
