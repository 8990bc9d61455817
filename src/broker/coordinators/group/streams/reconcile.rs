//! Moves one member towards its target assignment, through the states of a consumer group's member.
//!
//! An active task is released when no member runs it. The threads of a process share their state
//! directory, so no role of a task is granted while another member of the process has any.

use std::collections::BTreeSet;

use super::{
    Progress,
    state::{Current, Held, Role, StreamsGroup, Task, Tasks},
};

/// The next assignment of member `id`, if it differs from the current one.
///
/// `owned` is what the member reports that it runs. `None` means no change.
pub(super) fn step(group: &StreamsGroup, id: &str, owned: Option<&Tasks>) -> Option<Current> {
    let current = group.current(id);
    let epoch_while_revoking = match current.progress {
        Progress::Stable if current.epoch == group.assignment_epoch() => return None,
        Progress::Unrevoked if still_owns(owned, &current.revoking) => return None,
        Progress::Unrevoked => current.epoch.saturating_add(1),
        Progress::Stable | Progress::Unreleased => current.epoch,
    };
    let next = advance(group, id, owned, epoch_while_revoking);
    (next != *current).then_some(next)
}

fn advance(
    group: &StreamsGroup,
    id: &str,
    owned: Option<&Tasks>,
    epoch_while_revoking: i32,
) -> Current {
    let (current, target) = (group.current(id), group.target(id));
    let is_wanted = |role, task: &Task| target.contains(&(role, task.clone()));
    let (mut assigned, mut revoking) = (Held::new(), Held::new());
    for ((role, task), since) in &current.assigned {
        // A standby keeps its state up to date until it is promoted.
        if is_wanted(*role, task) || is_wanted(Role::Active, task) {
            assigned.insert((*role, task.clone()), *since);
            continue;
        }
        revoking.insert((*role, task.clone()), *since);
        // A demoted task becomes a standby in the same step, so that its store stays open.
        if is_wanted(Role::Standby, task) {
            assigned.insert((Role::Standby, task.clone()), 0);
        }
    }
    let previous_epoch = current.epoch;
    if still_owns(owned, &revoking) {
        let (epoch, progress) = (epoch_while_revoking, Progress::Unrevoked);
        return Current { epoch, previous_epoch, progress, assigned, revoking };
    }
    let (epoch, mut progress) = (group.assignment_epoch(), Progress::Stable);
    let mut on_process = None;
    for copy @ (role, task) in target {
        if assigned.contains_key(copy) {
            continue;
        }
        // A task that the member itself has just revoked is free.
        let runners = group.details.active.get(task).copied().unwrap_or(0);
        let is_running = runners > usize::from(current.revoking.contains_key(copy));
        let on_process = on_process.get_or_insert_with(|| held_by_siblings(group, id));
        if (*role == Role::Active && is_running) || on_process.contains(task) {
            progress = Progress::Unreleased;
        } else if *role == Role::Active {
            assigned.remove(&(Role::Standby, task.clone()));
            assigned.insert(copy.clone(), epoch);
        } else {
            assigned.insert(copy.clone(), 0);
        }
    }
    Current { epoch, previous_epoch, progress, assigned, revoking: Held::new() }
}

fn still_owns(owned: Option<&Tasks>, tasks: &Held) -> bool {
    tasks.keys().any(|copy| owned.is_none_or(|owned| owned.contains(copy)))
}

/// The tasks that the other members of a member's process have in any role.
fn held_by_siblings<'a>(group: &'a StreamsGroup, id: &str) -> BTreeSet<&'a Task> {
    let process = group.members.get(id).map(|member| &member.process);
    let members = group.members.iter();
    let siblings = members.filter(|(other, it)| ***other != *id && Some(&it.process) == process);
    siblings.flat_map(|(other, _)| group.current(other).held()).map(|(_, task)| task).collect()
}
