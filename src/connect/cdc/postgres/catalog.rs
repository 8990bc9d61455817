//! Reads tables, columns and types from PostgreSQL's system catalogs.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    str::FromStr,
};

use serde::{Deserialize, de::DeserializeOwned};

use super::{
    connection::Connection,
    pgoutput::{Attribute, Relation, malformed},
    settings::Settings,
    signal::Visibility,
    table::{Column, Description},
    types::{PgType, PgTypes},
};
use crate::{
    api::{Error, Result},
    cdc::hidden::{
        Guard, Layout,
        family::Kin,
        numbers::{self, State},
        origin::Origin,
    },
    postgres::{quote_literal, quote_table},
};

/// A table that the include and exclude lists accept.
#[derive(Debug, Clone)]
pub(super) struct Captured {
    pub oid: u32,
    pub schema: String,
    pub name: String,
    pub is_partitioned: bool,
    pub is_readable: bool,
    /// Whether the publication reports changes under this table's name.
    pub is_published: bool,
    /// The partitioned tables above it.
    pub ancestors: Vec<u32>,
}

impl Captured {
    pub(super) fn id(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }

    /// The quoted name, without inheritance children, whose changes have their own topics.
    pub(super) fn sql(&self) -> Result<String> {
        let only = if self.is_partitioned { "" } else { "ONLY " };
        Ok(format!("{only}{}", quote_table(&self.schema, &self.name)?))
    }

    /// If columns are hidden, an expression for whether a table was attached below this one since the
    /// transaction's snapshot. A query can read its rows, although [`describe`] lacks it.
    pub(super) fn late_partition_sql(&self, settings: &Settings) -> Option<String> {
        // The function reads the present catalog, and the tables show it as of the snapshot.
        // The rows of a table that is newer than the snapshot are visible after COPY FREEZE, and if
        // it is a foreign table, which has no file.
        let sql = format!(
            "EXISTS (SELECT FROM pg_partition_tree({}) tree
                     LEFT JOIN pg_class c ON c.oid = tree.relid
                     LEFT JOIN pg_inherits i ON i.inhrelid = c.oid
                     WHERE tree.level > 0 AND CASE
                         WHEN c.oid IS NULL THEN pg_relation_size(tree.relid) > 0
                             OR tree.isleaf AND pg_relation_filenode(tree.relid) IS NULL
                         ELSE i.inhparent IS DISTINCT FROM tree.parentrelid::oid END)",
            self.oid
        );
        (self.is_partitioned && settings.reviewed_columns.is_some()).then_some(sql)
    }
}

/// The error if [`Captured::late_partition_sql`] is true.
pub(super) fn late_partition() -> Error {
    Error::retriable("a partition was attached after the snapshot started")
}

pub(super) fn parse<T: FromStr>(text: &str) -> Result<T> {
    text.parse().map_err(|_| malformed())
}

/// A null is an empty list.
pub(super) fn json_list<T: DeserializeOwned>(text: &str) -> Result<Vec<T>> {
    if text.is_empty() {
        Ok(Vec::new())
    } else {
        serde_json::from_str(text).map_err(|_| malformed())
    }
}

/// Returns the tables in the order of the include list, and then of their names.
pub(super) async fn captured(
    connection: &mut Connection,
    settings: &Settings,
) -> Result<Vec<Captured>> {
    let sql = format!(
        "SELECT c.oid, nspname, relname, relkind,
                has_schema_privilege(n.oid, 'USAGE') AND has_any_column_privilege(c.oid, 'SELECT'),
                (nspname, relname) IN
                    (SELECT schemaname, tablename FROM pg_publication_tables
                     WHERE pubname IN ({}, {})),
                (SELECT string_agg(relid::oid::text, ',') FROM pg_partition_ancestors(c.oid)
                 WHERE relid <> c.oid)
         FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
         WHERE relkind IN ('r', 'p') AND relpersistence <> 't' ORDER BY nspname, relname",
        quote_literal(&settings.publication)?,
        quote_literal(&settings.insert_publication())?
    );
    let rows = connection.query(&sql).await.map_err(|error| error.context("cannot list tables"))?;
    let mut tables = Vec::new();
    for [oid, schema, name, kind, readable, published, ancestors] in rows {
        if settings.captures(&schema, &name) {
            tables.push(Captured {
                oid: parse(&oid)?,
                schema,
                name,
                is_partitioned: kind == "p",
                is_readable: readable == "t",
                is_published: published == "t" && settings.streams(),
                ancestors: ancestors.split_terminator(',').map(parse).collect::<Result<_>>()?,
            });
        }
    }
    tables.sort_by_cached_key(|table| settings.tables.include.position(&table.id()));
    Ok(tables)
}

/// Leaves out a partition or a partitioned table if the other one's topic receives its changes.
pub(super) fn without_duplicates(mut tables: Vec<Captured>) -> Vec<Captured> {
    let published = || tables.iter().filter(|table| table.is_published);
    let oids: BTreeSet<_> = published().map(|table| table.oid).collect();
    let above: BTreeSet<_> = published().flat_map(|table| table.ancestors.clone()).collect();
    tables.retain(|table| {
        let is_below = table.ancestors.iter().any(|oid| oids.contains(oid));
        !is_below && (table.is_published || !above.contains(&table.oid))
    });
    tables
}

/// Describes a table as the connection's transaction sees it.
pub(super) async fn describe(
    connection: &mut Connection,
    settings: &Settings,
    table: &Captured,
) -> Result<Description> {
    let (mut columns, layout) = columns(connection, settings, table.oid, None).await?;
    let (key, is_key_nullable) = unique_key(connection, table.oid).await?;
    if settings.omits_unstreamed_columns() {
        let sql = format!(
            "SELECT attname FROM pg_attribute WHERE attrelid = {} AND (attgenerated = 'v'
                 OR attgenerated = 's' AND current_setting('server_version_num')::int < 180000)",
            table.oid
        );
        for [name] in connection.query(&sql).await? {
            let is_custom_key = settings.key_columns.position(&format!("{}.{name}", table.id()));
            if !key.contains(&name) && is_custom_key.is_none() {
                columns.retain(|column| column.attribute.name != name);
            }
        }
    }
    Ok(Description {
        schema: table.schema.clone(),
        name: table.name.clone(),
        key,
        is_key_nullable,
        types: types(connection, &columns).await?,
        columns,
        layout,
    })
}

/// Describes a table as it was in the WAL.
///
/// The WAL has no nullability or defaults, so they come from the current catalog, if the column
/// still exists with its type.
pub(super) async fn describe_relation(
    connection: &mut Connection,
    settings: &Settings,
    guard: &Guard,
    relation: &Relation,
) -> Result<Description> {
    let logged_id = format!("{}.{}", relation.schema, relation.name);
    let (current, mut layout) =
        columns(connection, settings, relation.oid, Some(&logged_id)).await?;
    if settings.reviewed_columns.is_some() {
        if layout.columns.is_empty() && layout.kin.is_empty() {
            guard.restore_relatives(&mut layout);
        }
        let attributes = attributes(connection, settings, relation.oid).await?;
        let logged = relation.attributes.iter().map(|attribute| &*attribute.name);
        layout.columns = numbers::identify(&Vec::from_iter(logged), &attributes);
        layout.may_omit = numbers::may_omit(&attributes);
    }
    let column = |attribute: &Attribute| {
        let found = current.iter().find(|column| {
            (&column.attribute.name, column.attribute.type_oid)
                == (&attribute.name, attribute.type_oid)
        });
        Column {
            attribute: attribute.clone(),
            is_optional: found.is_none_or(|column| column.is_optional),
            default: found.and_then(|column| column.default.clone()),
        }
    };
    let columns: Vec<_> = relation.attributes.iter().map(column).collect();
    let (mut key, is_key_nullable) = unique_key(connection, relation.oid).await?;
    let identity = relation.attributes.iter().filter(|attribute| attribute.is_identity);
    let mut identity: Vec<_> = identity.map(|attribute| attribute.name.clone()).collect();
    if relation.has_default_identity && !identity.is_empty() {
        // The WAL has the primary key of that time, but not the order of its columns.
        identity.sort_by_key(|name| key.iter().position(|other| other == name));
        key = identity;
    }
    Ok(Description {
        schema: relation.schema.clone(),
        name: relation.name.clone(),
        key,
        is_key_nullable,
        types: types(connection, &columns).await?,
        columns,
        layout,
    })
}

/// A table's attributes, except those that were dropped before all rows that the slot still has.
async fn attributes(
    connection: &mut Connection,
    settings: &Settings,
    oid: u32,
) -> Result<Vec<numbers::Attribute>> {
    // Every change that the slot can still decode saw the transactions before its catalog_xmin.
    // The present publication says nothing of an earlier row. From version 18, it can have stored
    // generated columns.
    let sql = format!(
        "SELECT attname, attnum,
                attisdropped OR coalesce(age(a.xmax) <= horizon, a.xmax::text <> '0'),
                attgenerated = ''
                    OR attgenerated = 's' AND current_setting('server_version_num')::int >= 180000,
                age(a.xmin) > horizon
         FROM pg_attribute a
         LEFT JOIN (SELECT age(catalog_xmin) AS horizon FROM pg_replication_slots
                    WHERE slot_name = {}) slot ON true
         WHERE attrelid = {oid} AND attnum > 0
           AND (attisdropped AND age(a.xmin) > horizon) IS NOT TRUE
         ORDER BY attnum",
        quote_literal(&settings.slot)?
    );
    let attribute = |[name, number, may_be_gone, is_logged, is_settled]: [String; 5]| {
        let state = match (may_be_gone == "t", is_logged == "t", is_settled == "t") {
            (true, _, _) => State::Uncertain,
            (_, false, _) => State::Unlogged,
            (_, _, true) => State::Settled,
            _ => State::Recent,
        };
        Ok(numbers::Attribute { name, number: parse(&number)?, state })
    };
    connection.query(&sql).await?.into_iter().map(attribute).collect()
}

/// An expression for the name and the parents of the table `p` in the schema `s`.
const PLACE: &str = "s.nspname || '.' || p.relname
    || ARRAY(SELECT inhparent FROM pg_inherits WHERE inhrelid = p.oid ORDER BY 1)::text";

/// A row of [`family_sql`].
#[derive(Deserialize)]
struct Member {
    oid: u32,
    id: String,
    origin: Origin,
    kin: Kin,
    /// [`PLACE`], if it has tables below it.
    place: Option<String>,
    /// Whether the last change of its type's row was after its creation, and gave it no new owner.
    is_renamed: bool,
    /// Whether one of its columns has changed after that transaction.
    is_altered: bool,
    /// The `xmin` of each column's row. Empty for a partition below the table.
    stamps: BTreeMap<String, u32>,
}

/// An expression for [`layout`]: the table, each table above it, and each of its partitions.
fn family_sql(oid: impl Display) -> String {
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
              'place', CASE WHEN p.relhassubclass THEN {PLACE} END,
              'is_renamed', NOT t.xmin = made.xmin AND NOT EXISTS (
                  SELECT FROM pg_shdepend d JOIN pg_database b ON b.oid = d.dbid
                  WHERE (datname, classid, objid, deptype)
                      = (current_database(), 'pg_class'::regclass::oid, id, 'o') AND d.xmin = t.xmin),
              'is_altered', EXISTS (SELECT FROM pg_attribute a
                                    WHERE a.attrelid = id AND a.attnum > 0 AND NOT a.xmin = made.xmin),
              'stamps', (SELECT coalesce(json_object_agg(attname, a.xmin::text::int8), '{{}}')
                         FROM pg_attribute a
                         WHERE a.attrelid = id AND link = 0 AND a.attnum > 0 AND NOT a.attisdropped),
              'origin',
              (SELECT CASE
                   WHEN coalesce(bool_and(i.xmin = made.xmin), bool_or(is_intact)) IS NOT TRUE
                       THEN 'Unknown'
                   WHEN bool_or(is_intact) AND NOT bool_or(a.attislocal)
                       AND max(i.cmin::text::int8) - made.cmin::text::int8
                           BETWEEN 1 AND 2 + (p.relchecks > 0 OR bool_or(a.atthasdef))::int
                       AND (NOT p.relhassubclass OR t.xmin = made.xmin AND t.cmin = made.cmin)
                       THEN 'Inherited'
                   ELSE 'Created' END
               FROM pg_attribute a LEFT JOIN pg_inherits i ON i.inhrelid = id,
                    LATERAL (SELECT a.xmin = made.xmin AND a.cmin = made.cmin) state (is_intact)
               WHERE a.attrelid = id AND a.attnum > 0),
              'kin', json_build_object('is_above', link = 0 AND id <> {oid}, 'link', link, 'numbers',
                  (SELECT coalesce(json_agg(json_build_array(own.attnum, coalesce(other.attnum, 0))
                                            ORDER BY own.attnum), '[]')
                   FROM pg_attribute own
                   LEFT JOIN pg_attribute other ON (other.attrelid, other.attname) = (id, own.attname)
                   WHERE own.attrelid = {oid} AND own.attnum > 0 AND NOT own.attisdropped)))
              ORDER BY id)
          FROM (TABLE below UNION SELECT id, 0 FROM above) family
          JOIN pg_class p ON p.oid = id JOIN pg_namespace s ON s.oid = p.relnamespace
          JOIN pg_type t ON t.oid = p.reltype
          JOIN pg_attribute made ON (made.attrelid, made.attnum) = (id, -1))"
    )
}

fn layout(
    settings: &Settings,
    oid: u32,
    logged_id: Option<&str>,
    family: &str,
    columns: Vec<(String, u16)>,
) -> Result<Layout> {
    let mut family: Vec<Member> = json_list(family)?;
    let own = family.extract_if(.., |it| it.oid == oid).last();
    let exclude = &settings.columns.exclude;
    let excludes = |id: &String, name: &str| exclude.position(&format!("{id}.{name}")).is_some();
    let (above, below): (Vec<_>, Vec<_>) = family.iter().partition(|it| it.kin.is_above);
    // The server continues to send a partition's rows under the former name of their root.
    let renamed = own.iter().filter(|it| it.place.is_some());
    let renamed = renamed.filter(|it| logged_id.is_some_and(|logged| logged != it.id));
    let others = renamed.chain(below).map(|it| &it.id);
    // One partition for each column is enough, and there may be thousands.
    let excluding =
        columns.iter().filter_map(|(name, _)| others.clone().find(|id| excludes(id, name)));
    let relatives: Vec<_> =
        above.iter().map(|it| &it.id).chain(BTreeSet::from_iter(excluding)).cloned().collect();
    let depends_on_names = columns.iter().any(|(name, _)| {
        let mut ids = own.iter().map(|it| &it.id).chain(&relatives);
        exclude.may_match_column(name) && !ids.any(|id| excludes(id, name))
    });
    // Under its former name, the config may have hidden a column that it publishes now.
    let origin_of = |it: &Member| {
        let is_suspect = it.is_renamed && (it.is_altered || depends_on_names);
        if is_suspect { Origin::Unknown } else { it.origin }
    };
    let mut stamps = own.as_ref().map(|own| own.stamps.clone()).unwrap_or_default();
    for (name, stamp) in &mut stamps {
        let inherited = above.iter().filter_map(|it| it.stamps.get(name));
        *stamp = inherited.fold(*stamp, |sum, other| sum.wrapping_add(*other));
    }
    // Otherwise no other name or parent can hide more.
    let parents = family.iter().chain(&own).filter(|_| depends_on_names);
    Ok(Layout {
        oid,
        relatives,
        stamps,
        may_omit: false,
        origin: own.as_ref().map_or(Origin::Unknown, origin_of),
        kin_origins: family.iter().map(|it| (it.oid, it.id.clone(), origin_of(it))).collect(),
        parents: parents.filter_map(|it| Some((it.oid, it.place.clone()?))).collect(),
        kin: family.into_iter().map(|it| (it.oid, it.kin)).collect(),
        columns,
    })
}

/// What the query saw, and the [`PLACE`] of each of these tables.
pub(super) async fn parents(
    connection: &mut Connection,
    oids: &[u32],
) -> Result<(Visibility, BTreeMap<u32, String>)> {
    let oids = Vec::from_iter(oids.iter().map(u32::to_string)).join(",");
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

/// A condition for the rows that a root has in these partitions.
pub(super) async fn partition_filter(
    connection: &mut Connection,
    root: u32,
    partitions: &[String],
) -> Result<String> {
    // A grant of columns does not cover `tableoid`, and the bounds may be on an excluded column.
    let oids = partitions.join(",");
    let sql = format!(
        "SELECT CASE WHEN has_column_privilege({root}, 'tableoid', 'SELECT') THEN 'tableoid IN ({oids})'
                ELSE string_agg('(' || coalesce(pg_get_partition_constraintdef(id), 'true') || ')', ' OR ')
                END
         FROM unnest('{{{oids}}}'::oid[]) id"
    );
    let [condition] = connection.query_one(&sql).await?;
    Ok(condition)
}

/// The names of the tables that are above this one now.
pub(super) async fn ancestors(connection: &mut Connection, oid: u32) -> Result<Vec<String>> {
    let [family] = connection.query_one(&format!("SELECT {}", family_sql(oid))).await?;
    let above = json_list::<Member>(&family)?.into_iter().filter(|it| it.kin.is_above);
    Ok(above.map(|it| it.id).collect())
}

/// The schema, the name and the columns of each table.
pub(super) async fn layouts(
    connection: &mut Connection,
    settings: &Settings,
) -> Result<Vec<(String, String, Layout)>> {
    let sql = format!(
        "SELECT c.oid, nspname, relname,
                (SELECT json_agg(json_build_array(attname, attnum) ORDER BY attnum)
                 FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped), {}
         FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
         WHERE relkind IN ('r', 'p') AND relpersistence <> 't'",
        family_sql("c.oid")
    );
    let rows =
        connection.query(&sql).await.map_err(|error| error.context("cannot list columns"))?;
    let table = |[oid, schema, name, columns, family]: [String; 5]| {
        Ok((schema, name, layout(settings, parse(&oid)?, None, &family, json_list(&columns)?)?))
    };
    rows.into_iter().map(table).collect()
}

/// Each column of a foreign table as `schema.table.column`. Such a table can be a partition.
pub(super) async fn foreign_columns(connection: &mut Connection) -> Result<Vec<String>> {
    let sql = "SELECT nspname || '.' || relname || '.' || attname
               FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
               JOIN pg_attribute ON attrelid = c.oid
               WHERE relkind = 'f' AND attnum > 0 AND NOT attisdropped";
    Ok(connection.query(sql).await?.into_iter().map(|[column]| column).collect())
}

/// A table's present columns. `logged_id` is its `schema.table` in the stream.
pub(super) async fn columns(
    connection: &mut Connection,
    settings: &Settings,
    oid: u32,
    logged_id: Option<&str>,
) -> Result<(Vec<Column>, Layout)> {
    let mut family = String::new();
    if !settings.columns.include.is_empty() || !settings.columns.exclude.is_empty() {
        [family] = connection.query_one(&format!("SELECT {}", family_sql(oid))).await?;
    }
    let sql = format!(
        "SELECT attname, atttypid, atttypmod, attnotnull OR typnotnull,
                CASE WHEN typtype <> 'd' THEN pg_get_expr(adbin, adrelid) END, attnum
         FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
         LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum) AND attgenerated = ''
         WHERE attrelid = {oid} AND attnum > 0 AND NOT attisdropped ORDER BY attnum"
    );
    let column = |[name, type_oid, modifier, not_null, default, number]: [String; 6]| {
        let numbered = (name.clone(), parse::<u16>(&number)?);
        let (type_oid, modifier) = (parse(&type_oid)?, parse(&modifier)?);
        let column = Column {
            attribute: Attribute { name, type_oid, modifier, is_identity: false },
            is_optional: not_null != "t",
            default: Some(default).filter(|default| !default.is_empty()),
        };
        Ok((column, numbered))
    };
    let rows = connection.query(&sql).await?;
    let (described, columns): (Vec<_>, Vec<_>) =
        rows.into_iter().map(column).collect::<Result<_>>()?;
    Ok((described, layout(settings, oid, logged_id, &family, columns)?))
}

/// Defines `used`: the type of the `pg_attribute` row `own`, and every type that it is made of.
pub(super) const WITH_USED_TYPES: &str = "
    WITH RECURSIVE used (id) AS (
        SELECT own.atttypid
        UNION SELECT unnest(ARRAY[typbasetype, typelem] || ARRAY(
            SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0
            UNION ALL SELECT rngsubtype FROM pg_range r
            WHERE id::text IN (rngtypid::text, to_jsonb(r) ->> 'rngmultitypid')))
        FROM used JOIN pg_type t ON t.oid = id)";

/// A query for the columns of a table's primary key, or else of a unique index that covers all rows.
/// Its JSON has each name, and whether several rows can have a null in that column.
pub(super) fn key_query(oid: impl Display) -> String {
    // Through JSON, because NULLS NOT DISTINCT exists from version 15.
    format!(
        "SELECT (SELECT json_agg(json_build_array(attname, NOT (attnotnull OR typnotnull)
                            AND NOT to_jsonb(x) @> '{{\"indnullsnotdistinct\": true}}')
                        ORDER BY place)
                 FROM unnest(indkey::int2[]) WITH ORDINALITY k (number, place)
                 JOIN pg_attribute ON (attrelid, attnum) = (indrelid, number)
                 JOIN pg_type t ON t.oid = atttypid
                 WHERE place <= indnkeyatts)
         FROM pg_index x JOIN pg_class named ON named.oid = indexrelid
         WHERE indrelid = {oid} AND indisunique AND indisvalid
           AND indpred IS NULL AND indexprs IS NULL
         ORDER BY indisprimary DESC, indisreplident DESC, named.relname LIMIT 1"
    )
}

/// The columns of [`key_query`], and whether rows with a null in them share a key.
async fn unique_key(connection: &mut Connection, oid: u32) -> Result<(Vec<String>, bool)> {
    let [columns] = connection.query(&key_query(oid)).await?.pop().unwrap_or_default();
    let columns: Vec<(String, bool)> = json_list(&columns)?;
    let is_nullable = columns.iter().any(|(_, is_nullable)| *is_nullable);
    Ok((columns.into_iter().map(|(name, _)| name).collect(), is_nullable))
}

/// Whether only a deferrable constraint makes these columns unique.
pub(super) async fn is_deferrable(
    connection: &mut Connection,
    oid: u32,
    columns: &BTreeSet<&str>,
) -> Result<bool> {
    let sql = format!(
        "SELECT indimmediate,
                (SELECT json_agg(attname) FROM pg_attribute WHERE attrelid = indrelid
                    AND attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1]))
         FROM pg_index WHERE indrelid = {oid} AND indisunique AND indisvalid
                         AND indpred IS NULL AND indexprs IS NULL"
    );
    let mut is_immediate = BTreeSet::new();
    for [immediate, names] in connection.query(&sql).await? {
        if json_list::<String>(&names)?.iter().all(|name| columns.contains(&**name)) {
            is_immediate.insert(immediate == "t");
        }
    }
    Ok(is_immediate.into_iter().eq([false]))
}

/// The publications that a stream reads. See `watch::publication`.
pub(super) async fn publications(
    connection: &mut Connection,
    settings: &Settings,
) -> Result<Vec<String>> {
    let inserts = settings.insert_publication();
    let sql =
        format!("SELECT oid FROM pg_publication WHERE pubname = {}", quote_literal(&inserts)?);
    let exists = !connection.query::<1>(&sql).await?.is_empty();
    Ok([settings.publication.clone()].into_iter().chain(exists.then_some(inserts)).collect())
}

async fn types(connection: &mut Connection, columns: &[Column]) -> Result<PgTypes> {
    let oids: Vec<_> = columns.iter().map(|column| column.attribute.type_oid.to_string()).collect();
    let sql = format!(
        "WITH RECURSIVE used (oid) AS (
             SELECT unnest('{{{}}}'::oid[])
             UNION SELECT unnest(ARRAY[typbasetype, typelem]) FROM used JOIN pg_type USING (oid))
         SELECT oid, typname, typtype, typinput = 'array_in'::regproc AND typdelim = ','
                    AND typname NOT IN ('int2vector', 'oidvector'),
                typbasetype, typtypmod, typelem, scale(0::money::numeric),
                (SELECT json_agg(enumlabel ORDER BY enumsortorder) FROM pg_enum
                 WHERE enumtypid = used.oid)
         FROM used JOIN pg_type USING (oid)",
        oids.join(",")
    );
    let mut types = PgTypes::default();
    for row in connection.query(&sql).await? {
        let [oid, name, kind, is_array, base, modifier, element, money_scale, labels] = row;
        let found = match &*kind {
            "d" => PgType::Domain { base: parse(&base)?, modifier: parse(&modifier)? },
            "e" => PgType::Enum(json_list(&labels)?),
            "b" if is_array == "t" => PgType::Array(parse(&element)?),
            "b" | "r" => PgType::Named(name),
            _ => PgType::Other,
        };
        types.by_oid.insert(parse(&oid)?, found);
        types.money_scale = parse(&money_scale)?;
    }
    Ok(types)
}
