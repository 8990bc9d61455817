//! The conditions of `/readyz` and `/servingz`.

use std::sync::{Arc, Weak};

use ottla_log::LogDirectory;
use ottla_observability::{Condition, Readiness};
use tokio::sync::watch;

use super::directories::Directory;

/// The quorum has a leader.
pub(super) const QUORUM: &str = "quorum";
/// The logs are open.
pub(super) const RECOVERY: &str = "log recovery";
/// Some log directory works.
pub(super) const DIRECTORIES: &str = "log directories";
/// The listeners accept clients.
pub(super) const SERVING: &str = "serving";

/// Why [`SERVING`] fails once the node has started to stop.
pub(super) const SHUTTING_DOWN: &str = "the node is shutting down";
/// Why [`QUORUM`] fails if no more specific cause is known.
pub(super) const NO_LEADER: &str = "no leader is known";

/// The conditions under which new clients should connect to this node.
///
/// Partitions keep their leaders without a quorum, so [`QUORUM`] counts only if the node
/// `is_shut_out`: its metadata is then stale while that of other nodes is not. A node cannot finish
/// its start without a quorum, so a rolling restart never continues past one that has not rejoined.
pub(super) fn for_clients(
    readiness: &Readiness,
    is_shut_out: bool,
    is_controller_only: bool,
) -> Vec<Condition> {
    let mut conditions = readiness.conditions();
    let is_serving = conditions.iter().any(|one| one.name == SERVING && one.ready);
    conditions.retain(|one| one.name != QUORUM || is_shut_out || !is_serving);
    if is_controller_only {
        let reason = Some("a node with process.roles=controller serves no clients".to_owned());
        conditions.push(Condition { name: "broker role", ready: false, reason });
    }
    conditions
}

/// Updates [`QUORUM`] until the quorum stops. Without a leader, `refusal` gives the cause.
pub(super) async fn follow_quorum<T>(
    mut status: watch::Receiver<T>,
    has_leader: impl Fn(&T) -> bool,
    mut refusal: watch::Receiver<Option<String>>,
    readiness: Readiness,
) {
    let mut said = None;
    loop {
        let state = if has_leader(&status.borrow_and_update()) {
            Ok(())
        } else {
            let refused = refusal.borrow_and_update().clone();
            Err(refused.unwrap_or_else(|| NO_LEADER.to_owned()))
        };
        if said.as_ref() != Some(&state) {
            readiness.set(QUORUM, state.clone());
            said = Some(state);
        }
        tokio::select! {
            changed = status.changed() => {
                if changed.is_err() {
                    return readiness.set(QUORUM, Err("the quorum has stopped".to_owned()));
                }
            }
            Ok(()) = refusal.changed() => {}
        }
    }
}

/// Fails [`DIRECTORIES`] when the last log directory has failed.
pub(super) fn follow_directories(directories: &[Directory], readiness: &Readiness) {
    let all: Arc<[Weak<LogDirectory>]> =
        directories.iter().map(|directory| Arc::downgrade(&directory.log)).collect();
    readiness.set(DIRECTORIES, Ok(()));
    for directory in directories {
        let (all, readiness) = (Arc::clone(&all), readiness.clone());
        directory.log.on_offline(move |error| {
            let works = |directory: &LogDirectory| directory.failure().is_none();
            if !all.iter().filter_map(Weak::upgrade).any(|directory| works(&directory)) {
                let reason = format!("{error}: {}", error.remedy());
                readiness.set(DIRECTORIES, Err(reason));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn reason(readiness: &Readiness, wanted: Option<&str>) {
        let found = || readiness.conditions()[0].reason.clone();
        while found().as_deref() != wanted {
            tokio::task::yield_now().await;
        }
    }

    #[test]
    fn only_a_broker_that_is_not_shut_out_serves_clients_without_a_leader() {
        let readiness = Readiness::new(&[QUORUM, SERVING]);
        let failed = |is_shut_out, is_controller_only| -> Vec<&str> {
            let all = for_clients(&readiness, is_shut_out, is_controller_only);
            all.iter().filter(|one| !one.ready).map(|one| one.name).collect()
        };
        assert_eq!(failed(false, false), [QUORUM, SERVING]);
        readiness.set(SERVING, Ok(()));
        assert!(failed(false, false).is_empty());
        assert_eq!(failed(true, false), [QUORUM]);
        assert_eq!(failed(false, true), ["broker role"]);
    }

    #[tokio::test]
    async fn a_quorum_that_loses_its_leader_makes_the_node_not_ready_until_it_has_one_again() {
        let (leader, status) = watch::channel(false);
        let readiness = Readiness::new(&[QUORUM]);
        let (refused, refusal) = watch::channel(None);
        let has_leader = |has_leader: &bool| *has_leader;
        tokio::spawn(follow_quorum(status, has_leader, refusal, readiness.clone()));
        reason(&readiness, Some("no leader is known")).await;
        refused.send_replace(Some("it was removed".to_owned()));
        reason(&readiness, Some("it was removed")).await;
        refused.send_replace(None);
        reason(&readiness, Some("no leader is known")).await;
        leader.send_replace(true);
        reason(&readiness, None).await;
        assert!(readiness.is_ready());
        leader.send_replace(false);
        reason(&readiness, Some("no leader is known")).await;
        leader.send_replace(true);
        reason(&readiness, None).await;
        drop(leader);
        reason(&readiness, Some("the quorum has stopped")).await;
    }
}
