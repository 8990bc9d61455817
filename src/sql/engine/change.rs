//! Turns statements into commands. This file has `DROP`, the types and the control of queries.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_core::security::{Operation, random_bytes};
use tokio::{
    sync::MutexGuard,
    time::{Instant, sleep, timeout},
};
use tracing::info;

use super::{
    CommandStatus, Session, Shared, User,
    command::{Action, Command, VERSION},
    command_topic::Appended,
    derive::Attempt,
    reconciler,
    session::Origin,
    state::{State, noun, unknown_query},
    topic_notes::Note,
    topics, within,
};
use crate::{
    model::{
        Error, ErrorKind, Result, Source, SourceKind,
        ast::{Control, Create, Name, Statement},
    },
    runtime::{Accepted, StartOffsets},
};

const QUEUE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a statement waits until this server's runtime follows its command.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a statement is decided again because other servers write first.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(60);

/// What a statement does, given a state.
pub(super) struct Decision {
    pub(super) id: String,
    pub(super) message: String,
    /// `None` if there is nothing to do.
    pub(super) action: Option<Action>,
    /// The start offsets of the query that the action creates or resumes.
    pub(super) offsets: Option<StartOffsets>,
    pub(super) accepted: Accepted,
    pub(super) note: Option<Note>,
}

impl Decision {
    /// `kind`, `name` and `verb` are the parts of the command's ID.
    pub(super) fn new(kind: &str, name: &str, verb: &str, message: String) -> Self {
        Self::with_id(format!("{kind}/`{name}`/{verb}"), message)
    }

    fn with_id(id: String, message: String) -> Self {
        Self { id, message, action: None, offsets: None, accepted: Accepted::default(), note: None }
    }

    pub(super) fn with(self, action: Action) -> Self {
        Self { action: Some(action), ..self }
    }
}

impl Shared {
    /// Waits until this server decides and writes no other command.
    pub(super) async fn lock_deciding(&self) -> Result<MutexGuard<'_, ()>> {
        let lock = async { Ok(self.deciding.lock().await) };
        within(QUEUE_TIMEOUT, "waiting for other statements", lock).await
    }

    /// Appends the command that follows `state`, and waits until this server has read it. The inner
    /// error is a conflict. `attempt` is cleared if the command may have been written.
    pub(super) async fn commit(
        &self,
        state: &State,
        user: &User,
        decision: Decision,
        attempt: &mut Option<Attempt>,
    ) -> Result<Result<CommandStatus, Error>> {
        let Decision { id, message, action, offsets, accepted, note } = decision;
        let Some(action) = action else {
            return Ok(Ok(unwritten(state, id, message)));
        };
        state.check(&action)?;
        let (sequence, mut user) = (state.next_sequence, user.clone());
        // Only a query needs them, and every server keeps the users of commands in memory.
        if !matches!(action, Action::Derive(_) | Action::Insert(_)) {
            user.groups = Vec::new();
        }
        let command =
            Command { version: VERSION, sequence, user, id, message, action, accepted, note };
        let now_ms = self.options.clock.wall_ms();
        match self.commands.append(&command, offsets.as_ref(), now_ms).await? {
            Appended::Conflict(cause) => Ok(Err(cause)),
            Appended::InDoubt(cause) => {
                *attempt = None;
                Err(cause)
            }
            Appended::Committed => {
                *attempt = None;
                info!(user = %command.user, command = command.id, sequence, "wrote a command");
                let mut states = self.commands.subscribe();
                let read = states.wait_for(|state| state.next_sequence > sequence);
                drop(timeout(RECONCILE_TIMEOUT, read).await);
                Ok(Ok(command.status()))
            }
        }
    }
}

fn unwritten(state: &State, id: String, message: String) -> CommandStatus {
    let sequence = state.next_sequence.saturating_sub(1);
    CommandStatus { id, message, query_id: None, sequence, is_skipped: true }
}

impl Session {
    /// Runs a statement that changes the catalog or a query.
    pub(super) async fn change(
        &self,
        statement: &Statement,
        origin: Origin<'_>,
    ) -> Result<CommandStatus> {
        if let Statement::Control { action, query: Some(id) } = statement
            && let Some(status) = self.control_transient(*action, id).await?
        {
            return Ok(status);
        }
        let ad_hoc = match statement {
            Statement::Control { action: Control::Terminate, query: None } => {
                self.terminate_ad_hoc_queries().await?
            }
            _ => 0,
        };
        let _deciding = self.shared.lock_deciding().await?;
        let mut failed = Vec::new();
        let committed = self.decide_and_commit(statement, origin, &mut failed).await;
        let latest = self.shared.commands.state();
        for attempt in failed {
            attempt.discard(&self.shared, &latest);
        }
        let (state, mut status) = committed?;
        if ad_hoc > 0 {
            let noun = if ad_hoc == 1 { "query" } else { "queries" };
            let earlier = if status.is_skipped { String::new() } else { status.message + " " };
            status.message = format!("{earlier}{ad_hoc} ad-hoc {noun} terminated.");
        }
        if status.is_skipped {
            return Ok(CommandStatus { is_skipped: ad_hoc == 0, ..status });
        }
        let mut reconciled = self.shared.reconciled.subscribe();
        let followed = reconciled.wait_for(|count| *count > status.sequence);
        drop(timeout(RECONCILE_TIMEOUT, followed).await);
        if let Statement::Drop { name, deletes_topic: true, .. } = statement {
            let source = state.source(name)?;
            let deleted = self.delete_topic(source).await;
            deleted.map_err(|error| error.context(format!("{} was dropped", source.name)))?;
        }
        Ok(status)
    }

    /// Returns the state that the statement was decided from. The caller discards `failed`.
    async fn decide_and_commit(
        &self,
        statement: &Statement,
        origin: Origin<'_>,
        failed: &mut Vec<Attempt>,
    ) -> Result<(Arc<State>, CommandStatus)> {
        let deadline = Instant::now() + CONFLICT_TIMEOUT;
        let mut conflicts = 0;
        loop {
            let state = self.shared.commands.latest().await?;
            for attempt in failed.extract_if(.., |attempt| attempt.is_overtaken(&state)) {
                attempt.discard(&self.shared, &state);
            }
            let mut attempt = None;
            let committed = match self.decide(&state, statement, origin, &mut attempt).await {
                Ok(it) => self.shared.commit(&state, &self.access.user, it, &mut attempt).await,
                Err(error) => Err(error),
            };
            failed.extend(attempt);
            match committed? {
                Ok(status) => return Ok((state, status)),
                Err(cause) if Instant::now() >= deadline => return Err(cause),
                Err(_) => conflicts = (conflicts + 1).min(20),
            }
            // A random pause keeps two servers from fencing each other again.
            let [random] = random_bytes();
            sleep(Duration::from_millis(u64::from(random) * conflicts / 4)).await;
        }
    }

    /// Returns the decision for a `CREATE` that must not go ahead because its name is taken.
    pub(super) async fn check_name(
        &self,
        state: &State,
        create: &Create,
    ) -> Result<Option<Decision>> {
        let name = &create.name.text;
        let Some(existing) = state.catalog.sources.get(name) else { return Ok(None) };
        let exists = format!("a {} named {name} already exists", noun(existing.kind));
        if create.if_not_exists {
            return Ok(Some(Decision::new(noun(create.kind), name, "create", sentence(&exists))));
        }
        if !create.or_replace {
            let message = format!("{exists}; drop it, or use CREATE OR REPLACE");
            return Err(Error::statement(message).at(create.name.position));
        }
        self.require_creator(state, existing).await.map(|()| None)
    }

    /// Checks that the user may change `source`.
    pub(super) async fn require_creator(&self, state: &State, source: &Source) -> Result<()> {
        let anonymous = User::anonymous();
        let creator = state.source_owners.get(&source.name).unwrap_or(&anonymous);
        let object = format!("{} {}", noun(source.kind), source.name);
        self.access.require_manager(creator, &object).await
    }

    /// Rejects a topic that the service keeps its own state in.
    pub(super) fn check_not_internal(&self, topic: &str) -> Result<()> {
        if topic == self.shared.commands.name()
            || topic.starts_with(&self.shared.options.runtime.prefix())
        {
            let message = format!("topic '{topic}' belongs to the SQL service; use another topic");
            return Err(Error::statement(message));
        }
        Ok(())
    }

    /// Decides with the rights that a persistent query will have. Unless a group has a DENY, the
    /// caller has all of those.
    fn decide_without_groups<'a>(
        &'a self,
        state: &'a State,
        statement: &'a Statement,
        origin: Origin<'a>,
        attempt: &'a mut Option<Attempt>,
    ) -> BoxFuture<'a, Result<Decision>> {
        Box::pin(async move {
            let groups = self.access.current_groups().await?;
            groups.check_job("persistent query").map_err(Error::forbidden)?;
            let access = self.shared.users.access(&self.access.user).await?;
            let (overrides, variables) = (self.overrides.clone(), self.variables.clone());
            let owner =
                Self { overrides, variables, ..Self::new(Arc::clone(&self.shared), access) };
            owner.decide(state, statement, origin, attempt).await.map_err(|mut error| {
                if error.kind == ErrorKind::Forbidden {
                    error.message += "; a persistent query gets no rights from groups, so grant \
                                      that to the user, or to a role that lists the user";
                }
                error
            })
        })
    }

    async fn decide(
        &self,
        state: &State,
        statement: &Statement,
        origin: Origin<'_>,
        attempt: &mut Option<Attempt>,
    ) -> Result<Decision> {
        let is_job =
            matches!(statement, Statement::CreateAsSelect { .. } | Statement::InsertInto { .. });
        if is_job && !self.access.groups.is_empty() {
            return self.decide_without_groups(state, statement, origin, attempt).await;
        }
        match statement {
            Statement::CreateSource(source) => self.declare(state, source, origin).await,
            Statement::AlterSource { kind, name, added } => {
                self.alter(state, source_of_kind(state, *kind, name)?, added).await
            }
            Statement::CreateAsSelect { create, query } => {
                self.derive(state, create, query, origin, attempt).await
            }
            Statement::InsertInto { target, properties, query } => {
                self.insert_into(state, target, properties, query, origin, attempt).await
            }
            Statement::Drop { kind, name, if_exists: true, .. }
                if !state.catalog.sources.contains_key(&name.text) =>
            {
                let message = format!("Source `{}` does not exist.", name.text);
                Ok(Decision::new(noun(*kind), &name.text, "drop", message))
            }
            Statement::Drop { kind, name, deletes_topic, .. } => {
                self.drop_source(state, source_of_kind(state, *kind, name)?, *deletes_topic).await
            }
            Statement::CreateType { name, sql_type, if_not_exists } => {
                let (name, sql_type) = (name.text.clone(), sql_type.clone());
                let decision = |message| Decision::new("type", &name, "create", message);
                Ok(if *if_not_exists && state.catalog.types.contains_key(&name) {
                    decision(format!("Type {name} already exists."))
                } else {
                    decision(format!("Type {name} was registered as {sql_type}."))
                        .with(Action::CreateType { name, sql_type })
                })
            }
            Statement::DropType { name, if_exists } => {
                let name = &name.text;
                let decision = |message| Decision::new("type", name, "drop", message);
                match state.type_owners.get(name) {
                    None if *if_exists => {
                        return Ok(decision(format!("Type {name} does not exist.")));
                    }
                    None => {}
                    Some(it) => self.access.require_manager(it, &format!("type {name}")).await?,
                }
                Ok(decision(format!("Type {name} was dropped."))
                    .with(Action::DropType(name.clone())))
            }
            Statement::Control { action, query } => {
                self.control(state, *action, query.as_ref()).await
            }
            Statement::AcceptLoss { query, offsets, topics } => {
                self.accept_loss(state, query, *offsets, topics).await
            }
            _ => Err(Error::statement("the statement cannot run on this endpoint")),
        }
    }

    async fn drop_source(
        &self,
        state: &State,
        source: &Source,
        deletes_topic: bool,
    ) -> Result<Decision> {
        let Source { name, topic, .. } = source;
        self.require_creator(state, source).await?;
        if deletes_topic {
            self.check_not_internal(topic)?;
            let mut sources = state.catalog.sources.values();
            let obstacle = if source.is_read_only {
                Some(format!("{name} is a read-only SOURCE"))
            } else {
                let other = sources.find(|other| other.topic == *topic && other.name != *name);
                other.map(|other| format!("{} also uses it", other.name))
            };
            if let Some(obstacle) = obstacle {
                return Err(Error::statement(format!(
                    "cannot delete topic '{topic}', because {obstacle}; omit DELETE TOPIC"
                )));
            }
            if self.access.topic(topic).await?.is_some() {
                self.access.require(Operation::Delete, topic).await?;
            }
            self.registry().check_deletion(source).await?;
        }
        let message = format!("Source `{name}` (topic: {topic}) was dropped.");
        Ok(Decision::new(noun(source.kind), name, "drop", message).with(Action::Drop(name.clone())))
    }

    async fn delete_topic(&self, source: &Source) -> Result<()> {
        topics::delete(&self.access, &source.topic).await?;
        self.registry().delete_subjects(source).await
    }

    async fn control(&self, state: &State, action: Control, id: Option<&Name>) -> Result<Decision> {
        let mut ids = Vec::new();
        if let Some(Name { text, position }) = id {
            let id = text.to_ascii_uppercase();
            let query = state.queries.get(&id).ok_or_else(|| unknown_query(text).at(*position))?;
            self.access.require_manager(&query.owner, &format!("query {id}")).await?;
            ids.push(id);
        } else {
            let is_administrator = self.access.is_administrator().await?;
            let own = (state.queries.iter()).filter(|(_, it)| {
                is_administrator || it.owner.principal == self.access.user.principal
            });
            ids.extend(own.map(|(id, _)| id.clone()));
        }
        if action == Control::Resume
            && !ids.is_empty()
            && let Some(holder) = self.access.current_groups().await?.denial()
        {
            return Err(Error::forbidden(format!(
                "a persistent query that lacks your groups would escape a DENY that \
                 applies through {holder}; have another user resume it"
            )));
        }
        let (kind, done, action): (_, _, fn(_) -> _) = match action {
            Control::Terminate => ("terminate", "terminated", Action::Terminate),
            Control::Pause => ("pause", "paused", Action::Pause),
            Control::Resume => ("resume", "resumed", Action::Resume),
        };
        let (name, message) = match (id, ids.as_slice()) {
            (Some(_), [id]) => (id.as_str(), format!("Query {done}.")),
            (_, [_]) => ("ALL", format!("1 query {done}.")),
            _ => ("ALL", format!("{} queries {done}.", ids.len())),
        };
        let id = format!("{kind}/{name}/execute");
        let action = (!ids.is_empty()).then(|| action(ids));
        Ok(Decision { action, ..Decision::with_id(id, message) })
    }

    /// Resumes a query past its gaps, unless they exceed what the statement accepts.
    async fn accept_loss(
        &self,
        state: &State,
        name: &Name,
        offsets: u64,
        topics: &[Name],
    ) -> Result<Decision> {
        let resumed = self.control(state, Control::Resume, Some(name)).await?;
        let id = name.text.to_ascii_uppercase();
        let stored = state.queries.get(&id).ok_or_else(|| unknown_query(&id))?;
        let definition = &stored.definition;
        let query = reconciler::plan(&self.shared, definition, &stored.owner, stored.is_trusted)?;
        let gaps = self.shared.options.runtime.gaps(query, definition.start.clone()).await?;
        let topics = Vec::from_iter(topics.iter().map(|topic| topic.text.as_str()));
        gaps.check(&id, offsets, &topics).map_err(|error| Error::statement(error.message))?;
        Ok(Decision { offsets: gaps.offsets, accepted: gaps.accepted, ..resumed })
    }

    /// Returns `None` unless `id` is a transient query of this server.
    async fn control_transient(&self, action: Control, id: &Name) -> Result<Option<CommandStatus>> {
        let Some(query) = self.shared.transients.find(&id.text) else { return Ok(None) };
        if action != Control::Terminate {
            let message = "only a persistent query can be paused or resumed; use TERMINATE";
            return Err(Error::statement(message).at(id.position));
        }
        self.close_query(&query.id).await?;
        let (id, message) = (format!("terminate/{}/execute", query.id), "Query terminated.".into());
        let status = unwritten(&self.shared.commands.state(), id, message);
        Ok(Some(CommandStatus { is_skipped: false, ..status }))
    }
}

fn source_of_kind<'a>(state: &'a State, kind: SourceKind, name: &Name) -> Result<&'a Arc<Source>> {
    let source = state.source(name)?;
    if source.kind != kind {
        let (actual, stated) = (noun(source.kind), noun(kind));
        let keyword = actual.to_ascii_uppercase();
        let message = format!("{} is a {actual}, not a {stated}; write {keyword}", source.name);
        return Err(Error::statement(message).at(name.position));
    }
    Ok(source)
}

/// `text` with a capital and a full stop.
pub(super) fn sentence(text: &str) -> String {
    let (first, rest) = text.split_at_checked(1).unwrap_or_default();
    format!("{}{rest}.", first.to_ascii_uppercase())
}
