//! Reads a share partition's stored state, and reconciles it with the log.

use std::sync::Arc;

use ottla_coordinators::share::{StateError, StateOperation, StoredState};
use ottla_core::{base::Offset, config::ShareOffsetReset, protocol::ResponseError};
use ottla_limits::budget::Owner;
use ottla_replication::Isolation;
use tracing::warn;

use super::{Shared, queue::Queue};

#[derive(Debug)]
pub(super) struct Loaded {
    pub(super) state: StoredState,
    /// Where to start if `state` has no start offset.
    pub(super) reset_offset: i64,
}

/// Reads the state, which fences earlier leaders. `is_first` is set until that has succeeded once.
pub(super) async fn load(
    shared: &Shared,
    queue: &Queue,
    owner: Owner,
    is_first: bool,
) -> Result<Loaded, StateError> {
    let call = |operation| shared.parts.channel.call(&queue.key, operation);
    let own = queue.leader_epoch.0;
    let mut former = own;
    if is_first && own > 0 {
        // A read in this epoch overwrites the former leader's, so the comparison comes first.
        former = call(StateOperation::Summarize).await?.leader_epoch;
        if former != own {
            // A state that was deleted and created again has fenced no leader.
            shared.fences.lock().forget(&queue.key);
        }
        if (0..own).contains(&former) {
            let state = call(StateOperation::Read { leader_epoch: former }).await?;
            rewind(shared, queue, owner, &state, former).await?;
        }
    }
    let mut state = call(StateOperation::Read { leader_epoch: own }).await?;
    if rewind(shared, queue, owner, &state, former).await? {
        state = call(StateOperation::Read { leader_epoch: own }).await?;
    }
    let reset_offset = if state.start_offset < 0 { reset_offset(shared, queue).await? } else { 0 };
    Ok(Loaded { state, reset_offset })
}

/// Discards the state of offsets that the log has lost since the leader of epoch `former` stored it,
/// by an unclean election or a mirror's truncation. Returns whether there was any.
// Differs from Kafka: there, the group skips the new records at those offsets.
async fn rewind(
    shared: &Shared,
    queue: &Queue,
    owner: Owner,
    state: &StoredState,
    former: i32,
) -> Result<bool, StateError> {
    let log = queue.replica.log();
    let later = log.epochs().all().into_iter().find(|it| former >= 0 && it.epoch.0 > former);
    let end = later.map_or_else(|| log.log_end_offset(), |it| it.start_offset).0;
    let stored_end = state.batches.last().map_or(state.start_offset, |last| last.last_offset + 1);
    if stored_end <= end {
        return Ok(false);
    }
    if !queue.serves(&queue.replica) {
        return Err(ResponseError::FencedLeaderEpoch.into());
    }
    // The state epoch belongs to the group coordinator, so it is raised only if the share coordinator
    // takes the first request for a repetition of the one that created the state.
    let start_offset = state.start_offset.min(end);
    for state_epoch in [state.state_epoch, state.state_epoch.saturating_add(1)] {
        let operation = StateOperation::Initialize { state_epoch, start_offset, owner };
        if shared.parts.channel.call(&queue.key, operation).await?.leader_epoch < 0 {
            break;
        }
    }
    warn!(
        group = &*queue.key.group,
        topic = &**queue.replica.topic(),
        partition = queue.key.partition.0,
        stored_end,
        start_offset,
        "rewound a share group, because the log no longer has the offsets in its state"
    );
    Ok(true)
}

/// Applies `share.auto.offset.reset`.
async fn reset_offset(shared: &Shared, queue: &Queue) -> Result<i64, StateError> {
    let (parts, replica) = (&shared.parts, Arc::clone(&queue.replica));
    let reset =
        shared.settings.share_group(&parts.published.image(), &queue.key.group).offset_reset;
    if reset == ShareOffsetReset::Earliest {
        return Ok(replica.log().log_start_offset().0);
    }
    let end = replica.visible_end(Isolation::ReadUncommitted);
    let end: Offset = end.map_err(|_| ResponseError::OffsetNotAvailable)?;
    let ShareOffsetReset::ByDuration(age) = reset else { return Ok(end.0) };
    let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
    let (since_ms, find) =
        (parts.clock.wall_ms().saturating_sub(age_ms).max(0), parts.find_timestamp);
    Ok(find(replica, since_ms, end).await?.unwrap_or(end).0)
}
