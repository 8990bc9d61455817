//! Drives the decisions of a follower of a tiered partition.

use ottla_core::base::LeaderEpoch;
use ottla_tiering::{
    bucket::Version,
    tier::{Action, Fence, Follower, Inputs, Loss, Outcome},
};
use tracing::{error, warn};

use super::{local::Local, requests::Requests};

/// Performs one round with unchanged settings, or one wait.
pub(super) async fn follow(local: &mut Local, follower: &mut Follower, generation: u64) {
    let (settings, mut has_acted) = (local.settings(), false);
    let fence = |leader_epoch: LeaderEpoch| Fence { generation, leader_epoch };
    let mut requests = Requests::new(local.place(&settings), fence(LeaderEpoch::NONE));
    if let Some(offset) = local.poll_failed_read() {
        follower.handle_failed_read(offset);
    }
    loop {
        let follows = local.is_wanted() && local.partition.state().leader_epoch().is_none();
        let confirmed = local.partition.state().confirmed_epoch().filter(|_| follows);
        let now = local.shared.now();
        let log = local.snapshot(now);
        let inputs = Inputs { log: &log, policy: &settings.policy, now };
        let action: Action<Version> =
            follower.next(inputs, confirmed.map(fence), local.partition.state().is_in_sync());
        if let Some(loss) = follower.poll_loss() {
            report(local, loss);
        }
        let done = |is_done: bool| if is_done { Outcome::Done } else { Outcome::Failed };
        let outcome = match action {
            // The role may have changed during the round.
            Action::Wait(_) if has_acted => return,
            Action::Wait(wait) => return local.sleep(wait, &log).await,
            Action::Evict(end) => {
                let manifest = follower.manifest().expect("a round evicts by its manifest");
                done(local.evict(&log, end, manifest, &settings).await)
            }
            Action::TakeOver => done(take_over(local, confirmed).await),
            action => requests.perform(local, action, &settings).await,
        };
        follower.handle(outcome, local.shared.now());
        has_acted = true;
    }
}

async fn take_over(local: &Local, leader_epoch: Option<LeaderEpoch>) -> bool {
    let Some(leader_epoch) = leader_epoch else { return false };
    let is_requested = local.shared.reporter.take_over(local.partition.id(), leader_epoch).await;
    if is_requested {
        warn!(
            log = local.partition.log().name(),
            "requested the leadership, to re-upload records that the bucket has lost"
        );
    }
    is_requested
}

fn report(local: &Local, Loss { offset, cause }: Loss) {
    local.shared.metrics.count_error("verify");
    if let Some(more) = local.shared.losses.permits() {
        error!(
            log = local.partition.log().name(), %offset, cause, more,
            "the bucket has lost records, so this follower keeps those that it has; unless the \
             leader repairs that, a replica that can upload them again takes over"
        );
    }
}
