//! Keeps the values of masked and excluded columns from being published under another name.
//!
//! The config hides columns by name, so the task pins each table's columns, and stops at any other
//! layout until a user approves it. The runtime stores the pins. The offset only has the version
//! of each pin that the stream has reached, so that a replay passes the same rows again.
//!
//! Invariants: a row passes only under an approved layout that the stream has not left behind, and
//! reveals no more of any column than that layout does. A changed pin is stored before the rows
//! that depend on it are returned.

mod import;
#[cfg(test)]
pub(super) mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ottla_connect_api::{
    Error, Layout, Pin, PinStore, PinnedColumn, PinnedPartition, Pins, Proposal, Result,
    SourceOffset, Version,
};
use ottla_core::base::shell_word;
use serde::{Deserialize, Serialize};

use super::{
    names::Patterns,
    settings::{Common, unused::MAX_LISTED},
};

pub(super) const REVIEWED_KEY: &str = "ottla.reviewed.columns";
pub(super) const WHOLE: usize = PinnedColumn::WHOLE;
/// A stored format: each table's [`Place`], as JSON.
const FIELD: &str = "ottla_pins";

/// A table as a row or the catalog describes it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Observed {
    pub layout: Layout,
    /// Each with whether it was created below its parent, and so is no copy.
    pub partitions: BTreeMap<PinnedPartition, bool>,
    /// The table at the top, if this one was created below it, and has its present columns.
    pub root: Option<(String, Layout)>,
}

impl From<Layout> for Observed {
    fn from(layout: Layout) -> Self {
        Self { layout, ..Self::default() }
    }
}

/// How far the stream has followed a table's pin.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Place {
    serial: u64,
    /// The columns that logged statements have added since that version, in lower case.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    added: BTreeSet<String>,
}

/// What a task needs to find its pins.
#[derive(Clone)]
pub(super) struct PinSource {
    pub connector: String,
    pub store: Arc<dyn PinStore>,
}

#[derive(Default)]
pub(super) struct PinnedTables {
    /// `None` if the config hides nothing.
    source: Option<PinSource>,
    pins: Pins,
    /// A table without an entry is at its first version.
    places: BTreeMap<String, Place>,
    /// The tables whose pins differ from the stored ones.
    unstored: BTreeSet<String>,
    has_moved: bool,
}

impl PinnedTables {
    /// Loads the pins, and applies the approvals. If the config hides columns, continue with
    /// [`handle_catalog`](Self::handle_catalog).
    pub(super) async fn open(
        source: PinSource,
        hides_columns: bool,
        offset: Option<&SourceOffset>,
    ) -> Result<Self> {
        let (pins, places) = (source.store.load().await?, read_places(offset)?);
        let mut tables = Self { source: Some(source), pins, places, ..Self::default() };
        for id in Vec::from_iter(tables.pins.keys().cloned()) {
            tables.resume(&id, hides_columns);
        }
        tables.places.retain(|id, place| tables.pins.contains_key(id) && !place.added.is_empty());
        if hides_columns {
            return Ok(tables);
        }
        let released = tables.release();
        tables.store().await?;
        released.map(|()| Self::default())
    }

    /// Applies an approval, and forgets the versions before the committed offset.
    fn resume(&mut self, id: &str, hides_columns: bool) {
        let (place, mut pin) = (self.place(id), self.pins[id].clone());
        let is_approved = std::mem::take(&mut pin.is_approved);
        match pin.proposal.take_if(|it| is_approved || hides_columns && it.layout.is_none()) {
            Some(Proposal { layout: Some(layout), after, partitions, .. }) => {
                insert(&mut pin, after, Version::Approved(layout));
                pin.partitions.extend(partitions);
            }
            Some(_) if !hides_columns => pin.versions.clear(),
            _ => {}
        }
        pin.versions.drain(..pin.position(place.serial).unwrap_or(0));
        self.replace(id, pin);
    }

    /// Removes the pins of a config that hides nothing. Unread rows may still have a hidden column.
    fn release(&mut self) -> Result<()> {
        let reason = "has hidden columns that the config now publishes";
        let mut result = Ok(());
        for (id, pin) in self.pins.clone() {
            if layouts(&pin).flat_map(|it| &it.columns).any(PinnedColumn::is_hidden) {
                let (after, partitions) = (last_version(&pin), BTreeSet::new());
                let proposal = Proposal { after, reason: reason.into(), layout: None, partitions };
                result = Err(self.propose(&id, proposal));
            }
        }
        result.map(|()| self.unstored.extend(std::mem::take(&mut self.pins).into_keys()))
    }

    /// Pins the captured tables at the first start. Later, it proposes those that differ, so that
    /// one review covers them all. `exposure` is that of a `schema.table.column`.
    pub(super) fn handle_catalog(
        &mut self,
        tables: &BTreeMap<String, Observed>,
        settings: &Common,
        exposure: &dyn Fn(&str) -> usize,
        offset: Option<&SourceOffset>,
    ) -> Result<()> {
        if self.pins.is_empty() {
            match import::Memory::read(offset)? {
                Some(memory) => memory.import(self, tables, &settings.reviewed_columns, exposure),
                None => tables.iter().for_each(|(id, table)| self.trust(id, table)),
            }
        }
        for (id, table) in tables {
            if self.pins.get(id).is_none_or(|pin| pin.proposal.is_none()) {
                // The task stops only once it has a row of the table.
                let _ = self.check(id, table);
            }
        }
        Ok(())
    }

    fn trust(&mut self, id: &str, table: &Observed) {
        let mut pin = self.pin(id);
        let (after, version) = (last_version(&pin), Version::Approved(table.layout.clone()));
        if pin.versions.last().is_none_or(|(_, last)| *last != version) {
            insert(&mut pin, after, version);
        }
        pin.partitions.extend(table.partitions.keys().cloned());
        self.replace(id, pin);
    }

    /// Each column that a row can still have, as `schema.table.column`.
    pub(super) fn column_ids(&self) -> impl Iterator<Item = String> {
        self.pins.iter().flat_map(|(id, pin)| {
            layouts(pin).flat_map(|it| &it.columns).map(move |it| format!("{id}.{}", it.name))
        })
    }

    /// Precedes rows at the stream's position. Fails unless they may be published.
    pub(super) fn accept(&mut self, id: &str, table: &Observed) -> Result<()> {
        if self.source.is_none() {
            return Ok(());
        }
        let place = self.place(id);
        let base = self.judge(id, table).map_err(|it| self.reject(id, table, place.serial, it))?;
        let (mut pin, mut layout) = (self.pin(id), table.layout.clone());
        let index = base.and_then(|serial| pin.position(serial));
        let serial = match index.map(|index| &mut pin.versions[index]) {
            Some((serial, Version::Approved(old))) if old.columns.len() == layout.columns.len() => {
                // The config may hide more than before, which the pin must then require.
                for (new, old) in layout.columns.iter_mut().zip(&old.columns) {
                    new.number = new.number.max(old.number);
                }
                *old = layout;
                *serial
            }
            _ => {
                pin.proposal = None;
                insert(&mut pin, base.unwrap_or(place.serial), Version::Approved(layout))
            }
        };
        // The approval of a partition that has left must outlast a replay of its rows.
        pin.partitions.retain(|partition| partition.link == 0 || table.partitions.is_empty());
        pin.partitions.extend(table.partitions.keys().cloned());
        self.replace(id, pin);
        if serial != place.serial {
            self.move_to(id, Place { serial, ..Place::default() });
        }
        match &table.root {
            Some((root, layout)) if base.is_none() => self.accept(root, &layout.clone().into()),
            _ => Ok(()),
        }
    }

    /// Like [`accept`](Self::accept), for rows that may be ahead of the stream.
    pub(super) fn check(&mut self, id: &str, table: &Observed) -> Result<()> {
        if self.source.is_none() {
            return Ok(());
        }
        let after = self.pins.get(id).map_or(0, last_version);
        self.judge(id, table).map(drop).map_err(|reason| self.reject(id, table, after, reason))
    }

    /// Whether an approved layout has these columns in this order, among others.
    pub(super) fn has_part(&self, id: &str, part: &Layout) -> bool {
        self.reachable(id).any(|(_, layout)| {
            let mut pinned = layout.columns.iter();
            part.columns.iter().all(|column| pinned.any(|it| it.covers(column)))
        })
    }

    /// Returns the version that the table has or extends, or `None` for a new partition of an
    /// approved root. An error is the reason for a review.
    fn judge(&self, id: &str, table: &Observed) -> Result<Option<u64>, String> {
        let mut unknown = self.unknown_partitions(id, table);
        let found = self.find(id, &table.layout).map(Some).or_else(|reason| {
            let mut known = self.pins.get(id).into_iter().flat_map(layouts);
            let is_new = known.all(|layout| layout.oid != table.layout.oid);
            let inherits = |(root, layout): &(String, Layout)| {
                let is_covered = |own: &PinnedColumn| {
                    let mut above = layout.columns.iter();
                    above.any(|it| it.name == own.name && own.exposure() <= it.exposure())
                };
                self.find(root, layout).is_ok() && table.layout.columns.iter().all(is_covered)
            };
            if is_new && table.root.as_ref().is_some_and(inherits) { Ok(None) } else { Err(reason) }
        })?;
        match unknown.next() {
            None => Ok(found),
            Some(PinnedPartition { name, link: 0, .. }) => {
                Err(format!("has unread rows of {name}, which is no longer its partition"))
            }
            Some(PinnedPartition { name, .. }) => {
                Err(format!("has the new partition {name}, which may be an altered copy"))
            }
        }
    }

    fn unknown_partitions<'a>(
        &'a self,
        id: &str,
        table: &'a Observed,
    ) -> impl Iterator<Item = &'a PinnedPartition> + use<'a> {
        let pinned = self.pins.get(id).map(|pin| &pin.partitions);
        let attached = table.partitions.iter().filter(|(_, is_inherited)| !**is_inherited);
        attached.map(|(it, _)| it).filter(move |it| pinned.is_none_or(|all| !all.contains(*it)))
    }

    fn find(&self, id: &str, layout: &Layout) -> Result<u64, String> {
        let place = self.place(id);
        let is_prefix = |pinned: &Layout| {
            let Some(appended) = layout.columns.get(pinned.columns.len()..) else { return false };
            let mut pairs = pinned.columns.iter().zip(&layout.columns);
            // Without numbers, a hidden column may have moved to the end under a new name.
            let is_traced = pairs.clone().all(|(_, it)| !it.is_hidden() || it.number != 0);
            let is_new = |it: &PinnedColumn| {
                is_traced || it.exposure() == 0 || place.added.contains(&it.name.to_lowercase())
            };
            pinned.oid == layout.oid
                && pairs.all(|(old, new)| old.covers(new) && !self.may_have_moved(old, new))
                && appended.iter().all(is_new)
        };
        let prefixes = self.reachable(id).filter(|(_, pinned)| is_prefix(pinned));
        let longest = prefixes.min_by_key(|(_, it)| layout.columns.len() - it.columns.len());
        longest.map(|(serial, _)| serial).ok_or_else(|| {
            let current =
                self.pins.get(id).and_then(|it| it.versions.get(it.position(place.serial)?));
            match current {
                None => "is new".to_owned(),
                Some((_, Version::Ended(statement))) => statement.clone(),
                Some((_, Version::Approved(pinned))) => difference(pinned, layout),
            }
        })
    }

    /// Whether a published column may meanwhile have been below a table that hides its name.
    fn may_have_moved(&self, old: &PinnedColumn, new: &PinnedColumn) -> bool {
        let mut all = self.pins.values().flat_map(layouts).flat_map(|layout| &layout.columns);
        old.stamp != new.stamp
            && !new.is_hidden()
            && all.any(|other| other.is_hidden() && other.name == new.name)
    }

    /// The layouts from the stream's place up to the next logged statement, with their serials.
    fn reachable(&self, id: &str) -> impl Iterator<Item = (u64, &Layout)> {
        let serial = self.place(id).serial;
        let versions = self.pins.get(id).into_iter().flat_map(|pin| &pin.versions);
        versions
            .skip_while(move |(own, _)| *own != serial)
            .filter(move |(own, version)| *own != serial || version.layout().is_some())
            .map_while(|(own, version)| Some((*own, version.layout()?)))
    }

    fn reject(&mut self, id: &str, table: &Observed, after: u64, reason: String) -> Error {
        let partitions = self.unknown_partitions(id, table).cloned().collect();
        self.propose(id, Proposal { after, reason, layout: Some(table.layout.clone()), partitions })
    }

    fn propose(&mut self, id: &str, proposal: Proposal) -> Error {
        let connector = shell_word(self.source.as_ref().map_or("", |source| &source.connector));
        let error = Error::fatal(format!(
            "{id} {}, so its rows could reveal hidden values; hide any column that has them, and \
             then run: ottla connect review {connector}",
            proposal.reason
        ));
        self.replace(id, Pin { proposal: Some(proposal), ..self.pin(id) });
        error
    }

    /// Follows a logged statement that adds a column.
    pub(super) fn handle_add(&mut self, id: &str, column: &str) {
        if self.pins.contains_key(id) {
            let mut place = self.place(id);
            place.added.insert(column.to_lowercase());
            self.move_to(id, place);
        }
    }

    /// Follows a logged statement after which the same names may stand for other values.
    /// `statement` continues a sentence after the name of each table that `selects`.
    pub(super) fn handle_end(&mut self, selects: impl Fn(&str) -> bool, statement: &str) {
        for id in Vec::from_iter(self.pins.keys().filter(|id| selects(id)).cloned()) {
            let mut pin = self.pin(&id);
            let current = pin.position(self.place(&id).serial);
            let ended = Version::Ended(match current.map(|index| &pin.versions[index].1) {
                Some(Version::Ended(earlier)) => join_statements(earlier, statement),
                _ => statement.to_owned(),
            });
            let next = current.map_or(0, |index| index + 1);
            let replayed = pin.versions[next..].iter().find(|(_, it)| it.layout().is_none());
            let serial = match replayed {
                Some((serial, version)) if *version == ended => *serial,
                _ => {
                    pin.proposal = None;
                    let after = last_version(&pin);
                    insert(&mut pin, after, ended)
                }
            };
            self.replace(&id, pin);
            self.move_to(&id, Place { serial, ..Place::default() });
        }
    }

    /// Precedes a snapshot that no stream leads up to. Only each pin's last version then applies.
    pub(super) fn handle_skip(&mut self) {
        let changed = self.pins.iter().filter(|(_, pin)| pin.versions.len() > 1);
        let last = |pin| Place { serial: last_version(pin), ..Place::default() };
        self.places = changed.map(|(id, pin)| (id.clone(), last(pin))).collect();
        self.has_moved = self.source.is_some();
    }

    /// Whether the offset must be stored even without records.
    pub(super) const fn has_moved(&self) -> bool {
        self.has_moved
    }

    pub(super) fn add_to_offset(&mut self, offset: &mut SourceOffset) {
        self.has_moved = false;
        if !self.places.is_empty() {
            offset.insert(FIELD.to_owned(), serde_json::json!(self.places).to_string().into());
        }
    }

    /// Precedes the return of each batch, and of each error.
    pub(super) async fn store(&mut self) -> Result<()> {
        if let Some(source) = self.source.as_ref().filter(|_| !self.unstored.is_empty()) {
            let change = |id: &String| (id.clone(), self.pins.get(id).cloned());
            let changes = self.unstored.iter().map(change).collect();
            let stored = source.store.store(&changes).await;
            stored.map_err(|error| error.context("cannot store the pinned columns"))?;
            self.unstored.clear();
        }
        Ok(())
    }

    fn pin(&self, id: &str) -> Pin {
        self.pins.get(id).cloned().unwrap_or_default()
    }

    fn replace(&mut self, id: &str, pin: Pin) {
        if self.pins.get(id) != Some(&pin) {
            self.pins.insert(id.to_owned(), pin);
            self.unstored.insert(id.to_owned());
        }
    }

    /// An offset that a user has set back may name a version that is forgotten.
    fn place(&self, id: &str) -> Place {
        let Some(pin) = self.pins.get(id) else { return Place::default() };
        let stored = self.places.get(id).filter(|place| pin.position(place.serial).is_some());
        let serial = pin.versions.first().map_or(0, |(serial, _)| *serial);
        stored.cloned().unwrap_or(Place { serial, ..Place::default() })
    }

    fn move_to(&mut self, id: &str, place: Place) {
        self.places.insert(id.to_owned(), place);
        self.has_moved = true;
    }
}

fn layouts(pin: &Pin) -> impl Iterator<Item = &Layout> {
    pin.versions.iter().filter_map(|(_, version)| version.layout())
}

/// A review must show every statement since the last approval, because in a swap of names the last
/// one alone looks harmless.
fn join_statements(earlier: &str, statement: &str) -> String {
    const MAX_BYTES: usize = 2000;
    const OMITTED: &str = ", and has had further changes";
    if earlier.len() < MAX_BYTES {
        format!("{earlier}, and {statement}")
    } else {
        format!("{}{OMITTED}", earlier.trim_end_matches(OMITTED))
    }
}

fn last_version(pin: &Pin) -> u64 {
    pin.versions.last().map_or(0, |(serial, _)| *serial)
}

/// Adds a version after the one with the serial `after`, and returns its serial.
fn insert(pin: &mut Pin, after: u64, version: Version) -> u64 {
    pin.last_serial += 1;
    let index = pin.position(after).map_or(0, |index| index + 1);
    pin.versions.insert(index, (pin.last_serial, version));
    pin.last_serial
}

/// The first reason for which `pinned` does not cover `layout`.
fn difference(pinned: &Layout, layout: &Layout) -> String {
    if pinned.oid != layout.oid {
        return "is another table than the pinned one".to_owned();
    }
    let same = pinned.columns.iter().zip(&layout.columns).take_while(|(old, new)| old.covers(new));
    let index = same.count();
    match (pinned.columns.get(index), layout.columns.get(index)) {
        (Some(old), Some(new)) if old.name != new.name => {
            format!("has the column {} in place of {}", new.name, old.name)
        }
        (Some(old), Some(new)) if new.exposure() > old.exposure() => {
            format!("has the column {}, which the config hides less than before", new.name)
        }
        (Some(old), Some(_)) => format!("has a column {} that may not be the pinned one", old.name),
        (Some(old), None) => format!("lacks the column {}", old.name),
        (None, None) => "was altered or dropped, and may have had another parent".to_owned(),
        (None, Some(_)) => "has a new column that may be a renamed one".to_owned(),
    }
}

fn read_places(offset: Option<&SourceOffset>) -> Result<BTreeMap<String, Place>> {
    let Some(field) = offset.and_then(|it| it.get(FIELD)) else { return Ok(BTreeMap::new()) };
    let places = field.as_str().and_then(|text| serde_json::from_str(text).ok());
    places.ok_or_else(|| Error::fatal(format!("the offset's '{FIELD}' must be unchanged")))
}

/// Checks the fields of an offset that belong to the pins.
pub(super) fn check_offset(offset: &SourceOffset) -> Result<()> {
    import::Memory::read(Some(offset))?;
    read_places(Some(offset)).map(drop)
}

/// The patterns that match none of the `columns`, unless `reviewed` names their dropped column.
pub(super) fn idle_patterns<'a>(
    patterns: &'a Patterns,
    columns: &[String],
    reviewed: &Patterns,
) -> Vec<&'a str> {
    let mut idle = patterns.unmatched(columns);
    idle.retain(|pattern| !reviewed.has_literal(&pattern.replace(r"\.", ".")));
    idle
}

/// Fails if there are patterns that hide nothing.
pub(super) fn reject_idle(patterns: &[&str]) -> Result<()> {
    if patterns.is_empty() {
        return Ok(());
    }
    Err(Error::fatal(format!(
        "'{}' hides no column; correct the pattern, or remove it if its column is gone; after a \
         rename, cover both names with one pattern that ends in (old|new)",
        patterns[..patterns.len().min(MAX_LISTED)].join("', '")
    )))
}

pub(super) fn hidden_key(column: &str) -> Error {
    Error::fatal(format!(
        "the config hides {column}, and the record key would have its values; choose other key \
         columns with message.key.columns, or stop hiding the column"
    ))
}

/// The error for an incremental snapshot in the order of a hidden column.
pub(super) fn hidden_order(column: &str) -> Error {
    Error::fatal(format!(
        "the config hides {column}, and the offset would have its values; set surrogate-key to \
         another column, or use a blocking snapshot"
    ))
}
