//! Deletes what terminated queries and interrupted statements have left, when a server starts.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
};

use super::{Incarnation, Inner, Runtime, Shared, errors::During as _, layout::Names, provision};
use crate::model::Result;

/// The queries, by ID, that the commands before `next_sequence` have created.
#[derive(Debug, Clone, Default)]
pub(crate) struct Replayed {
    pub next_sequence: u64,
    pub existing: Vec<(String, Option<Incarnation>)>,
    pub terminated: Vec<(String, Option<Incarnation>)>,
}

/// `replayed` may be out of date, because a later command never uses a name that this deletes.
pub(super) async fn remove(
    shared: &Shared,
    inner: &Weak<Inner>,
    replayed: &Replayed,
) -> Result<()> {
    remove_local_state(shared, inner).await?;
    let names = |queries: &[(String, Option<Incarnation>)]| {
        Vec::from_iter(queries.iter().map(|(id, incarnation)| shared.names(id, *incarnation)))
    };
    let (existing, mut terminated) = (names(&replayed.existing), names(&replayed.terminated));
    let client = shared.client("ottla-sql")?;
    client.refresh_all().await.during("list topics")?;
    let view = client.view();
    let abandoned = view.topics.keys().filter(|topic| {
        Names::sequence_of(&shared.service_id, topic).is_some_and(|it| it < replayed.next_sequence)
            && !existing.iter().chain(&terminated).any(|names| names.owns(topic))
    });
    let abandoned: Vec<_> = abandoned.map(ToString::to_string).collect();
    provision::delete_topics(&client, &abandoned).await?;
    if terminated.is_empty() {
        return Ok(());
    }
    let groups = client.list_groups().await.during("list groups")?;
    terminated.retain(|names| {
        groups.iter().any(|it| it.group == names.group)
            || view.topics.keys().any(|topic| names.owns(topic))
    });
    if let Some(runtime) = inner.upgrade().map(Runtime) {
        for names in terminated {
            drop(runtime.clean_up(names, true));
        }
    }
    Ok(())
}

/// Deletes the state of the queries that this server does not run.
async fn remove_local_state(shared: &Shared, inner: &Weak<Inner>) -> Result<()> {
    let database = Arc::clone(&shared.database);
    let stored = shared.compute.run_now(move |_| database.tasks()).await?;
    let mut stale: BTreeSet<_> = stored.into_iter().map(|task| task.query).collect();
    let Some(runtime) = inner.upgrade().map(Runtime) else { return Ok(()) };
    for query in runtime.0.queries.lock().values() {
        stale.remove(&query.definition().names(shared).state);
    }
    for state in stale {
        let shared = Arc::clone(&runtime.0.shared);
        runtime.spawn_clean_up(async move { shared.delete_local_state(&state).await });
    }
    Ok(())
}
