//! Finds the stream, table or topic behind each name, with its columns and its end offsets.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use sqlparser::ast::Ident;
use tokio::runtime::Handle;

use super::{
    Choices, Task,
    errors::position,
    isolation::Cluster,
    names::preferred,
    parse::Outline,
    reader::Extent,
    sampled::Sampled,
    topic::{Topic, raw_type},
};
use crate::{
    format::{Part, Registry},
    model::{Column, Error, Field, Rejected, Result, Source, SqlType},
};

/// The source of a column's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// A position in the decoded key.
    Key(usize),
    /// A position in the decoded row.
    Row(usize),
    /// A position among the inferred fields of JSON objects.
    Field(usize),
    /// The whole value of a topic without a schema.
    RawValue,
    Timestamp,
    Partition,
    Offset,
    Headers,
}

pub(super) struct Table {
    pub(super) name: String,
    /// Those that `*` selects, then the pseudo-columns that the query uses.
    pub(super) columns: Vec<Column>,
    pub(super) visible: usize,
    /// One for each column.
    pub(super) origins: Vec<Origin>,
    pub(super) source: Arc<Source>,
    /// Set if no stream or table is declared. Each tombstone is then a row too.
    pub(super) sampled: Option<Arc<Sampled>>,
    /// Up to the last stable offsets when the query started. Every scan of the table uses these.
    pub(super) extents: Vec<Extent>,
    pub(super) client: Cluster,
    pub(super) registry: Registry,
    /// The runtime of `registry`.
    pub(super) server: Handle,
    pub(super) on_rejected: Arc<dyn Fn(Rejected) + Send + Sync>,
}

/// What the attempts to run one query have learned. The maps are by topic.
#[derive(Default)]
pub(super) struct Inputs {
    choices: Choices,
    pub(super) extents: BTreeMap<String, Vec<Extent>>,
    pub(super) topics: BTreeMap<String, Topic>,
    /// The topics of the latest attempt.
    pub(super) sampled: Vec<Arc<Sampled>>,
    /// Whether the query may end before it has read its tables.
    pub(super) has_limit: bool,
}

impl Inputs {
    pub(super) fn new(choices: Choices) -> Self {
        Self { choices, ..Self::default() }
    }

    async fn extents(&mut self, client: &Cluster, topic: &str) -> Result<Vec<Extent>> {
        if !self.extents.contains_key(topic) {
            self.extents.insert(topic.to_owned(), client.extents(topic).await?);
        }
        Ok(self.extents[topic].clone())
    }

    async fn topic(&mut self, request: &Task, name: &str, outline: &Outline) -> Result<Topic> {
        if !self.topics.contains_key(name) {
            let Task { client, registry, .. } = request;
            let extents = self.extents(client, name).await?;
            let mut topic =
                Topic::sample(client, registry, name, &extents, &outline.folded).await?;
            if self.choices.samples_all {
                topic.survey(client, extents, usize::MAX, &outline.folded).await?;
            }
            self.topics.insert(name.to_owned(), topic);
        }
        Ok(self.topics[name].clone())
    }
}

/// Opens each table that the query names.
pub(super) async fn open(
    request: &Task,
    inputs: &mut Inputs,
    outline: &Outline,
) -> Result<Vec<Table>> {
    let (mut tables, mut names) = (Vec::<Table>::new(), None);
    for relation in &outline.relations {
        let locate = |error: Error| error.at(position(relation.span));
        let name = resolve(request, relation, &mut names).await.map_err(locate)?;
        if tables.iter().all(|table| table.name != name) {
            tables.push(open_one(request, inputs, name, outline).await.map_err(locate)?);
        }
    }
    inputs.sampled = tables.iter().filter_map(|table| table.sampled.clone()).collect();
    inputs.has_limit = outline.has_limit;
    Ok(tables)
}

/// Returns the exact name of a source or a topic. A source hides a topic with the same name.
async fn resolve(
    request: &Task,
    relation: &Ident,
    names: &mut Option<Vec<String>>,
) -> Result<String> {
    let is_quoted = relation.quote_style.is_some();
    let wanted = if is_quoted { relation.value.clone() } else { relation.value.to_uppercase() };
    if request.catalog.sources.contains_key(&wanted) {
        return Ok(wanted);
    }
    if names.is_none() {
        *names = Some(request.client.topic_names(&relation.value).await?);
    }
    let sources = request.catalog.sources.keys().map(String::as_str);
    let all = sources.chain(names.iter().flatten().map(String::as_str));
    let matches: Vec<&str> = if is_quoted {
        all.filter(|name| *name == wanted).collect()
    } else {
        all.filter(|name| name.to_uppercase() == wanted).collect()
    };
    let Some(name) = preferred(matches.iter().copied()) else {
        return Err(Error::statement(format!(
            "no stream, table or topic is named {relation}; SHOW TOPICS lists the topics, and a \
             name with a dot or a hyphen needs backquotes"
        )));
    };
    if name != wanted && name != wanted.to_lowercase() && matches.iter().any(|it| *it != name) {
        let matches = matches.join(", ");
        return Err(Error::statement(format!("{relation} is ambiguous; quote one of {matches}")));
    }
    Ok(name.to_owned())
}

async fn open_one(
    request: &Task,
    inputs: &mut Inputs,
    name: String,
    outline: &Outline,
) -> Result<Table> {
    let (mut source, topic) = if let Some(source) = request.catalog.sources.get(&name) {
        (Arc::clone(source), None)
    } else {
        let topic = inputs.topic(request, &name, outline).await?;
        (Arc::new(topic.source(&name)), Some(topic))
    };
    if inputs.choices.matches_ksqldb == Some(true) {
        Arc::make_mut(&mut source).set_lossy();
    }
    let mut all = columns(&source, topic.as_ref());
    let has_raw_value = all.iter().any(|(_, origin, _)| *origin == Origin::RawValue);
    all.retain(|(column, _, is_visible)| {
        *is_visible || outline.folded.contains(&column.name.to_uppercase())
    });
    all.sort_by_key(|(_, _, is_visible)| !is_visible);
    let visible = all.iter().filter(|(_, _, is_visible)| *is_visible).count();
    let (columns, origins) = all.into_iter().map(|(column, origin, _)| (column, origin)).unzip();
    let sampled = topic.map(|topic| Sampled {
        name: name.clone(),
        topic,
        names: outline.folded.clone(),
        is_expanded: outline.expanded.contains(&name.to_uppercase()),
        has_raw_value,
        scanned: Mutex::default(),
        misfit: OnceLock::new(),
    });
    Ok(Table {
        name,
        columns,
        visible,
        origins,
        extents: inputs.extents(&request.client, &source.topic).await?,
        source,
        sampled: sampled.map(Arc::new),
        client: request.client.clone(),
        registry: request.registry.clone(),
        server: Handle::current(),
        on_rejected: Arc::clone(&request.on_rejected),
    })
}

/// Each column that a query can name, and whether `*` selects it.
fn columns(source: &Source, topic: Option<&Topic>) -> Vec<(Column, Origin, bool)> {
    let (keys, declared) = (source.keys.len(), source.columns().count());
    let mut all = Vec::new();
    for (index, column) in source.row_columns().into_iter().enumerate() {
        let (origin, is_visible) = match index.checked_sub(declared) {
            None if index < keys => (Origin::Key(index), topic.is_none_or(|it| it.has_keys)),
            Some(0) if source.timestamp.is_none() => (Origin::Timestamp, false),
            Some(0) => (Origin::Row(index), false),
            Some(1) => (Origin::Partition, false),
            Some(2) => (Origin::Offset, false),
            // `*` includes the bounds of a window, as in ksqlDB.
            _ => (Origin::Row(index), true),
        };
        all.push((column, origin, is_visible));
    }
    let header = vec![Field::new("KEY", SqlType::String), Field::new("VALUE", SqlType::Bytes)];
    let headers = SqlType::Array(Box::new(SqlType::Struct(header)));
    all.push((Column::new("ROWHEADERS", headers), Origin::Headers, false));
    if let Some(topic) = topic.filter(|topic| !topic.has_schema(Part::Value)) {
        // `*` selects the whole value if the fields do not cover it.
        let is_visible = !topic.is_json || topic.json.has_others || topic.json.is_full;
        let raw = Column::new("ROWVAL", raw_type(topic.has_binary_values));
        let fields = topic.json.columns().into_iter().enumerate();
        all.extend(fields.map(|(index, field)| (field, Origin::Field(index), topic.is_json)));
        all.push((raw, Origin::RawValue, is_visible));
    }
    // A field that `*` selects hides a generated column with the same name, and that hides the others.
    let rank = |origin: Origin, is_visible: bool| match (origin, is_visible) {
        (Origin::Row(_) | Origin::Field(_), true) => 0,
        (Origin::Field(_), false) => 3,
        (_, true) => 1,
        (_, false) => 2,
    };
    let mut best = BTreeMap::new();
    for (column, origin, is_visible) in &all {
        let best = best.entry(column.name.clone()).or_insert(u8::MAX);
        *best = rank(*origin, *is_visible).min(*best);
    }
    all.retain(|(column, origin, is_visible)| rank(*origin, *is_visible) == best[&column.name]);
    all
}
