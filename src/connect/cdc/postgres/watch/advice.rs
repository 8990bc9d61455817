//! Describes what is wrong with the tables and the publication, with the SQL that fixes it. No I/O.

use std::collections::BTreeMap;

use indexmap::IndexSet;
use ottla_connect_database::postgres::{quote_identifier, quote_literal};

use super::{
    coverage::{self, Fault, Source},
    inventory::{GENERATED_COLUMNS_VERSION, Inventory, Relation},
};
use crate::postgres::{
    settings::{PublicationMode, Settings, SnapshotMode},
    table::{KEY_OUTSIDE_IDENTITY, key_outside_identity},
};

const MAX_LISTED: usize = 10;

/// Each problem's message, by its key.
pub(super) type Problems = BTreeMap<String, String>;

impl Fault {
    pub(super) const fn key(self) -> &'static str {
        match self {
            Self::Unlogged => "unlogged",
            Self::Foreign => "foreign_partition",
            Self::Unpublished => "unpublished",
            Self::PartitionName => "partition_name",
            Self::RootName => "root_name",
            Self::NoIdentity => "no_identity",
            Self::Operations => "operations",
            Self::RowFilter => "row_filter",
            Self::ColumnList => "column_list",
            Self::GeneratedColumn => "generated_column",
        }
    }
}

/// The first distinct items.
fn list(items: impl IntoIterator<Item = String>) -> String {
    let mut items: Vec<_> = items.into_iter().collect::<IndexSet<_>>().into_iter().collect();
    let more = items.len().saturating_sub(MAX_LISTED);
    items.truncate(MAX_LISTED);
    items.join(", ") + &if more == 0 { String::new() } else { format!(" and {more} more") }
}

/// The first distinct statements.
fn script(statements: impl IntoIterator<Item = String>) -> String {
    let statements: IndexSet<_> = statements.into_iter().collect();
    statements.into_iter().take(MAX_LISTED).collect::<Vec<_>>().join(" ")
}

pub(super) fn problems(
    inventory: &Inventory,
    sources: &[Source<'_>],
    settings: &Settings,
) -> Problems {
    let publication = quote_identifier(&settings.publication).unwrap_or_default();
    let insert_publication = quote_identifier(&settings.insert_publication()).unwrap_or_default();
    let advice = Advice { inventory, publication, insert_publication };
    let mut by_fault = BTreeMap::<_, Vec<_>>::new();
    for source in sources {
        if let Some(fault) = source.fault {
            by_fault.entry(fault).or_default().push(source);
        }
    }
    let describe =
        |(fault, it): (Fault, Vec<_>)| (fault.key().to_owned(), advice.fault(fault, &it));
    let mut problems: Problems = by_fault.into_iter().map(describe).collect();

    // With all_tables, a former release of the connector has published the other tables too.
    let is_ours = |leaf: &&Relation| {
        settings.publication_mode == PublicationMode::AllTables
            || inventory.chain(leaf).iter().any(|relation| relation.is_captured)
    };
    let unwritable: Vec<_> = coverage::unwritable(inventory).into_iter().filter(is_ours).collect();
    if !unwritable.is_empty() {
        let message = format!(
            "PostgreSQL rejects updates and deletes of {}, because the publication {} includes \
             them without a usable replica identity; {}",
            list(unwritable.iter().map(|table| table.id())),
            advice.publication,
            advice.identity(&unwritable)
        );
        problems.insert("writes_rejected".to_owned(), message);
    }

    // The stream finds this only at a table's first change, which may be a delete.
    for Source { leaf, target, .. } in sources {
        let Relation { schema, name, .. } = leaf;
        if leaf.is_key_outside_identity && leaf.oid == target.oid && settings.emits(schema, name) {
            let key = format!("{KEY_OUTSIDE_IDENTITY}.{}", leaf.id());
            problems.insert(key, key_outside_identity(schema, name));
        }
    }

    let is_shared =
        |it: &&Relation| !it.nullable_key.is_empty() && settings.emits(&it.schema, &it.name);
    let shared: Vec<_> = sources.iter().map(|source| source.target).filter(is_shared).collect();
    if !shared.is_empty() {
        problems.insert("nullable_key".to_owned(), nullable_key(&shared));
    }

    let captured = inventory.relations.values().filter(|relation| relation.is_captured);
    let unmatched =
        settings.tables.include.unmatched(&captured.map(Relation::id).collect::<Vec<_>>());
    if !unmatched.is_empty() {
        let message = format!(
            "no table matches {} in table.include.list; if it was dropped or renamed, restore it \
             with CREATE TABLE or ALTER TABLE … RENAME TO, or else correct the list",
            list(unmatched.into_iter().map(|pattern| format!("'{pattern}'")))
        );
        problems.insert("missing_table".to_owned(), message);
    }

    let is_hidden =
        |it: &&Relation| it.has_row_security && settings.snapshot_tables.accepts(&it.id());
    let hidden: Vec<_> = sources.iter().map(|source| source.target).filter(is_hidden).collect();
    if !hidden.is_empty() && settings.snapshot_mode != SnapshotMode::NoData {
        problems.insert("row_security".to_owned(), unreadable(&hidden, settings));
    }
    problems
}

fn nullable_key(tables: &[&Relation]) -> String {
    let columns =
        || tables.iter().flat_map(|it| it.nullable_key.iter().map(move |name| (it, name)));
    let fix = |(table, name): (&&Relation, &String)| {
        let column = quote_identifier(name).unwrap_or_default();
        format!("ALTER TABLE {} ALTER {column} SET NOT NULL;", table.quoted())
    };
    format!(
        "rows with NULL in {} can share a record key, so compaction or a copy keeps only one of \
         them; add a primary key, set message.key.columns, or run: {}",
        list(columns().map(|(table, name)| format!("{}.{name}", table.id()))),
        script(columns().map(fix))
    )
}

/// The reason of a gap.
pub(super) fn new_file(partition: &Relation) -> String {
    format!(
        "its partition {} was truncated or rewritten, and PostgreSQL sends no TRUNCATE of a single \
         partition (for the condition of its rows, run: SELECT pg_get_partition_constraintdef({}::regclass);)",
        partition.id(),
        quote_literal(&partition.quoted()).unwrap_or_default()
    )
}

/// What records lack after a rewrite.
pub(super) fn rewritten(table: &Relation, columns: &[&str]) -> String {
    let assignment = |name: &&str| {
        let column = quote_identifier(name).unwrap_or_default();
        let is_generated = table.generated.iter().any(|it| it.name == *name);
        // Assigning the column itself would not send a TOAST value.
        let value = if is_generated {
            "DEFAULT".to_owned()
        } else {
            format!("(_row::text::{}).{column}", table.quoted())
        };
        format!("{column} = {value}")
    };
    format!(
        "the values that ALTER TABLE may have computed for {} in existing rows (signal a snapshot, \
         or run: UPDATE {} _row SET {};)",
        list(columns.iter().map(ToString::to_string)),
        table.listed(),
        columns.iter().map(assignment).collect::<Vec<_>>().join(", ")
    )
}

/// For tables that a snapshot cannot read.
pub(super) fn unreadable(tables: &[&Relation], settings: &Settings) -> String {
    let user = quote_identifier(&settings.server.user).unwrap_or_default();
    let fix = |table: &&Relation| {
        if table.is_readable {
            return format!("ALTER ROLE {user} BYPASSRLS;");
        }
        let schema = quote_identifier(&table.schema).unwrap_or_default();
        let table = table.quoted();
        format!("GRANT USAGE ON SCHEMA {schema} TO {user}; GRANT SELECT ON {table} TO {user};")
    };
    let hides_columns =
        !settings.columns.include.is_empty() || !settings.columns.exclude.is_empty();
    let narrower = if hides_columns { "grant only the captured columns, or " } else { "" };
    format!(
        "row-level security or a missing privilege prevents a snapshot of {}; {narrower}run: {}",
        list(tables.iter().map(|table| table.id())),
        script(tables.iter().map(fix))
    )
}

struct Advice<'a> {
    inventory: &'a Inventory,
    /// Quoted.
    publication: String,
    /// Quoted.
    insert_publication: String,
}

impl Advice<'_> {
    fn fault(&self, fault: Fault, sources: &[&Source<'_>]) -> String {
        let publication = &self.publication;
        let alter = format!("ALTER PUBLICATION {publication}");
        let leaves = list(sources.iter().map(|source| source.leaf.id()));
        let targets = list(sources.iter().map(|source| source.target.id()));
        let each = |fix: &dyn Fn(&Source<'_>) -> String| script(sources.iter().map(|it| fix(it)));
        let columns = list(sources.iter().flat_map(|source| {
            source.missing_columns.iter().map(|name| format!("{}.{name}", source.target.id()))
        }));
        let add_again = each(&|source| {
            let table = source.target.listed();
            format!("{alter} DROP TABLE {table}; {alter} ADD TABLE {table};")
        });
        match fault {
            Fault::Unlogged => format!(
                "the changes of {leaves} are not captured, because an unlogged table has no WAL; \
                 exclude it, or run: {}",
                each(&|source| format!("ALTER TABLE {} SET LOGGED;", source.leaf.quoted()))
            ),
            Fault::Foreign => format!(
                "the changes of {leaves} are not captured, because another server stores a \
                 foreign partition; capture it there, and list only the local partitions here"
            ),
            Fault::Unpublished if self.inventory.main.is_none() => format!(
                "the changes of {targets} are not captured, because the publication {publication} \
                 does not exist; restart the task if it may create one, or run: CREATE \
                 PUBLICATION {publication}; {}",
                each(&|source| format!("{alter} ADD TABLE {};", source.target.listed()))
            ),
            Fault::Unpublished => format!(
                "the publication {publication} lacks {targets}, so changes are not captured; \
                 leave the table out of table.include.list, or run: {}",
                each(&|source| format!("{alter} ADD TABLE {};", source.target.listed()))
            ),
            Fault::PartitionName => format!(
                "the changes of {targets} are not captured, because PostgreSQL sends them under \
                 the names of its partitions, {leaves}; add those to table.include.list, or set \
                 publish.via.partition.root=true{}",
                self.via_root()
            ),
            Fault::RootName => format!(
                "the changes of {leaves} are not captured, because the publication {publication} \
                 sends them under the name of the partitioned table; add that to \
                 table.include.list, or set publish.via.partition.root=false with a new \
                 publication.name"
            ),
            Fault::NoIdentity => format!(
                "the updates and deletes of {leaves} are not captured, because PostgreSQL would \
                 reject them in a published table without a usable replica identity; {}",
                self.identity(&sources.iter().map(|source| source.leaf).collect::<Vec<_>>())
            ),
            Fault::Operations => format!(
                "the publication {publication} omits some operations on {targets}; list them in \
                 skipped.operations, or run: {alter} SET (publish = 'insert, update, delete, \
                 truncate');"
            ),
            Fault::RowFilter => format!(
                "a row filter of the publication {publication} omits changes of {targets}, whose \
                 snapshot has all rows; use the Filter transform instead, and run: {add_again}"
            ),
            Fault::ColumnList => format!(
                "changes lack {columns}, because of a column list in the publication \
                 {publication}; add them to column.exclude.list, or run: {add_again}"
            ),
            Fault::GeneratedColumn => {
                let is_stored = |source: &&Source<'_>| {
                    let mut generated = source.target.generated.iter();
                    generated.any(|it| it.is_stored && source.missing_columns.contains(&&*it.name))
                };
                let has_option = self.inventory.version >= GENERATED_COLUMNS_VERSION;
                let option = (has_option && sources.iter().any(is_stored)).then(|| {
                    format!(", or run: {alter} SET (publish_generated_columns = stored);")
                });
                format!(
                    "PostgreSQL does not send the generated columns {columns} with changes, so only \
                     snapshots have their values; unless they are in the key, \
                     ottla.exact.copy=true leaves out those that it can never send{}",
                    option.unwrap_or_default()
                )
            }
        }
    }

    /// What else `publish.via.partition.root=true` needs, which applies only to a new publication.
    fn via_root(&self) -> String {
        if self.inventory.main.as_ref().is_none_or(|main| main.is_trial) {
            return String::new();
        }
        let inserts = self.inventory.inserts.as_ref().map(|_| &self.insert_publication);
        let alter =
            |name| format!("ALTER PUBLICATION {name} SET (publish_via_partition_root = true);");
        format!(
            " with a new publication.name; only if nothing else reads the publication {}, whose \
             other readers would lose the changes of all partitions, you can instead run: {}",
            self.publication,
            script([&self.publication].into_iter().chain(inserts).map(alter))
        )
    }

    /// The next step for tables whose updates PostgreSQL cannot publish.
    fn identity(&self, tables: &[&Relation]) -> String {
        let main = self.inventory.main.as_ref();
        let has_option = self.inventory.version >= GENERATED_COLUMNS_VERSION;
        let needs_option = has_option && main.is_some_and(|main| !main.has_generated_columns);
        let fix = |table: &&Relation| {
            let alter = format!("ALTER TABLE {}", table.quoted());
            let has_virtual = table.generated.iter().any(|column| !column.is_stored);
            match (has_virtual, table.has_primary_key) {
                // A full identity would contain the virtual column, which is never published.
                (true, true) => vec![format!("{alter} REPLICA IDENTITY DEFAULT;")],
                (true, false) => {
                    vec![format!("{alter} REPLICA IDENTITY USING INDEX <a unique index>;")]
                }
                (false, _) => {
                    let option = (needs_option && !table.generated.is_empty()).then(|| {
                        let name = &self.publication;
                        format!(
                            "ALTER PUBLICATION {name} SET (publish_generated_columns = stored);"
                        )
                    });
                    let full = format!("{alter} REPLICA IDENTITY FULL;");
                    option.into_iter().chain((!table.has_identity).then_some(full)).collect()
                }
            }
        };
        let key = if tables.iter().any(|table| !table.has_identity && !table.has_primary_key) {
            "add a primary key that is not deferrable, or "
        } else {
            ""
        };
        format!("{key}run: {}", script(tables.iter().flat_map(fix)))
    }
}
