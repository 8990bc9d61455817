//! The catalog and the persistent queries, as a state machine without I/O.
//!
//! [`State::check`] decides whether an action may be written. [`State::apply`] does not repeat
//! those checks, so that a later release with other rules still replays every command.
//!
//! Invariants:
//! - Commands apply in the order of their sequence numbers, each once and without a gap.
//! - Every source that a query reads or writes exists.
//! - A source's kind, topic, keys and formats never change, except that Protobuf fields can become
//!   optional. Its value columns are only appended.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use super::{
    CommandStatus, User,
    command::{Action, Command, Definition},
    topic_notes::{self, Note},
};
use crate::{
    model::{
        Catalog, Codec, Error, FormatKind, NullableRepresentation, Result, Source, SourceKind,
        ast::Name,
    },
    runtime::{Incarnation, Replayed},
};

/// The number of commands whose status can be requested.
const HISTORY: usize = 1000;
pub(super) const PROCESSING_LOG: &str = "KSQL_PROCESSING_LOG";

#[derive(Debug, Clone, Default)]
pub(super) struct State {
    pub(super) next_sequence: u64,
    pub(super) catalog: Catalog,
    pub(super) source_owners: BTreeMap<String, User>,
    pub(super) type_owners: BTreeMap<String, User>,
    /// The sources that were created with `AS SELECT`.
    pub(super) derived: BTreeSet<String>,
    pub(super) queries: BTreeMap<String, StoredQuery>,
    /// The topics that an `INSERT` or several queries have written, or that had records before
    /// their query, until their last source is dropped.
    pub(super) shared_topics: BTreeSet<String>,
    /// The topics that [keep deleted rows](topic_notes), until a statement finds them empty.
    pub(super) stale_topics: BTreeSet<String>,
    /// The terminated incarnations of each query ID.
    pub(super) terminated: BTreeMap<String, Vec<Option<Incarnation>>>,
    /// Stays true after a `DROP`, so that a restart does not declare the stream again.
    pub(super) had_processing_log: bool,
    pub(super) history: VecDeque<Arc<(User, CommandStatus)>>,
    /// Why replay stopped. The state is then that before the unusable command.
    pub(super) failure: Option<Error>,
}

#[derive(Debug, Clone)]
pub(super) struct StoredQuery {
    pub(super) definition: Arc<Definition>,
    pub(super) owner: User,
    /// Whether the command that names the owner had a valid signature.
    pub(super) is_trusted: bool,
    /// Whether it is an `INSERT INTO`, which does not belong to its sink.
    pub(super) is_insert: bool,
    pub(super) is_paused: bool,
    /// The sequence number of its first definition. It distinguishes uses of one ID.
    pub(super) created: u64,
    /// The sequence number of its current definition.
    pub(super) revision: u64,
}

pub(super) const fn noun(kind: SourceKind) -> &'static str {
    match kind {
        SourceKind::Stream => "stream",
        SourceKind::Table => "table",
    }
}

impl State {
    /// The source with this name, or an error that suggests a similar one.
    pub(super) fn source(&self, name: &Name) -> Result<&Arc<Source>> {
        self.catalog.sources.get(&name.text).ok_or_else(|| {
            let hint = if name.text.chars().any(char::is_lowercase) {
                "a quoted name is case-sensitive"
            } else {
                "SHOW STREAMS and SHOW TABLES list them"
            };
            let message = format!("stream or table {} does not exist; {hint}", name.text);
            Error::statement(message).at(name.position)
        })
    }

    /// The query that `source` was created with, unless it was terminated.
    pub(super) fn creating_query(&self, source: &str) -> Option<&StoredQuery> {
        self.writers(source).find(|query| !query.is_insert)
    }

    pub(super) fn writers<'a>(&'a self, source: &str) -> impl Iterator<Item = &'a StoredQuery> {
        self.queries.values().filter(move |query| query.definition.sink.name == source)
    }

    pub(super) fn readers<'a>(&'a self, source: &str) -> impl Iterator<Item = &'a StoredQuery> {
        let reads = move |query: &&StoredQuery| {
            query.definition.sources.iter().any(|read| read.name == source)
        };
        self.queries.values().filter(reads)
    }

    pub(super) fn replayed(&self) -> Replayed {
        let existing =
            self.queries.iter().map(|(id, it)| (id.clone(), it.definition.start.incarnation));
        let terminated =
            (self.terminated.iter()).flat_map(|(id, all)| all.iter().map(|it| (id.clone(), *it)));
        Replayed {
            next_sequence: self.next_sequence,
            existing: existing.collect(),
            terminated: terminated.collect(),
        }
    }

    /// Checks that `action` keeps the invariants.
    pub(super) fn check(&self, action: &Action) -> Result<()> {
        match action {
            Action::Declare(source) => {
                if self.derived.contains(&source.name) {
                    return Err(Error::statement(format!(
                        "{} was created with AS SELECT; change it with CREATE OR REPLACE … AS SELECT",
                        source.name
                    )));
                }
                self.check_replacement(source)
            }
            Action::Derive(definition) => {
                let sink = &definition.sink;
                if let Some(source) = definition.sources.iter().find(|it| it.topic == sink.topic) {
                    return Err(Error::statement(format!(
                        "{} cannot write to topic '{}', which it reads as {}; set another KAFKA_TOPIC",
                        sink.name, sink.topic, source.name
                    )));
                }
                let replaced = self.creating_query(&sink.name).map(|it| &it.definition.id);
                if replaced != Some(&definition.id) {
                    self.check_unused(&definition.id)?;
                }
                self.check_replacement(sink)
            }
            Action::Insert(definition) => self.check_unused(&definition.id),
            Action::Drop(name) => self.check_drop(name),
            Action::CreateType { name, .. } if self.catalog.types.contains_key(name) => {
                Err(Error::statement(format!("type {name} already exists; drop it first")))
            }
            Action::DropType(name) if !self.catalog.types.contains_key(name) => {
                Err(Error::statement(format!("type {name} does not exist; SHOW TYPES lists them")))
            }
            Action::CreateType { .. } | Action::DropType(_) => Ok(()),
            Action::Terminate(ids) | Action::Pause(ids) | Action::Resume(ids) => {
                let unknown = ids.iter().find(|id| !self.queries.contains_key(*id));
                unknown.map_or(Ok(()), |id| Err(unknown_query(id)))
            }
        }
    }

    /// Applies the next command, and ignores one that was decided from an older state.
    pub(super) fn apply(&mut self, command: Command, is_trusted: bool) -> Result<()> {
        let status = command.status();
        let Command { sequence, user, action, accepted, note, .. } = command;
        if sequence < self.next_sequence {
            return Ok(());
        }
        if sequence > self.next_sequence {
            return Err(Error::fatal(format!(
                "command {} is missing; restore the topic, or use another ksql.service.id",
                self.next_sequence
            )));
        }
        let is_insert = matches!(action, Action::Insert(_));
        match action {
            Action::Declare(source) => self.put_source(source, &user),
            Action::Derive(definition) | Action::Insert(definition) => {
                if !is_insert {
                    self.derived.insert(definition.sink.name.clone());
                    self.put_source(definition.sink.clone(), &user);
                }
                let (id, topic) = (definition.id.clone(), &definition.sink.topic);
                let mut others = self.queries.values().filter(|it| it.definition.id != id);
                if is_insert || others.any(|it| it.definition.sink.topic == *topic) {
                    self.shared_topics.insert(topic.clone());
                }
                // Queries without an incarnation share their names, which are now in use again.
                if let Some(earlier) = self.terminated.get_mut(&id) {
                    earlier.retain(|it| *it != definition.start.incarnation);
                }
                let replaced = self.queries.get(&id);
                let query = StoredQuery {
                    definition: Arc::new(definition),
                    owner: user.clone(),
                    is_trusted,
                    is_insert,
                    is_paused: replaced.is_some_and(|query| query.is_paused),
                    created: replaced.map_or(sequence, |query| query.created),
                    revision: sequence,
                };
                self.queries.insert(id, query);
            }
            Action::Drop(name) => {
                let query = self.creating_query(&name).map(|query| query.definition.id.clone());
                self.terminate(query);
                self.catalog.sources.remove(&name);
                self.source_owners.remove(&name);
                self.derived.remove(&name);
                let sources = &self.catalog.sources;
                self.shared_topics.retain(|topic| sources.values().any(|it| it.topic == *topic));
            }
            Action::CreateType { name, sql_type } => {
                self.type_owners.insert(name.clone(), user.clone());
                self.catalog.types.insert(name, sql_type);
            }
            Action::DropType(name) => {
                self.type_owners.remove(&name);
                self.catalog.types.remove(&name);
            }
            Action::Terminate(ids) => self.terminate(ids),
            Action::Pause(ids) => self.set_paused(&ids, true),
            Action::Resume(ids) => {
                self.set_paused(&ids, false);
                let resumed = ids.first().and_then(|id| self.queries.get_mut(id));
                if let Some(query) = resumed.filter(|_| !accepted.is_empty()) {
                    Arc::make_mut(&mut query.definition).start.accept(accepted);
                    query.revision = sequence;
                }
            }
        }
        match note {
            Some(Note::Shared(topic)) => _ = self.shared_topics.insert(topic),
            Some(Note::Stale(topic)) => _ = self.stale_topics.insert(topic),
            Some(Note::Empty(topic)) => _ = self.stale_topics.remove(&topic),
            None => {}
        }
        let definitions = self.queries.values().map(|query| &*query.definition);
        topic_notes::spread(&mut self.stale_topics, definitions);
        if self.history.len() == HISTORY {
            self.history.pop_front();
        }
        self.history.push_back(Arc::new((user, status)));
        self.next_sequence += 1;
        Ok(())
    }

    /// A replaced source keeps its creator.
    fn put_source(&mut self, source: Source, user: &User) {
        self.had_processing_log |= source.name == PROCESSING_LOG;
        self.source_owners.entry(source.name.clone()).or_insert_with(|| user.clone());
        self.catalog.sources.insert(source.name.clone(), Arc::new(source));
    }

    fn terminate(&mut self, ids: impl IntoIterator<Item = String>) {
        for id in ids {
            if let Some(query) = self.queries.remove(&id) {
                self.terminated.entry(id).or_default().push(query.definition.start.incarnation);
            }
        }
    }

    fn set_paused(&mut self, ids: &[String], is_paused: bool) {
        for id in ids {
            if let Some(query) = self.queries.get_mut(id) {
                query.is_paused = is_paused;
            }
        }
    }

    fn check_unused(&self, id: &str) -> Result<()> {
        if self.queries.contains_key(id) {
            let message = format!("query {id} already exists; terminate it, or use another ID");
            return Err(Error::statement(message));
        }
        Ok(())
    }

    fn check_drop(&self, name: &str) -> Result<()> {
        let inserts = self.writers(name).filter(|query| query.is_insert);
        let ids: BTreeSet<&str> =
            self.readers(name).chain(inserts).map(|query| &*query.definition.id).collect();
        if ids.is_empty() {
            return Ok(());
        }
        Err(Error::statement(format!(
            "cannot drop {name}, because these queries read or write it: {}; terminate them first",
            Vec::from_iter(ids).join(", ")
        )))
    }

    fn check_replacement(&self, new: &Source) -> Result<()> {
        let Some(old) = self.catalog.sources.get(&new.name) else { return Ok(()) };
        let window = |source: &Source| source.window.map(|window| window.kind);
        let mut new_value_format = new.value_format.clone();
        // A schema with more columns has another ID.
        new_value_format.schema_id = old.value_format.schema_id;
        if new_value_format.kind() == FormatKind::Delimited {
            // It writes one column as it writes several.
            new_value_format.is_unwrapped = old.value_format.is_unwrapped;
        }
        // Each record names its schema, so the earlier ones keep their meaning.
        if (old.value_format.codec, new_value_format.codec)
            == (Codec::Protobuf(None), Codec::Protobuf(Some(NullableRepresentation::Optional)))
        {
            new_value_format.codec = old.value_format.codec;
        }
        let obstacles = [
            (old.is_read_only || new.is_read_only, "a SOURCE stream or table cannot be changed"),
            (old.kind != new.kind, "a stream and a table cannot replace each other"),
            (old.topic != new.topic, "its topic cannot change"),
            (old.keys != new.keys, "its key columns cannot change"),
            (!new.values.starts_with(&old.values), "value columns can only be added at the end"),
            (!new.headers.starts_with(&old.headers), "header columns can only be added at the end"),
            (old.key_format != new.key_format, "its key format cannot change"),
            (old.value_format != new_value_format, "its value format and wrapping cannot change"),
            (window(old) != window(new), "its window cannot change"),
            (old.timestamp != new.timestamp, "its timestamp column cannot change"),
        ];
        match obstacles.iter().find(|(applies, _)| *applies) {
            None => Ok(()),
            Some((_, cause)) => Err(Error::statement(format!(
                "cannot change {} {}: {cause}; drop it and create it again",
                noun(old.kind),
                old.name
            ))),
        }
    }
}

pub(super) fn unknown_query(id: &str) -> Error {
    Error::statement(format!(
        "query {id} does not exist; SHOW QUERIES lists them, but a push or ad-hoc query only on \
         the server that runs it"
    ))
}

impl Command {
    pub(super) fn status(&self) -> CommandStatus {
        let query_id = match &self.action {
            Action::Derive(definition) | Action::Insert(definition) => Some(definition.id.clone()),
            _ => None,
        };
        CommandStatus {
            id: self.id.clone(),
            message: self.message.clone(),
            query_id,
            sequence: self.sequence,
            is_skipped: false,
        }
    }
}
