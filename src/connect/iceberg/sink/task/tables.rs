//! A task's tables, which it opens for new partitions, for a record, or for a repair's markers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use indexmap::IndexMap;
use ottla_client::{Client, Partition};
use ottla_connect_api::{Error, History, Marker, Origin, PinStore, Report, Result};
use ottla_core::base::TopicId;
use tokio::time::Instant;

use super::{Owned, OwnedPartitions, find, in_table};
use crate::{
    catalog::{Catalog, TableName},
    commit::{Handover, TableWriter, never_data},
    rows::Pool,
    sink::{
        derived,
        destination::{self, Destination},
        dropped::DroppedTables,
        envelope::Input,
        markers::WaitingMarkers,
        mirror::{self, Mirror, Place},
        settings::Settings,
    },
};

/// The most tables that a task has open, and the most missing ones that it remembers.
const MAX_TABLES: usize = 1000;
/// How soon a task notices that another one has created or replaced a table during a repair.
const REPAIR_POLL_INTERVAL: Duration = Duration::from_secs(3);

pub(super) struct Tables {
    connector: String,
    settings: Arc<Settings>,
    catalog: Catalog,
    history: History,
    report: Report,
    pool: Pool,
    pub(super) open: IndexMap<String, Destination>,
    pub(super) handover: Option<Handover>,
    pub(super) dropped: DroppedTables,
    /// The routed tables that did not exist at `checked_at`.
    missing: BTreeSet<String>,
    checked_at: Instant,
    pub(super) markers: WaitingMarkers,
    /// When the task last looked for other tasks' progress in a repair.
    polled_at: Instant,
    /// Whether a repair has ended since the last commit, so that the group's offsets may pass it.
    pub(super) has_ended_repair: bool,
}

impl Tables {
    pub(super) fn new(
        connector: String,
        settings: Arc<Settings>,
        catalog: Catalog,
        history: History,
        report: Report,
        pins: Arc<dyn PinStore>,
    ) -> Self {
        Self {
            connector,
            settings,
            catalog,
            history,
            dropped: DroppedTables::new(report.clone(), pins),
            report,
            pool: Pool::default(),
            open: IndexMap::new(),
            handover: None,
            missing: BTreeSet::new(),
            checked_at: Instant::now(),
            markers: WaitingMarkers::default(),
            polled_at: Instant::now(),
            has_ended_repair: false,
        }
    }

    pub(super) fn are_too_many(&self) -> bool {
        self.settings.is_dynamic() && self.open.len() > MAX_TABLES
    }

    /// Closes the oldest tables if there are too many. They must have no pending rows.
    pub(super) fn trim(&mut self) {
        if self.are_too_many() {
            self.open.drain(..self.open.len() - MAX_TABLES / 2);
        }
    }

    /// The topics whose tables have a repair in progress.
    pub(super) fn repairing(&self) -> Vec<Arc<str>> {
        let repairing = self.open.values().filter(|table| table.is_repairing());
        let waiting = self.markers.topics().into_iter().map(Arc::from);
        repairing.filter_map(|table| table.topic.clone()).chain(waiting).collect()
    }

    /// A table's handover runs when it is opened, but a routed table may never get another record.
    pub(super) async fn start_handover(
        &mut self,
        client: Option<&Client>,
        topic_ids: &BTreeMap<String, TopicId>,
    ) -> Result<()> {
        let (Some(client), None) = (client, &self.handover) else { return Ok(()) };
        let settings = &self.settings;
        let mut handover = Handover::new(
            client,
            &settings.group,
            &settings.control_groups,
            settings.control_topic(),
        )
        .await?;
        if settings.is_dynamic() {
            for name in handover.unfinished_tables(&self.report).await?.clone() {
                let Some(table) = self.catalog.load_table(&TableName::parse(&name)?).await? else {
                    continue;
                };
                let writer = TableWriter::new(table, &self.connector, settings.branch(&name));
                handover.finish(&writer, &self.report).await.map_err(in_table(&name))?;
            }
        }
        let own = handover.own_offsets.iter().filter(|it| topic_ids.contains_key(&*it.0.topic));
        self.dropped.committed.extend(own.map(|(partition, offset)| (partition.clone(), *offset)));
        self.handover = Some(handover);
        Ok(())
    }

    /// Prepares for new partitions. Returns the tables to open, each with its topic if it has only one.
    pub(super) async fn select<'a>(
        &mut self,
        topics: &'a BTreeSet<Arc<str>>,
    ) -> Result<Vec<(String, Option<&'a Arc<str>>)>> {
        let settings = &self.settings;
        if !settings.has_own_tables() {
            self.dropped.forget_after_reset(&self.catalog).await?;
        }
        if settings.is_dynamic() {
            self.open.clear();
        }
        let own = topics.iter().filter_map(|it| Some((settings.own_table(it)?, Some(it))));
        let shared = settings.tables.iter().filter(|_| !settings.has_own_tables());
        Ok(own.chain(shared.map(|(name, _)| (name.clone(), None))).collect())
    }

    /// Claims the `assigned` partitions in a table. `topic` is the only one that it receives.
    pub(super) async fn open_assigned(
        &mut self,
        name: &str,
        topic: Option<&Arc<str>>,
        assigned: &[&Partition],
        owned: &OwnedPartitions,
    ) -> Result<()> {
        let Some(table) = self.open.get_mut(name) else {
            return self.load(name, topic.map(|it| &**it), None, owned).await.map(drop);
        };
        if let Some(topic) = topic.filter(|_| table.topic.as_ref() != topic) {
            return Err(derived::collision(topic));
        }
        let mut owned = Vec::from_iter(owned);
        owned.retain(|(partition, _)| assigned.contains(partition));
        claim((name, table), owned, &self.settings, &self.history).await
    }

    /// Opens a table, and returns its position. It creates the table only for a record with a row.
    async fn load(
        &mut self,
        name: &str,
        topic: Option<&str>,
        record: Option<(Place<'_>, &mut Input<'_>)>,
        owned: &OwnedPartitions,
    ) -> Result<Option<usize>> {
        let (place, input) = record.unzip();
        let (catalog, settings) = (&self.catalog, &*self.settings.clone());
        let topic = topic.filter(|_| settings.has_own_tables());
        let derived_from = topic.filter(|topic| settings.derived_table(topic).is_some());
        // Several catalogs and engines ignore case.
        let is_listed = settings.tables.iter().any(|it| it.0.eq_ignore_ascii_case(name));
        if let Some(topic) = derived_from.filter(|_| is_listed) {
            return Err(derived::collision(topic));
        }
        let parsed = TableName::parse(name).map_err(Error::data)?;
        let pinned = self.dropped.pinned(name).await?;
        // Catalogs differ in the characters that they allow, and a routed name is a record's fault.
        let is_unusual =
            name.contains(|it: char| !it.is_ascii_alphanumeric() && !"._".contains(it));
        let loaded = match catalog.try_load_table(&parsed).await {
            Err(failure) if settings.is_dynamic() && is_unusual && failure.is_bad_request() => {
                return Err(Error::data(failure.error));
            }
            loaded => loaded.map_err(|failure| never_data(failure.error))?,
        };
        // A row from before its partition's `Begin` would give a dropped table its former schema.
        let is_repair = topic.is_some_and(|topic| match place {
            Some(place) => self.markers.has_begun(topic, place.source.partition),
            None => self.markers.has(topic),
        });
        let gap = self.dropped.gap((name, loaded.as_ref()), pinned, settings);
        if let Some(gap) = gap.filter(|_| !is_repair) {
            match topic.filter(|_| settings.replaces_tables()) {
                // The first record may be a `Begin`.
                Some(_) if input.is_none() => return Ok(None),
                Some(topic) => {
                    let remedy = format!("copy it again with: {}", settings.resync_command(topic));
                    self.dropped.stop(name, &gap, &remedy)?;
                }
                None if input.is_none() && loaded.is_none() => {}
                None => self.dropped.stop(name, &gap, "fill a table with a new connector")?,
            }
        }
        let table = match (loaded, input.filter(|it| it.has_row() && !it.is_appended_truncate())) {
            (Some(table), _) => table,
            (None, _) if settings.is_dynamic() && !settings.creates_tables => return Ok(None),
            (None, Some(input)) => {
                destination::create(catalog, &parsed, derived_from, input, settings).await?
            }
            (None, None) => {
                destination::check_creation(catalog, &parsed, settings).await?;
                if let Some(topic) = topic.filter(|topic| self.markers.is_complete(topic)) {
                    // The source's table is empty, and its first row creates the copy.
                    self.markers.take(topic);
                    self.dropped.pin((name, None), pinned).await?;
                    mirror::resolve_problems(name, &self.report, [], true);
                    self.has_ended_repair = true;
                }
                return Ok(None);
            }
        };
        let (connector, report) = (&self.connector, &self.report);
        let mut table = Destination::new(table, topic, connector, settings, report, &self.pool)?;
        if let Some(topic) = derived_from {
            derived::check(&table.writer, &table.writer.metadata(), topic)?;
        }
        destination::check_mirror(&table.writer.table(), &table.layout, settings).await?;
        if let Some(handover) = &mut self.handover {
            handover.finish(&table.writer, &self.report).await.map_err(never_data)?;
        }
        claim((name, &mut table), owned.iter().collect(), settings, &self.history).await?;
        // Until the pin, other tasks take a new table for a gap, and write no record before a `Begin`.
        for (origin, marker) in self.markers.take(topic.unwrap_or_default()) {
            let next = self.history.position(&origin.partition, origin.offset + 1);
            table
                .mark(find(owned, &origin.partition)?.place(&origin), next, &marker, settings)
                .await?;
        }
        self.dropped.pin((name, Some(&table.writer.table())), pinned).await?;
        Ok(Some(self.open.insert_full(name.into(), table).0))
    }

    /// The position of a table that is not open yet, or `None` if its records are skipped.
    pub(super) async fn discover(
        &mut self,
        name: &str,
        place: Place<'_>,
        input: &mut Input<'_>,
        owned: &OwnedPartitions,
    ) -> Result<Option<usize>> {
        if self.missing.len() >= MAX_TABLES || self.checked_at.elapsed() >= self.settings.interval {
            (self.missing, self.checked_at) = (BTreeSet::new(), Instant::now());
        }
        if self.missing.contains(name) {
            return Ok(None);
        }
        let loaded = self.load(name, Some(place.topic), Some((place, input)), owned).await;
        let position = loaded.map_err(in_table(name))?;
        // After a delete that finds no table, the next row may still create it.
        let stays_missing = position.is_none() && !self.settings.creates_tables;
        self.missing.extend(stays_missing.then(|| name.to_owned()));
        Ok(position)
    }

    /// Passes a repair's marker. No error is about the record.
    pub(super) async fn mark(
        &mut self,
        origin: Origin,
        marker: Marker,
        owned: &OwnedPartitions,
    ) -> Result<()> {
        let (place, topic) =
            (find(owned, &origin.partition)?.place(&origin), origin.partition.topic.clone());
        let Some(name) = self.settings.own_table(&topic) else { return Ok(()) };
        let marked = match self.open.get_mut(&name) {
            Some(table) if table.topic.as_ref() != Some(&topic) => Err(derived::collision(&topic)),
            Some(table) => {
                let next = self.history.position(&origin.partition, origin.offset + 1);
                table.mark(place, next, &marker, &self.settings).await
            }
            None => {
                self.markers.add(origin.clone(), marker);
                self.load(&name, Some(&topic), None, owned).await.map(drop)
            }
        };
        marked.map_err(never_data).map_err(in_table(&name))
    }

    /// The topics to [`poll`](Self::poll) now.
    pub(super) fn take_due_polls(&mut self) -> Vec<Arc<str>> {
        if self.polled_at.elapsed() < REPAIR_POLL_INTERVAL {
            return Vec::new();
        }
        self.polled_at = Instant::now();
        self.repairing()
    }

    /// Learns what other tasks have done in the repair of a topic's table, and whether it has stalled.
    pub(super) async fn poll(&mut self, topic: &str, owned: &OwnedPartitions) -> Result<()> {
        let Some(name) = self.settings.own_table(topic) else { return Ok(()) };
        let polled = match self.open.get_mut(&name) {
            Some(table) => {
                let refreshed = table.refresh(&self.settings).await;
                self.has_ended_repair |= !table.is_repairing();
                let own = owned.keys().filter(|partition| *partition.topic == *topic);
                let own = Vec::from_iter(own.map(|it| it.partition));
                match (refreshed, &mut table.mirror) {
                    (Ok(()), Some(Mirror { repair, .. })) => {
                        repair.check_stall(topic, &own, &self.settings, &self.history).await
                    }
                    (refreshed, _) => refreshed,
                }
            }
            None => self.load(&name, Some(topic), None, owned).await.map(drop),
        };
        polled.map_err(never_data).map_err(in_table(&name))
    }
}

/// Fences the earlier owners of those partitions that a table may receive records from.
async fn claim(
    (name, table): (&str, &mut Destination),
    mut owned: Vec<(&Partition, &Owned)>,
    settings: &Settings,
    history: &History,
) -> Result<()> {
    owned.retain(|(partition, _)| table.receives(name, &partition.topic, settings));
    let sources =
        BTreeMap::from_iter(owned.iter().map(|(it, owned)| ((*it).clone(), owned.source)));
    table.claim(&sources, settings, history).await?;
    let Some(mirror) = &table.mirror else { return Ok(()) };
    let topics = BTreeMap::from_iter(owned.iter().map(|(it, owned)| (&*it.topic, *owned)));
    (topics.into_iter())
        .try_for_each(|(topic, it)| mirror.observe(topic, it.source.topic_id, it.partition_count))
}
