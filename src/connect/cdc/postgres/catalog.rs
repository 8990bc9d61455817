//! Reads tables, columns and types from PostgreSQL's system catalogs.

use std::{collections::BTreeSet, fmt::Display, str::FromStr};

use ottla_connect_api::{Error, Result};
use ottla_connect_database::postgres::{quote_literal, quote_table};
use serde::de::DeserializeOwned;

use super::{
    connection::Connection,
    numbers::{self, State},
    pgoutput::{Attribute, Relation, malformed},
    pins::{Family, family_sql},
    settings::Settings,
    table::{Column, Description},
    types::{FIRST_USER_OID, PgType, PgTypes},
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
    /// Whether the publication, or the one that a task would create, names a partition by its root.
    pub is_via_root: bool,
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
        (self.is_partitioned && settings.hides_columns).then_some(sql)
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
                     WHERE pubname IN ({0}, {1})),
                (SELECT string_agg(relid::oid::text, ',') FROM pg_partition_ancestors(c.oid)
                 WHERE relid <> c.oid),
                coalesce((SELECT to_jsonb(p) @> '{{\"pubviaroot\": true}}' FROM pg_publication p
                          WHERE pubname = {0}), {2})
         FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
         WHERE relkind IN ('r', 'p') AND relpersistence <> 't' ORDER BY nspname, relname",
        quote_literal(&settings.publication)?,
        quote_literal(&settings.insert_publication())?,
        settings.publishes_via_root
    );
    let rows = connection.query(&sql).await.map_err(|error| error.context("cannot list tables"))?;
    let mut tables = Vec::new();
    for [oid, schema, name, kind, readable, published, ancestors, via_root] in rows {
        if settings.captures(&schema, &name) {
            tables.push(Captured {
                oid: parse(&oid)?,
                schema,
                name,
                is_partitioned: kind == "p",
                is_readable: readable == "t",
                is_published: published == "t" && settings.streams(),
                is_via_root: via_root == "t" && settings.streams(),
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
    let above: BTreeSet<_> = published().flat_map(|table| table.ancestors.clone()).collect();
    // A task publishes such a table later, with all of its partitions.
    let is_awaited = |table: &&Captured| table.is_via_root && !above.contains(&table.oid);
    let named = published().chain(tables.iter().filter(is_awaited));
    let oids: BTreeSet<_> = named.map(|table| table.oid).collect();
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
    let (mut columns, family) = present(connection, settings, table.oid, &table.id()).await?;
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
        is_partitioned: false,
        types: types(connection, &columns).await?,
        columns,
        family,
    })
}

/// Describes a table as it was in the WAL.
///
/// The WAL has no nullability or defaults, so they come from the current catalog, if the column
/// still exists with its type.
pub(super) async fn describe_relation(
    connection: &mut Connection,
    settings: &Settings,
    relation: &Relation,
) -> Result<Description> {
    let (oid, id) = (relation.oid, format!("{}.{}", relation.schema, relation.name));
    let (current, numbered) = columns(connection, oid).await?;
    let mut family = Family::default();
    if settings.hides_columns {
        let [members] = connection.query_one(&format!("SELECT {}", family_sql(oid))).await?;
        let logged = Vec::from_iter(relation.attributes.iter().map(|attribute| &*attribute.name));
        let identified = numbers::identify(&logged, &attributes(connection, settings, oid).await?);
        family = Family::new(settings, oid, &id, &members, &identified)?;
        // The root's present columns say nothing of a row with other names.
        family.observed.root.take_if(|_| identified != numbered);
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
    let sql =
        format!("SELECT oid FROM pg_class WHERE oid = {oid} AND (relkind = 'p' OR relispartition)");
    Ok(Description {
        schema: relation.schema.clone(),
        name: relation.name.clone(),
        key,
        is_key_nullable,
        is_partitioned: !connection.query::<1>(&sql).await?.is_empty(),
        types: types(connection, &columns).await?,
        columns,
        family,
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

/// A table's present columns and family, for rows under the name `id`.
pub(super) async fn present(
    connection: &mut Connection,
    settings: &Settings,
    oid: u32,
    id: &str,
) -> Result<(Vec<Column>, Family)> {
    let mut members = String::new();
    if settings.hides_columns {
        [members] = connection.query_one(&format!("SELECT {}", family_sql(oid))).await?;
    }
    let (columns, numbered) = columns(connection, oid).await?;
    Ok((columns, Family::new(settings, oid, id, &members, &numbered)?))
}

/// A table's present columns, and their names with their numbers.
async fn columns(
    connection: &mut Connection,
    oid: u32,
) -> Result<(Vec<Column>, Vec<(String, u16)>)> {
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
    connection.query(&sql).await?.into_iter().map(column).collect()
}

/// An array of the types that the `pg_type` row `t` consists of, in order.
const TYPE_PARTS: &str = "
    array_remove(ARRAY[t.typbasetype, t.typelem], 0::oid)
    || ARRAY(SELECT atttypid FROM pg_attribute
             WHERE attrelid = t.typrelid AND attnum > 0 AND NOT attisdropped ORDER BY attnum)
    || ARRAY(SELECT rngsubtype FROM pg_range r
             WHERE t.oid::text IN (rngtypid::text, to_jsonb(r) ->> 'rngmultitypid'))";

/// Defines `used`: the type `own.atttypid`, and every type that it is made of.
pub(super) fn with_used_types() -> String {
    format!(
        "WITH RECURSIVE used (id) AS (
             SELECT own.atttypid
             UNION SELECT unnest({TYPE_PARTS}) FROM used JOIN pg_type t ON t.oid = id)"
    )
}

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
    // The link from a type's array is written once, with the type. GRANT rewrites the type's own row.
    let sql = format!(
        "SELECT t.oid, typname, typtype, typinput = 'array_in'::regproc AND typdelim = ','
                    AND typname NOT IN ('int2vector', 'oidvector'),
                typtypmod, scale(0::money::numeric),
                (SELECT json_agg(enumlabel ORDER BY enumsortorder) FROM pg_enum
                 WHERE enumtypid = t.oid),
                (SELECT json_agg(json_build_array(enumlabel, e.xmin::text::int8) ORDER BY e.oid)
                 FROM pg_enum e WHERE enumtypid = t.oid AND age(e.xmin) >= 0 AND NOT EXISTS (
                     SELECT FROM pg_depend d WHERE classid = 'pg_type'::regclass
                        AND objid = t.typarray AND deptype = 'i' AND d.xmin = e.xmin)),
                to_json(({TYPE_PARTS})::int8[])
         FROM pg_type t WHERE t.oid = ANY (ARRAY(
             SELECT id FROM unnest('{{{}}}'::oid[]) own (atttypid),
                            LATERAL ({} TABLE used) found))",
        oids.join(","),
        with_used_types()
    );
    let mut types = PgTypes::default();
    for row in connection.query(&sql).await? {
        let [oid, name, kind, is_array, modifier, money_scale, labels, altered, parts] = row;
        let parts: Vec<u32> = json_list(&parts)?;
        let found = match (&*kind, &parts[..]) {
            ("d", &[base]) => PgType::Domain { base, modifier: parse(&modifier)? },
            ("e", _) => PgType::Enum(json_list::<String>(&labels)?.into_iter().collect()),
            ("b", &[element]) if is_array == "t" => PgType::Array(element),
            ("r" | "m", &[subtype]) if subtype >= FIRST_USER_OID => PgType::Range(subtype),
            ("b" | "r", _) => PgType::Named(name),
            ("c", _) => PgType::Composite(parts),
            _ => PgType::Other,
        };
        types.by_oid.insert(parse(&oid)?, found);
        if !altered.is_empty() {
            types.altered_labels.insert(parse(&oid)?, json_list(&altered)?);
        }
        types.money_scale = parse(&money_scale)?;
    }
    Ok(types)
}
