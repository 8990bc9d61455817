//! Makes the runtime follow the state of the command topic.

use std::sync::Arc;

use tracing::{error, info};

use super::{
    Shared, User,
    access::{Needs, QueryOwner},
    command::Definition,
    properties::Properties,
    state::{State, StoredQuery},
    topic_notes::QueryCatalog,
};
use crate::{
    model::{Result, SourceKind},
    planner::Purpose,
    runtime::PersistentQuery,
};

/// Reconciles each new state. `current` is the one that the runtime already follows.
pub(super) async fn run(shared: Arc<Shared>, mut current: Arc<State>) {
    let mut states = shared.commands.subscribe();
    loop {
        let next = Arc::clone(&states.borrow_and_update());
        reconcile(&shared, &current, &next).await;
        current = next;
        if states.changed().await.is_err() {
            return;
        }
    }
}

pub(super) async fn reconcile(shared: &Arc<Shared>, old: &State, new: &State) {
    let runtime = &shared.options.runtime;
    for (id, query) in &old.queries {
        if new.queries.get(id).is_none_or(|next| next.created != query.created) {
            info!(query = id, "terminating a query");
            shared.unplanned.lock().remove(id);
            runtime.terminate(id).await;
        }
    }
    for (name, source) in &old.catalog.sources {
        let is_same = new.catalog.sources.get(name).is_some_and(|next| Arc::ptr_eq(next, source));
        if source.kind == SourceKind::Table && !is_same {
            runtime.drop_table(name);
        }
    }
    for (id, query) in &new.queries {
        match old.queries.get(id).filter(|known| known.revision == query.revision) {
            Some(known) if known.is_paused == query.is_paused => {}
            Some(_) => runtime.set_paused(id, query.is_paused).await,
            None => start(shared, id, query).await,
        }
    }
    shared.reconciled.send_replace(new.next_sequence);
}

async fn start(shared: &Arc<Shared>, id: &str, query: &StoredQuery) {
    let runtime = &shared.options.runtime;
    let planning = async { plan(shared, &query.definition, &query.owner, query.is_trusted) };
    match shared.threads.run(Box::pin(planning)).await {
        Ok(planned) => {
            info!(query = id, owner = %query.owner, "starting a query");
            shared.unplanned.lock().remove(id);
            runtime.start(planned, query.definition.start.clone(), query.is_paused);
        }
        Err(error) => {
            error!(query = id, %error, "cannot plan a stored query");
            shared.unplanned.lock().insert(id.to_owned(), error.context("cannot plan the query"));
            // A definition that this one replaces must not continue.
            runtime.set_paused(id, true).await;
        }
    }
}

/// The query that the runtime runs for `definition`.
pub(super) fn plan(
    shared: &Arc<Shared>,
    definition: &Definition,
    owner: &User,
    is_trusted: bool,
) -> Result<PersistentQuery> {
    let planner = definition.planner();
    let topology =
        planner.plan(&definition.query()?, &definition.catalog(), Purpose::Persistent)?;
    let mut sink = definition.sink.clone();
    if planner.semantics.matches_ksqldb {
        sink.set_lossy();
    }
    let reads = definition.sources.iter().map(|source| source.topic.clone()).collect();
    let needs = Needs { reads, writes: Some(definition.sink.topic.clone()) };
    let (id, topic) = (definition.id.clone(), sink.topic.clone());
    Ok(PersistentQuery {
        id: definition.id.clone(),
        topology,
        sink: Arc::new(sink),
        sink_catalog: Arc::new(QueryCatalog { shared: Arc::downgrade(shared), id, topic }),
        settings: Properties::stored(definition.properties.clone()).query_settings(),
        owner: Arc::new(QueryOwner {
            users: Arc::clone(&shared.users),
            user: owner.clone(),
            needs,
            is_trusted,
        }),
    })
}
