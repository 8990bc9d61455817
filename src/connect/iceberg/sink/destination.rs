//! One table of a task: its creation, its schema changes, its offsets and its commits.
//!
//! A record changes a schema, or creates a table, only if it then fits.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ottla_client::Partition;
use ottla_connect_api::{Error, History, Marker, Position, Report, Result, SchemaCache};
use tokio::time::Instant;

use super::{
    derived,
    envelope::Input,
    evolve::{self, Names},
    keys,
    layout::{Layout, Row},
    mirror::{Mirror, Place},
    retired::{self, Retired},
    settings::Settings,
};
use crate::{
    self as iceberg,
    catalog::{Catalog, Table, TableName},
    commit::{Files, Offsets, Source, TOPICS, TableWriter, never_data},
    rows::Pool,
    spec::{MAIN, NAME_MAPPING, PartitionSpec, Schema, Snapshot, TableMetadata},
    upkeep::{Policy, Upkeep},
};

/// Upkeep rewrites a busy mirror every few commits, and each snapshot retains the files of its time.
const MIRROR_HISTORY: (&str, &str) = ("ottla.history.max-snapshots", "100");
/// How often a schema change may lose against other commits before the task restarts.
const SCHEMA_ATTEMPTS: usize = 20;
const MAX_FIELDS_OF_SCHEMAS: usize = 50_000;
/// A record is rejected, or starts a commit, only with a schema that was read at most this long ago.
const SCHEMA_MAX_AGE: Duration = Duration::from_secs(1);

pub(super) struct Destination {
    /// The only one that it receives, if each topic has its own table.
    pub(super) topic: Option<Arc<str>>,
    pub(super) layout: Layout,
    /// The pending rows, unless the table is a mirror.
    pub(super) files: Files,
    pub(super) mirror: Option<Mirror>,
    /// The record that [`Self::prepare`] has accepted.
    pub(super) row: Row,
    pub(super) pending_rows: u64,
    /// The table has, or has staged, every row below these offsets.
    pub(super) stored: Offsets,
    /// Whether it has rows from the Java sink, and no offsets from this one.
    pub(super) follows_java: bool,
    refreshed_at: Instant,
    pub(super) writer: TableWriter,
    /// What the files' format was derived from.
    metadata: Arc<TableMetadata>,
    /// The value schemas that the table's schema has been compared with.
    compared: SchemaCache<()>,
    retired: Retired,
    _upkeep: Upkeep,
}

impl Destination {
    /// Call [`Self::claim`] next.
    pub(super) fn new(
        table: Table,
        topic: Option<&str>,
        connector: &str,
        settings: &Settings,
        report: &Report,
        pool: &Pool,
    ) -> Result<Self> {
        let (metadata, name) = (table.metadata.clone(), table.name().to_string());
        let (layout, format) =
            (settings.layout(&metadata)?, Arc::new(settings.formats.current(&metadata)?));
        let writer = TableWriter::new(table, connector, settings.branch(&name));
        let policy =
            Policy { formats: settings.formats.clone(), is_mirror: settings.changes.is_some() };
        let mirror = || {
            Mirror::new(
                settings.keyed(&name),
                format.clone(),
                writer.clone(),
                connector,
                report.clone(),
            )
        };
        Ok(Self {
            topic: topic.map(Into::into),
            retired: Retired::new(&metadata, &layout),
            layout,
            mirror: policy.is_mirror.then(mirror),
            files: Files::new(format, writer.clone(), pool.clone()),
            row: Row::default(),
            pending_rows: 0,
            stored: Offsets::new(),
            follows_java: (settings.control_groups.iter().chain([&settings.group]))
                .any(|group| writer.has_java_commits(group)),
            refreshed_at: Instant::now(),
            metadata,
            compared: SchemaCache::default(),
            _upkeep: Upkeep::spawn(writer.clone(), policy, report.clone()),
            writer,
        })
    }

    /// Fences the earlier owners of `sources`, and reads their offsets.
    pub(super) async fn claim(
        &mut self,
        sources: &BTreeMap<Partition, Source>,
        settings: &Settings,
        history: &History,
    ) -> Result<()> {
        // With this config, the repair's end would never arrive.
        let repair = self.writer.repair(&self.writer.metadata())?;
        if !settings.replaces_tables() && repair.is_some_and(|repair| repair.is_active()) {
            self.writer.abandon_repair().await.map_err(never_data)?;
        }
        self.stored.retain(|source, _| !sources.values().any(|it| it == source));
        self.stored.extend(self.writer.resume(sources, history).await.map_err(never_data)?);
        self.drop_columns(settings).await.map_err(never_data)
    }

    async fn drop_columns(&mut self, settings: &Settings) -> Result<()> {
        self.follow(settings).await?;
        let tokens = settings.dropped_columns(&self.writer.table().name().to_string());
        retired::drop_columns(&self.writer, &tokens, self.repair_id()).await?;
        self.follow(settings).await
    }

    /// Whether it stores the offsets of a topic. `name` is its own.
    pub(super) fn receives(&self, name: &str, topic: &str, settings: &Settings) -> bool {
        self.topic.as_deref().map_or_else(|| settings.may_receive(name, topic), |own| own == topic)
    }

    fn has(&self, source: Source, offset: i64) -> bool {
        self.stored.get(&source).is_some_and(|next| offset < next.offset)
    }

    fn is_superseded(&self, source: Source) -> bool {
        self.mirror.as_ref().is_some_and(|mirror| mirror.repair.state.supersedes(source))
    }

    /// Whether it already has the record, or a repair supersedes it.
    pub(super) fn skips(&self, place: Place<'_>) -> bool {
        self.has(place.source, place.offset) || self.is_superseded(place.source)
    }

    fn repair_id(&self) -> Option<i64> {
        self.mirror.as_ref()?.repair.state.active_id()
    }

    /// Whether its commits are staged.
    pub(super) fn is_repairing(&self) -> bool {
        self.repair_id().is_some()
    }

    /// Whether a repair's end, or the last rows of a stalled one, await a commit.
    pub(super) fn has_repair_work(&self) -> bool {
        self.mirror.as_ref().is_some_and(|Mirror { repair, .. }| {
            repair.state.has_ends()
                || repair.state.complete().is_some()
                || repair.has_stalled_rows()
        })
    }

    /// Passes a repair's marker, after which `next` is the position.
    pub(super) async fn mark(
        &mut self,
        place: Place<'_>,
        next: Position,
        marker: &Marker,
        settings: &Settings,
    ) -> Result<()> {
        if self.has(place.source, place.offset) {
            return Ok(());
        }
        // Another connector may have started to write to the table.
        self.refresh(settings).await?;
        let Some(mirror) = &mut self.mirror else { return Ok(()) };
        mirror.repair.mark(place, next, marker, settings).await?;
        // A new repair discards the schema of an unfinished one.
        self.drop_columns(settings).await
    }

    /// Follows the table's latest metadata.
    pub(super) async fn refresh(&mut self, settings: &Settings) -> Result<()> {
        self.writer.change(|_| Ok(None)).await.map_err(never_data)?;
        self.refreshed_at = Instant::now();
        self.follow(settings).await
    }

    /// The memory of the pending rows or changes.
    pub(super) fn open_memory(&self) -> usize {
        self.mirror.as_ref().map_or_else(|| self.files.open_memory(), Mirror::memory)
    }

    fn split(&mut self, input: &Input<'_>, place: Place<'_>) -> Result<()> {
        match &mut self.mirror {
            Some(mirror) => mirror.prepare(&self.layout, input, place, &mut self.row),
            None => self.layout.split(input, &mut self.row),
        }
    }

    /// Converts a record to [`Self::row`]. If it fails, [`Self::adapt`] decides.
    pub(super) fn prepare(
        &mut self,
        input: &mut Input<'_>,
        place: Place<'_>,
        settings: &Settings,
    ) -> bool {
        input.ignored.extend(self.retired.names(input.timestamp_ms, self.repair_id()));
        if let Some(mirror) = self.mirror.as_mut().filter(|_| settings.completes_keys()) {
            mirror.keyed.complete(Some(&self.layout), input);
        }
        let mut is_new = false;
        if let Some(schema) = input.value.schema.as_ref().filter(|_| settings.evolves) {
            let _ = self.compared.get_or_try_insert(schema, || {
                is_new = true;
                Ok(())
            });
        }
        // Another writer may have changed the table while this one was idle.
        let is_stale = self.pending_rows == 0 && self.refreshed_at.elapsed() >= SCHEMA_MAX_AGE;
        !is_new && !is_stale && self.split(input, place).is_ok()
    }

    /// Like [`Self::prepare`], but follows and makes schema changes.
    pub(super) async fn adapt(
        &mut self,
        input: &mut Input<'_>,
        place: Place<'_>,
        settings: &Settings,
    ) -> Result<()> {
        if self.refreshed_at.elapsed() >= SCHEMA_MAX_AGE {
            self.refresh(settings).await?;
        }
        for _ in 0..SCHEMA_ATTEMPTS {
            self.follow(settings).await?;
            if self.is_superseded(place.source) {
                return Ok(());
            }
            input.ignored = self.retired.names(input.timestamp_ms, self.repair_id()).collect();
            let (current, input) = (&self.layout, &*input);
            let extended = (settings.evolves && input.has_row())
                .then(|| self.extend(input, settings))
                .transpose()?;
            let Some(extended) = extended.filter(|it| *it != current.schema) else {
                return match (self.split(input, place), &mut self.mirror) {
                    (Err(error), Some(mirror)) => mirror.excuse(input, error),
                    (result, _) => result,
                };
            };
            evolve::check_names(&extended, &self.metadata.partition_specs)?;
            let candidate = Layout::new(extended, current.spec.clone(), current.names.clone())?;
            if let Some(mirror) = &self.mirror {
                mirror.keyed.check_identifiers(&candidate, input)?;
            }
            candidate.split(input, &mut self.row)?;
            check_growth(&self.metadata)?;
            let known = evolve::spark_warnings(&current.schema);
            let warnings = &evolve::spark_warnings(&candidate.schema) - &known;
            if self.writer.update_schema(&candidate.schema, self.repair_id()).await? {
                if let Some(mirror) = &self.mirror {
                    let (old, new) = (&self.layout, &candidate.schema);
                    let is_exact = settings.is_exact_copy;
                    mirror.observe_schema(&self.metadata, old, new, (input, place), is_exact);
                }
                // A field may return to a type that it had before.
                if settings.replaces_columns {
                    self.compared = SchemaCache::default();
                }
                warn(self.writer.table().name(), warnings);
            }
        }
        Err(Error::retriable("cannot change the schema, because other writers keep changing it"))
    }

    /// The schema with the changes that a row needs.
    fn extend(&self, input: &Input<'_>, settings: &Settings) -> Result<Schema> {
        let Layout { schema, spec, names, .. } = &self.layout;
        let extend = |schema: &Schema| {
            let replaced = (settings.replaces_columns)
                .then(|| evolve::replace_columns(schema, spec, input, names));
            evolve::extend(replaced.as_ref().unwrap_or(schema), input, names)
        };
        let Some(mirror) = &self.mirror else { return Ok(extend(schema)) };
        if mirror.may_change_key()? {
            let mut unkeyed =
                extend(&Schema { identifier_field_ids: Vec::new(), ..schema.clone() });
            evolve::check_names(&unkeyed, &self.metadata.partition_specs)?;
            unkeyed.assign_ids(self.metadata.last_column_id);
            let layout = Layout::new(unkeyed, spec.clone(), names.clone())?;
            let key = mirror.keyed.next_names(&self.layout, input);
            let keyed = mirror.keyed.identify(&layout, &key)?;
            let [old, new] =
                [schema, &keyed].map(|it| BTreeSet::from_iter(&it.identifier_field_ids));
            if !old.is_empty() && old != new {
                return Ok(keyed);
            }
        }
        Ok(extend(schema))
    }

    /// Adopts the repair, the schema, the partition spec and the properties that the writer has last seen.
    async fn follow(&mut self, settings: &Settings) -> Result<()> {
        let latest = self.writer.metadata();
        if let Some(mirror) = &mut self.mirror
            && mirror.follow_repair()?
        {
            (self.pending_rows, self.compared) = Default::default();
        }
        let describe = |it: &TableMetadata| {
            let is_used = |key: &str| key.starts_with("write.") || key == NAME_MAPPING;
            let properties = it.properties.iter().filter(|(key, _)| is_used(key));
            (
                it.format_version(),
                it.schema().id,
                it.spec().id,
                properties.map(|(k, v)| (k.clone(), v.clone())).collect::<Vec<_>>(),
            )
        };
        if !Arc::ptr_eq(&latest, &self.metadata) && describe(&latest) != describe(&self.metadata) {
            let former = std::mem::replace(&mut self.layout, settings.layout(&latest)?).schema;
            self.retired = Retired::new(&latest, &self.layout);
            let format = Arc::new(settings.formats.current(&latest)?);
            if let Some(mirror) = &mut self.mirror {
                // The key's columns may be gone, or be others, if the table has had no rows.
                if former.identifier_field_ids != self.layout.schema.identifier_field_ids
                    || former.identifier_field_ids.is_empty() && mirror.may_change_key()?
                {
                    mirror.reset_key();
                }
                mirror.set_format(format.clone())?;
            }
            self.files.set_format(format).await?;
        }
        self.metadata = latest;
        Ok(())
    }

    /// Commits the pending rows, which are all rows of this table below `next`. Returns their number.
    pub(super) async fn commit(
        &mut self,
        mut next: Offsets,
        settings: &Settings,
        history: &History,
        tolerates_errors: bool,
    ) -> Result<u64> {
        // During a replay for another table, this one is ahead.
        next.retain(|source, next| {
            !self.has(*source, next.offset - 1) && !self.is_superseded(*source)
        });
        let held = self.mirror.as_ref().and_then(Mirror::held).map_or(0, |_| 1);
        let rows = std::mem::replace(&mut self.pending_rows, held) - held;
        let is_committed = match &mut self.mirror {
            Some(mirror) => mirror.commit(&next, settings, history, tolerates_errors).await?,
            None => self.writer.commit(self.files.take_all().await?, &next).await.map(|()| true)?,
        };
        if is_committed {
            self.stored.extend(next);
            self.refreshed_at = Instant::now();
        }
        self.follow(settings).await?;
        if let Some(mirror) = &mut self.mirror {
            mirror.repair.publish(history).await?;
        }
        self.follow(settings).await.map(|()| rows)
    }
}

fn warn(table: &TableName, warnings: BTreeSet<String>) {
    for warning in warnings {
        tracing::warn!(%table, "{warning}");
    }
}

/// A table keeps every schema, so records with ever new fields would grow its metadata quadratically.
pub(super) fn check_growth(table: &TableMetadata) -> Result<()> {
    if table.schemas.iter().flat_map(Schema::all_fields).count() < MAX_FIELDS_OF_SCHEMAS {
        return Ok(());
    }
    Err(Error::data(format!(
        "the record needs a schema change, but the table's schemas already have \
         {MAX_FIELDS_OF_SCHEMAS} fields in total; store objects with varying keys in a map or string \
         column, or change the schema with another engine"
    )))
}

/// Fails if the sink is a mirror, and the table cannot be one.
pub(super) async fn check_mirror(
    table: &Table,
    layout: &Layout,
    settings: &Settings,
) -> Result<()> {
    if settings.changes.is_none() {
        return Ok(());
    }
    let name = table.name().to_string();
    if !settings.evolves {
        settings.keyed(&name).check(layout)?;
    }
    // Without a key, Tabular's sink only appends, so its rows may share the key of their records.
    let (branch, metadata) = (settings.branch(&name).unwrap_or(MAIN), &table.metadata);
    if !settings.completes_keys()
        && settings.keyed(&name).needs_record_key(layout)
        && !metadata.parent(branch).is_none_or(Snapshot::is_empty)
        && !metadata.properties.keys().any(|key| key.starts_with(TOPICS))
    {
        return Err(Error::fatal(format!(
            "it has rows but no identifier fields, so a record could replace all rows that share its \
             key; name unique columns in {}, or to append, remove {} and {}",
            keys::ID_COLUMNS,
            keys::CDC_FIELD,
            keys::UPSERT
        )));
    }
    iceberg::mirror::check(table, branch).await.map_err(never_data)
}

/// Fails unless a table that does not exist may be created.
pub(super) async fn check_creation(
    catalog: &Catalog,
    name: &TableName,
    settings: &Settings,
) -> Result<()> {
    let creates_namespace = settings.creates_tables && settings.creates_namespaces;
    if !creates_namespace && !catalog.namespace_exists(name).await? {
        return Err(Error::fatal(format!(
            "the namespace '{}' does not exist; create it, or set {} and {} to true",
            name.namespace.join("."),
            keys::AUTO_CREATE,
            keys::CREATE_NAMESPACES
        )));
    }
    if !settings.creates_tables {
        let advice = format!("create it, or set {}=true", keys::AUTO_CREATE);
        return Err(Error::fatal(format!("the table does not exist; {advice}")));
    }
    catalog.check_location(name).await
}

/// Creates a table for a record, or returns the one that another task has just created.
pub(super) async fn create(
    catalog: &Catalog,
    name: &TableName,
    derived_from: Option<&str>,
    input: &mut Input<'_>,
    settings: &Settings,
) -> Result<Table> {
    let mut keyed = settings.keyed(&name.to_string());
    if settings.completes_keys() {
        keyed.complete(None, input);
    }
    let input = &*input;
    let (names, terms) =
        (Names::new(settings.rules, None), settings.partition_by(&name.to_string()));
    let schema = evolve::create(input, &names);
    let split = |schema: &Schema, spec| {
        Layout::new(schema.clone(), spec, names.clone())?.split(input, &mut Row::default())
    };
    evolve::check_names(&schema, &[])?;
    split(&schema, PartitionSpec::default())?;
    let mut numbered = schema.clone();
    numbered.assign_ids(0);
    if input.change.is_some() {
        let layout = Layout::new(numbered, PartitionSpec::default(), names.clone())?;
        numbered = keyed.identify(&layout, &keyed.next_names(&layout, input))?;
    }
    // Differs from the Java sink, which creates the table without partitions.
    let spec = PartitionSpec::parse(&terms, &numbered).map_err(|error| {
        Error::fatal(format!(
            "cannot create it: {error}; correct its partition-by key, or create the table"
        ))
    })?;
    split(&numbered, spec)?;
    check_creation(catalog, name, settings).await?;
    if settings.creates_namespaces && !catalog.namespace_exists(name).await? {
        catalog.create_namespace(name).await?;
    }
    warn(name, evolve::spark_warnings(&schema));
    let mut properties = settings.create_properties.clone();
    properties.extend(derived_from.map(|topic| (derived::TOPIC_PROPERTY.into(), topic.into())));
    if input.change.is_some() {
        properties.entry(MIRROR_HISTORY.0.into()).or_insert_with(|| MIRROR_HISTORY.1.into());
    }
    catalog.create_table(name, numbered, &terms, properties).await
}
