//! Changes a connector's problems about lost data, in the status topic.
//!
//! Any worker writes them. Each loss has its own record, so concurrent changes of different losses
//! do not conflict. A loss that races with its dismissal counts as the earlier of the two.

use super::{HerderError, codec::Entry, publisher::publish, shared::Shared, statuses::Key};
use crate::api::Losses;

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
