//! Compares the rows that the copy's [actions] change with the source's events.
//!
//! If the source's foreign keys are disabled or dropped, a delete or a key change there leaves the
//! children alone, and the copy's actions must too. PostgreSQL counts the rows that a session changes in
//! each table, whatever caused the change and however deep the cascade. The sink reads those counters
//! around each [`Span`] of a source transaction, and subtracts what its events explain.
//!
//! Invariant: at the end of a source transaction, no table has lost more rows than its events delete,
//! or has had more updates than they explain. The tables in `ottla.cascade.tables` are not counted.

use std::collections::{BTreeMap, BTreeSet};

use ottla_connect_api::Result;

use super::actions::{self, Effects, Event};
use crate::{
    session::{Dialect, Session},
    sink::{
        batch::{self, Group},
        options::{Operation, Options},
        row::Row,
        table::Table,
    },
};

/// Lists each table that an action can change, with the ID and the name of its partition tree's root.
/// The last column shows the right to read its system columns. There is no row if the server does not count.
const TABLES: &str = "
    SELECT leaf, root, format('%s.%s', nspname, relname), has_table_privilege(leaf, 'SELECT')
    FROM (SELECT DISTINCT coalesce(pg_partition_root(conrelid)::oid, conrelid) AS root
          FROM pg_constraint
          WHERE confdeltype IN ('c', 'n', 'd') OR confupdtype IN ('c', 'n', 'd')) roots
    JOIN pg_class c ON c.oid = root JOIN pg_namespace n ON n.oid = relnamespace,
    LATERAL (WITH RECURSIVE below (leaf) AS (
        SELECT root
        UNION SELECT inhrelid FROM pg_inherits, below WHERE inhparent = leaf AND relkind = 'p')
        TABLE below) leaves
    WHERE current_setting('track_counts')::bool";

/// The session's counters, by root.
pub(in crate::sink) type Reading = Vec<(i64, Change)>;

#[derive(Clone, Copy, Default)]
pub(in crate::sink) struct Change {
    /// Inserted less deleted.
    pub(in crate::sink) rows: i64,
    pub(in crate::sink) updates: i64,
}

/// The tables whose rows are counted.
pub(in crate::sink) struct Counters {
    /// Selects a [`Reading`].
    pub(in crate::sink) sql: String,
    names: BTreeMap<i64, String>,
    /// The tables and partitions in which the user may read a row's `xmin`.
    readable: BTreeSet<i64>,
}

impl Counters {
    /// `None` if the destination has no such counters.
    pub(in crate::sink) async fn find(client: &Session, options: &Options) -> Result<Option<Self>> {
        if client.dialect() == Dialect::MySql {
            return Ok(None);
        }
        let tables = client.query(TABLES).await?;
        let (mut leaves, mut roots, mut names) = (Vec::new(), Vec::new(), BTreeMap::new());
        let mut readable = BTreeSet::new();
        for table in tables.iter().filter(|table| !options.cascades_to(table.text(2))) {
            leaves.push(table.text(0));
            roots.push(table.text(1));
            readable.extend(table.number(0).filter(|_| table.text(3) == "t"));
            names.extend(table.number(1).map(|root| (root, table.text(2).to_owned())));
        }
        let sql = format!(
            "SELECT root, sum(pg_stat_get_xact_tuples_inserted(leaf)
                              - pg_stat_get_xact_tuples_deleted(leaf))::int8,
                    sum(pg_stat_get_xact_tuples_updated(leaf))::int8
             FROM unnest('{{{}}}'::oid[], '{{{}}}'::int8[]) t (leaf, root) GROUP BY root",
            leaves.join(","),
            roots.join(",")
        );
        Ok((!tables.is_empty()).then_some(Self { sql, names, readable }))
    }

    /// Whether the table is counted, and a query can tell which of its rows are untouched.
    pub(in crate::sink) fn can_probe(&self, table: &Table) -> bool {
        self.readable.contains(&table.id)
    }
}

/// Consecutive rows, which share no statement with other rows.
pub(in crate::sink) struct Span<'a> {
    /// Not empty.
    pub(in crate::sink) rows: &'a [&'a Row],
    pub(in crate::sink) groups: Vec<Group<'a>>,
    /// For each group of a counted span, the updates and deletes. An action's update may precede them.
    pub(in crate::sink) changes: Vec<Vec<&'a Row>>,
    /// Whether the rows belong to one source transaction, and start at or after one of its actions.
    pub(in crate::sink) is_counted: bool,
}

/// Divides the rows of a batch, which continues `effects`. Each run of rows with actions starts a span.
pub(in crate::sink) fn spans<'a>(rows: &'a [&'a Row], effects: &Effects) -> Vec<Span<'a>> {
    let mut acting = effects.transaction.filter(|_| effects.has_acted());
    // The first row of each span, and its transaction if it is counted.
    let mut starts = Vec::<(usize, Option<i64>)>::new();
    let mut follows_action = false;
    for (index, row) in rows.iter().enumerate() {
        let has_action = actions::needs_verification(row);
        if has_action {
            acting = row.transaction;
        }
        // A truncate resets the counters of its table.
        let counted = acting
            .filter(|_| row.transaction == acting && row.shape.operation != Operation::Truncate);
        if starts.last().is_none_or(|last| last.1 != counted) || has_action && !follows_action {
            starts.push((index, counted));
        }
        // A tombstone does not end a run.
        follows_action = has_action || follows_action && row.event.is_none();
    }
    let ends = starts.iter().skip(1).map(|(start, _)| *start).chain([rows.len()]);
    let span = |(&(start, counted), end): (&(usize, Option<i64>), usize)| {
        let rows = &rows[start..end];
        let groups = batch::group(rows.iter().copied());
        let is_change = |row: &&Row| matches!(row.event, Some(Event::Update | Event::Delete));
        let changes = groups.iter().filter(|_| counted.is_some());
        let changes = changes.map(|group| group.rows.iter().copied().filter(is_change).collect());
        Span { rows, changes: changes.collect(), groups, is_counted: counted.is_some() }
    };
    starts.iter().zip(ends).map(span).collect()
}

/// For each root, the copy's changes less those that the events explain.
#[derive(Clone, Default)]
pub(super) struct Balances {
    tables: BTreeMap<i64, Balance>,
    untouched: BTreeMap<i64, i64>,
}

#[derive(Clone)]
struct Balance {
    name: String,
    unexplained: Change,
    /// Whether an action can change the keys of its rows.
    has_inherited_key: bool,
    /// The deletes of such rows that no insert has followed. Each may start a move between partitions.
    open_moves: u64,
}

impl Balances {
    /// Precedes a span.
    pub(super) fn start(&mut self, counters: &Counters, reading: &Reading) {
        // An event cannot be the result of a later action.
        for Balance { unexplained, .. } in self.tables.values_mut() {
            unexplained.updates = unexplained.updates.max(0);
        }
        self.add(counters, reading, -1);
    }

    /// Notes that `count` updates or deletes of the span find rows that no action has changed.
    pub(super) fn add_untouched(&mut self, root: i64, count: u64) {
        *self.untouched.entry(root).or_default() += count.cast_signed();
    }

    /// Follows the span that has `rows`.
    pub(super) fn end(&mut self, counters: &Counters, reading: &Reading, rows: &[&Row]) {
        self.add(counters, reading, 1);
        let untouched = std::mem::take(&mut self.untouched).into_iter();
        let untouched = untouched.map(|(root, updates)| (root, Change { rows: 0, updates }));
        self.add(counters, &untouched.collect(), 1);
        for row in rows {
            let Some(balance) = self.of(counters, row.table.root()) else { continue };
            let has_inherited_key = actions::has_inherited_key(row);
            let explained = match row.event {
                // Its own write, and an action's before it.
                Some(Event::Update | Event::Echo) => Change { rows: 0, updates: 2 },
                // An action may have set a null before the source deleted the row.
                Some(Event::Delete) => {
                    balance.open_moves += u64::from(has_inherited_key);
                    Change { rows: -1, updates: 1 }
                }
                // It finds its row if an action has made the move between partitions that it completes.
                Some(Event::Insert) if balance.open_moves > 0 => {
                    balance.open_moves -= 1;
                    Change { rows: 1, updates: 1 }
                }
                Some(Event::Insert) => Change { rows: 1, updates: 0 },
                None => {
                    Change { rows: 0, updates: (row.shape.operation != Operation::Delete).into() }
                }
            };
            balance.unexplained.rows -= explained.rows;
            balance.unexplained.updates -= explained.updates;
            balance.has_inherited_key |= has_inherited_key;
        }
    }

    /// A table in which an action has deleted or changed a row that has no event.
    pub(super) fn without_events(&self) -> Option<&str> {
        let mut all = self.tables.values();
        all.find(|it| it.unexplained.rows < 0 || it.unexplained.updates > 0).map(|it| &*it.name)
    }

    /// A table in which a delete may have missed a row whose key an action had changed.
    pub(super) fn with_surplus(&self) -> Option<&str> {
        let mut all = self.tables.values();
        all.find(|it| it.has_inherited_key && it.unexplained.rows > 0).map(|it| &*it.name)
    }

    fn add(&mut self, counters: &Counters, reading: &Reading, sign: i64) {
        for (root, change) in reading.iter().filter(|(_, it)| it.rows != 0 || it.updates != 0) {
            if let Some(Balance { unexplained, .. }) = self.of(counters, *root) {
                unexplained.rows += sign * change.rows;
                unexplained.updates += sign * change.updates;
            }
        }
    }

    fn of(&mut self, counters: &Counters, root: i64) -> Option<&mut Balance> {
        let name = counters.names.get(&root)?;
        let new = || Balance {
            name: name.clone(),
            unexplained: Change::default(),
            has_inherited_key: false,
            open_moves: 0,
        };
        Some(self.tables.entry(root).or_insert_with(new))
    }
}
