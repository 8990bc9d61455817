//! Turns the columns in an offset of release 0.5.0, and `ottla.reviewed.columns`, into pins. No I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use flate2::read::ZlibDecoder;
use ottla_connect_api::{Error, Layout, PinnedColumn, Result, SourceOffset};
use serde::Deserialize;

use super::{Observed, PinnedTables};
use crate::names::Patterns;

/// [`Memory`] as JSON, compressed with zlib, in Base64.
const FIELD: &str = "ottla_columns";
const MAX_JSON_BYTES: u64 = 64 << 20;

#[derive(Deserialize)]
pub(super) struct Memory {
    tables: BTreeMap<String, Known>,
    /// Each name that hidden values have had in any table, in lower case, with their column.
    names: BTreeMap<String, String>,
    /// Whether a snapshot has replaced a part of the binlog.
    #[serde(default)]
    has_skipped: bool,
}

/// A table as its last row described it.
#[derive(Deserialize)]
struct Known {
    layout: KnownLayout,
    history: String,
    /// The tables whose rows have moved here since then.
    sources: Vec<String>,
    #[serde(default)]
    altered: Altered,
}

#[derive(Deserialize)]
struct KnownLayout {
    oid: u32,
    columns: Vec<(String, u16)>,
    /// The tables whose exclusions applied to it too.
    #[serde(default)]
    ancestors: Vec<String>,
    #[serde(default)]
    stamps: BTreeMap<String, u32>,
    /// By OID.
    #[serde(default)]
    kin: BTreeMap<u32, Kin>,
}

#[derive(Deserialize)]
struct Kin {
    #[serde(default)]
    link: u64,
}

/// What logged statements have done to the columns since the last row, in lower case.
#[derive(Default, Deserialize)]
struct Altered {
    added: BTreeSet<String>,
    removed: BTreeSet<String>,
}

impl Memory {
    pub(super) fn read(offset: Option<&SourceOffset>) -> Result<Option<Self>> {
        let Some(field) = offset.and_then(|it| it.get(FIELD)) else { return Ok(None) };
        let decode = || {
            let (bytes, mut json) = (BASE64_STANDARD.decode(field.as_str()?).ok()?, Vec::new());
            ZlibDecoder::new(&*bytes).take(MAX_JSON_BYTES).read_to_end(&mut json).ok()?;
            serde_json::from_slice(&json).ok()
        };
        let invalid = || Error::fatal(format!("the offset's '{FIELD}' must be unchanged"));
        decode().map(Some).ok_or_else(invalid)
    }

    /// Pins each table as the offset has it, and also as the `catalog` has it, if no hidden values
    /// can have moved in between.
    pub(super) fn import(
        &self,
        pinned: &mut PinnedTables,
        catalog: &BTreeMap<String, Observed>,
        reviewed: &Patterns,
        exposure: &dyn Fn(&str) -> usize,
    ) {
        for (id, known) in &self.tables {
            pinned.trust(id, &known.to_layout(id, exposure).into());
            if known.is_replaced() || !known.altered.removed.is_empty() {
                pinned.handle_end(|other| other == id, "has had a logged drop or rename");
            } else if known.layout.columns.is_empty() {
                pinned.handle_end(|other| other == id, "is new");
            } else {
                known.altered.added.iter().for_each(|name| pinned.handle_add(id, name));
            }
            // An ended layout must not apply again if this offset remains the committed one.
            pinned.resume(id, true);
        }
        let is_reviewed = |name: &str| reviewed.position(name).is_some();
        for (id, table) in catalog {
            let known = self.tables.get(id);
            let former = known.map(|known| known.to_layout(id, exposure));
            let is_harmless = |column: &PinnedColumn| {
                let has_hidden_name = self.names.contains_key(&column.name.to_lowercase());
                let Some((known, former)) = known.zip(former.as_ref()) else {
                    return is_reviewed(id) && !has_hidden_name;
                };
                if former.columns.is_empty() {
                    return !known.is_replaced() && !self.has_skipped && !has_hidden_name;
                }
                let is_changed = known.altered.added.contains(&column.name.to_lowercase())
                    || known.layout.stamps.get(&column.name).is_some_and(|it| *it != column.stamp);
                known.rules_out(former, &table.layout, column) && !(is_changed && has_hidden_name)
            };
            let is_cleared = |column: &PinnedColumn| {
                column.exposure() == 0
                    || is_reviewed(&format!("{id}.{}", column.name))
                    || is_harmless(column)
            };
            if table.layout.columns.iter().all(is_cleared) {
                let mut table = table.clone();
                table.partitions.retain(|partition, _| {
                    let kin = known.and_then(|known| known.layout.kin.get(&partition.oid));
                    kin.is_some_and(|kin| kin.link == partition.link)
                        || reviewed.has_literal(&partition.name)
                        || known.is_none() && reviewed.has_literal(id)
                });
                pinned.trust(id, &table);
            }
        }
    }
}

impl Known {
    fn is_replaced(&self) -> bool {
        self.history == "Replaced" || !self.sources.is_empty()
    }

    fn to_layout(&self, id: &str, exposure: &dyn Fn(&str) -> usize) -> Layout {
        let column = |(name, number): &(String, u16)| {
            let above =
                self.layout.ancestors.iter().map(|table| exposure(&format!("{table}.{name}")));
            let exposure = above.fold(exposure(&format!("{id}.{name}")), usize::min);
            let stamp = self.layout.stamps.get(name).copied().unwrap_or(0);
            PinnedColumn { stamp, ..PinnedColumn::new(name, *number, exposure) }
        };
        Layout { oid: self.layout.oid, columns: self.layout.columns.iter().map(column).collect() }
    }

    /// Whether a `column` of the `present` layout is none that the `former` one hid more.
    fn rules_out(&self, former: &Layout, present: &Layout, column: &PinnedColumn) -> bool {
        if present.oid != 0 {
            let mut hidden = former.columns.iter().filter(|it| it.exposure() < column.exposure());
            return former.oid == present.oid
                && hidden.all(|it| ![0, column.number].contains(&it.number));
        }
        // Without numbers, the logged statements must explain every difference.
        let names = |layout: &Layout, except: &BTreeSet<String>| {
            let all = layout.columns.iter().map(|it| it.name.to_lowercase());
            Vec::from_iter(all.filter(|name| !except.contains(name)))
        };
        !self.is_replaced()
            && names(former, &self.altered.removed) == names(present, &self.altered.added)
    }
}
