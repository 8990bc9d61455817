//! Finds the columns that were renamed, replaced or retyped, for which the WAL has no rows. No I/O.
//!
//! A copy matches columns by name, and PostgreSQL by number. A check therefore compares the number
//! and the type of each name with the ledger. What a column was between two checks is only in the
//! stream's descriptions of its table.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    coverage::Source,
    inventory::Relation,
    ledger::{Ledger, State},
};
use crate::postgres::{names, settings::Settings, types::ColumnType};

/// As many as a table can have columns, including the dropped ones.
const MAX_FORMER_NAMES: usize = 1600;
const TEXT: u32 = 25;
const VARCHAR: u32 = 1043;

/// A table's OID, and the name and the type of each column that the stream has described.
pub(super) type Described = (u32, Vec<(String, ColumnType)>);

/// What the ledger remembers of a table's columns. Names are digests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Columns {
    /// The highest number, including those of dropped columns.
    highest: i16,
    /// The number, the name and the type of each column, in order.
    present: Vec<(i16, u32, u32)>,
    /// By number, each [`ColumnType::narrowness`] above zero.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    narrow: Vec<(i16, u8)>,
    /// The names that no column has any more, and under which a copy may keep values.
    former: Vec<u32>,
    /// The column's number, the length and the digest of each of [`Relation::definitions`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    definitions: Vec<(i16, usize, u32)>,
    /// A digest of the names in the record key. Release 0.5.0 has none.
    #[serde(default)]
    key: Option<u32>,
    /// The numbers of the generated columns that no record has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    omitted: Vec<i16>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    /// Another column has had its name.
    Replaced,
    Retyped,
    /// Its enum has renamed a label, or its composite type has other attributes.
    Redefined,
    Renamed,
    /// It is no longer generated, so only later records have it.
    Included,
    /// Its values are the same, but its field has another type, for which a copy needs a new column.
    Widened,
    /// It is new, and follows a column that was added and dropped since the last check.
    MaybeReplaced,
    /// The stream has described it with another name, type or position than any check has found.
    Transient,
}

/// A change between `varchar` and `text`, or of a modifier, alters values only through a rewrite.
const fn value_type(oid: u32) -> u32 {
    if oid == VARCHAR { TEXT } else { oid }
}

impl Columns {
    fn new(source: &Source<'_>, known: Option<&Self>) -> Self {
        let table = source.target;
        let present: Vec<_> = (table.attributes.iter())
            .map(|(number, name, kind)| (*number, names::digest([name]), value_type(kind.oid)))
            .collect();
        let narrow = table.attributes.iter().map(|(number, _, kind)| (*number, kind.narrowness));
        let narrow = narrow.filter(|(_, narrowness)| *narrowness > 0).collect();
        let mut former = Vec::new();
        if let Some(known) = known {
            former.extend(known.former.iter().copied().chain(known.present.iter().map(|it| it.1)));
            former.retain(|name| present.iter().all(|it| it.1 != *name));
            former.drain(..former.len().saturating_sub(MAX_FORMER_NAMES));
        }
        let definitions = table.definitions.iter().filter(|(_, parts)| !parts.is_empty());
        let definitions =
            definitions.map(|(number, parts)| (*number, parts.len(), names::digest(parts)));
        let key = Some(names::digest(&table.key));
        let omitted = (table.attributes.iter())
            .filter(|(_, name, _)| source.omitted_columns.contains(&name.as_str()));
        Self {
            highest: table.columns,
            present,
            narrow,
            former,
            definitions: definitions.collect(),
            key,
            omitted: omitted.map(|(number, ..)| *number).collect(),
        }
    }

    fn narrowness(&self, number: i16) -> u8 {
        self.narrow.iter().find(|it| it.0 == number).map_or(0, |it| it.1)
    }

    /// Whether the column's existing values have another text in `table`.
    fn is_redefined(&self, table: &Relation, number: i16) -> bool {
        self.definitions.iter().filter(|it| it.0 == number).any(|(_, length, digest)| {
            let parts = table.definitions.get(&number).and_then(|parts| parts.get(..*length));
            parts.is_none_or(|parts| names::digest(parts) != *digest)
        })
    }

    /// How a column of `now` differs from what its name has meant so far.
    fn change(&self, now: &Self, (number, name, kind): (i16, u32, u32)) -> Option<Change> {
        let is_dropped = |earlier: i16| now.present.iter().all(|it| it.0 != earlier);
        match self.present.iter().find(|it| it.1 == name) {
            Some(known) if known.0 != number => Some(Change::Replaced),
            Some(known) if known.2 != kind => Some(Change::Retyped),
            Some(_) if self.omitted.contains(&number) && !now.omitted.contains(&number) => {
                Some(Change::Included)
            }
            Some(_) => {
                (now.narrowness(number) < self.narrowness(number)).then_some(Change::Widened)
            }
            None if self.former.contains(&name) => Some(Change::Replaced),
            None if number <= self.highest => Some(Change::Renamed),
            None => (self.highest + 1..number).any(is_dropped).then_some(Change::MaybeReplaced),
        }
    }

    /// The described columns that the table does not have with that type and in that order. The
    /// stream may omit columns, and may still have those that a check has found to be gone.
    pub(super) fn unknown<'a>(&self, described: &'a [(String, ColumnType)]) -> Vec<&'a str> {
        let (mut rest, mut unknown) = (&*self.present, Vec::new());
        for (name, kind) in described {
            let digest = names::digest([name]);
            let is_same = |&(number, name, oid): &(i16, u32, u32)| {
                (name, oid) == (digest, value_type(kind.oid))
                    && self.narrowness(number) == kind.narrowness
            };
            match rest.iter().position(is_same) {
                Some(index) => rest = &rest[index + 1..],
                None if self.former.contains(&digest) => {}
                None => unknown.push(name.as_str()),
            }
        }
        unknown
    }
}

/// Call it before the ledger gets the tables' new footprints. `described` is older than `sources`.
pub(super) fn compare(
    ledger: &mut Ledger,
    sources: &[Source<'_>],
    described: &[Described],
    settings: &Settings,
) {
    let (before, mut after) = (std::mem::take(&mut ledger.layouts), BTreeMap::new());
    for source @ Source { leaf, target, .. } in sources {
        let known = before.get(&target.oid);
        let now = &*after.entry(target.oid).or_insert_with(|| Columns::new(source, known));
        let Some(entry) = ledger.tables.get(&leaf.oid) else { continue };
        let (mut changes, mut has_new_key) = (Vec::new(), false);
        // A snapshot in progress is later than every change that the stream delivers before it.
        if entry.state != State::Reading {
            for (_, columns) in described.iter().filter(|(oid, _)| *oid == target.oid) {
                changes.extend(now.unknown(columns).into_iter().map(|it| (it, Change::Transient)));
            }
        }
        if let Some(known) = known.filter(|known| *known != now) {
            let has_rows = !matches!(entry.state, State::Unread | State::Behind);
            has_new_key = has_rows && known.key.is_some_and(|key| Some(key) != now.key);
            let rewritten = leaf.storage.rewritten_since(&entry.footprint);
            for ((_, name, _), column) in target.attributes.iter().zip(&now.present) {
                // `rewrites` handles the types that change with a rewrite.
                let is_own = |it: &Change| {
                    !matches!(it, Change::Retyped | Change::Widened)
                        || !rewritten.contains(&&**name)
                };
                let redefined =
                    || known.is_redefined(target, column.0).then_some(Change::Redefined);
                let change = known.change(now, *column).or_else(redefined);
                changes.extend(change.filter(is_own).map(|it| (&**name, it)));
            }
        }
        if has_new_key && source.is_repaired {
            ledger.add_gap(&target.id(), "the record key has other columns");
        }
        for (name, change) in changes {
            note(ledger, source, name, change, settings);
        }
    }
    ledger.layouts = after;
}

fn note(ledger: &mut Ledger, source: &Source<'_>, name: &str, change: Change, settings: &Settings) {
    let (target, id) = (source.target, source.target.id());
    let column = format!("{id}.{name}");
    let Some(entry) = ledger.tables.get(&source.leaf.oid) else { return };
    // Earlier records are still right about a name that no other column has taken.
    let is_wrong = matches!(change, Change::Replaced | Change::Retyped | Change::Redefined);
    if !(is_wrong || settings.is_exact_copy)
        || matches!(entry.state, State::Unread | State::Uncovered)
        || !settings.emits(&target.schema, &target.name)
    {
        return;
    }
    let is_key = change != Change::Transient && target.key.iter().any(|key| key == name);
    let is_sent = settings.columns.accepts(&column) && !source.lacks(name);
    if is_sent && !is_key && entry.state != State::Behind {
        let cause = match change {
            Change::Replaced => "took the name of another column",
            Change::Retyped => "got another type",
            Change::Redefined => "had its type altered",
            Change::Renamed => "was renamed",
            Change::Included => "is no longer generated",
            Change::Widened => "got a precision that changes its field's type",
            Change::MaybeReplaced => "may have taken the name of another column",
            Change::Transient => "may have got another name or type",
        };
        if source.is_repaired {
            return ledger.add_gap(&id, &format!("the column {name} {cause}"));
        }
        let loss = format!(
            "the values that existing rows have since the column {cause} (update those rows, or \
             signal a snapshot)"
        );
        ledger.add_loss(&column, &loss);
    }
    if is_key {
        ledger.add_gap(&id, "ALTER TABLE has changed the name or the type of a column of the key");
    }
}
