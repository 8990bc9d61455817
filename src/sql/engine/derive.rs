//! `CREATE … AS SELECT` and `INSERT INTO`: the statements that start a persistent query.

use std::sync::Arc;

use ottla_client::NewTopic;
use ottla_core::security::Operation;

use super::{
    Session, Shared,
    access::Needs,
    change::Decision,
    command::{Action, Definition},
    declare::{check_source, wrap},
    properties::Properties,
    reconciler,
    session::Origin,
    state::{State, noun},
    topic_notes,
    topics::{self, Layout},
    with::{With, column_list, prefix},
};
use crate::{
    format::{self, Part, can_copy},
    model::{
        Catalog, Codec, Column, Error, Format, FormatKind, MATCH_KSQLDB, NullableRepresentation,
        Result, Source, SourceKind,
        ast::{self, Create, Name, Query},
        plan::ResultShape,
    },
    planner::{self, Planner, Purpose},
    runtime::{Incarnation, PersistentQuery, Start, StartOffsets},
};

/// A query whose internal topics may exist, but whose command is not written.
pub(super) struct Attempt {
    id: String,
    incarnation: Incarnation,
    /// Whether the user chose the ID, which then does not contain the sequence number.
    is_id_stated: bool,
}

impl Attempt {
    /// Whether another command has its sequence number.
    pub(super) const fn is_overtaken(&self, state: &State) -> bool {
        state.next_sequence > self.incarnation.sequence
    }

    /// Deletes its topics. An aborted transaction can leave an empty group, which is deleted too
    /// if no query has or can get its name.
    pub(super) fn discard(self, shared: &Shared, state: &State) {
        let runtime = &shared.options.runtime;
        let group = |incarnation| runtime.group(&self.id, incarnation);
        let is_used = (state.queries.get(&self.id)).is_some_and(|it| {
            group(it.definition.start.incarnation) == group(Some(self.incarnation))
        });
        let has_sequence = !self.is_id_stated || self.incarnation.reuses_id;
        let deletes_group = has_sequence && self.is_overtaken(state) && !is_used;
        runtime.discard(&self.id, self.incarnation, deletes_group);
    }
}

/// The sources of a query, with the current partition counts of their topics.
pub(super) struct Inputs {
    pub(super) catalog: Catalog,
    /// The source after `FROM`, which gives a sink its defaults.
    first: Arc<Source>,
    layout: Layout,
}

impl Inputs {
    pub(super) fn topics(&self) -> Vec<String> {
        self.catalog.sources.values().map(|source| source.topic.clone()).collect()
    }
}

/// The names of the sources that `query` reads.
pub(super) fn relations(query: &Query) -> impl Iterator<Item = &Name> {
    let joined = query.joins.iter().map(|join| &join.relation);
    [&query.from].into_iter().chain(joined).map(|relation| &relation.source)
}

/// `name` as a part of a query's ID, which becomes a part of topic and directory names.
pub(super) fn id_part(name: &str) -> String {
    let legal = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    name.chars().take(100).map(legal).collect()
}

impl Session {
    /// Resolves the sources of a continuous query, and checks that the user may read them.
    pub(super) async fn inputs(&self, state: &State, query: &Query) -> Result<Inputs> {
        let (first, layout) = self.input(state, &query.from.source).await?;
        let mut catalog = Catalog { types: state.catalog.types.clone(), ..Catalog::default() };
        catalog.sources.insert(first.name.clone(), Arc::clone(&first));
        for name in relations(query) {
            if !catalog.sources.contains_key(&name.text) {
                catalog.sources.insert(name.text.clone(), self.input(state, name).await?.0);
            }
        }
        Ok(Inputs { catalog, first, layout })
    }

    pub(super) async fn derive(
        &self,
        state: &State,
        create: &Create,
        query: &Query,
        origin: Origin<'_>,
        attempt: &mut Option<Attempt>,
    ) -> Result<Decision> {
        let with = With::of_derivation(&create.properties)?;
        if let Some(decision) = self.check_name(state, create).await? {
            return Ok(decision);
        }
        let properties = self.properties_for(state, create)?;
        let inputs = self.inputs(state, query).await?;
        let planner = Planner::new(properties.semantics());
        let result = planner.plan(query, &inputs.catalog, Purpose::Persistent)?.result;
        let mut sink = self.sink(state, create, &with, &inputs, result, origin).await?;
        format::check_writable(&sink)?;
        if sink.value_format.kind() == FormatKind::Protobuf && !with.states_nullable(Part::Value) {
            let nullable = match state.catalog.sources.get(&sink.name) {
                Some(replaced) => replaced.value_format.codec.nullable(),
                None => default_nullable(&sink, query, &inputs, planner)?,
            };
            sink.value_format.codec = sink.value_format.codec.with_nullable(nullable);
        }
        let new_topic = match self.access.topic(&sink.topic).await? {
            Some(layout) => {
                topics::check_existing(&self.access, &sink.topic, &layout, &with).await?;
                sink.partitions = layout.partitions();
                None
            }
            None => Some(self.sink_topic(&sink, &with, &inputs).await?),
        };
        let replaced = state.creating_query(&sink.name).map(|query| &*query.definition);
        let id = match (replaced, sink.kind) {
            (Some(old), _) => old.id.clone(),
            (None, SourceKind::Stream) => {
                format!("CSAS_{}_{}", id_part(&sink.name), state.next_sequence)
            }
            (None, SourceKind::Table) => {
                format!("CTAS_{}_{}", id_part(&sink.name), state.next_sequence)
            }
        };
        let mut definition = definition(id, &inputs, sink, origin, &properties);
        state.check(&Action::Derive(definition.clone()))?;
        match replaced {
            Some(old) => {
                planner::check_upgrade((&old.query()?, &old.catalog()), (query, &inputs.catalog))?;
            }
            None => self.check_capacity(state)?,
        }
        // The sink's topic and schemas come last, because they are not deleted after a failure.
        match &new_topic {
            Some(topic) => topics::validate(&self.access, topic).await?,
            None => self.access.require(Operation::Write, &definition.sink.topic).await?,
        }
        let note =
            topic_notes::decide(&self.access, state, &definition.sink, Some(&definition)).await?;
        let registry = self.registry();
        choose_copying(&mut definition, query, replaced)?;
        let origins = Box::pin(registry.origins(&definition.sources[0], &definition.sink)).await?;
        registry.register_sink(&definition.sink, &origins, true).await?;
        let offsets = match replaced {
            Some(old) => {
                definition.start = old.start.clone();
                let planned = self.planned(&definition).await?;
                self.shared.options.runtime.prepare_replacement(&planned, &old.start).await?;
                None
            }
            None => Some(self.prepare(state, &mut definition, false, attempt).await?),
        };
        if let Some(topic) = &new_topic {
            topics::create(&self.access, topic).await?;
            self.access.require(Operation::Write, &topic.name).await?;
        }
        registry.register_sink(&definition.sink, &origins, false).await?;
        let message = format!("Created query with ID {}", definition.id);
        let decision = Decision::new(noun(create.kind), &create.name.text, "create", message);
        Ok(Decision { offsets, note, ..decision.with(Action::Derive(definition)) })
    }

    pub(super) async fn insert_into(
        &self,
        state: &State,
        target: &Name,
        properties: &ast::Properties,
        query: &Query,
        origin: Origin<'_>,
        attempt: &mut Option<Attempt>,
    ) -> Result<Decision> {
        let stated_id = With::of_insert(properties)?.query_id()?;
        let mut sink = Source::clone(self.writable_source(state, target).await?);
        sink.partitions = self.access.existing_topic(&sink.topic).await?.partitions();
        let inputs = self.inputs(state, query).await?;
        let planner = Planner { sink: &sink.values, ..self.planner() };
        let result = planner.plan(query, &inputs.catalog, Purpose::Persistent)?.result;
        check_insert(&sink, &result).map_err(|error| error.at(target.position))?;
        let is_id_stated = stated_id.is_some();
        let id = stated_id.unwrap_or_else(|| format!("INSERTQUERY_{}", state.next_sequence));
        let mut definition = definition(id, &inputs, sink, origin, &self.properties());
        state.check(&Action::Insert(definition.clone()))?;
        self.check_capacity(state)?;
        let note =
            topic_notes::decide(&self.access, state, &definition.sink, Some(&definition)).await?;
        choose_copying(&mut definition, query, None)?;
        let offsets = Some(self.prepare(state, &mut definition, is_id_stated, attempt).await?);
        let message = format!("Created query with ID {}", definition.id);
        let decision = Decision::new("stream", &target.text, "create", message);
        Ok(Decision { offsets, note, ..decision.with(Action::Insert(definition)) })
    }

    /// Creates a new query's internal topics and sets its start. It sets `attempt` first.
    async fn prepare(
        &self,
        state: &State,
        definition: &mut Definition,
        is_id_stated: bool,
        attempt: &mut Option<Attempt>,
    ) -> Result<StartOffsets> {
        let (id, planned) = (definition.id.clone(), self.planned(definition).await?);
        let incarnation = Incarnation::new(state.next_sequence, state.terminated.contains_key(&id));
        *attempt = Some(Attempt { id, incarnation, is_id_stated });
        let (start, offsets) = self.shared.options.runtime.prepare(&planned, incarnation).await?;
        definition.start = start;
        Ok(offsets)
    }

    /// The query to prepare. Its owner needs no right on the sink, whose topic may not exist yet.
    async fn planned(&self, definition: &Definition) -> Result<PersistentQuery> {
        let reads = definition.sources.iter().map(|source| source.topic.clone()).collect();
        let owner = Arc::new(self.access.grant(Needs { reads, writes: None }).await?);
        let planned = reconciler::plan(&self.shared, definition, &self.access.user, true)?;
        Ok(PersistentQuery { owner, ..planned })
    }

    async fn input(&self, state: &State, name: &Name) -> Result<(Arc<Source>, Layout)> {
        let source = state.source(name)?;
        let described = async {
            let layout = self.access.existing_topic(&source.topic).await?;
            self.access.require(Operation::Read, &source.topic).await.map(|()| layout)
        };
        let layout = described.await.map_err(|error| error.at(name.position))?;
        Ok((Arc::new(Source { partitions: layout.partitions(), ..Source::clone(source) }), layout))
    }

    /// The source that the query's result becomes, as if its topic were new.
    async fn sink(
        &self,
        state: &State,
        create: &Create,
        with: &With<'_>,
        inputs: &Inputs,
        result: ResultShape,
        origin: Origin<'_>,
    ) -> Result<Source> {
        let name = &create.name;
        check_kind(create, &result)?;
        let properties = self.properties_for(state, create)?;
        let matches_ksqldb = properties.semantics().matches_ksqldb;
        let topic = match (with.topic()?, state.catalog.sources.get(&name.text)) {
            (Some(topic), _) => topic.to_owned(),
            (None, Some(replaced)) => replaced.topic.clone(),
            (None, None) => format!("{}{}", properties.topic_prefix(), name.text),
        };
        topics::check_name(&topic)
            .map_err(|error| error.context("set KAFKA_TOPIC").at(name.position))?;
        self.check_not_internal(&topic)?;
        let first = &inputs.first;
        let inherited_key = match first.key_format.kind() {
            FormatKind::None if !result.keys.is_empty() => properties.key_format(),
            _ => first.key_format.clone(),
        };
        let mut sink = Source {
            name: name.text.clone(),
            kind: create.kind,
            topic,
            partitions: with.partitions()?.unwrap_or(first.partitions),
            keys: result.keys,
            values: result.values,
            headers: Vec::new(),
            key_format: sink_format(with, Part::Key, &inherited_key)?,
            value_format: sink_format(with, Part::Value, &first.value_format)?,
            window: result.window,
            timestamp: with.timestamp()?,
            is_read_only: false,
            statement: origin.text.to_owned(),
        };
        if matches_ksqldb {
            sink.set_flag(MATCH_KSQLDB);
        }
        let Source { topic, keys, values, key_format, value_format, .. } = &mut sink;
        for (part, columns, format) in
            [(Part::Key, keys, key_format), (Part::Value, values, value_format)]
        {
            wrap(format, part, columns.len(), with, &properties)?;
            if format.schema_id.is_some() {
                let key = format!("{}_SCHEMA_ID", prefix(part));
                let schema = self.registry().infer(topic, part, format, matches_ksqldb).await?;
                let schema = schema.ok_or_else(|| with.invalid(&key, "names no schema"))?;
                format.is_unwrapped = schema.is_unwrapped;
                check_schema(columns, &schema.columns, schema.is_unwrapped)
                    .map_err(|error| error.at(with.position(&key)))?;
            }
        }
        check_source(&sink, with).map(|()| sink)
    }

    async fn sink_topic(
        &self,
        sink: &Source,
        with: &With<'_>,
        inputs: &Inputs,
    ) -> Result<NewTopic> {
        let retention_ms = match (with.retention_ms()?, sink.window, sink.kind) {
            (Some(stated), ..) => Some(stated),
            (None, Some(window), _) if window.retention_ms.is_some() => window.retention_ms,
            (None, _, SourceKind::Stream) => {
                let inherited = topics::retention_ms(&self.access, &inputs.first.topic).await;
                inherited.and_then(|(ms, is_set)| is_set.then_some(ms))
            }
            (None, _, SourceKind::Table) => None,
        };
        let mut topic = topics::new_topic(sink, with.replicas()?, retention_ms);
        if topic.replication_factor.is_none() {
            let of_input = inputs.layout.replication_factor();
            topic.replication_factor =
                topics::inherited_factor(&self.access, &topic, of_input).await;
        }
        Ok(topic)
    }

    fn check_capacity(&self, state: &State) -> Result<()> {
        let limit = self.shared.options.max_persistent_queries;
        if state.queries.len() >= limit {
            return Err(Error::statement(format!(
                "the service already has {limit} persistent queries; terminate one, or raise \
                 ksql.query.persistent.active.limit"
            )));
        }
        Ok(())
    }
}

fn definition(
    id: String,
    inputs: &Inputs,
    sink: Source,
    origin: Origin<'_>,
    properties: &Properties,
) -> Definition {
    // The statements of the sources are not needed for planning, and can be large.
    let input = |source: &Arc<Source>| source.without_statement();
    let text = origin.text.to_uppercase();
    let mut types = origin.types.clone();
    types.retain(|name, _| text.contains(&name.to_uppercase()) || name.contains(['`', '"']));
    Definition {
        id,
        statement: origin.text.to_owned(),
        sources: inputs.catalog.sources.values().map(input).collect(),
        types,
        sink,
        properties: properties.values().clone(),
        start: Start::default(),
    }
}

/// Decides what the query copies from its source's records, and stores that in `definition`.
fn choose_copying(
    definition: &mut Definition,
    query: &Query,
    replaced: Option<&Definition>,
) -> Result<()> {
    let planner = definition.planner();
    let copying = planner.passed(query, &definition.catalog(), &definition.sink.values)?;
    let copying = copying.filter(|_| !planner.semantics.matches_ksqldb);
    let (Some(mut copying), [source]) = (copying, &mut definition.sources[..]) else {
        return Ok(());
    };
    let before = replaced.and_then(|old| old.sources.first()).map(|it| it.copying().parts);
    copying.parts = [Part::Key, Part::Value].map(|part| {
        before.is_none_or(|parts| parts[part as usize])
            && can_copy(source, &definition.sink, part, &copying)
    });
    source.set_copying(&copying);
    Ok(())
}

pub(super) fn check_kind(create: &Create, result: &ResultShape) -> Result<()> {
    if result.kind == create.kind {
        return Ok(());
    }
    let (kind, keyword) = (noun(result.kind), noun(result.kind).to_ascii_uppercase());
    let message = format!("the query's result is a {kind}; use CREATE {keyword} … AS SELECT");
    Err(Error::statement(message).at(create.name.position))
}

/// The stated format, or else the source's, with its delimiter and its representation of nulls.
fn sink_format(with: &With<'_>, part: Part, inherited: &Format) -> Result<Format> {
    let codec = if inherited.codec == Codec::ConnectJson { Codec::Json } else { inherited.codec };
    let stated = with.format(part)?.filter(|stated| stated.name() != Format::of(codec).name());
    let codec = stated.map_or(codec, |it| it.codec.with_nullable(codec.nullable()));
    with.format_options(part, Format::of(codec))
}

/// How the Protobuf values of a new sink hold nulls, if its statement does not choose.
fn default_nullable(
    sink: &Source,
    query: &Query,
    inputs: &Inputs,
    planner: Planner<'_>,
) -> Result<Option<NullableRepresentation>> {
    let format = &sink.value_format;
    // Columns that are only passed on have no null that their source's message could not hold.
    let passed = planner.passed(query, &inputs.catalog, &sink.values)?;
    let keeps_fields = inputs.first.value_format.name() == format.name()
        && passed.is_some_and(|copying| copying.values.iter().all(Option::is_some));
    let needs_presence = !(keeps_fields || format.schema_id.is_some() || sink.matches_ksqldb());
    Ok(format
        .codec
        .nullable()
        .or_else(|| needs_presence.then_some(NullableRepresentation::Optional)))
}

/// Checks that the result's columns are the first fields of the schema that it is written with.
fn check_schema(columns: &[Column], schema: &[Column], is_unwrapped: bool) -> Result<()> {
    let fits = |(column, field): (&Column, &Column)| {
        column.sql_type == field.sql_type && (is_unwrapped || column.name == field.name)
    };
    if columns.len() <= schema.len() && columns.iter().zip(schema).all(fits) {
        return Ok(());
    }
    Err(Error::statement(format!(
        "the query's columns {} are not the first fields of the schema {}; select them with the \
         same names, types and order",
        column_list(columns),
        column_list(schema)
    )))
}

/// Checks that a query's result can be appended to `sink`. Columns match by position.
pub(super) fn check_insert(sink: &Source, result: &ResultShape) -> Result<()> {
    format::check_writable(sink)?;
    let name = &sink.name;
    let fail = |cause: String| Err(Error::statement(format!("cannot insert into {name}: {cause}")));
    if sink.kind == SourceKind::Table {
        return fail("it is a table, and INSERT INTO … SELECT only writes to streams".into());
    }
    if result.kind == SourceKind::Table {
        return fail("the query's result is a table; use CREATE TABLE … AS SELECT".into());
    }
    if !sink.headers.is_empty() {
        return fail("it has header columns; declare a stream without them on its topic".into());
    }
    if sink.window.map(|it| it.kind) != result.window.map(|it| it.kind) {
        return fail("its keys have another window than the query's".into());
    }
    for (part, expected, actual) in
        [("key", &sink.keys, &result.keys), ("value", &sink.values, &result.values)]
    {
        // A name that the sink has at another position is almost certainly a mistake in the order.
        let fits = |(expected_here, column): (&Column, &Column)| {
            expected_here.sql_type == column.sql_type
                && (expected_here.name == column.name
                    || expected.iter().all(|other| other.name != column.name))
        };
        if expected.len() != actual.len() || !expected.iter().zip(actual).all(fits) {
            return fail(format!(
                "its {part} columns are {}, but the query's are {}; select the same types in the \
                 same order",
                column_list(expected),
                column_list(actual)
            ));
        }
    }
    Ok(())
}
