//! Changes a connector's problems about lost data in the status topic, and shows them if no task can.
//!
//! Any worker writes them. Each loss has its own record, so concurrent changes of different losses
//! do not conflict. A loss that races with its dismissal counts as the earlier of the two.

use std::sync::Arc;

use metrics::{Gauge, gauge};
use ottla_connect_api::{Losses, PROBLEM_PREFIX};

use super::{
    HerderError,
    codec::Entry,
    publisher::publish,
    shared::{MAX_TRACE_BYTES, Shared},
    state::State,
    statuses::Key,
};

/// Applies `change` to the latest losses, and returns once the result is durable.
pub(super) async fn update(
    shared: &Shared,
    connector: &str,
    change: impl FnOnce(&mut Losses),
) -> Result<(), HerderError> {
    shared.refresh_statuses().await?;
    let before = shared.read(|state| state.statuses.losses(connector));
    let mut after = Losses::clone(&before);
    change(&mut after);
    let key = |id: &String| Key::Loss { connector: connector.to_owned(), id: id.clone() };
    let changed = after.iter().filter(|(id, loss)| before.get(*id) != Some(loss));
    let removed = before.keys().filter(|id| !after.contains_key(*id));
    let mut entries = Vec::from_iter(changed.map(|(id, loss)| Entry::new(&key(id), loss)));
    entries.extend(removed.map(|id| Entry::tombstone(&key(id))));
    if entries.is_empty() { Ok(()) } else { publish(shared, entries).await }
}

/// The losses of a connector that has no task, as when it is stopped.
fn without_task(state: &State, connector: &str) -> Arc<Losses> {
    let found = state.configs.connectors.get(connector).filter(|it| it.tasks.keys.is_empty());
    found.map(|_| state.statuses.losses(connector)).unwrap_or_default()
}

/// Appends those losses to the connector's own trace.
pub(super) fn trace(state: &State, connector: &str, error: Option<String>) -> Option<String> {
    let losses = without_task(state, connector);
    let problems = losses.iter().filter_map(|(id, loss)| loss.advice(connector, id));
    let paragraphs = error.into_iter().chain(problems.map(|it| format!("{PROBLEM_PREFIX}{it}")));
    let mut trace = paragraphs.reduce(|all, next| all + "\n" + &next)?;
    trace.truncate(trace.floor_char_boundary(MAX_TRACE_BYTES));
    Some(trace)
}

/// Counts those losses in the gauge of task 0, until it is cancelled.
pub(super) async fn count(shared: &Shared, connector: &str) {
    /// A difference, because that task shares the gauge.
    struct Added(Gauge, f64);
    impl Drop for Added {
        fn drop(&mut self) {
            self.0.decrement(self.1);
        }
    }
    let count = |state: &State| {
        without_task(state, connector).values().filter(|loss| !loss.is_dismissed).count()
    };
    let labels = [("connector", connector.to_owned()), ("task", "0".to_owned())];
    loop {
        let current = shared.read(count);
        let added = (current > 0)
            .then(|| Added(gauge!("ottla_connect_task_problems", &labels), current as f64));
        added.iter().for_each(|it| it.0.increment(it.1));
        shared.until(|state| count(state) != current).await;
    }
}
