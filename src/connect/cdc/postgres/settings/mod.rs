//! The connector's config in the form that its modules use.

mod keys;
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

#[cfg(test)]
mod tests {
    //! Each key acts, is rejected, or produces a warning.

    use ottla_connect_api::RawConfig;

    use super::*;

    /// The required keys, and `key=value` pairs that are separated by spaces.
    pub(super) fn raw(pairs: &str) -> RawConfig {
        let required = ["topic.prefix", "database.hostname", "database.user", "database.dbname"];
        let pairs = pairs.split_whitespace().map(|pair| pair.split_once('=').unwrap());
        let all = required.map(|key| (key, "x")).into_iter().chain(pairs);
        all.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    pub(super) fn settings(pairs: &str) -> Settings {
        Settings::new(&definition().parse(raw(pairs)).unwrap()).unwrap()
    }

    /// The numbers of errors and warnings.
    fn problems(pairs: &str) -> (usize, usize) {
        let found = definition().validate(&raw(pairs));
        (found.errors.len(), found.warnings.len())
    }

    #[test]
    fn keys_that_affect_data_are_errors_and_tuning_keys_warn() {
        for pair in [
            "column.mask.with.12.chars=public.a.b",
            "column.mask.hash.v2.SHA-256.with.salt.x=public.a.b",
            "column.truncate.to.3.chars=public.a.b",
            "signal.kafka.topic=signals",
            "database.sslfactory=x",
            "table.whitelist=(",
            "slot.drop.on.stop=true",
            "slot.name=a;b",
            "time.precision.mode=structured",
            "table.include.list=(",
        ] {
            assert_eq!(problems(pair).0, 1, "{pair}");
        }
        assert_eq!(problems("slot.drop.on.stop=false"), (0, 0));
        assert_eq!(problems("max.queue.size=1"), (0, 1));
    }

    #[test]
    fn retired_keys_have_their_former_meaning_unless_their_successors_are_set() {
        for (pairs, skips) in [
            ("truncate.handling.mode=include", false),
            ("truncate.handling.mode=skip", true),
            ("truncate.handling.mode=include skipped.operations=t", true),
            ("truncate.handling.mode=skip skipped.operations=none", false),
        ] {
            assert_eq!((settings(pairs).skips("t"), problems(pairs)), (skips, (0, 1)), "{pairs}");
        }
        for (pairs, field) in [
            ("sanitize.field.names=true", "_1_a"),
            ("sanitize.field.names=false", "1 a"),
            ("sanitize.field.names=true field.name.adjustment.mode=none", "1 a"),
        ] {
            let name = settings(pairs).field_names.field("1 a");
            assert_eq!((&*name, problems(pairs)), (field, (0, 1)), "{pairs}");
        }
        for (pairs, topic) in [
            ("transaction.topic=tx.${database.server.name}", "tx.x"),
            ("transaction.topic=tx topic.transaction=t", "x.t"),
        ] {
            let found = settings(&format!("provide.transaction.metadata=true {pairs}"));
            assert_eq!(
                (found.transaction_topic.as_deref(), problems(pairs)),
                (Some(topic), (0, 1))
            );
        }
    }

    #[test]
    fn a_key_that_depends_on_another_warns_without_it() {
        let unused = |pairs: &str| {
            let found = unused::in_config(&definition().parse(raw(pairs)).unwrap());
            found.into_iter().map(|problem| problem.key).collect::<Vec<_>>()
        };
        for (pair, without, with) in [
            ("heartbeat.action.query=x", "", "heartbeat.interval.ms=1"),
            ("topic.heartbeat.name=x", "", "heartbeat.interval.ms=1"),
            ("topic.transaction=x", "", "provide.transaction.metadata=true"),
            ("incremental.snapshot.chunk.size=1", "", "signal.data.collection=a.b"),
            ("money.fraction.digits=3", "decimal.handling.mode=double", ""),
            ("database.sslrootcert=x", "", "database.sslmode=require"),
            ("database.sslpassword=x", "", "database.sslkey=x"),
            ("database.sslcert=x", "database.sslmode=disable", ""),
            ("snapshot.include.collection.list=x", "snapshot.mode=never", ""),
            ("slot.failover=true", "snapshot.mode=initial_only", ""),
            ("truncate.handling.mode=include", "skipped.operations=u", ""),
            ("sanitize.field.names=true", "field.name.adjustment.mode=none", ""),
        ] {
            assert_eq!(unused(&format!("{pair} {without}")), [pair.split_once('=').unwrap().0]);
            assert_eq!(unused(&format!("{pair} {with}")), [""; 0], "{pair}");
        }
    }
}
