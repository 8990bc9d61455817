//! Finds the statements that change captured rows without events. No I/O.
//!
//! An exact copy repairs or holds their tables. Any other capture reports a lasting problem.

use std::collections::BTreeSet;

use ottla_connect_api::{Report, Result, SourceOffset};

use super::{
    roster::{MAX_TABLES, Roster},
    settings::Settings,
    stream::{Action, Ddl, Effect, Name},
    table::Table,
};
use crate::repair::{self, Repairs};

/// The most dropped tables and columns whose names are remembered. An exact copy remembers as many as
/// the roster has tables, because it must hold each one of a restored database.
const MAX_DROPPED: usize = 100;
pub(super) const ANY_TABLE: &str = "*";

pub(super) struct Gaps {
    report: Report,
    pub roster: Roster,
    /// The tables that this task has seen appear, and that have had no rows yet.
    pub created: BTreeSet<String>,
}

/// `subject` is a table, or `<table>.*` if a snapshot closes the gap.
fn problem(subject: &str, reason: &str) -> (String, String) {
    let advice = if subject.ends_with(".*") {
        "Request a blocking snapshot of the table, or set ottla.exact.copy=true for later changes."
    } else {
        "Compare or rebuild the copies, because a snapshot delivers no deletes."
    };
    let message = format!("The records may differ from the database: {reason}. {advice}");
    (format!("gap.{subject}"), message)
}

impl Gaps {
    pub(super) fn new(
        report: Report,
        offset: Option<&SourceOffset>,
        tables: BTreeSet<String>,
    ) -> Result<Self> {
        // Release 0.5.0 kept its gaps in the offset. The next offset lacks them.
        for (field, reason) in offset.filter(|it| !repair::has_repairs(it)).into_iter().flatten() {
            if let Some(subject) = field.strip_prefix("ottla_gap.") {
                let (key, message) = problem(subject, reason.as_str().unwrap_or_default());
                report.import_past_problem(&key, message);
            }
        }
        Ok(Self { report, roster: Roster::new(offset, &tables)?, created: BTreeSet::new() })
    }

    /// `subject` is as for [`problem`].
    pub(super) fn add(&self, subject: &str, reason: &str) {
        let (key, message) = problem(subject, reason);
        self.report.set_past_problem(&key, message);
    }

    /// Handles a statement or an event that has this `effect` on a table without its rows.
    pub(super) fn handle_gap(&self, id: &str, effect: Effect, reason: &str, repairs: &mut Repairs) {
        let is_handled = match effect {
            Effect::None => true,
            Effect::Values | Effect::Rows => repairs.handle_gap(id, reason),
            Effect::Files => repairs.handle_replacement(id, reason, None),
        };
        if !is_handled {
            repairs.handle_loss(id);
            let suffix = if effect == Effect::Values { ".*" } else { "" };
            self.add(&format!("{id}{suffix}"), reason);
        }
    }

    /// Precedes the first streamed rows of a table, and those after each change of its columns.
    pub(super) fn handle_rows(
        &mut self,
        table: &Table,
        settings: &Settings,
        repairs: &mut Repairs,
    ) {
        let id = &*table.id;
        if self.roster.contains(id) == Some(false) && settings.snapshots(id) {
            let reason = format!("no snapshot has {id}, which the user could not see at first");
            self.handle_gap(id, Effect::Values, &reason, repairs);
        }
        self.roster.add(id);
        self.roster.set_filled(id, true);
        self.handle_key(table, repairs);
    }

    /// Precedes records of a table.
    pub(super) fn handle_key(&mut self, Table { id, key_form, .. }: &Table, repairs: &mut Repairs) {
        if self.roster.replace_key(*key_form) {
            let reason =
                format!("the key of {id} has changed, so no record replaces an earlier one");
            self.handle_gap(id, Effect::Rows, &reason, repairs);
        }
    }

    /// Follows a complete snapshot of a table.
    pub(super) fn handle_snapshot(&self, id: &str) {
        self.report.resolve_past_problem(&format!("gap.{id}.*"));
    }

    /// Follows a change of the config that starts or stops capturing a table.
    pub(super) fn handle_selection(&mut self, id: &str, is_captured: bool, repairs: &mut Repairs) {
        if !is_captured {
            self.roster.remove(id);
            return self.remember(id, repairs);
        }
        self.roster.add(id);
        if self.roster.set_dropped(id, false) {
            let reason = format!("{id} was not captured for a while");
            self.handle_gap(id, Effect::Rows, &reason, repairs);
        }
    }

    pub(super) fn handle_ddl(&mut self, ddl: &Ddl, settings: &Settings, repairs: &mut Repairs) {
        let changes = match ddl {
            Ddl::Tables(changes) => changes,
            Ddl::Database { name, is_drop } => {
                let inside = |id: &&String| *is_drop && id.starts_with(&format!("{name}."));
                let mut tables = self.roster.filled();
                tables.extend(repairs.pending().cloned());
                return tables.iter().filter(inside).for_each(|id| self.drop_table(id, repairs));
            }
        };
        let emits = |name: &Name| settings.emits(&name.database, &name.table);
        // The server drops columns first, whatever the order of the clauses.
        let (drops, others): (Vec<_>, Vec<_>) =
            changes.iter().partition(|(_, it)| matches!(it, Action::Column { new: None, .. }));
        for (name, action) in drops.into_iter().chain(others) {
            let id = name.id();
            let appears = matches!(action, Action::Create | Action::RenameFrom(_)) && emits(name);
            if appears {
                if self.roster.has_vanished(&id) {
                    self.drop_table(&id, repairs);
                }
                self.roster.add(&id);
            }
            repairs.handle_alteration(&id);
            let (effect, reason) = match action {
                Action::RenameFrom(from) => {
                    let has_rows = !emits(from)
                        || self.roster.is_filled(&from.id())
                        || repairs.is_pending(&from.id());
                    if !changes.iter().any(|(to, it)| to == from && is_online_copy(to, it)) {
                        self.drop_table(&from.id(), repairs);
                    }
                    if has_rows && emits(name) {
                        self.roster.set_filled(&id, true);
                    }
                    // The copy of an online schema change may lack rows that the table had.
                    let effect =
                        if is_online_copy(name, action) { Effect::Rows } else { Effect::Values };
                    (effect, format!("{} was renamed to {id} with its rows", from.id()))
                }
                Action::Alter(Effect::Files) => {
                    (Effect::Files, format!("the tablespace of {id} was discarded or imported"))
                }
                Action::Alter(Effect::Rows) => {
                    let is_exchange = changes.iter().any(|(other, _)| other != name);
                    if is_exchange && emits(name) {
                        self.roster.set_filled(&id, true);
                    }
                    (Effect::Rows, format!("an ALTER TABLE added, removed or rekeyed rows of {id}"))
                }
                Action::Alter(_) if self.roster.contains(&id).is_none() => {
                    let limit = format!("only the keys of {MAX_TABLES} tables are compared");
                    (Effect::Rows, format!("the key of {id} may have changed, and {limit}"))
                }
                Action::Alter(effect) => {
                    (*effect, format!("an ALTER TABLE may have changed the values in {id}"))
                }
                Action::Column { old, new } => {
                    let full = |column: &str| format!("{id}.{}", column.to_lowercase());
                    if let (Some(old), None, true) = (old, new, self.roster.is_filled(&id)) {
                        self.remember(&full(old), repairs);
                    }
                    match new.as_deref().map(full).filter(|it| self.roster.set_dropped(it, false)) {
                        Some(new) => {
                            (Effect::Values, format!("{new} has replaced a dropped column"))
                        }
                        None => continue,
                    }
                }
                Action::Drop => {
                    self.drop_table(&id, repairs);
                    continue;
                }
                Action::Create | Action::Truncate => (Effect::None, String::new()),
            };
            if appears && self.roster.set_dropped(&id, false) {
                let reason = format!("{id} has replaced a table whose rows were not deleted");
                self.handle_gap(&id, Effect::Files, &reason, repairs);
            }
            if self.roster.is_filled(&id) {
                self.handle_gap(&id, effect, &reason, repairs);
            }
        }
    }

    fn drop_table(&mut self, id: &str, repairs: &mut Repairs) {
        let has_vanished = self.roster.has_vanished(id);
        self.handle_snapshot(id);
        self.roster.remove(id);
        self.created.remove(id);
        let was_held = repairs.handle_drop(id);
        if self.roster.set_filled(id, false) || was_held || has_vanished {
            self.remember(id, repairs);
        }
    }

    fn remember(&mut self, dropped: &str, repairs: &Repairs) {
        let earlier = self.roster.dropped();
        let limit = if repairs.is_enabled() { MAX_TABLES } else { MAX_DROPPED };
        if earlier.len() >= limit {
            for name in earlier {
                self.roster.set_dropped(&name, false);
            }
            let reason = format!(
                "{limit} tables and columns were dropped, and the task no longer detects it if \
                 one of their names is used again"
            );
            self.add(ANY_TABLE, &reason);
        }
        self.roster.set_dropped(dropped, true);
    }
}

/// Whether the action replaces a table with the copy that gh-ost or pt-online-schema-change has
/// filled from it. Any other table may have unrelated rows.
pub(super) fn is_online_copy(name: &Name, action: &Action) -> bool {
    let Action::RenameFrom(Name { database, table }) = action else { return false };
    *database == name.database && original_table(table) == Some(name.table.trim_start_matches('_'))
}

/// The table that those tools would copy to `table`, without leading underscores.
pub(super) fn original_table(table: &str) -> Option<&str> {
    let stem = table.strip_suffix("_gho").or(table.strip_suffix("_new"))?;
    Some(stem.strip_prefix('_')?.trim_start_matches('_'))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn forgetting_dropped_tables_is_a_gap() {
        let tables: BTreeSet<_> = (0..=MAX_DROPPED).map(|number| format!("d.t{number}")).collect();
        let mut gaps = Gaps::new(Report::default(), None, tables.clone()).unwrap();
        for table in tables {
            assert!(gaps.report.problems().is_empty());
            gaps.drop_table(&table, &mut Repairs::default());
        }
        assert!(gaps.report.problems()["gap.*"].contains("dropped"));
        assert!(gaps.roster.dropped().len() <= MAX_DROPPED);
    }

    #[test]
    fn the_gaps_in_an_offset_are_imported_and_a_snapshot_closes_those_of_values() {
        let stored = json!({"ottla_gap.d.a": "first", "ottla_gap.d.b.*": "second"});
        let report = Report::default();
        let gaps = Gaps::new(report.clone(), stored.as_object(), [].into()).unwrap();
        assert!(report.problems()["gap.d.b.*"].contains("second. Request a blocking snapshot"));
        gaps.handle_snapshot("d.a");
        gaps.handle_snapshot("d.b");
        assert!(report.problems().keys().eq(["gap.d.a"]));

        let restarted = Report::default();
        restarted.follow(&report);
        Gaps::new(restarted.clone(), json!({"ottla_gap.d.a": ""}).as_object(), [].into()).unwrap();
        assert!(restarted.problems().is_empty());
    }
}
