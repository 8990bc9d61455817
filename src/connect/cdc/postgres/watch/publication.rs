//! Plans the statements that make the publications match the config. No I/O.
//!
//! PostgreSQL rejects updates and deletes of a table without a replica identity if any publication
//! publishes them. The connector therefore never creates `FOR ALL TABLES` with these operations.
//! The main publication lists the tables that have an identity, and a second one publishes only
//! inserts and truncates: of all tables, or with `filtered` of the remaining captured ones.
//!
//! Both are created in one transaction, because decoding fails at a change that is older than one
//! of the publications that it reads.

use std::collections::BTreeSet;

use ottla_connect_api::{Error, Result};
use ottla_connect_database::postgres::quote_identifier;

use super::{
    coverage,
    inventory::{GENERATED_COLUMNS_VERSION, Inventory, Publication, Relation},
};
use crate::postgres::settings::{PublicationMode, Settings};

/// Each table takes a lock until its statement commits.
const TABLES_PER_STATEMENT: usize = 100;

/// The statements that create the publications without tables, if they are missing.
pub(super) fn create(inventory: &Inventory, settings: &Settings) -> Result<Option<String>> {
    if inventory.main.is_some() {
        return Ok(None);
    }
    let main = quote_identifier(&settings.publication)?;
    let inserts = quote_identifier(&settings.insert_publication())?;
    let mut options = String::new();
    if settings.publishes_via_root {
        options += ", publish_via_partition_root = true";
    }
    if inventory.version >= GENERATED_COLUMNS_VERSION {
        options += ", publish_generated_columns = stored";
    }
    let mut sql = format!(
        "DROP PUBLICATION IF EXISTS {inserts};
         CREATE PUBLICATION {main} WITH (publish = 'insert, update, delete, truncate'{options});"
    );
    let tables = match settings.publication_mode {
        PublicationMode::Disabled => {
            return Err(Error::fatal(format!(
                "the publication {main} does not exist; create it, or change \
                 publication.autocreate.mode"
            )));
        }
        PublicationMode::NoTables => return Ok(Some(sql)),
        PublicationMode::AllTables => "FOR ALL TABLES",
        PublicationMode::Filtered => "",
    };
    sql += &format!(
        "CREATE PUBLICATION {inserts} {tables} WITH (publish = 'insert, truncate'{options})"
    );
    Ok(Some(sql))
}

/// Whether the connector may change the tables of the existing publications.
pub(super) fn is_managed(inventory: &Inventory, settings: &Settings) -> bool {
    let has_list = inventory.main.as_ref().is_some_and(|main| !main.has_all_tables);
    has_list
        && match settings.publication_mode {
            PublicationMode::Filtered => true,
            PublicationMode::AllTables => {
                inventory.inserts.as_ref().is_some_and(|inserts| inserts.has_all_tables)
            }
            PublicationMode::Disabled | PublicationMode::NoTables => false,
        }
}

/// Adds the captured tables, and drops those whose writes the publication makes fail. Each
/// statement can commit alone. The other tables keep their row filters and column lists.
pub(super) fn update(inventory: &Inventory, settings: &Settings) -> Result<Vec<String>> {
    let Some(main) = inventory.main.as_ref().filter(|_| is_managed(inventory, settings)) else {
        return Ok(Vec::new());
    };
    let mut dropped = BTreeSet::new();
    for leaf in coverage::unwritable(inventory).into_iter().filter(|_| inventory.inserts.is_some())
    {
        // Only a connector that captures a partitioned table lists its other partitions instead.
        let chain =
            inventory.chain(leaf).into_iter().filter(|it| it.is_captured || it.oid == leaf.oid);
        dropped.extend(chain.map(|it| it.oid).filter(|oid| main.tables.contains_key(oid)));
    }
    let includes = |publication: &Publication, dropped: &BTreeSet<u32>, table: &Relation| {
        let is_listed = |it: &&Relation| {
            publication.schemas.contains_key(&it.schema_oid)
                || (publication.tables.contains_key(&it.oid) && !dropped.contains(&it.oid))
        };
        publication.has_all_tables || inventory.chain(table).iter().any(is_listed)
    };

    let (mut added, mut added_inserts) = (BTreeSet::new(), BTreeSet::new());
    let is_highest = |table: &&Relation| {
        table.is_captured && !inventory.chain(table)[1..].iter().any(|above| above.is_captured)
    };
    for table in inventory.relations.values().filter(|it| it.is_logged).filter(is_highest) {
        let mut leaves = inventory.leaves(table);
        leaves.retain(|leaf| leaf.is_logged);
        // Future partitions inherit a primary key, but not a replica identity.
        let is_safe = leaves.iter().all(|leaf| inventory.accepts_writes(leaf))
            && (!table.is_partitioned || table.has_primary_key || inventory.inserts.is_none());
        if is_safe {
            leaves = vec![table];
        } else if let Some(inserts) = &inventory.inserts {
            added_inserts
                .extend((!includes(inserts, &BTreeSet::new(), table)).then_some(table.oid));
        } else if main.is_via_root {
            continue;
        }
        leaves.retain(|leaf| is_safe || inventory.accepts_writes(leaf));
        added.extend(leaves.iter().filter(|it| !includes(main, &dropped, it)).map(|it| it.oid));
    }
    let mut statements = alter(inventory, &settings.insert_publication(), "ADD", added_inserts)?;
    statements.extend(alter(inventory, &settings.publication, "ADD", added)?);
    statements.extend(alter(inventory, &settings.publication, "DROP", dropped)?);
    Ok(statements)
}

/// What `filtered` changes if no other reader can depend on the publication: it drops the tables
/// that are not captured, and publishes generated columns.
pub(super) fn tidy(inventory: &Inventory, settings: &Settings) -> Result<Vec<String>> {
    let mut statements = Vec::new();
    if settings.publication_mode != PublicationMode::Filtered || !is_managed(inventory, settings) {
        return Ok(statements);
    }
    let is_captured = |table: &Relation| {
        inventory.chain(table).iter().chain(&inventory.leaves(table)).any(|it| it.is_captured)
    };
    let has_stored = (inventory.relations.values())
        .any(|table| table.is_captured && table.generated.iter().any(|column| column.is_stored));
    let names = [settings.publication.clone(), settings.insert_publication()];
    for (name, publication) in names.iter().zip([&inventory.main, &inventory.inserts]) {
        let Some(publication) = publication.as_ref().filter(|it| it.is_owned) else { continue };
        let listed = publication.tables.keys().filter_map(|oid| inventory.relations.get(oid));
        let unused = listed.filter(|table| !is_captured(table)).map(|table| table.oid).collect();
        statements.extend(alter(inventory, name, "DROP", unused)?);
        let has_option = inventory.version >= GENERATED_COLUMNS_VERSION;
        if has_option && has_stored && !publication.has_generated_columns {
            let name = quote_identifier(name)?;
            statements
                .push(format!("ALTER PUBLICATION {name} SET (publish_generated_columns = stored)"));
        }
    }
    Ok(statements)
}

fn alter(
    inventory: &Inventory,
    publication: &str,
    verb: &str,
    tables: BTreeSet<u32>,
) -> Result<Vec<String>> {
    let name = quote_identifier(publication)?;
    let tables = tables.into_iter().filter_map(|oid| inventory.relations.get(&oid));
    let tables: Vec<_> = tables.map(Relation::listed).collect();
    let statement =
        |some: &[String]| format!("ALTER PUBLICATION {name} {verb} TABLE {}", some.join(", "));
    Ok(tables.chunks(TABLES_PER_STATEMENT).map(statement).collect())
}
