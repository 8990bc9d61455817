//! Random operations, late and duplicated, against rejected appends, reloads and pruning. The model
//! stores every offset separately.

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng, seq::IndexedRandom as _};

use super::*;

/// In the order in which an offset may pass through them.
const STATES: [DeliveryState; 4] = [Available, Archiving, Archived, Acknowledged];

type Offsets = BTreeMap<i64, (usize, i16)>;

#[derive(Debug, Clone, PartialEq)]
struct Partition {
    state_epoch: i32,
    leader_epoch: i32,
    is_read: bool,
    start_offset: i64,
    offsets: Offsets,
}

type Model = BTreeMap<ShareKey, Partition>;

fn add(offsets: &mut Offsets, batches: &[StateBatch]) {
    for batch in batches {
        let new = (STATES.iter().position(|it| *it == batch.state).unwrap(), batch.delivery_count);
        for offset in batch.first_offset..=batch.last_offset {
            offsets.entry(offset).and_modify(|old| *old = new.max(*old)).or_insert(new);
        }
    }
}

/// An initialization's start offset follows from its epoch, so an equal epoch is a duplicate.
fn apply(
    model: &mut Model,
    key: &ShareKey,
    operation: &StateOperation,
) -> Result<(), ResponseError> {
    match (operation, model.get_mut(key)) {
        (&StateOperation::Initialize { state_epoch, start_offset, .. }, former) => {
            let (former_epoch, leader_epoch) =
                former.map_or((-1, -1), |former| (former.state_epoch, former.leader_epoch));
            if state_epoch < former_epoch {
                return Err(ResponseError::FencedStateEpoch);
            }
            if state_epoch > former_epoch {
                let offsets = Offsets::new();
                model.insert(
                    key.clone(),
                    Partition { state_epoch, leader_epoch, is_read: false, start_offset, offsets },
                );
            }
        }
        (StateOperation::Delete | StateOperation::DeleteOlder { .. }, _) => drop(model.remove(key)),
        (StateOperation::Summarize, _) => {}
        (_, None) => return Err(ResponseError::InvalidRequest),
        (
            StateOperation::Read { leader_epoch }
            | StateOperation::Write(StoredState { leader_epoch, .. }),
            Some(partition),
        ) if *leader_epoch < partition.leader_epoch => {
            return Err(ResponseError::FencedLeaderEpoch);
        }
        (StateOperation::Read { leader_epoch }, Some(partition)) => {
            (partition.leader_epoch, partition.is_read) = (*leader_epoch, true);
        }
        (StateOperation::Write(update), Some(partition)) => {
            if update.state_epoch != partition.state_epoch || !partition.is_read {
                return Err(ResponseError::FencedStateEpoch);
            }
            partition.leader_epoch = update.leader_epoch;
            partition.start_offset = partition.start_offset.max(update.start_offset);
            add(&mut partition.offsets, &update.batches);
            partition.offsets = partition.offsets.split_off(&partition.start_offset);
        }
    }
    Ok(())
}

fn observe(pipeline: &Pipeline<ShareShard>) -> Model {
    let mut model = Model::new();
    for (key, entry) in &pipeline.shard().checkpoint().entries {
        let StoredState { state_epoch, leader_epoch, start_offset, ref batches, .. } = entry.state;
        assert!(batches.is_sorted_by(|left, right| left.last_offset < right.first_offset));
        let mut offsets = Offsets::new();
        add(&mut offsets, batches);
        let (is_read, leader_epoch) = (leader_epoch >= 0, entry.min_leader_epoch());
        let partition = Partition { state_epoch, leader_epoch, is_read, start_offset, offsets };
        model.insert(key.clone(), partition);
    }
    model
}

fn new_operation(rng: &mut SmallRng, current: Option<&Partition>) -> StateOperation {
    let initialize = |epoch: i32| init(epoch, i64::from(epoch) % 3 - 1);
    let Some(current) = current else { return initialize(rng.random_range(0..3)) };
    let (epochs, start) =
        ((current.state_epoch, current.leader_epoch), current.start_offset.max(0));
    match rng.random_range(0..40) {
        _ if !current.is_read => read(epochs.1.max(0)),
        0 => initialize(epochs.0 + 1),
        1 => StateOperation::Delete,
        2 | 3 => read(epochs.1 + 1),
        _ => {
            let batches = Vec::from_iter((0..rng.random_range(0..4)).map(|_| {
                let first = start + rng.random_range(0..16);
                let state = *STATES.choose(rng).unwrap();
                batch(first, first + rng.random_range(0..4), state, rng.random_range(1..4))
            }));
            write(epochs, start + rng.random_range(0..3), &batches)
        }
    }
}

/// Returns the number of pruned records.
fn run(seed: u64) -> usize {
    let (mut rng, mut shard) = (SmallRng::seed_from_u64(seed), Harness::new());
    let (mut model, mut committed) = (Model::new(), Model::new());
    let (mut history, mut waiting) = (Vec::<(ShareKey, StateOperation)>::new(), Vec::new());
    for _ in 0..200 {
        let mut is_lost = false;
        match rng.random_range(0..20) {
            choice @ 0..=11 => {
                let recent = &history[history.len().saturating_sub(12)..];
                let (key, operation) = match recent.choose(&mut rng) {
                    Some(late) if choice < 3 => late.clone(),
                    _ => {
                        // The last partition is mostly idle.
                        let key = key(rng.random_range(0..PARTITIONS * 4 - 3) / 4);
                        let operation = new_operation(&mut rng, model.get(&key));
                        (key, operation)
                    }
                };
                let expected = apply(&mut model, &key, &operation);
                waiting.push((shard.send(&key, operation.clone()), expected));
                history.push((key, operation));
            }
            12..=14 => {
                shard.commit();
                committed = model.clone();
            }
            15 | 16 => shard.tick(),
            17 => {
                shard.reject();
                (model, is_lost) = (committed.clone(), true);
            }
            _ => {
                // The append in flight may be committed without the old coordinator learning of it.
                if let Some((records, _)) = shard.pipeline.take_batch().filter(|_| rng.random()) {
                    shard.log.records.extend_from_slice(records);
                    committed = model.clone();
                }
                shard.reload();
                (model, is_lost) = (committed.clone(), true);
            }
        }
        assert_eq!(observe(&shard.pipeline), model, "seed {seed}");
        waiting.retain(|(token, expected)| {
            let Some(outcome) = shard.outcome(*token) else { return true };
            if is_lost {
                assert!(outcome.is_err_and(|error| error.is_retriable()), "seed {seed}");
            } else {
                assert_eq!(outcome.map(drop), *expected, "seed {seed}");
                assert_eq!(model, committed, "seed {seed}: a response came before the commit");
            }
            false
        });
    }
    shard.commit();
    assert!(waiting.iter().all(|(token, _)| shard.outcome(*token).is_some()), "seed {seed}");
    let budgets = Budgets::default();
    let replayed = shard.log.load(shard.now, &budgets);
    assert_eq!(replayed.shard().checkpoint(), shard.pipeline.shard().checkpoint(), "seed {seed}");
    assert_eq!(budgets.of(Kind::Share).used(), shard.used_bytes(), "seed {seed}");
    shard.log.start
}

#[test]
fn the_state_is_the_merge_of_the_committed_operations() {
    let pruned: usize = (0..100).map(run).sum();
    assert!(pruned > 2_000, "only {pruned} records were pruned");
}

mod long {
    #[test]
    #[ignore = "slow"]
    fn the_state_is_the_merge_of_the_committed_operations() {
        assert!((100..2_000).map(super::run).sum::<usize>() > 0);
    }
}
