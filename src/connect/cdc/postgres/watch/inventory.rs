//! Reads every table and the connector's publications from the system catalogs.
//!
//! The queries avoid `pg_publication_tables`, which waits for the locks of the tables.

use std::collections::BTreeMap;

use ottla_connect_api::Result;
use ottla_connect_database::postgres::{quote_literal, quote_table};
use serde::de::DeserializeOwned;

use super::storage::{self, Storage};
use crate::postgres::{
    catalog::{json_list, key_query, parse, with_used_types},
    connection::Connection,
    pgoutput::malformed,
    settings::Settings,
    types::ColumnType,
};

/// The first version that publishes generated columns, and rejects writes if it needs to and cannot.
pub(super) const GENERATED_COLUMNS_VERSION: u32 = 180_000;
const SCHEMA_PUBLICATIONS_VERSION: u32 = 150_000;

#[derive(Debug, Clone, Default)]
pub(super) struct Generated {
    pub name: String,
    pub is_stored: bool,
    pub is_in_identity: bool,
}

/// A column that may have given a value to the rows that existed when it was added.
#[derive(Debug, Clone, Default)]
pub(super) struct Filled {
    pub number: i16,
    pub name: String,
    /// Whether that value is the column's default, and a literal.
    pub is_literal: bool,
}

/// A table, a partitioned table or a foreign partition.
#[derive(Debug, Clone, Default)]
pub(super) struct Relation {
    pub oid: u32,
    pub schema_oid: u32,
    pub schema: String,
    pub name: String,
    /// The partitioned table above it.
    pub parent: Option<u32>,
    /// The transaction that has attached it to `parent`, or zero.
    pub attached_by: u32,
    pub partitions: Vec<u32>,
    pub is_captured: bool,
    pub is_partitioned: bool,
    pub is_foreign: bool,
    pub is_logged: bool,
    pub is_readable: bool,
    /// Whether a policy applies to the connector's user.
    pub has_row_security: bool,
    pub has_identity: bool,
    /// Whether it has a primary key that is not deferrable.
    pub has_primary_key: bool,
    pub has_unique_key: bool,
    /// Whether the index of its replica identity lacks a column of the record key.
    pub is_key_outside_identity: bool,
    /// Whether it has had its name, the tables above it and its file since it was created.
    pub is_original: bool,
    pub generated: Vec<Generated>,
    /// The highest column number, which never decreases.
    pub columns: i16,
    /// If it is captured: the number, the name and the type of each column, in order.
    pub attributes: Vec<(i16, String, ColumnType)>,
    /// If it is captured: by column number, what the text of an enum or a composite value depends
    /// on. A new label comes last.
    pub definitions: BTreeMap<i16, Vec<String>>,
    pub filled: Vec<Filled>,
    /// If it is captured: the columns of the record key, and those in which rows can share a null.
    pub key: Vec<String>,
    pub nullable_key: Vec<String>,
    /// If it stores captured rows.
    pub storage: Storage,
}

impl Relation {
    pub(super) fn id(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }

    pub(super) fn quoted(&self) -> String {
        // Names from the catalog are valid.
        quote_table(&self.schema, &self.name).unwrap_or_default()
    }

    /// The name in a publication's list, without inheritance children.
    pub(super) fn listed(&self) -> String {
        format!("{}{}", if self.is_partitioned { "" } else { "ONLY " }, self.quoted())
    }
}

/// A table in a publication's list.
#[derive(Debug, Clone, Default)]
pub(super) struct Member {
    /// Changes whenever the table is added, or its row filter or column list changes.
    pub oid: u32,
    pub has_row_filter: bool,
    /// The columns outside the column list, if there is one.
    pub omitted: Option<Vec<String>>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Publication {
    pub oid: u32,
    /// The transaction that last changed its options, name or owner.
    pub revision: u32,
    pub is_owned: bool,
    /// Whether it exists only in the transaction of a validation.
    pub is_trial: bool,
    pub has_all_tables: bool,
    pub is_via_root: bool,
    pub has_generated_columns: bool,
    /// The values of `op` that it publishes.
    pub operations: String,
    pub tables: BTreeMap<u32, Member>,
    /// The OID of each schema's entry, by the schema's OID.
    pub schemas: BTreeMap<u32, u32>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Inventory {
    pub(super) version: u32,
    pub(super) relations: BTreeMap<u32, Relation>,
    /// The one that `publication.name` names.
    pub(super) main: Option<Publication>,
    /// See [`Settings::insert_publication`].
    pub(super) inserts: Option<Publication>,
}

impl Inventory {
    /// The result is consistent if the connection is in a repeatable-read transaction.
    pub(crate) async fn read(connection: &mut Connection, settings: &Settings) -> Result<Self> {
        let [version] =
            connection.query_one("SELECT current_setting('server_version_num')").await?;
        let version = parse(&version)?;
        let main = publication(connection, &settings.publication, version).await?;
        let inserts = publication(connection, &settings.insert_publication(), version).await?;
        let mut relations = relations(connection, settings).await?;
        add_columns(connection, &mut relations, settings).await?;
        let mut inventory = Self { version, relations, main, inserts };
        let is_source = |table: &Relation| {
            !table.is_partitioned && inventory.chain(table).iter().any(|it| it.is_captured)
        };
        let condition = is_one_of(&inventory.relations, is_source);
        for (oid, storage) in storage::read(connection, &condition).await? {
            inventory.relations.entry(oid).and_modify(|relation| relation.storage = storage);
        }
        Ok(inventory)
    }

    /// A relation, followed by the partitioned tables above it.
    pub(super) fn chain<'a>(&'a self, relation: &'a Relation) -> Vec<&'a Relation> {
        let parent = |relation: &&Relation| self.relations.get(&relation.parent?);
        std::iter::successors(Some(relation), parent).take(self.relations.len()).collect()
    }

    /// The relations that store the rows of `relation`.
    pub(super) fn leaves<'a>(&'a self, relation: &'a Relation) -> Vec<&'a Relation> {
        let (mut open, mut leaves) = (vec![relation], Vec::new());
        while let Some(next) = open.pop() {
            open.extend(next.partitions.iter().filter_map(|oid| self.relations.get(oid)));
            leaves.extend((!next.is_partitioned).then_some(next));
        }
        leaves
    }

    /// Whether PostgreSQL accepts updates and deletes of a table while they are published.
    pub(super) fn accepts_writes(&self, leaf: &Relation) -> bool {
        let has_stored = self.main.as_ref().is_none_or(|main| main.has_generated_columns);
        let is_missing = |it: &Generated| it.is_in_identity && !(it.is_stored && has_stored);
        leaf.has_identity
            && (self.version < GENERATED_COLUMNS_VERSION || !leaf.generated.iter().any(is_missing))
    }
}

fn json<T: DeserializeOwned>(text: &str) -> Result<Option<T>> {
    let text = Some(text).filter(|text| !text.is_empty());
    text.map(serde_json::from_str).transpose().map_err(|_| malformed())
}

/// Each column has its name, and whether the replica identity and the primary key contain it.
fn is_key_outside_identity(
    schema: &str,
    table: &str,
    columns: &[(String, bool, bool)],
    settings: &Settings,
) -> bool {
    let is_custom =
        |name: &str| settings.key_columns.position(&format!("{schema}.{table}.{name}")).is_some();
    let has_custom = columns.iter().any(|(name, ..)| is_custom(name));
    columns.iter().any(|(name, is_in_identity, is_primary)| {
        !is_in_identity && if has_custom { is_custom(name) } else { *is_primary }
    })
}

async fn relations(
    connection: &mut Connection,
    settings: &Settings,
) -> Result<BTreeMap<u32, Relation>> {
    // The row of the system column `ctid` is written once, with the table. A rename rewrites the
    // row of the table's type, and ATTACH PARTITION the rows of all its columns, but not those of the
    // partitions below it. A literal default
    // is a constant, or its implicit cast. Unlike pg_get_expr, the tree's text needs no lock.
    let has_custom_keys = !settings.key_columns.is_empty();
    let sql = format!(
        "SELECT c.oid, n.oid, nspname, relname, relkind, relpersistence = 'p',
            (SELECT json_build_array(inhparent::int8, xmin::text::int8) FROM pg_inherits
             WHERE inhrelid = c.oid AND relispartition),
            has_schema_privilege(n.oid, 'USAGE') AND has_any_column_privilege(c.oid, 'SELECT'),
            relrowsecurity AND row_security_active(c.oid),
            relreplident = 'f' OR i.indkey IS NOT NULL,
            EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary AND indimmediate),
            EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisunique AND indisvalid
                                           AND indpred IS NULL AND indexprs IS NULL),
            relfilenode = c.oid AND t.xmin = ctid_row.xmin AND (NOT relispartition OR EXISTS (
                SELECT FROM pg_attribute a WHERE attrelid = c.oid AND attnum > 0
                   AND a.xmin = ctid_row.xmin AND a.cmin = ctid_row.cmin) AND NOT EXISTS (
                SELECT FROM pg_partition_ancestors(c.oid) above
                JOIN pg_inherits link ON link.inhrelid = above.relid
                JOIN pg_attribute made ON (made.attrelid, made.attnum) = (link.inhrelid, -1)
                WHERE age(link.xmin) BETWEEN 0 AND age(ctid_row.xmin) AND NOT EXISTS (
                    SELECT FROM pg_attribute a WHERE a.attrelid = made.attrelid AND a.attnum > 0
                       AND a.xmin = made.xmin AND a.cmin = made.cmin))),
            (SELECT json_agg(json_build_array(attname, attgenerated = 's',
                        relreplident = 'f' OR coalesce(attnum = ANY (i.indkey), false)))
             FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND attgenerated <> ''
                                 AND NOT attisdropped),
            relnatts,
            (SELECT json_agg(json_build_array(attnum, attname,
                        atthasmissing AND atthasdef
                        AND adbin::text !~ '[{{](?!CONST|FUNCEXPR|RELABELTYPE)|:funcformat [^2]'))
             FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
             WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated <> 'v'
               AND (atthasmissing OR attidentity <> ''
                    OR atthasdef AND adbin::text NOT LIKE '%:constisnull true%')),
            CASE WHEN i.indkey IS NOT NULL AND (NOT i.indisprimary OR {has_custom_keys}) THEN
                (SELECT json_agg(json_build_array(attname,
                            attnum = ANY ((i.indkey::int2[])[:i.indnkeyatts - 1]),
                            coalesce(attnum = ANY ((p.indkey::int2[])[:p.indnkeyatts - 1]), false)))
                 FROM pg_attribute LEFT JOIN pg_index p ON p.indrelid = attrelid AND p.indisprimary
                 WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) END
        FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        JOIN pg_type t ON t.oid = reltype
        LEFT JOIN pg_attribute ctid_row ON (ctid_row.attrelid, ctid_row.attnum) = (c.oid, -1)
        LEFT JOIN pg_index i ON i.indrelid = c.oid AND i.indisvalid AND i.indimmediate
            AND (relreplident = 'd' AND i.indisprimary OR relreplident = 'i' AND i.indisreplident)
        WHERE (relkind IN ('r', 'p') OR relkind = 'f' AND relispartition)
          AND relpersistence <> 't' AND c.oid >= 16384"
    );
    let rows = connection.query::<17>(&sql).await.map_err(|it| it.context("cannot list tables"))?;
    let mut relations = BTreeMap::new();
    for [oid, schema_oid, schema, name, kind, logged, parent, rest @ ..] in rows {
        let [flags @ .., generated, columns, filled, keys] = rest;
        let filled = json::<Vec<_>>(&filled)?.unwrap_or_default().into_iter();
        let filled = filled.map(|(number, name, is_literal)| Filled { number, name, is_literal });
        let [
            is_readable,
            has_row_security,
            has_identity,
            has_primary_key,
            has_unique_key,
            original,
        ] = flags.map(|flag| flag == "t");
        let generated = json::<Vec<_>>(&generated)?.unwrap_or_default().into_iter();
        let column =
            |(name, is_stored, is_in_identity)| Generated { name, is_stored, is_in_identity };
        let (parent, attached_by) = json::<(u32, u32)>(&parent)?.unzip();
        let relation = Relation {
            oid: parse(&oid)?,
            schema_oid: parse(&schema_oid)?,
            is_captured: settings.captures(&schema, &name),
            is_key_outside_identity: json::<Vec<_>>(&keys)?
                .is_some_and(|columns| is_key_outside_identity(&schema, &name, &columns, settings)),
            schema,
            name,
            parent,
            attached_by: attached_by.unwrap_or_default(),
            is_partitioned: kind == "p",
            is_foreign: kind == "f",
            is_logged: logged == "t" && kind != "f",
            is_readable,
            has_row_security,
            has_identity,
            has_primary_key,
            has_unique_key,
            is_original: original,
            generated: generated.map(column).collect(),
            columns: parse(&columns)?,
            filled: filled.collect(),
            ..Relation::default()
        };
        relations.insert(relation.oid, relation);
    }
    let links: Vec<_> = relations.values().filter_map(|it| Some((it.parent?, it.oid))).collect();
    for (parent, oid) in links {
        relations.entry(parent).and_modify(|parent| parent.partitions.push(oid));
    }
    Ok(relations)
}

/// The condition that `c` is one of the chosen relations.
fn is_one_of(relations: &BTreeMap<u32, Relation>, is_chosen: impl Fn(&Relation) -> bool) -> String {
    let chosen = relations.values().filter(|relation| is_chosen(relation));
    let oids: Vec<_> = chosen.map(|relation| relation.oid.to_string()).collect();
    format!("c.oid IN (SELECT unnest('{{{}}}'::oid[]))", oids.join(","))
}

async fn add_columns(
    connection: &mut Connection,
    relations: &mut BTreeMap<u32, Relation>,
    settings: &Settings,
) -> Result<()> {
    let sql = format!(
        "SELECT c.oid, ({}),
            (SELECT json_agg(json_build_array(attnum, attname, atttypid::int8, atttypmod)
                             ORDER BY attnum)
             FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped),
            (SELECT json_agg(json_build_array(attnum, (
                 {}
                 SELECT coalesce(json_agg(part ORDER BY place, part), '[]') FROM (
                     SELECT 0::oid, id || ':' || string_agg(a.attnum::text, ',' ORDER BY a.attnum)
                     FROM used JOIN pg_type t ON t.oid = id JOIN pg_attribute a ON a.attrelid = typrelid
                     WHERE a.attnum > 0 AND NOT a.attisdropped GROUP BY id
                     UNION ALL SELECT e.oid, enumlabel::text FROM used JOIN pg_enum e ON enumtypid = id
                 ) parts (place, part))))
             FROM pg_attribute own
             WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND atttypid >= 16384)
         FROM pg_class c WHERE {}",
        key_query("c.oid"),
        with_used_types(),
        is_one_of(relations, |relation| relation.is_captured)
    );
    for [oid, unique, columns, definitions] in connection.query(&sql).await? {
        let relation = relations.get_mut(&parse(&oid)?).ok_or_else(malformed)?;
        let id = relation.id();
        let attribute =
            |(number, name, oid, modifier)| (number, name, ColumnType::new(oid, modifier));
        relation.attributes = json_list(&columns)?.into_iter().map(attribute).collect();
        relation.definitions = json_list::<(i16, _)>(&definitions)?.into_iter().collect();
        let is_custom =
            |name: &&String| settings.key_columns.position(&format!("{id}.{name}")).is_some();
        let names = relation.attributes.iter().map(|(_, name, _)| name);
        relation.key = names.filter(is_custom).cloned().collect();
        if relation.key.is_empty() {
            for (name, is_nullable) in json_list::<(String, bool)>(&unique)? {
                relation.nullable_key.extend(is_nullable.then(|| name.clone()));
                relation.key.push(name);
            }
        }
    }
    Ok(())
}

async fn publication(
    connection: &mut Connection,
    name: &str,
    version: u32,
) -> Result<Option<Publication>> {
    // Through JSON, because some columns depend on the server's version.
    let sql = format!(
        "SELECT oid, xmin, pg_has_role(pubowner, 'USAGE'), puballtables,
                to_jsonb(p) ->> 'pubviaroot', to_jsonb(p) ->> 'pubgencols',
                concat(CASE WHEN pubinsert THEN 'c' END, CASE WHEN pubupdate THEN 'u' END,
                       CASE WHEN pubdelete THEN 'd' END, CASE WHEN pubtruncate THEN 't' END)
         FROM pg_publication p WHERE pubname = {}",
        quote_literal(name)?
    );
    let Some(row) = connection.query(&sql).await?.pop() else { return Ok(None) };
    let [oid, revision, is_owned, has_all_tables, is_via_root, generated, operations] = row;
    let mut publication = Publication {
        oid: parse(&oid)?,
        revision: parse(&revision)?,
        is_owned: is_owned == "t",
        has_all_tables: has_all_tables == "t",
        is_via_root: is_via_root == "true",
        has_generated_columns: generated == "s",
        operations,
        ..Publication::default()
    };
    let oid = publication.oid;
    let mut restrictions = "false, NULL";
    if version >= SCHEMA_PUBLICATIONS_VERSION {
        restrictions = "prqual IS NOT NULL, CASE WHEN prattrs IS NOT NULL THEN
            (SELECT coalesce(json_agg(attname ORDER BY attnum), '[]') FROM pg_attribute
             WHERE attrelid = prrelid AND attnum > 0 AND NOT attisdropped
               AND attnum <> ALL (prattrs)) END";
        let sql =
            format!("SELECT pnnspid, oid FROM pg_publication_namespace WHERE pnpubid = {oid}");
        for [schema, entry] in connection.query(&sql).await? {
            publication.schemas.insert(parse(&schema)?, parse(&entry)?);
        }
    }
    let sql = format!(
        "SELECT prrelid, oid, {restrictions} FROM pg_publication_rel WHERE prpubid = {oid}"
    );
    for [table, entry, has_row_filter, omitted] in connection.query(&sql).await? {
        let (has_row_filter, omitted) = (has_row_filter == "t", json(&omitted)?);
        let member = Member { oid: parse(&entry)?, has_row_filter, omitted };
        publication.tables.insert(parse(&table)?, member);
    }
    Ok(Some(publication))
}
