//! Warns of keys that the rest of the config or the database leaves without effect.

use ottla_connect_api::{Config, Problem, Result};
use ottla_connect_database::postgres::{quote_literal, quote_table};

use super::{Settings, is_set};
use crate::{
    postgres::{
        catalog::{Captured, parse},
        connection::Connection,
    },
    settings::unused::{self, MAX_LISTED, NO_STREAM, Rule, warning},
};

const MESSAGES_VERSION: u32 = 140_000;

/// What only a stream reads.
const STREAMING: &[&str] = &[
    "slot.",
    "publication.",
    "publish.via.partition.root",
    "offset.mismatch.strategy",
    "status.update.interval.ms",
    "message.prefix.",
    "unavailable.value.placeholder",
];

/// The keys that differ from their defaults in vain.
pub(crate) fn in_config(config: &Config) -> Vec<Problem> {
    let is_set = |key| is_set(config, key);
    let (snapshot, ssl) = (config.choice("snapshot.mode"), config.choice("database.sslmode"));
    let has_certificate = is_set("database.sslcert") || is_set("database.sslkey");
    let rules: [Rule; 4] = [
        (STREAMING, snapshot == "initial_only", NO_STREAM),
        (
            &["money.fraction.digits"],
            config.choice("decimal.handling.mode") != "precise",
            "decimal.handling.mode is not precise",
        ),
        (
            &["database.sslrootcert"],
            ["disable", "allow", "prefer"].contains(&ssl),
            "this database.sslmode does not verify the server; set it to verify-full",
        ),
        (
            &["database.sslcert", "database.sslkey", "database.sslpassword"],
            ssl == "disable" || !has_certificate,
            "the connection has no TLS or no client certificate",
        ),
    ];
    unused::in_config(config, &super::definition(), &rules)
}

/// The keys that do not apply to the server, the publication or the captured tables.
pub(crate) async fn in_database(
    connection: &mut Connection,
    config: &Config,
    settings: &Settings,
    tables: &[Captured],
) -> Result<Vec<Problem>> {
    let oids: Vec<_> = tables.iter().map(|table| table.oid.to_string()).collect();
    let oids = format!("ANY ('{{{}}}'::oid[])", oids.join(","));
    let mut found = unmatched(connection, settings, tables, &oids).await?;
    if !settings.streams() {
        return Ok(found);
    }

    if settings.skips_unchanged {
        let sql = format!(
            "SELECT nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
             WHERE c.oid = {oids} AND relreplident <> 'f' ORDER BY 1, 2 LIMIT {MAX_LISTED}"
        );
        let mut script = Vec::new();
        for [schema, name] in connection.query(&sql).await? {
            let table = quote_table(&schema, &name)?;
            script.push(format!("ALTER TABLE {table} REPLICA IDENTITY FULL;"));
        }
        let (key, script) = ("skip.messages.without.change", script.join(" "));
        let message =
            format!("{key} has no effect on a table without a full identity; run: {script}");
        found.extend((!script.is_empty()).then(|| Problem::new(key, message)));
    }

    let sql = format!(
        "SELECT current_setting('server_version_num'),
                (SELECT coalesce(to_jsonb(p) ->> 'pubviaroot', 'false') FROM pg_publication p
                 WHERE pubname = {})",
        quote_literal(&settings.publication)?
    );
    let [version, is_via_root] = connection.query_one(&sql).await?;
    let key = "publish.via.partition.root";
    let opposite = (!settings.publishes_via_root).to_string();
    if is_set(config, key) && is_via_root == opposite {
        let reason = format!(
            "the publication '{}' exists with publish_via_partition_root = {opposite}; alter it, \
             or set a new publication.name",
            settings.publication
        );
        found.push(warning(key, &reason));
    }
    if parse::<u32>(&version)? < MESSAGES_VERSION {
        let keys = ["message.prefix.include.list", "message.prefix.exclude.list"].into_iter();
        let reason = "PostgreSQL sends logical messages only from version 14";
        found.extend(keys.filter(|key| config.get(key).is_some()).map(|key| warning(key, reason)));
    }
    Ok(found)
}

async fn unmatched(
    connection: &mut Connection,
    settings: &Settings,
    tables: &[Captured],
    oids: &str,
) -> Result<Vec<Problem>> {
    let mut columns = Vec::new();
    if unused::needs_columns(settings) {
        let sql = format!(
            "SELECT concat_ws('.', nspname, relname, attname)
             FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
             JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 AND NOT attisdropped
             WHERE c.oid = {oids}"
        );
        columns.extend(connection.query::<1>(&sql).await?.into_iter().flatten());
    }
    let tables: Vec<_> = tables.iter().map(Captured::id).collect();
    Ok(unused::unmatched(settings, "schema", &tables, &columns))
}
