//! The connector's config in the form that its modules use.

mod keys;
#[cfg(test)]
mod tests;
pub(super) mod unused;

use std::{
    ops::{Deref, DerefMut},
    time::Duration,
};

use ottla_connect_api::{Config, Error, Lossy, LossyModes, Problem, Result};
use ottla_connect_database::postgres;

pub(super) use crate::settings::SnapshotMode;
pub(super) use keys::{CHANGED_DEFAULTS, definition};

use super::{
    names::{self, Filter},
    types::{Modes, from_hex},
};
use crate::{
    settings::{self, Common, filter, is_chosen, is_set, query_timeout},
    values::{BinaryMode, DecimalMode, TimeMode},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PublicationMode {
    AllTables,
    Disabled,
    Filtered,
    NoTables,
}

#[derive(Debug, Clone)]
pub(super) struct Settings {
    pub common: Common,
    pub server: postgres::Settings,
    pub query_timeout: Duration,
    pub slot: String,
    pub is_failover_slot: bool,
    pub publication: String,
    pub publication_mode: PublicationMode,
    pub publishes_via_root: bool,
    pub snapshots_added_tables: bool,
    /// Whether a slot that is ahead of the stored offset determines where the stream resumes.
    pub trusts_slot: bool,
    /// A digest of the filters of schemas, tables and columns.
    pub selection: u32,
    pub message_prefixes: Filter,
    pub modes: Modes,
    pub status_interval: Duration,
}

impl Deref for Settings {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

impl DerefMut for Settings {
    fn deref_mut(&mut self) -> &mut Common {
        &mut self.common
    }
}

impl Settings {
    pub(super) fn new(config: &Config) -> Result<Self> {
        if let Some(problem) = conflicts(config).into_iter().next() {
            return Err(Error::Fatal(problem.message));
        }
        let text = |name| config.text(name).to_owned();
        Ok(Self {
            common: Common::new(config, "schema")?,
            server: postgres::Settings::of_capture(config)?,
            query_timeout: query_timeout(config),
            slot: text("slot.name"),
            is_failover_slot: config.flag("slot.failover"),
            publication: text("publication.name"),
            publication_mode: match config.choice("publication.autocreate.mode") {
                "disabled" => PublicationMode::Disabled,
                "filtered" => PublicationMode::Filtered,
                "no_tables" => PublicationMode::NoTables,
                _ => PublicationMode::AllTables,
            },
            publishes_via_root: config.flag("publish.via.partition.root"),
            snapshots_added_tables: config.flag("ottla.snapshot.added.tables"),
            trusts_slot: ["trust_slot", "trust_greater_lsn"]
                .contains(&config.choice("offset.mismatch.strategy")),
            selection: names::digest(
                ["schema", "table", "column"]
                    .iter()
                    .flat_map(|kind| {
                        ["include", "exclude"]
                            .map(|list| config.text(&format!("{kind}.{list}.list")))
                    })
                    .chain(config.get("signal.data.collection")),
            ),
            message_prefixes: filter(config, "message.prefix")?,
            modes: modes(config)?,
            status_interval: config.millis("status.update.interval.ms"),
        })
    }

    /// Whether the task needs a table's changes.
    pub(super) fn captures(&self, schema: &str, table: &str) -> bool {
        self.emits(schema, table) || self.is_signal_table(schema, table)
    }

    /// Whether a table has a topic.
    pub(super) fn emits(&self, schema: &str, table: &str) -> bool {
        let is_system = schema.starts_with("pg_")
            || schema == "information_schema"
            || table.eq_ignore_ascii_case("spatial_ref_sys");
        !is_system
            && self.schemas.accepts(schema)
            && self.tables.accepts(&format!("{schema}.{table}"))
    }

    /// Whether snapshots leave out the generated columns that no change can have.
    pub(super) fn omits_unstreamed_columns(&self) -> bool {
        self.is_exact_copy && self.streams()
    }

    /// Whether an exclude list names the table.
    pub(super) fn excludes(&self, schema: &str, table: &str) -> bool {
        self.schemas.exclude.position(schema).is_some()
            || self.tables.exclude.position(&format!("{schema}.{table}")).is_some()
    }

    /// The name of the publication that the connector creates beside `publication`, for the inserts
    /// of tables whose updates it cannot publish.
    pub(super) fn insert_publication(&self) -> String {
        const SUFFIX: &str = "_ottla_inserts";
        if self.publication.len() + SUFFIX.len() <= postgres::MAX_IDENTIFIER_BYTES {
            format!("{}{SUFFIX}", self.publication)
        } else {
            format!("publication_{:08x}{SUFFIX}", names::digest([&self.publication]))
        }
    }

    /// Whether a new snapshot follows if the slot cannot deliver the changes after the offset.
    pub(super) fn replaces_slot(&self) -> bool {
        self.snapshot_mode == SnapshotMode::WhenNeeded || self.repairs()
    }
}

fn modes(config: &Config) -> Result<Modes> {
    Ok(Modes {
        decimal: DecimalMode::new(config),
        binary: BinaryMode::new(config),
        time: TimeMode::new(config),
        is_hstore_map: config.choice("hstore.handling.mode") == "map",
        is_interval_string: config.choice("interval.handling.mode") == "string",
        averages_months: is_chosen(config, "interval.handling.mode"),
        drops_zones: LossyModes::new(config.raw()).allows(Lossy::DropZones),
        money_digits: config.number("money.fraction.digits").try_into().map_err(Error::fatal)?,
        includes_unknown: config.flag("include.unknown.datatypes"),
        placeholder: placeholder(config.text("unavailable.value.placeholder"))
            .map_err(Error::Fatal)?,
    })
}

fn placeholder(text: &str) -> Result<Vec<u8>, String> {
    let bytes = text.strip_prefix("hex:").map_or_else(|| Some(text.into()), from_hex);
    bytes.ok_or_else(|| "expected pairs of hexadecimal digits after hex:".to_owned())
}

/// Errors in combinations of keys.
pub(super) fn conflicts(config: &Config) -> Vec<Problem> {
    settings::conflicts(config, &["schema", "column", "message.prefix"])
}

/// The defaults.
#[cfg(test)]
pub(super) fn for_tests() -> Settings {
    static DEFAULTS: std::sync::LazyLock<Settings> =
        std::sync::LazyLock::new(|| tests::settings(""));
    DEFAULTS.clone()
}
