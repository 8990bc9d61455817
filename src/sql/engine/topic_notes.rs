//! What the catalog stores about a topic's records, because a capture's `TRUNCATE` or repair
//! depends on it and the topic itself cannot show it.
//!
//! A topic is *shared* if it can have rows that its stream's query has not written, which a removal
//! would delete. It is *stale* if it has rejected both a removal and its notice, and so keeps
//! deleted rows.
//!
//! Invariants, except for the sources and queries that match ksqlDB:
//! - No table is declared on a stale topic.
//! - A stream that a query derives from a stale topic has a stale topic.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
};

use async_trait::async_trait;
use ottla_core::security::Principal;
use serde::{Deserialize, Serialize};

use super::{
    Shared, User,
    access::Access,
    change::Decision,
    command::{Action, Definition},
    state::State,
    topics,
};
use crate::{
    model::{Error, MATCH_KSQLDB, Result, Source, SourceKind},
    runtime::SinkCatalog,
};

/// How often a note is written while other servers write first.
const ATTEMPTS: usize = 10;

/// A fact about the topic with this name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Note {
    Shared(String),
    Stale(String),
    /// A stale topic has no records and no writer, as after its deletion.
    Empty(String),
}

/// Adds the topics of the streams that `queries` derive from the `stale` ones, directly or not.
pub(super) fn spread<'a>(
    stale: &mut BTreeSet<String>,
    queries: impl Iterator<Item = &'a Definition>,
) {
    let becomes_stale = |query: &Definition, stale: &BTreeSet<String>| {
        query.sink.kind == SourceKind::Stream
            && !stale.contains(&query.sink.topic)
            && query.sources.iter().any(|source| is_exact(source, SourceKind::Stream, stale))
            && !query.planner().semantics.matches_ksqldb
    };
    let queries = Vec::from_iter(queries);
    while let Some(query) = queries.iter().find(|query| becomes_stale(query, stale)) {
        stale.insert(query.sink.topic.clone());
    }
}

/// Whether `source` is of this kind, is on one of `topics`, and does not match ksqlDB.
fn is_exact(source: &Source, kind: SourceKind, topics: &BTreeSet<String>) -> bool {
    source.kind == kind && topics.contains(&source.topic) && !source.matches_ksqldb()
}

fn definitions(state: &State) -> impl Iterator<Item = &Definition> {
    state.queries.values().map(|query| &*query.definition)
}

/// A table that would keep deleted rows if the `stale` topics were stale, and `added` were running.
fn affected_table<'a>(
    state: &'a State,
    mut stale: BTreeSet<String>,
    added: Option<&'a Definition>,
) -> Option<&'a Source> {
    spread(&mut stale, definitions(state).chain(added));
    stale.retain(|topic| !state.stale_topics.contains(topic));
    let mut sources = state.catalog.sources.values().map(|source| &**source);
    sources.find(|source| is_exact(source, SourceKind::Table, &stale))
}

/// Checks that a statement keeps the invariants, and returns the note for its command. `source` is
/// what the statement declares, or the sink of its `query`.
pub(super) async fn decide(
    access: &Access,
    state: &State,
    source: &Source,
    query: Option<&Definition>,
) -> Result<Option<Note>> {
    let (topic, mut stale) = (&source.topic, state.stale_topics.clone());
    let writes_stream = query.is_some() && source.kind == SourceKind::Stream;
    // The state already has the topics that several queries write.
    let is_unwritten = definitions(state).all(|query| query.sink.topic != *topic);
    let may_need_note = is_unwritten && (writes_stream || stale.contains(topic));
    let note = if !may_need_note {
        None
    } else if topics::has_records(access, topic).await? {
        writes_stream.then(|| Note::Shared(topic.clone()))
    } else {
        stale.take(topic).map(Note::Empty)
    };
    let table = match is_exact(source, SourceKind::Table, &stale) {
        true => Some(source),
        false => affected_table(state, stale, query),
    };
    let Some(Source { name, topic, .. }) = table else { return Ok(note) };
    Err(Error::statement(format!(
        "table {name} would keep deleted rows, because topic {topic} has or would get the rows of \
         a stream that has missed a TRUNCATE or a repair, as a compacted topic does; declare the \
         table on the capture's own topic, or keep those rows by creating it with {MATCH_KSQLDB}"
    )))
}

/// Stores that `topic` is shared, if a stream's query writes it. It precedes each inserted row.
pub(super) async fn share(shared: &Shared, topic: &str) -> Result<()> {
    let is_needed = |state: &State| {
        let writes =
            |query: &Definition| query.sink.kind == SourceKind::Stream && query.sink.topic == topic;
        definitions(state).any(writes) && !state.shared_topics.contains(topic)
    };
    if is_needed(&shared.commands.state()) {
        Box::pin(write(shared, Note::Shared(topic.to_owned()), &is_needed)).await?;
    }
    Ok(())
}

/// Appends a command with `note` if the latest state needs it, and returns that state.
async fn write(
    shared: &Shared,
    note: Note,
    is_needed: &(dyn Fn(&State) -> bool + Sync),
) -> Result<Arc<State>> {
    let (Note::Shared(topic) | Note::Stale(topic) | Note::Empty(topic)) = &note;
    let user = User::named(&Principal::service("ottla-sql"));
    let _deciding = shared.lock_deciding().await?;
    let mut attempts = 0;
    loop {
        let state = shared.commands.latest().await?;
        if !is_needed(&state) {
            return Ok(state);
        }
        // Release 0.5.0 rejects an unknown action, so the note travels with one that does nothing.
        let decision = Decision::new("topic", topic, "note", "Topic noted".into());
        let decision =
            Decision { note: Some(note.clone()), ..decision.with(Action::Resume(Vec::new())) };
        attempts += 1;
        match shared.commit(&state, &user, decision, &mut None).await? {
            Ok(_) => return Ok(state),
            Err(conflict) if attempts == ATTEMPTS => return Err(conflict),
            Err(_) => {}
        }
    }
}

/// The catalog, as one persistent query sees it.
pub(super) struct QueryCatalog {
    /// The engine owns the runtime, which owns the query.
    pub(super) shared: Weak<Shared>,
    pub(super) id: String,
    pub(super) topic: String,
}

impl QueryCatalog {
    fn state(&self) -> Option<Arc<State>> {
        self.shared.upgrade().map(|shared| shared.commands.state())
    }
}

#[async_trait]
impl SinkCatalog for QueryCatalog {
    fn is_shared(&self) -> bool {
        self.state().is_none_or(|state| state.shared_topics.contains(&self.topic))
    }

    fn was_replaced(&self) -> bool {
        let state = self.state();
        let query = state.as_ref().and_then(|state| state.queries.get(&self.id));
        query.is_none_or(|query| query.revision != query.created)
    }

    async fn mark_stale(&self) -> Result<Option<String>> {
        let shared = self.shared.upgrade();
        let shared = shared.ok_or_else(|| Error::retriable("the server is stopping"))?;
        let is_marked = |state: &State| state.stale_topics.contains(&self.topic);
        if is_marked(&shared.commands.state()) {
            return Ok(None);
        }
        let table = |state: &State| {
            affected_table(state, [self.topic.clone()].into(), None).map(|table| table.name.clone())
        };
        let is_needed = |state: &State| !is_marked(state) && table(state).is_none();
        let state = write(&shared, Note::Stale(self.topic.clone()), &is_needed).await?;
        Ok(table(&state))
    }
}
