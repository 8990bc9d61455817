//! `CREATE STREAM`, `CREATE TABLE` and `ALTER`: the sources that describe a topic.

use std::{collections::BTreeSet, sync::Arc};

use ottla_core::security::{Operation, Principal};

use super::{
    Session, Shared, User,
    change::Decision,
    command::Action,
    properties::Properties,
    session::Origin,
    state::{PROCESSING_LOG, State, noun},
    topic_notes, topics,
    with::{With, prefix},
};
use crate::{
    format::{self, Part, Registry},
    model::{
        Codec, Column, Error, ErrorKind, Format, FormatKind, HeaderColumn, MATCH_KSQLDB, Position,
        Result, Source, SourceKind,
        ast::{ColumnDefinition, ColumnRole, CreateSource, Statement},
        limits,
    },
    runtime::{self, PROCESSING_LOG_COLUMNS},
    syntax::{self, Piece, Types, Variables},
};

const PSEUDO_COLUMNS: [&str; 5] =
    ["ROWTIME", "ROWPARTITION", "ROWOFFSET", "WINDOWSTART", "WINDOWEND"];

impl Session {
    pub(super) async fn declare(
        &self,
        state: &State,
        statement: &CreateSource,
        origin: Origin<'_>,
    ) -> Result<Decision> {
        let create = &statement.create;
        let with = With::of_declaration(&create.properties)?;
        let mut source = stated_source(statement, &with, &self.properties(), origin.text)?;
        if let Some(decision) = self.check_name(state, create).await? {
            return Ok(decision);
        }
        let properties = self.properties_for(state, create)?;
        if properties.semantics().matches_ksqldb {
            source.set_flag(MATCH_KSQLDB);
        }
        let topic = source.topic.clone();
        let layout = self.access.topic(&topic).await?;
        source.partitions = match (&layout, with.partitions()?) {
            (Some(layout), _) => {
                self.access.require(Operation::Read, &topic).await?;
                topics::check_existing(&self.access, &topic, layout, &with).await?;
                layout.partitions()
            }
            (None, Some(partitions)) => partitions,
            (None, None) => {
                let message = format!(
                    "topic '{topic}' does not exist; create it, or add PARTITIONS to the WITH clause"
                );
                return Err(Error::statement(message).at(with.position("KAFKA_TOPIC")));
            }
        };
        let new_topic = topics::new_topic(&source, with.replicas()?, with.retention_ms()?);
        self.complete_columns(&mut source, &with, &properties).await?;
        check_source(&source, &with)?;
        let action = Action::Declare(source.clone());
        state.check(&action)?;
        let note = topic_notes::decide(&self.access, state, &source, None).await?;
        let replaces = state.catalog.sources.contains_key(&source.name);
        if layout.is_none() {
            self.check_not_internal(&topic)?;
            if !source.is_read_only {
                is_allowed(self.registry().check(&source, replaces).await)?;
            }
            topics::create(&self.access, &new_topic).await?;
            self.access.require(Operation::Read, &topic).await?;
        }
        self.register_if_writable(&source, replaces).await?;
        let message = match source.kind {
            SourceKind::Stream => "Stream created",
            SourceKind::Table => "Table created",
        };
        let decision = Decision::new(noun(source.kind), &source.name, "create", message.into());
        Ok(Decision { note, ..decision.with(action) })
    }

    pub(super) async fn alter(
        &self,
        state: &State,
        old: &Source,
        added: &[ColumnDefinition],
    ) -> Result<Decision> {
        self.require_creator(state, old).await?;
        self.access.require(Operation::Read, &old.topic).await?;
        if old.value_format.schema_id.is_some() {
            return Err(Error::statement(format!(
                "{} has a VALUE_SCHEMA_ID; use CREATE OR REPLACE with the new schema's ID",
                old.name
            )));
        }
        let mut source = old.clone();
        for definition in added {
            if definition.role != ColumnRole::Value {
                let message = "ALTER can only add value columns; drop the source to change others";
                return Err(Error::statement(message).at(definition.name.position));
            }
            add_column(&mut source, definition)?;
        }
        source.value_format.is_unwrapped = false;
        check_source(&source, &With::of_declaration(&Default::default())?)?;
        let action = Action::Declare(source.clone());
        state.check(&action)?;
        self.register_if_writable(&source, true).await?;
        let message = super::change::sentence(&format!("{} {} altered", noun(old.kind), old.name));
        Ok(Decision::new(noun(old.kind), &old.name, "alter", message).with(action))
    }

    /// The registry, with the user's rights.
    pub(super) fn registry(&self) -> Registry {
        self.shared.options.registry.with_rights(Arc::clone(&self.access) as _)
    }

    /// Infers the columns that the statement omits, and decides how single columns are wrapped.
    async fn complete_columns(
        &self,
        source: &mut Source,
        with: &With<'_>,
        properties: &Properties,
    ) -> Result<()> {
        self.infer_from_envelopes(source, with).await?;
        let matches_ksqldb = source.matches_ksqldb();
        let Source { topic, kind, keys, values, key_format, value_format, .. } = source;
        for (part, columns, format) in
            [(Part::Key, keys, key_format), (Part::Value, values, value_format)]
        {
            let id_key = format!("{}_SCHEMA_ID", prefix(part));
            if format.schema_id.is_some() && !columns.is_empty() {
                let rule = "cannot be combined with columns of its own part; remove one of them";
                return Err(with.invalid(&id_key, rule));
            }
            if !columns.is_empty() || !format.uses_registry() {
                wrap(format, part, columns.len(), with, properties)?;
                continue;
            }
            format.is_unwrapped = part == Part::Key || with.wraps_single_value()? == Some(false);
            // A Protobuf key is always a message, whose fields are the key columns.
            format.is_unwrapped &= format.kind() != FormatKind::Protobuf;
            let inferred = self.registry().infer(topic, part, format, matches_ksqldb).await;
            match inferred.map_err(|error| error.at(with.position(&id_key)))? {
                Some(inferred) => {
                    format.is_unwrapped = inferred.is_unwrapped;
                    *columns = inferred.columns;
                }
                None if part == Part::Key
                    && *kind == SourceKind::Stream
                    && format.schema_id.is_none() =>
                {
                    wrap(format, part, 0, with, properties)?;
                }
                None => {
                    return Err(Error::statement(format!(
                        "cannot infer columns, because the registry has no subject '{}'; register \
                         a schema, or list the columns",
                        subject(topic, part)
                    )));
                }
            }
        }
        Ok(())
    }

    /// Infers the omitted CONNECT_JSON columns from the topic's latest key and value.
    async fn infer_from_envelopes(&self, source: &mut Source, with: &With<'_>) -> Result<()> {
        let is_omitted = |format: &Format, columns: &[Column]| {
            format.codec == Codec::ConnectJson && columns.is_empty()
        };
        let infers_keys = is_omitted(&source.key_format, &source.keys);
        let infers_values = is_omitted(&source.value_format, &source.values);
        if !infers_keys && !infers_values {
            return Ok(());
        }
        let topic = &source.topic;
        let [key, value] = match self.access.topic(topic).await? {
            Some(_) => runtime::latest_parts(&self.access.client, topic).await?,
            None => [None, None],
        };
        let failed = |part: Part, cause: &str| {
            Error::statement(format!(
                "cannot infer the {part} columns from the latest record of topic '{topic}': {cause}"
            ))
        };
        if infers_keys && let Some(key) = key {
            let inferred = format::envelope_columns(&key, Part::Key, false).await;
            source.keys = inferred.map_err(|error| failed(Part::Key, &error.message))?.0;
        }
        if infers_values {
            let value =
                value.ok_or_else(|| failed(Part::Value, "there is none; list the columns"))?;
            let is_unwrapped = with.wraps_single_value()? == Some(false);
            let inferred = format::envelope_columns(&value, Part::Value, is_unwrapped).await;
            source.values = inferred.map_err(|error| failed(Part::Value, &error.message))?.0;
            // A flattened change repeats its key in its value.
            source.values.retain(|value| source.keys.iter().all(|key| key.name != value.name));
        }
        Ok(())
    }

    /// A user who may not write to a topic or its subjects leaves the subjects alone.
    async fn register_if_writable(&self, source: &Source, replaces: bool) -> Result<()> {
        let formats = [&source.key_format, &source.value_format];
        if source.is_read_only || !formats.iter().any(|format| format.uses_registry()) {
            return Ok(());
        }
        let registry = self.registry();
        if is_allowed(self.access.require(Operation::Write, &source.topic).await)?
            && is_allowed(registry.check(source, replaces).await)?
        {
            registry.register(source, replaces).await?;
        }
        Ok(())
    }
}

/// Turns a denial into `false`.
fn is_allowed(result: Result<()>) -> Result<bool> {
    match result {
        Err(error) if error.kind == ErrorKind::Forbidden => Ok(false),
        result => result.map(|()| true),
    }
}

/// The source as far as the statement alone defines it.
pub(super) fn stated_source(
    statement: &CreateSource,
    with: &With<'_>,
    properties: &Properties,
    text: &str,
) -> Result<Source> {
    let name = &statement.create.name;
    let missing = |what: &str| Error::statement(format!("the WITH clause needs {what}"));
    let topic = with.topic()?.ok_or_else(|| missing("KAFKA_TOPIC, the name of the topic"))?;
    let key_format = with.format(Part::Key)?.unwrap_or_else(|| properties.key_format());
    let value_format = with.format(Part::Value)?.or_else(|| properties.value_format());
    let value_format =
        value_format.ok_or_else(|| missing("VALUE_FORMAT or FORMAT, such as 'JSON'"))?;
    let mut source = Source {
        name: name.text.clone(),
        kind: statement.create.kind,
        topic: topic.to_owned(),
        partitions: 1,
        keys: Vec::new(),
        values: Vec::new(),
        headers: Vec::new(),
        key_format: with.format_options(Part::Key, key_format)?,
        value_format: with.format_options(Part::Value, value_format)?,
        window: with.window()?,
        timestamp: with.timestamp()?,
        is_read_only: statement.is_read_only,
        statement: text.to_owned(),
    };
    for definition in &statement.columns {
        add_column(&mut source, definition)?;
    }
    Ok(source)
}

fn add_column(source: &mut Source, definition: &ColumnDefinition) -> Result<()> {
    let ColumnDefinition { name, sql_type, role } = definition;
    let invalid = |message: &str| Error::statement(message).at(name.position);
    if source.columns().count() >= limits::COLUMNS {
        return Err(invalid(&format!("a source can have {} columns", limits::COLUMNS)));
    }
    let is_repeated = source.columns().any(|column| column.name == name.text);
    check_column_name(&name.text, is_repeated).map_err(|error| error.at(name.position))?;
    let column = Column::new(name.text.clone(), sql_type.clone());
    match (role, source.kind) {
        (ColumnRole::Value, _) => source.values.push(column),
        (ColumnRole::Key, SourceKind::Stream) | (ColumnRole::PrimaryKey, SourceKind::Table) => {
            source.keys.push(column);
        }
        (ColumnRole::Key, _) => return Err(invalid("a table's key is unique; write PRIMARY KEY")),
        (ColumnRole::PrimaryKey, _) => {
            return Err(invalid("a stream's key is not unique; write KEY instead of PRIMARY KEY"));
        }
        (ColumnRole::Headers | ColumnRole::Header(_), _) => {
            let header = if let ColumnRole::Header(key) = role { Some(key.clone()) } else { None };
            let overlaps =
                |it: &HeaderColumn| it.header.is_none() || header.is_none() || it.header == header;
            if source.headers.iter().any(overlaps) {
                return Err(invalid(
                    "another column already has this header; use one HEADERS column, or HEADER \
                     columns with different keys",
                ));
            }
            source.headers.push(HeaderColumn { column, header });
        }
    }
    Ok(())
}

fn check_column_name(name: &str, is_repeated: bool) -> Result<()> {
    if PSEUDO_COLUMNS.contains(&name) {
        return Err(Error::statement(format!("{name} is a pseudo-column; use another name")));
    }
    if is_repeated {
        return Err(Error::statement(format!("there are two columns named {name}; rename one")));
    }
    Ok(())
}

/// Sets [`Format::is_unwrapped`] for a part with `columns` columns.
pub(super) fn wrap(
    format: &mut Format,
    part: Part,
    columns: usize,
    with: &With<'_>,
    properties: &Properties,
) -> Result<()> {
    let kind = format.kind();
    let stated = with.wraps_single_value()?.filter(|_| part == Part::Value);
    // The server's default applies only where there is a choice.
    let default = properties.wraps_single_values().filter(|wraps| {
        part == Part::Value && format::is_unwrapped(kind, part, columns, Some(*wraps)).is_ok()
    });
    format.is_unwrapped = format::is_unwrapped(kind, part, columns, stated.or(default))
        .map_err(|error| error.at(with.position("WRAP_SINGLE_VALUE")))?;
    Ok(())
}

/// The rules for every source, declared or derived.
pub(super) fn check_source(source: &Source, with: &With<'_>) -> Result<()> {
    let is_table = source.kind == SourceKind::Table;
    let mut names = BTreeSet::new();
    for column in source.columns() {
        check_column_name(&column.name, !names.insert(&column.name))?;
    }
    if names.len() > limits::COLUMNS {
        return Err(Error::statement(format!("a source can have {} columns", limits::COLUMNS)));
    }
    if source.values.is_empty() && (is_table || source.keys.is_empty()) {
        return Err(Error::statement(format!(
            "{} has no value column; list at least one, because only AVRO, JSON_SR, PROTOBUF \
             and CONNECT_JSON can infer them",
            source.name
        )));
    }
    if source.keys.is_empty() && (is_table || source.window.is_some()) {
        let role = if is_table { "PRIMARY KEY" } else { "KEY" };
        return Err(Error::statement(format!("{} needs a {role} column; add one", source.name)));
    }
    if is_table && source.window.is_none() && with.retention_ms()?.is_some() {
        let rule = "does not apply to a table without a window, whose topic is only compacted";
        return Err(with.invalid("RETENTION_MS", rule));
    }
    format::check_columns(&source.key_format, Part::Key, &source.keys).map_err(|error| {
        let format = source.key_format.name();
        error.context(format!("cannot use KEY_FORMAT='{format}'")).at(with.position("KEY_FORMAT"))
    })?;
    format::check_columns(&source.value_format, Part::Value, &source.values)
        .map_err(|error| error.at(with.position("VALUE_FORMAT")))?;
    format::check_source(source).map_err(|error| error.at(with.position("TIMESTAMP")))
}

fn subject(topic: &str, part: Part) -> String {
    format!("{topic}-{}", prefix(part).to_ascii_lowercase())
}

/// Creates the processing log's topic, and declares its stream on the service's first start.
pub(super) async fn processing_log(shared: &Shared) -> Result<()> {
    let topic = shared.options.runtime.create_processing_log().await?;
    let text = format!(
        "CREATE STREAM {PROCESSING_LOG} ({PROCESSING_LOG_COLUMNS}) WITH (KAFKA_TOPIC='{topic}', \
         VALUE_FORMAT='JSON');"
    );
    let piece = Piece { text, position: Position { line: 1, column: 1 } };
    let parsed = syntax::parse(&piece, &Variables::new(), &Types::new())?;
    let Statement::CreateSource(statement) = &parsed.statement else {
        return Err(Error::fatal("its statement declares no stream"));
    };
    let (with, defaults) =
        (With::of_declaration(&statement.create.properties)?, Properties::default());
    let mut source = stated_source(statement, &with, &defaults, &parsed.text)?;
    wrap(&mut source.key_format, Part::Key, 0, &with, &defaults)?;
    let user = User::named(&Principal::service("ottla-sql"));
    let mut conflict = Ok(());
    // A conflict usually means that another server that is starting has declared it.
    for _ in 0..5 {
        let state = shared.commands.latest().await?;
        if state.had_processing_log {
            return Ok(());
        }
        let decision = Decision::new("stream", PROCESSING_LOG, "create", "Stream created".into());
        let decision = decision.with(Action::Declare(source.clone()));
        match shared.commit(&state, &user, decision, &mut None).await? {
            Ok(_) => return Ok(()),
            Err(cause) => conflict = Err(cause),
        }
    }
    conflict
}
