//! Describes tables for the pinned columns, with the partitions and parents that affect them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
};

use ottla_connect_api::{Layout, PinnedColumn, PinnedPartition, Result, Sandbox, SourceOffset};
use serde::Deserialize;

use super::{
    catalog::{self, json_list, parse},
    connection::{Connection, Mode},
    pgoutput::malformed,
    settings::Settings,
    signal::Visibility,
};
use crate::pins::{self, Observed, PinSource, PinnedTables, WHOLE};

/// An expression for the name and the parents of the table `p` in the schema `s`.
const PLACE: &str = "s.nspname || '.' || p.relname
    || ARRAY(SELECT inhparent FROM pg_inherits WHERE inhrelid = p.oid ORDER BY 1)::text";

/// What decides whether a table's columns are published.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Family {
    pub observed: Observed,
    /// The tables whose exclusions apply to it too: those above it, and partitions below it.
    pub relatives: Vec<String>,
    /// The [`PLACE`] of each parent, by OID. Empty unless another name could exclude more.
    pub parents: BTreeMap<u32, String>,
}

/// A row of [`family_sql`].
#[derive(Deserialize)]
struct Member {
    oid: u32,
    id: String,
    /// [`PinnedPartition::link`], or 0 unless it is below the table.
    link: u64,
    /// [`PLACE`], if it has tables below it.
    place: Option<String>,
    /// Whether it was created below its parent with this name, and was never detached.
    is_inherited: bool,
    /// The `xmin` of each column's row. Empty for a partition below the table.
    stamps: BTreeMap<String, u32>,
    /// Only for a table without a parent.
    columns: Option<Vec<(String, u16)>>,
}

fn columns_sql(oid: &str) -> String {
    format!(
        "(SELECT json_agg(json_build_array(attname, attnum) ORDER BY attnum) FROM pg_attribute
          WHERE attrelid = {oid} AND attnum > 0 AND NOT attisdropped)"
    )
}

/// An expression for [`Family::new`]: the table, each table above it, and each of its partitions.
pub(super) fn family_sql(oid: impl Display) -> String {
    // The row of the system attribute -1 has the transaction and the command that created its table.
    // ATTACH and DETACH rewrite the rows of all columns, and a rename that of the table's type.
    // Replayed WAL and a rollback falsify cmin, so the distance to the row of pg_inherits must also
    // be that within one CREATE TABLE. Creating an index or a TOAST table already exceeds it.
    format!(
        "(WITH RECURSIVE above (id) AS (
              SELECT {oid}::oid UNION SELECT inhparent FROM above JOIN pg_inherits ON inhrelid = id),
          below (id, link) AS (
              SELECT {oid}::oid, 0::int8
              UNION SELECT inhrelid, link + i.xmin::text::int8
              FROM below JOIN pg_inherits i ON inhparent = id JOIN pg_class p ON p.oid = inhrelid
              WHERE p.relispartition AND NOT to_jsonb(i) @> '{{\"inhdetachpending\": true}}')
          SELECT json_agg(json_build_object('oid', id::int8, 'id', s.nspname || '.' || p.relname,
              'link', link, 'place', CASE WHEN p.relhassubclass THEN {PLACE} END,
              'columns', CASE WHEN NOT EXISTS (SELECT FROM pg_inherits WHERE inhrelid = id)
                              THEN {} END,
              'stamps', (SELECT coalesce(json_object_agg(attname, a.xmin::text::int8), '{{}}')
                         FROM pg_attribute a
                         WHERE a.attrelid = id AND link = 0 AND a.attnum > 0 AND NOT a.attisdropped),
              'is_inherited',
              (SELECT bool_and(i.xmin = made.xmin) AND NOT bool_or(a.attislocal)
                   AND bool_or(a.xmin = made.xmin AND a.cmin = made.cmin)
                   AND t.xmin = made.xmin AND t.cmin = made.cmin
                   AND max(i.cmin::text::int8) - made.cmin::text::int8
                       BETWEEN 1 AND 2 + (p.relchecks > 0 OR bool_or(a.atthasdef))::int
               FROM pg_attribute a JOIN pg_inherits i ON i.inhrelid = id
               WHERE a.attrelid = id AND a.attnum > 0) IS TRUE)
              ORDER BY id)
          FROM (TABLE below UNION SELECT id, 0 FROM above) family
          JOIN pg_class p ON p.oid = id JOIN pg_namespace s ON s.oid = p.relnamespace
          JOIN pg_type t ON t.oid = p.reltype
          JOIN pg_attribute made ON (made.attrelid, made.attnum) = (id, -1))",
        columns_sql("id")
    )
}

/// Whether the column lists accept a column, under its table's name and those of its `relatives`.
pub(super) fn includes(settings: &Settings, id: &str, relatives: &[String], name: &str) -> bool {
    settings.columns.accepts(&format!("{id}.{name}"))
        && !relatives.iter().any(|relative| excludes(settings, relative, name))
}

fn excludes(settings: &Settings, id: &str, name: &str) -> bool {
    settings.columns.exclude.position(&format!("{id}.{name}")).is_some()
}

impl Family {
    /// `id` is the name under which the rows are published, and `members` the result of
    /// [`family_sql`], which is empty for a dropped table.
    pub(super) fn new(
        settings: &Settings,
        oid: u32,
        id: &str,
        members: &str,
        columns: &[(String, u16)],
    ) -> Result<Self> {
        let members: Vec<Member> = json_list(members)?;
        let above = || members.iter().filter(|it| it.link == 0 && it.oid != oid);
        // The server continues to send a partition's rows under the former name of their root.
        let is_renamed = |it: &Member| it.oid == oid && it.place.is_some() && it.id != id;
        let others = members.iter().filter(|it| it.link != 0 || is_renamed(it)).map(|it| &it.id);
        // One partition for each column is enough, and there may be thousands.
        let excluding = (columns.iter())
            .filter_map(|(name, _)| others.clone().find(|id| excludes(settings, id, name)));
        let relatives = above().map(|it| &it.id).chain(BTreeSet::from_iter(excluding));
        let relatives = Vec::from_iter(relatives.cloned());

        let layout = |own, id: &str, relatives: &[String], columns: &[(String, u16)]| {
            let column = |(name, number): &(String, u16)| {
                let exposure = if includes(settings, id, relatives, name) { WHOLE } else { 0 };
                // A root's stamps do not depend on the tables below it.
                let tables = members.iter().filter(|it| own == oid || it.oid == own);
                let stamps = tables.filter_map(|it| it.stamps.get(name).copied());
                let stamp = stamps.fold(0, u32::wrapping_add);
                PinnedColumn { stamp, ..PinnedColumn::new(name, *number, exposure) }
            };
            Layout { oid: own, columns: columns.iter().map(column).collect() }
        };
        let mut root = None;
        let uninherited = members.iter().filter(|it| it.link == 0 && !it.is_inherited);
        if let [top] = Vec::from_iter(uninherited)[..]
            && let Some(columns) = top.columns.as_ref().filter(|_| top.oid != oid)
        {
            root = Some((top.id.clone(), layout(top.oid, &top.id, &[], columns)));
        }
        let partition = |it: &Member| {
            (PinnedPartition { name: it.id.clone(), oid: it.oid, link: it.link }, it.is_inherited)
        };
        let partitions = members.iter().filter(|it| it.link != 0).map(partition).collect();
        let layout = layout(oid, id, &relatives, columns);
        let depends_on_names = layout.columns.iter().any(|column| {
            column.visible_chars.is_none()
                && settings.columns.exclude.may_match_column(&column.name)
        });
        let parents = members.iter().filter(|_| depends_on_names);
        Ok(Self {
            observed: Observed { layout, partitions, root },
            relatives,
            parents: parents.filter_map(|it| Some((it.oid, it.place.clone()?))).collect(),
        })
    }
}

/// What the query saw, and the [`PLACE`] of each of these tables.
pub(super) async fn places(
    connection: &mut Connection,
    oids: impl Iterator<Item = &u32>,
) -> Result<(Visibility, BTreeMap<u32, String>)> {
    let oids = Vec::from_iter(oids.map(u32::to_string)).join(",");
    let sql = format!(
        "SELECT txid_current_snapshot(), pg_is_in_recovery(),
                (SELECT json_agg(json_build_array(p.oid::int8, {PLACE}))
                 FROM pg_class p JOIN pg_namespace s ON s.oid = relnamespace
                 WHERE p.oid = ANY ('{{{oids}}}'::oid[]))"
    );
    let [snapshot, is_standby, names] = connection.query_one(&sql).await?;
    let visibility = Visibility::parse(&snapshot, is_standby == "t").ok_or_else(malformed)?;
    Ok((visibility, json_list::<(u32, String)>(&names)?.into_iter().collect()))
}

pub(super) async fn open(
    settings: &Settings,
    sandbox: &Sandbox,
    source: PinSource,
    offset: Option<&SourceOffset>,
) -> Result<PinnedTables> {
    let mut pinned = PinnedTables::open(source, settings.hides_columns, offset).await?;
    if !settings.hides_columns {
        return Ok(pinned);
    }
    let mut connection = Connection::open(settings, sandbox, Mode::Sql).await?;
    let tables = observe_all(&mut connection, settings).await?;
    let mut columns = column_ids(&mut connection).await?;
    connection.close().await;
    pinned.handle_catalog(&tables, settings, &|column| settings.exposure(column), offset)?;
    columns.extend(pinned.column_ids());
    check_patterns(settings, &columns)?;
    pinned.store().await?;
    Ok(pinned)
}

/// Fails if an exclusion matches none of the `columns`.
pub(super) fn check_patterns(settings: &Settings, columns: &[String]) -> Result<()> {
    let (excluded, reviewed) = (&settings.columns.exclude, &settings.reviewed_columns);
    pins::reject_idle(&pins::idle_patterns(excluded, columns, reviewed))
}

/// The tables that have topics, and their roots, whose pins decide about new partitions.
async fn observe_all(
    connection: &mut Connection,
    settings: &Settings,
) -> Result<BTreeMap<String, Observed>> {
    let mut captured = catalog::captured(connection, settings).await?;
    captured.retain(|table| settings.emits(&table.schema, &table.name));
    let sql = format!(
        "SELECT c.oid, nspname || '.' || relname, {}, {}
         FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
         WHERE c.oid = ANY ('{{{}}}'::oid[])",
        columns_sql("c.oid"),
        family_sql("c.oid"),
        Vec::from_iter(captured.iter().map(|table| table.oid.to_string())).join(",")
    );
    let rows = connection.query(&sql).await.map_err(|it| it.context("cannot list columns"))?;
    let mut tables = BTreeMap::new();
    for [oid, id, columns, members] in rows {
        let family = Family::new(settings, parse(&oid)?, &id, &members, &json_list(&columns)?)?;
        if let Some((root, layout)) = family.observed.root.clone() {
            tables.entry(root).or_insert_with(|| layout.into());
        }
        tables.insert(id, family.observed);
    }
    Ok(tables)
}

/// Each column of the database as `schema.table.column`. A foreign table can be a partition.
pub(super) async fn column_ids(connection: &mut Connection) -> Result<Vec<String>> {
    let sql = "SELECT nspname || '.' || relname || '.' || attname
               FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
               JOIN pg_attribute ON attrelid = c.oid
               WHERE relkind IN ('r', 'p', 'f') AND attnum > 0 AND NOT attisdropped
                 AND nspname NOT IN ('pg_catalog', 'information_schema')";
    Ok(connection.query(sql).await?.into_iter().map(|[column]| column).collect())
}
