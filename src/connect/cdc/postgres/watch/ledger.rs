//! What the connector has delivered of each table, and which changes it has missed. No I/O.
//!
//! The ledger is stored with the offset, so that a comparison with the catalog also reveals what
//! happened while the task was stopped.
//!
//! Invariant: a table returns to [`State::Streaming`] after missed changes only through a snapshot
//! or with a gap, which is reported before an offset has the new state.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ottla_connect_api::{Error, Report, Result, SourceOffset, SourceOffsets, SourcePartition};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::{
    advice::Problems, columns::Columns, coverage::Source, inventory::Inventory, storage::Footprint,
};
use crate::{
    postgres::settings::Settings,
    repair::{self, Repairs},
};

/// A longer ledger gets offsets of its own, which are written only when it changes.
const MAX_INLINE_BYTES: usize = 4 << 10;
const PART_BYTES: usize = 256 << 10;
const MAX_FORMER_NAMES: usize = 5000;
const FIELD: &str = "tables";
const GAP_PREFIX: &str = "gap.";
/// Starts the reason of a gap that concerns a column's values.
const LOSS_PREFIX: &str = "records lack ";
const REUSED_NAME: &str = "the table was dropped or renamed, and its name is used again";
pub(super) const LOST_PARTITION: &str =
    "a partition was dropped or detached, which deletes no row in the WAL";
/// In place of a table's name.
pub(super) const ANY_TABLE: &str = "*";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    /// The topic has its rows, and receives its changes.
    Streaming,
    /// Its changes arrive without some columns.
    Stale,
    /// The topic has rows of it, and misses changes.
    Uncovered,
    /// It has appeared without being published.
    Unread,
    /// It is published, and needs a snapshot.
    Behind,
    /// A snapshot of it is in progress.
    Reading,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    /// The table whose topic receives its rows, and that table's name.
    pub target: u32,
    pub name: Arc<str>,
    /// The OID of a catalog entry that has put it into the publication, or zero.
    published_by: u32,
    /// See [`Source::attachment`].
    attachment: u32,
    /// The table's highest column number, or zero if that is unknown.
    columns: i16,
    pub footprint: Footprint,
    pub state: State,
    /// Whether it was created after the connector, and has had no snapshot yet.
    pub is_new: bool,
    /// Whether the task holds changes in memory that its snapshot needs. See `arrivals`.
    pub has_log: bool,
}

/// The tables are the ones that store rows, by OID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    pub tables: BTreeMap<u32, Entry>,
    /// The columns of each table that has a topic, by OID.
    pub layouts: BTreeMap<u32, Columns>,
    /// The highest OID of any table at the last check.
    pub newest: u32,
    revision: u32,
    /// Identifies the config keys that select tables and columns.
    selection: u32,
    /// A digest of the name of the slot that the offset belongs to.
    pub slot: Option<u32>,
    /// See `history::identify`.
    pub history: Option<String>,
    /// The name and the OID of each table that was dropped or renamed, and whose topic keeps its rows.
    /// Zero is no table's OID.
    former_names: Vec<(Arc<str>, u32)>,
    /// The former OID of each name that another table has taken, until the gaps are reported.
    replaced: BTreeMap<Arc<str>, u32>,
    /// Why changes are missing, by table, until the gaps are reported.
    gaps: BTreeMap<String, String>,
}

/// The OID, the target's OID and name, `published_by`, the state, `is_new` and `has_log`.
type StoredEntry = (u32, u32, String, u32, State, bool, bool);

#[derive(Serialize, Deserialize)]
struct Stored {
    newest: u32,
    revision: u32,
    selection: u32,
    #[serde(default)]
    slot: Option<u32>,
    #[serde(default)]
    history: Option<String>,
    former_names: Vec<String>,
    /// One for each former name.
    #[serde(default)]
    former_oids: Vec<u32>,
    entries: Vec<StoredEntry>,
    /// One for each entry.
    #[serde(default)]
    columns: Vec<i16>,
    /// One for each entry.
    #[serde(default)]
    footprints: Vec<Footprint>,
    /// Release 0.4.0 has none.
    #[serde(default)]
    layouts: BTreeMap<u32, Columns>,
    /// Those that are not zero, by OID. Release 0.5.0 has none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    attachments: BTreeMap<u32, u32>,
}

impl Stored {
    fn read(prefix: &str, offset: &SourceOffset, offsets: &SourceOffsets) -> Result<Option<Self>> {
        let part = |index| offsets.get(&part_partition(prefix, index))?.get(FIELD)?.as_str();
        let text = match offset.get(FIELD) {
            None | Some(Json::Null) => return Ok(None),
            Some(Json::String(text)) => Some(text.clone()),
            Some(count) => count.as_u64().and_then(|count| (0..count).map(part).collect()),
        };
        text.and_then(|text| serde_json::from_str(&text).ok()).map(Some).ok_or_else(|| {
            Error::fatal(format!(
                "the offset's '{FIELD}' is damaged or incomplete; stop the connector, and remove \
                 that field from its offset"
            ))
        })
    }
}

/// What a check has found.
pub(super) struct Observation<'a> {
    pub inventory: &'a Inventory,
    pub sources: &'a [Source<'a>],
    pub selection: u32,
    /// Whether a table that leaves the include lists has a gap if it returns.
    pub remembers_unlisted: bool,
    /// The new partitions that have never had a row.
    pub empty: &'a BTreeSet<u32>,
    /// The tables that have had changes under a name that is not captured.
    pub passed_over: &'a BTreeSet<u32>,
}

impl<'a> Observation<'a> {
    /// Without empty partitions, or tables that were passed over.
    pub(super) fn new(
        inventory: &'a Inventory,
        sources: &'a [Source<'a>],
        settings: &Settings,
    ) -> Self {
        const NONE: &BTreeSet<u32> = &BTreeSet::new();
        let (selection, remembers_unlisted) = (settings.selection, settings.repairs());
        Self { inventory, sources, selection, remembers_unlisted, empty: NONE, passed_over: NONE }
    }
}

impl Entry {
    fn new(source: &Source<'_>, state: State, is_new: bool) -> Self {
        Self {
            target: source.target.oid,
            name: source.target.id().into(),
            published_by: source.entries.iter().copied().min().unwrap_or_default(),
            attachment: source.attachment,
            columns: source.leaf.columns,
            footprint: source.leaf.storage.footprint.clone(),
            state,
            is_new,
            has_log: false,
        }
    }

    /// Returns whether that changes the entry. A snapshot holds the log until it is complete.
    pub(super) fn note_log(&mut self, exists: bool) -> bool {
        let has_log = exists || (self.has_log && self.state == State::Reading);
        std::mem::replace(&mut self.has_log, has_log) != has_log
    }
}

/// The state of a table whose topic is complete so far.
fn current(source: &Source<'_>) -> State {
    match source.fault {
        None => State::Streaming,
        Some(_) if source.is_covered() => State::Stale,
        Some(_) => State::Uncovered,
    }
}

impl Ledger {
    /// For a connector that starts now, or whose offset has no ledger.
    pub(super) fn new(seen: &Observation<'_>) -> Self {
        let entry = |it: &Source<'_>| (it.leaf.oid, Entry::new(it, current(it), false));
        let mut ledger =
            Self { tables: seen.sources.iter().map(entry).collect(), ..Self::default() };
        ledger.finish(seen);
        ledger
    }

    pub(super) fn add_gap(&mut self, table: &str, reason: &str) {
        self.gaps.insert(table.to_owned(), reason.to_owned());
    }

    pub(super) fn has_gap(&self, name: &str) -> bool {
        self.gaps.contains_key(name)
    }

    /// Whether the topic of `root` receives the rows of `partition`.
    pub(super) fn has_partition(&self, root: u32, partition: u32) -> bool {
        self.tables.get(&partition).is_some_and(|entry| entry.target == root)
    }

    pub(super) fn add_loss(&mut self, column: &str, loss: &str) {
        self.add_gap(column, &format!("{LOSS_PREFIX}{loss}"));
    }

    /// The names of the tables, including the captured signal table.
    pub(super) fn names(&self) -> BTreeSet<Arc<str>> {
        self.tables.values().map(|entry| entry.name.clone()).collect()
    }

    /// Passes the gaps since the last call to `repairs`, and returns the problems of the others.
    pub(super) fn take_gaps(&mut self, repairs: &mut Repairs) -> Problems {
        let (mut gaps, mut problems) = (std::mem::take(&mut self.gaps), Problems::new());
        for (table, oid) in std::mem::take(&mut self.replaced) {
            if !repairs.handle_replacement(&table, REUSED_NAME, Some(oid)) {
                gaps.insert(table.to_string(), REUSED_NAME.to_owned());
            }
        }
        if repairs.is_enabled()
            && let Some(reason) = gaps.remove(ANY_TABLE)
        {
            gaps.extend(self.names().iter().map(|table| (table.to_string(), reason.clone())));
        }
        for (table, reason) in gaps {
            if reason.starts_with(LOSS_PREFIX) || !repairs.handle_catalog_gap(&table, &reason) {
                repairs.handle_loss(&table);
                problems.extend([gap_problem(&table, &reason)]);
            }
        }
        problems
    }

    /// The OID of the table that has left this name.
    pub(super) fn former_oid(&self, name: &str) -> Option<u32> {
        self.former_names.iter().find(|(former, _)| **former == *name).map(|(_, oid)| *oid)
    }

    /// Notes that the stream has rows of another table under a former name.
    pub(super) fn add_replacement(&mut self, name: &str, former_oid: u32) {
        self.replaced.insert(name.into(), former_oid);
    }

    /// Makes any table with this name a replacement.
    pub(super) fn reserve_name(&mut self, name: &str) {
        self.former_names.retain(|(former, _)| **former != *name);
        self.former_names.push((name.into(), 0));
    }

    /// Makes any table with a former name a replacement, because OIDs may repeat in another database.
    pub(super) fn forget_oids(&mut self) {
        self.former_names.iter_mut().for_each(|(_, oid)| *oid = 0);
    }

    /// Compares the known tables with the catalog. `is_own_change` is whether only the connector
    /// has changed the publication since the last call.
    pub(super) fn compare(&mut self, seen: &Observation<'_>, is_own_change: bool) {
        let sources: BTreeMap<_, _> = seen.sources.iter().map(|it| (it.leaf.oid, it)).collect();
        let is_reconfigured = self.selection != seen.selection;
        for (oid, mut entry) in std::mem::take(&mut self.tables) {
            match sources.get(&oid).filter(|source| *source.target.id() == *entry.name) {
                Some(source) => {
                    self.advance(&mut entry, source, seen, is_own_change);
                    self.tables.insert(oid, entry);
                }
                None if is_reconfigured && seen.inventory.relations.contains_key(&oid) => {
                    if seen.remembers_unlisted {
                        self.remember(entry);
                    }
                }
                None => self.retire(oid, entry, seen),
            }
        }
        let revision = seen.inventory.main.as_ref().map_or(self.revision, |main| main.revision);
        let is_streaming = || self.tables.values().any(|entry| entry.state == State::Streaming);
        if revision != self.revision && !is_own_change && is_streaming() {
            self.add_gap(ANY_TABLE, "ALTER PUBLICATION has changed the publication's options");
        }
        self.revision = revision;
    }

    fn advance(
        &mut self,
        entry: &mut Entry,
        source: &Source<'_>,
        seen: &Observation<'_>,
        is_own_change: bool,
    ) {
        let known = std::mem::replace(&mut entry.attachment, source.attachment);
        let is_reattached = known != 0 && ![0, known].contains(&source.attachment);
        let is_interrupted =
            is_reattached || !is_own_change && !source.entries.contains(&entry.published_by);
        entry.state = match entry.state {
            State::Unread if source.is_covered() => State::Behind,
            State::Unread => State::Unread,
            _ if !source.is_covered() => State::Uncovered,
            State::Uncovered if entry.is_new && seen.empty.contains(&source.leaf.oid) => {
                current(source)
            }
            state if state == State::Uncovered || is_interrupted => {
                self.add_gap(&entry.name, "the publication did not cover them for a time");
                // Without a key, a snapshot would only add its rows a second time.
                if source.target.has_unique_key { State::Behind } else { current(source) }
            }
            State::Stale if source.fault.is_none() && self.selection == seen.selection => {
                if source.target.has_unique_key && !source.is_repaired {
                    State::Behind
                } else {
                    self.add_gap(&entry.name, "they lacked columns for a time");
                    State::Streaming
                }
            }
            State::Streaming | State::Stale => current(source),
            state => state,
        };
        self.note_columns(entry, source);
        entry.published_by = source.entries.iter().copied().min().unwrap_or_default();
        entry.target = source.target.oid;
        entry.is_new &= !matches!(entry.state, State::Streaming | State::Stale);
    }

    /// The WAL has no changes for the values that a new column gives to existing rows.
    fn note_columns(&mut self, entry: &mut Entry, source: &Source<'_>) {
        let known = std::mem::replace(&mut entry.columns, source.leaf.columns);
        if known == 0 || !matches!(entry.state, State::Streaming | State::Stale | State::Reading) {
            return;
        }
        for column in source.filled.iter().filter(|column| column.number > known) {
            if source.is_repaired {
                let reason = format!("the new column {} gave values to existing rows", column.name);
                self.add_gap(&entry.name, &reason);
            } else {
                let loss = "the values that the new column gave to existing rows (update those \
                            rows, or signal a snapshot)";
                self.add_loss(&format!("{}.{}", entry.name, column.name), loss);
            }
        }
    }

    /// For a table that was dropped, renamed or detached.
    fn retire(&mut self, oid: u32, entry: Entry, seen: &Observation<'_>) {
        let target = seen.inventory.relations.get(&entry.target);
        if entry.state == State::Unread && !entry.has_log {
            return;
        }
        if entry.target != oid && target.is_some_and(|target| *target.id() == *entry.name) {
            self.add_gap(&entry.name, LOST_PARTITION);
        } else {
            self.remember(entry);
        }
    }

    fn remember(&mut self, entry: Entry) {
        if self.former_oid(&entry.name).is_none() {
            self.former_names.push((entry.name, entry.target));
        }
    }

    /// Adds the tables that have appeared. Call it after [`Self::compare`].
    pub(super) fn adopt(&mut self, seen: &Observation<'_>) {
        let targets: BTreeSet<_> = self.tables.values().map(|entry| entry.target).collect();
        for source in seen.sources {
            let Source { leaf, target, .. } = source;
            if self.tables.contains_key(&leaf.oid) {
                continue;
            }
            let id = target.id();
            if let Some(index) = self.former_names.iter().position(|(name, _)| **name == *id) {
                let (name, oid) = self.former_names.remove(index);
                if oid == target.oid {
                    self.add_gap(&name, "the table was not captured under that name for a time");
                } else {
                    self.replaced.insert(name, oid);
                }
            }
            let is_new = leaf.oid > self.newest;
            let is_original = is_new && leaf.is_original && !seen.passed_over.contains(&leaf.oid);
            // OIDs increase, so such an entry is older than the table.
            let was_published = source.entries.iter().any(|entry| *entry < leaf.oid);
            let is_added = !is_new && self.selection != seen.selection;
            let state = match source.is_covered() {
                // The user has added it to the config, and decides about its snapshot.
                true if is_added && !source.is_read_if_added => current(source),
                true if (is_original && was_published) || seen.empty.contains(&leaf.oid) => {
                    current(source)
                }
                // Its inserts are among those of the other partitions.
                _ if is_original && targets.contains(&target.oid) => State::Uncovered,
                true => State::Behind,
                false => State::Unread,
            };
            let is_unfinished = !matches!(state, State::Streaming | State::Stale);
            let mut entry = Entry::new(source, state, is_new && is_unfinished);
            if is_new && leaf.oid != target.oid && targets.contains(&target.oid) {
                // The topic may have rows from its first file, whose number is its OID.
                entry.footprint.file = leaf.oid;
            }
            if state == State::Uncovered {
                self.advance(&mut entry, source, seen, true);
            }
            self.tables.insert(leaf.oid, entry);
        }
        self.finish(seen);
    }

    fn finish(&mut self, seen: &Observation<'_>) {
        self.former_names.drain(..self.former_names.len().saturating_sub(MAX_FORMER_NAMES));
        self.newest = seen.inventory.relations.keys().next_back().copied().unwrap_or_default();
        self.revision = seen.inventory.main.as_ref().map_or(self.revision, |main| main.revision);
        self.selection = seen.selection;
    }

    /// The fields for the connector's offset, and the offsets that hold a long ledger.
    pub(super) fn store(&self, prefix: &str) -> (SourceOffset, SourceOffsets) {
        let entry = |(oid, it): (&u32, &Entry)| {
            (*oid, it.target, it.name.to_string(), it.published_by, it.state, it.is_new, it.has_log)
        };
        let attached = self.tables.iter().filter(|(_, entry)| entry.attachment != 0);
        let stored = Stored {
            newest: self.newest,
            revision: self.revision,
            selection: self.selection,
            slot: self.slot,
            history: self.history.clone(),
            former_names: self.former_names.iter().map(|(name, _)| name.to_string()).collect(),
            former_oids: self.former_names.iter().map(|(_, oid)| *oid).collect(),
            entries: self.tables.iter().map(entry).collect(),
            columns: self.tables.values().map(|entry| entry.columns).collect(),
            footprints: self.tables.values().map(|entry| entry.footprint.clone()).collect(),
            layouts: self.layouts.clone(),
            attachments: attached.map(|(oid, entry)| (*oid, entry.attachment)).collect(),
        };
        let text = json!(stored).to_string();
        let (mut parts, mut rest) = (SourceOffsets::new(), &*text);
        while text.len() > MAX_INLINE_BYTES && !rest.is_empty() {
            let end = (0..=PART_BYTES.min(rest.len())).rfind(|at| rest.is_char_boundary(*at));
            let (part, tail) = rest.split_at(end.unwrap_or(rest.len()));
            let offset = SourceOffset::from_iter([(FIELD.to_owned(), json!(part))]);
            parts.insert(part_partition(prefix, parts.len() as u64), offset);
            rest = tail;
        }
        let value = if parts.is_empty() { json!(text) } else { json!(parts.len()) };
        (SourceOffset::from_iter([(FIELD.to_owned(), value)]), parts)
    }

    /// `None` for an offset of Debezium or of a former release, or one that a user has written.
    pub(super) fn load(
        prefix: &str,
        offset: &SourceOffset,
        offsets: &SourceOffsets,
    ) -> Result<Option<Self>> {
        let Some(stored) = Stored::read(prefix, offset, offsets)? else { return Ok(None) };
        let Stored {
            newest,
            revision,
            selection,
            slot,
            history,
            former_names,
            former_oids,
            entries,
            columns,
            footprints,
            layouts,
            attachments,
        } = stored;
        let (mut columns, mut footprints) = (columns.into_iter(), footprints.into_iter());
        let entry = |(oid, target, name, published_by, state, is_new, has_log): StoredEntry| {
            let state = match state {
                // Without the log, the snapshot cannot tell which of its rows were deleted.
                _ if has_log => State::Uncovered,
                State::Reading => State::Behind,
                state => state,
            };
            let entry = Entry {
                target,
                name: name.into(),
                published_by,
                attachment: attachments.get(&oid).copied().unwrap_or_default(),
                columns: columns.next().unwrap_or_default(),
                footprint: footprints.next().unwrap_or_default(),
                state,
                is_new,
                has_log: false,
            };
            (oid, entry)
        };
        let former_oids = former_oids.into_iter().chain(std::iter::repeat(0));
        Ok(Some(Self {
            tables: entries.into_iter().map(entry).collect(),
            layouts,
            newest,
            revision,
            selection,
            slot,
            history,
            former_names: former_names.into_iter().map(Arc::from).zip(former_oids).collect(),
            replaced: BTreeMap::new(),
            gaps: BTreeMap::new(),
        }))
    }
}

/// The key and the message.
fn gap_problem(table: &str, reason: &str) -> (String, String) {
    let name = if table == ANY_TABLE { "the captured tables" } else { table };
    let cause = if reason.starts_with(LOSS_PREFIX) {
        format!("values of {name} differ in the topic, because {reason}; correct")
    } else {
        format!(
            "changes of {name} may be missing from the topic, because {reason}; a snapshot \
             restores rows, but not deletes, so compare or rebuild"
        )
    };
    (format!("{GAP_PREFIX}{table}"), format!("{cause} the copies"))
}

/// Imports the gaps that release 0.5.0 kept in its offset. The next offset lacks them.
pub(crate) fn import_gaps(offset: &SourceOffset, report: &Report) {
    for (field, reason) in offset.iter().filter(|_| !repair::has_repairs(offset)) {
        if let Some((table, reason)) = field.strip_prefix(GAP_PREFIX).zip(reason.as_str()) {
            let (key, message) = gap_problem(table, reason);
            report.import_past_problem(&key, message);
        }
    }
}

fn part_partition(prefix: &str, index: u64) -> SourcePartition {
    SourcePartition::new(&json!({ "server": prefix, FIELD: index }))
}

/// Whether a partition holds a part of a long ledger.
pub(crate) fn is_ledger_part(partition: &SourcePartition) -> bool {
    let fields = partition.to_json();
    let expected = fields["server"].as_str().zip(fields[FIELD].as_u64());
    expected.is_some_and(|(prefix, index)| *partition == part_partition(prefix, index))
}

/// Whether a stored ledger is of other tables than the config's, or has one that needs a snapshot.
pub(crate) fn is_behind(
    settings: &Settings,
    offset: &SourceOffset,
    offsets: &SourceOffsets,
) -> Result<bool> {
    // The states as they were stored, because `Ledger::load` assumes that their task has ended.
    let is_due = |(.., state, _, _): &StoredEntry| matches!(state, State::Behind | State::Reading);
    Ok(Stored::read(&settings.prefix, offset, offsets)?.is_some_and(|stored| {
        stored.selection != settings.selection || stored.entries.iter().any(is_due)
    }))
}

/// Whether this connector has written the offset, rather than Debezium or a former release.
pub(crate) fn has_ledger(offset: &SourceOffset) -> bool {
    offset.contains_key(FIELD)
}
