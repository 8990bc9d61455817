//! Determines which changes of each captured table the publications deliver. No I/O.
//!
//! It follows `pgoutput`: a change is sent if any publication has its table and its operation, and
//! under the name of the highest partitioned table that one of them publishes via the root.

use super::inventory::{
    Filled, GENERATED_COLUMNS_VERSION, Inventory, Member, Publication, Relation,
};
use crate::postgres::settings::{Settings, SnapshotMode};

/// Why changes or values of a table do not arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    Unlogged,
    Foreign,
    Unpublished,
    /// Its changes carry the partition's name, and only the partitioned table is captured.
    PartitionName,
    /// Its changes carry the partitioned table's name, and only the partition is captured.
    RootName,
    NoIdentity,
    Operations,
    RowFilter,
    ColumnList,
    GeneratedColumn,
}

impl Fault {
    /// Whether whole changes are missing, rather than the values of some columns.
    pub(super) const fn loses_changes(self) -> bool {
        !matches!(self, Self::ColumnList | Self::GeneratedColumn)
    }
}

/// A table or partition that stores captured rows.
#[derive(Debug)]
pub(super) struct Source<'a> {
    pub leaf: &'a Relation,
    /// The table whose topic receives its rows.
    pub target: &'a Relation,
    /// The OIDs of the catalog entries that put it into a publication.
    pub entries: Vec<u32>,
    /// Changes whenever a partition whose link its changes depend on is attached. Zero without one.
    pub attachment: u32,
    pub fault: Option<Fault>,
    /// The captured columns that changes lack.
    pub missing_columns: Vec<&'a str>,
    /// The generated columns that neither changes nor snapshots have.
    pub omitted_columns: Vec<&'a str>,
    /// The captured columns whose values in older rows no change has, if they are new.
    pub filled: Vec<&'a Filled>,
    /// Whether a gap leads to a repair.
    pub is_repaired: bool,
    /// Whether it gets a snapshot when the user adds it to the config.
    pub is_read_if_added: bool,
}

impl Source<'_> {
    pub(super) fn lacks(&self, column: &str) -> bool {
        self.missing_columns.contains(&column) || self.omitted_columns.contains(&column)
    }

    pub(super) fn is_covered(&self) -> bool {
        !self.fault.is_some_and(Fault::loses_changes)
    }
}

/// How one publication includes a table.
pub(super) struct Cover<'a> {
    pub publication: &'a Publication,
    /// The index, in the table's chain, of the table whose name its changes carry.
    level: usize,
    entries: Vec<u32>,
    /// The entry whose row filter and column list apply.
    member: Option<&'a Member>,
}

impl<'a> Cover<'a> {
    pub(super) fn new(publication: Option<&'a Publication>, chain: &[&Relation]) -> Option<Self> {
        let publication = publication?;
        let (mut level, mut entries) = (0, Vec::new());
        for (index, relation) in chain.iter().enumerate() {
            let before = entries.len();
            entries.extend(publication.has_all_tables.then_some(publication.oid));
            entries.extend(publication.schemas.get(&relation.schema_oid));
            entries.extend(publication.tables.get(&relation.oid).map(|member| member.oid));
            if publication.is_via_root && entries.len() > before {
                level = index;
            }
        }
        let named = chain.get(level)?;
        let is_whole = publication.schemas.contains_key(&named.schema_oid);
        let member = publication.tables.get(&named.oid).filter(|_| !is_whole);
        (!entries.is_empty()).then_some(Self { publication, level, entries, member })
    }
}

pub(super) fn sources<'a>(inventory: &'a Inventory, settings: &Settings) -> Vec<Source<'a>> {
    let leaves = inventory.relations.values().filter(|relation| !relation.is_partitioned);
    leaves.filter_map(|leaf| source(inventory, settings, leaf)).collect()
}

fn source<'a>(
    inventory: &'a Inventory,
    settings: &Settings,
    leaf: &'a Relation,
) -> Option<Source<'a>> {
    let chain = inventory.chain(leaf);
    let highest = *chain.iter().rfind(|relation| relation.is_captured)?;
    let main = Cover::new(inventory.main.as_ref(), &chain);
    let inserts = Cover::new(inventory.inserts.as_ref(), &chain);
    let covers = || main.iter().chain(&inserts);
    let level = covers().map(|cover| cover.level).max();
    let is_via_root = inventory.main.as_ref().is_some_and(|main| main.is_via_root);
    let named = level.map_or(if is_via_root { highest } else { leaf }, |level| chain[level]);
    // The user has chosen among the partitions.
    if !named.is_captured
        && settings.excludes(&leaf.schema, &leaf.name)
        && inventory.leaves(highest).iter().any(|sibling| sibling.is_captured)
    {
        return None;
    }
    let target = if named.is_captured { named } else { highest };

    let lacks = |operation: &str| {
        !settings.skips(operation)
            && !covers().any(|it| it.publication.operations.contains(operation))
    };
    let lacks_changes = ["c", "u", "d", "t"].into_iter().any(lacks);
    let member = main.as_ref().and_then(|main| main.member);
    let listed = member.and_then(|member| member.omitted.as_ref());
    let has_stored = inventory.version >= GENERATED_COLUMNS_VERSION
        && (listed.is_some() || covers().any(|cover| cover.publication.has_generated_columns));
    let is_captured = |name: &&str| settings.columns.accepts(&format!("{}.{name}", target.id()));
    let generated = target.generated.iter().filter(|column| !(column.is_stored && has_stored));
    let (omitted, missing): (Vec<_>, Vec<_>) = generated.partition(|column| {
        settings.omits_unstreamed_columns()
            && (!column.is_stored || inventory.version < GENERATED_COLUMNS_VERSION)
            && !target.key.contains(&column.name)
    });
    let omitted_columns = Vec::from_iter(omitted.into_iter().map(|column| &*column.name));
    let is_captured = |name: &&str| is_captured(name) && !omitted_columns.contains(name);
    let mut missing_columns =
        Vec::from_iter(missing.into_iter().map(|column| &*column.name).filter(is_captured));
    let has_missing_generated = !missing_columns.is_empty();
    if !has_missing_generated {
        missing_columns.extend(listed.into_iter().flatten().map(|it| &**it).filter(is_captured));
    }
    let faults = [
        (leaf.is_foreign, Fault::Foreign),
        (!leaf.is_logged, Fault::Unlogged),
        (!named.is_captured && named.oid == leaf.oid, Fault::PartitionName),
        (!named.is_captured, Fault::RootName),
        (lacks_changes && main.is_none() && !inventory.accepts_writes(leaf), Fault::NoIdentity),
        (lacks_changes && main.is_none(), Fault::Unpublished),
        (lacks_changes, Fault::Operations),
        (member.is_some_and(|member| member.has_row_filter), Fault::RowFilter),
        (has_missing_generated, Fault::GeneratedColumn),
        (!missing_columns.is_empty(), Fault::ColumnList),
    ];
    let fault = faults.into_iter().find_map(|(applies, fault)| applies.then_some(fault));
    let entries = main.or(inserts).map(|cover| cover.entries).unwrap_or_default();
    let is_listed = Cover::new(inventory.main.as_ref(), &[leaf]).is_some();
    let needs_link = |it: &&&Relation| it.oid != target.oid || it.oid == leaf.oid && !is_listed;
    let links = chain.iter().take_while(needs_link);
    let attachment = links.map(|it| it.attached_by).fold(0, u32::wrapping_add);
    let is_repaired = settings.repairs()
        && !target.key.is_empty()
        && settings.snapshot_tables.accepts(&target.id());
    // A literal is the default of the column's field.
    let is_lost = |column: &&Filled| {
        let name = column.name.as_str();
        (is_repaired || !column.is_literal)
            && is_captured(&name)
            && !missing_columns.contains(&name)
    };
    let filled = leaf.filled.iter().filter(is_lost).collect();
    let is_read_if_added = settings.snapshots_added_tables
        && settings.snapshot_mode != SnapshotMode::NoData
        && settings.snapshot_tables.accepts(&target.id());
    Some(Source {
        leaf,
        target,
        entries,
        attachment,
        fault,
        missing_columns,
        omitted_columns,
        filled,
        is_repaired,
        is_read_if_added,
    })
}

/// The tables whose updates or deletes PostgreSQL rejects because of the main publication.
pub(super) fn unwritable(inventory: &Inventory) -> Vec<&Relation> {
    let is_rejected = |leaf: &&Relation| {
        let is_published = || {
            Cover::new(inventory.main.as_ref(), &inventory.chain(leaf))
                .is_some_and(|cover| cover.publication.operations.contains(['u', 'd']))
        };
        !leaf.is_partitioned && leaf.is_logged && !inventory.accepts_writes(leaf) && is_published()
    };
    inventory.relations.values().filter(is_rejected).collect()
}
