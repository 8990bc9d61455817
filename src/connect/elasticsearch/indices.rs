//! Creates indices and data streams before their first write, extends mappings, and stops at an
//! index that was deleted.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_connect_api::{Config, Error, Pins, Report, Result, SchemaCache, SchemaRef};
use ottla_service::rest::escape;
use reqwest::{Method, StatusCode};
use tokio::time::Instant;

use super::{
    action::Action,
    client::Client,
    identity::{Identity, Pinned},
    mapping,
    target::Targets,
};

/// A router can create names without end. Beyond this many, all are checked again.
const MAX_KNOWN: usize = 4096;
/// How often a name that receives writes is checked for a deletion.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 5 });

const HIDDEN: &str = "hidden_settings";

/// A name that exists.
struct Known {
    identity: Identity,
    checked_at: Instant,
    /// Whether a check has found it unchanged.
    is_confirmed: bool,
    /// Whether it was prepared for a write since the check.
    is_written: bool,
    /// Whether a write has had a record's key as its ID.
    has_keys: bool,
    /// Whether each schema has been applied.
    schemas: SchemaCache<bool>,
}

pub(super) struct Indices {
    pub(super) targets: Targets,
    /// Only in memory, until a task's start replaces it.
    pub(super) pinned: Pinned,
    ignores_schemas: bool,
    topics_without_schemas: Vec<String>,
    is_compact: bool,
    known: BTreeMap<String, Known>,
}

impl Indices {
    pub(super) fn new(config: &Config, targets: Targets) -> Self {
        Self {
            // A data stream's mapping belongs in its template, which each rollover applies.
            ignores_schemas: config.flag("schema.ignore") || targets.is_data_stream(),
            topics_without_schemas: config
                .list("topic.schema.ignore")
                .into_iter()
                .map(str::to_owned)
                .collect(),
            is_compact: config.flag("compact.map.entries"),
            targets,
            pinned: Pinned(Arc::new(parking_lot::Mutex::new(Pins::new()))),
            known: BTreeMap::new(),
        }
    }

    /// Stops at a written name that was deleted, unless it was checked within `interval`. A write
    /// creates a missing index, so only its UUID shows that. Also reports an alias that has rolled
    /// over, and a name whose settings the user cannot read.
    pub(super) async fn check(
        &mut self,
        client: &Client,
        report: &Report,
        interval: Duration,
    ) -> Result<()> {
        let mut deleted = Vec::new();
        for (name, known) in &mut self.known {
            if known.is_written
                && known
                    .is_deleted(client, report, (&self.targets, &self.pinned), name, interval)
                    .await?
            {
                deleted.push(name.clone());
            } else if known.identity == Identity::Several && std::mem::take(&mut known.has_keys) {
                let problem = format!(
                    "the alias '{name}' has several indices, and a record replaces or deletes its \
                     key's document only in the write index; use one index, or set \
                     key.ignore=true if documents never change"
                );
                report.set_past_problem(&format!("several_indices {name}"), problem);
            }
        }
        for name in deleted {
            self.known.remove(&name);
            stop_at_deletion(report, &name)?;
        }
        match self.known.iter().find(|(_, known)| known.identity == Identity::Hidden) {
            Some((name, _)) => report.set_problem(HIDDEN, hidden_settings(name)),
            None => report.clear_problem(HIDDEN),
        }
        Ok(())
    }

    /// Makes an index ready for a value of `topic` with this schema. `is_resumed` is whether the
    /// connector has committed earlier records for this name, which release 0.5.0 did not pin.
    pub(super) async fn prepare(
        &mut self,
        client: &Client,
        report: &Report,
        Action { index: name, has_key, .. }: &Action,
        topic: &str,
        schema: Option<&SchemaRef>,
        is_resumed: bool,
    ) -> Result<()> {
        let in_index = |error: Error| error.context(format!("cannot prepare '{name}'"));
        if let Some(known) = self.known.get_mut(name).filter(|it| !it.is_written)
            && known
                .is_deleted(client, report, (&self.targets, &self.pinned), name, CHECK_INTERVAL)
                .await?
        {
            self.known.remove(name);
            stop_at_deletion(report, name)?;
        }
        if !self.known.contains_key(name) {
            let unpinned = if is_resumed { Identity::Other } else { Identity::Missing };
            let before = self.pinned.load(name).await?.unwrap_or(unpinned);
            let read = || Identity::read(client, &self.targets, name);
            // OpenSearch has separate rights for the two requests.
            let mut identity = match exists(client, &self.targets, name).await.map_err(in_index)? {
                Some(false) => Identity::Missing,
                _ => read().await.map_err(in_index)?,
            };
            // Without a pin, only the problem shows a deletion if a write has created the index again.
            if before.is_deleted(identity) || report.has_past_problem(&deletion_key(name)) {
                stop_at_deletion(report, name)?;
            }
            if identity == Identity::Missing {
                create(client, &self.targets, name).await.map_err(in_index)?;
                identity = read().await.map_err(in_index)?;
            }
            if self.known.len() >= MAX_KNOWN {
                self.known.clear();
            }
            let known = Known {
                identity,
                checked_at: Instant::now(),
                is_confirmed: false,
                is_written: false,
                has_keys: false,
                schemas: SchemaCache::default(),
            };
            self.known.insert(name.to_owned(), known);
        }
        let known = self.known.get_mut(name).expect("the name was added");
        known.is_written = true;
        known.has_keys |= has_key;
        let is_ignored =
            self.ignores_schemas || self.topics_without_schemas.iter().any(|it| it == topic);
        let Some(schema) = schema.filter(|_| !is_ignored) else { return Ok(()) };
        let is_applied = known.schemas.get_or_try_insert(schema, || Ok(false))?;
        if !*is_applied {
            match extend(client, name, schema, self.is_compact).await {
                Ok(()) => {}
                // Dynamic mapping may still accept the documents, and reports each that it does not.
                Err(Error::Fatal(cause)) => report.set_problem(
                    "mapping",
                    format!("the server chooses the field types of '{name}', because {cause}, or set schema.ignore=true"),
                ),
                Err(error) => return Err(in_index(error)),
            }
            *is_applied = true;
        }
        Ok(())
    }
}

impl Known {
    /// False until a check is due. Pins a name that has passed it.
    async fn is_deleted(
        &mut self,
        client: &Client,
        report: &Report,
        (targets, pinned): (&Targets, &Pinned),
        name: &str,
        interval: Duration,
    ) -> Result<bool> {
        if Instant::now() < self.checked_at + interval {
            return Ok(false);
        }
        let now = Identity::read(client, targets, name).await?;
        let before = std::mem::replace(&mut self.identity, now);
        (self.checked_at, self.is_written) = (Instant::now(), false);
        if before.is_deleted(now) {
            return Ok(true);
        }
        if !self.is_confirmed || before != now {
            pinned.store(name, now).await?;
        }
        // The acceptance of an earlier deletion must not cover the next one.
        if !std::mem::replace(&mut self.is_confirmed, true) {
            let key = deletion_key(name);
            if !report.has_past_problem(&key) {
                report.resolve_past_problem(&key);
            }
        }
        Ok(false)
    }
}

fn deletion_key(name: &str) -> String {
    format!("missing_index {name}")
}

fn stop_at_deletion(report: &Report, name: &str) -> Result<()> {
    let message = format!(
        "'{name}' was deleted, and a new one lacks the documents of earlier records. To write them \
         again, first stop the connector and reset its offsets"
    );
    report.stop_at_gaps(&deletion_key(name), &["deleted"], message)
}

fn hidden_settings(name: &str) -> String {
    format!(
        "the user cannot read the settings of '{name}', so the task does not notice if it is \
         deleted or rolls over; grant view_index_metadata in Elasticsearch, or \
         indices:monitor/settings/get in OpenSearch"
    )
}

/// Whether the resource exists, or `None` if the user may not know. It fails if the name belongs to
/// another kind of resource, or if the connector may not create a missing one.
pub(super) async fn exists(client: &Client, targets: &Targets, name: &str) -> Result<Option<bool>> {
    let response =
        client.call(Method::GET, &format!("_resolve/index/{}", escape(name)), None).await?;
    let found = match response.status {
        StatusCode::FORBIDDEN => return Ok(None),
        StatusCode::NOT_FOUND => serde_json::Value::Null,
        _ => response.json()?,
    };
    let kinds =
        [("indices", "an index"), ("aliases", "an alias"), ("data_streams", "a data stream")];
    let kind = kinds.into_iter().find(|(list, _)| !found[list][0].is_null()).map(|it| it.1);
    let is_expected = match targets {
        Targets::Indices => kind != Some("a data stream"),
        Targets::DataStreams(_) => kind != Some("an index"),
        Targets::Existing { usage: "INDEX", .. } => kind == Some("an index"),
        Targets::Existing { usage: "DATASTREAM", .. } => kind == Some("a data stream"),
        Targets::Existing { .. } => kind == Some("an alias"),
    };
    match kind {
        _ if is_expected => Ok(Some(kind.is_some())),
        Some(kind) => Err(Error::fatal(format!(
            "'{name}' is {kind}; check external.resource.usage and data.stream.type"
        ))),
        None => Err(Error::fatal(format!("'{name}' does not exist; create it on the server"))),
    }
}

async fn create(client: &Client, targets: &Targets, name: &str) -> Result<()> {
    let api = if targets.is_data_stream() { "_data_stream/" } else { "" };
    let response = client.call(Method::PUT, &format!("{api}{}", escape(name)), None).await?;
    // Another task may have been faster, and the right to write may include automatic creation.
    if response.status == StatusCode::FORBIDDEN
        || response.cause().kind == "resource_already_exists_exception"
    {
        return Ok(());
    }
    response.json().map(drop)
}

async fn extend(client: &Client, name: &str, schema: &SchemaRef, is_compact: bool) -> Result<()> {
    let path = format!("{}/_mapping", escape(name));
    let indices = client.call(Method::GET, &path, None).await?.json()?;
    // An alias of several indices is managed by its user.
    let only = indices.as_object().filter(|all| all.len() == 1).and_then(|all| all.values().next());
    if let Some(request) =
        only.and_then(|index| mapping::extension(&index["mappings"], schema, is_compact))
    {
        client.call(Method::PUT, &path, Some(&request)).await?.json()?;
    }
    Ok(())
}
