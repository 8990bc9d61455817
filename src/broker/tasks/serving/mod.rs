//! Stops serving clients while this node is fenced and cannot apply the metadata that says so.
//!
//! An error is not enough, because clients ask the same broker for metadata again, and this node's
//! metadata still names it as the leader. `rule` decides. The task runs on the control runtime, and
//! must not take a partition's lock or wait for a disk.

mod rule;

use std::{future::pending, sync::Arc};

use ottla_access::net::{Handler, Server};
use ottla_core::base::Planted;
use ottla_observability::Readiness;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tracing::{info, warn};

use self::rule::{Event, State};
use super::lifecycle::{Lifecycle, REGISTRATION};

const REPLACED: &str = "this broker is fenced and cannot apply the metadata, so it rejects clients \
                        until it has caught up; check its disks, their free space and the kernel \
                        log (dmesg)";

/// Runs until the task is aborted.
pub async fn run<H: Handler>(lifecycle: Lifecycle, server: Arc<Server<H>>, readiness: Readiness) {
    if Planted::of_process(&[((), "replaced-node-keeps-serving")]).is(()) {
        return pending().await;
    }
    // The evidence from before the first unfencing is outdated.
    let mut fenced_at = lifecycle.fenced_at.subscribe();
    let mut state = State::default();
    loop {
        let event = next_event(&lifecycle, &mut fenced_at, state).await;
        let was_closed = state.is_closed();
        state = state.next(event, Instant::now());
        lifecycle.partitions.set_replaced(state.awaited().is_some());
        match (was_closed, state.is_closed()) {
            (false, true) => {
                readiness.set(REGISTRATION, Err(REPLACED.to_owned()));
                server.set_suspended(true);
                warn!("{REPLACED}");
            }
            (true, false) => {
                server.set_suspended(false);
                readiness.set(REGISTRATION, Ok(()));
                info!("this broker has caught up with the metadata, and serves clients again");
            }
            _ => {}
        }
    }
}

async fn next_event(
    Lifecycle { config, published, quorum, .. }: &Lifecycle,
    fenced_at: &mut watch::Receiver<u64>,
    state: State,
) -> Event {
    let applied = async {
        let Some(index) = state.awaited() else { return pending().await };
        published.catch_up(quorum, index).await;
        Event::Applied(index)
    };
    let tick = async {
        let Some(deadline) = state.deadline() else { return pending().await };
        sleep_until(deadline).await;
        Event::Tick
    };
    tokio::select! {
        biased;
        event = applied => event,
        Ok(()) = fenced_at.changed() => {
            let is_known = published.image().broker(config.node_id()).is_none_or(|own| own.fenced);
            Event::Fenced { index: *fenced_at.borrow_and_update(), is_known }
        }
        event = tick => event,
    }
}
