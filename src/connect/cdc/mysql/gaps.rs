//! Finds the statements that change captured rows without events, and keeps them in the offset.
//! No I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    roster::{MAX_TABLES, Roster},
    settings::Settings,
    stream::{Action, Ddl, Effect, Name},
    table::Table,
};
use crate::api::{Report, Result, SourceOffset};

/// Precedes a problem's key in the name of its field.
const PREFIX: &str = "ottla_";
/// Further gaps become one for all tables.
const MAX_GAPS: usize = 100;
pub(super) const ANY_TABLE: &str = "*";

pub(super) struct Gaps {
    report: Report,
    /// The reasons, by the keys of their problems.
    reasons: BTreeMap<String, String>,
    pub roster: Roster,
    pub is_changed: bool,
}

impl Gaps {
    pub(super) fn new(
        report: Report,
        offset: Option<&SourceOffset>,
        tables: BTreeSet<String>,
    ) -> Result<Self> {
        let roster = Roster::new(offset, &tables)?;
        let gap = |(field, reason): (&String, &serde_json::Value)| {
            let key = field.strip_prefix(PREFIX).filter(|key| key.starts_with("gap."))?;
            Some((key.to_owned(), reason.as_str().unwrap_or_default().to_owned()))
        };
        let reasons = offset.into_iter().flatten().filter_map(gap).collect();
        let mut gaps = Self { report, reasons, roster, is_changed: false };
        gaps.publish();
        Ok(gaps)
    }

    pub(super) fn add_to_offset(&mut self, offset: &mut SourceOffset) {
        offset
            .extend(self.reasons.iter().map(|(key, it)| (format!("{PREFIX}{key}"), (**it).into())));
        self.roster.add_to_offset(offset);
        self.is_changed = false;
    }

    /// `subject` is a table, or `<table>.*` if a snapshot closes the gap.
    pub(super) fn add(&mut self, subject: &str, reason: &str) {
        self.remove_dismissed();
        let subject = if self.reasons.len() < MAX_GAPS { subject } else { ANY_TABLE };
        self.reasons.insert(format!("gap.{subject}"), reason.to_owned());
        self.publish();
    }

    pub(super) fn remove_dismissed(&mut self) {
        for key in self.report.take_dismissed() {
            self.is_changed |= self.reasons.remove(&key).is_some();
        }
    }

    /// Shows a change of `reasons` in the status and in the next offset.
    fn publish(&mut self) {
        let problem = |(key, reason): (&String, &String)| {
            let advice = if key.ends_with(".*") && key != "gap.*" {
                "Request a blocking snapshot of the table, or set ottla.exact.copy=true for later \
                 changes."
            } else {
                "Compare or rebuild the copies, because a snapshot delivers no deletes."
            };
            (key.clone(), format!("The records may differ from the database: {reason}. {advice}"))
        };
        self.report.set_copied_problems(self.reasons.iter().map(problem).collect());
        self.is_changed = true;
    }

    /// Precedes the first streamed rows of a table, and those after each change of its columns.
    pub(super) fn handle_rows(&mut self, table: &Table, settings: &Settings) {
        let id = &*table.id;
        if self.roster.contains(id) == Some(false)
            && settings.snapshots(id)
            && !self.reasons.contains_key(&format!("gap.{id}.*"))
        {
            let reason = format!("no snapshot has {id}, which the user could not see at first");
            self.add(&format!("{id}.*"), &reason);
        }
        self.roster.add(id);
        self.roster.set_filled(id, true);
        self.handle_key(table);
    }

    /// Precedes records of a table.
    pub(super) fn handle_key(&mut self, Table { id, key_form, .. }: &Table) {
        if self.roster.replace_key(*key_form) {
            let reason =
                format!("the key of {id} has changed, so no record replaces an earlier one");
            self.add(id, &reason);
        }
    }

    /// Follows a complete snapshot of a table.
    pub(super) fn handle_snapshot(&mut self, id: &str) {
        if self.reasons.remove(&format!("gap.{id}.*")).is_some() {
            self.publish();
        }
    }

    /// Follows a change of the config that starts or stops capturing a table.
    pub(super) fn handle_selection(&mut self, id: String, is_captured: bool) {
        if !is_captured {
            self.roster.remove(&id);
            return self.remember(&id);
        }
        self.roster.add(&id);
        if self.roster.set_dropped(&id, false) {
            self.add(&id, &format!("{id} was not captured for a while"));
        }
    }

    /// Returns the tables that need a snapshot, with `ottla.exact.copy`.
    pub(super) fn handle_ddl(&mut self, ddl: &Ddl, settings: &Settings) -> Vec<Name> {
        let changes = match ddl {
            Ddl::Tables(changes) => changes,
            Ddl::Database { name, is_drop } => {
                let inside = |id: &&String| *is_drop && id.starts_with(&format!("{name}."));
                self.roster.filled().iter().filter(inside).for_each(|id| self.drop_table(id));
                return Vec::new();
            }
        };
        let emits = |name: &Name| settings.emits(&name.database, &name.table);
        let mut stale = Vec::new();
        // The server drops columns first, whatever the order of the clauses.
        let (drops, others): (Vec<_>, Vec<_>) =
            changes.iter().partition(|(_, it)| matches!(it, Action::Column { new: None, .. }));
        for (name, action) in drops.into_iter().chain(others) {
            let id = name.id();
            if matches!(action, Action::Create | Action::RenameFrom(_)) && emits(name) {
                self.roster.add(&id);
            }
            let (effect, reason) = match action {
                Action::RenameFrom(from) => {
                    let has_rows = !emits(from) || self.roster.is_filled(&from.id());
                    if !changes.iter().any(|(to, it)| to == from && is_online_copy(to, it)) {
                        self.drop_table(&from.id());
                    }
                    if has_rows && emits(name) {
                        self.roster.set_filled(&id, true);
                    }
                    (Effect::Values, format!("{} was renamed to {id} with its rows", from.id()))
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
                        self.remember(&full(old));
                    }
                    match new.as_deref().map(full).filter(|it| self.roster.set_dropped(it, false)) {
                        Some(new) => {
                            (Effect::Values, format!("{new} has replaced a dropped column"))
                        }
                        None => continue,
                    }
                }
                Action::Drop => {
                    self.drop_table(&id);
                    continue;
                }
                Action::Create | Action::Truncate => (Effect::None, String::new()),
            };
            if matches!(action, Action::Create | Action::RenameFrom(_))
                && self.roster.set_dropped(&id, false)
            {
                self.add(&id, &format!("{id} has replaced a table whose rows were not deleted"));
            }
            if effect == Effect::None || !self.roster.is_filled(&id) {
                continue;
            }
            if effect == Effect::Rows {
                self.add(&id, &reason);
            }
            if settings.is_exact_copy {
                stale.retain(|other| other != name);
                stale.push(name.clone());
            } else if effect == Effect::Values {
                self.add(&format!("{id}.*"), &reason);
            }
        }
        stale
    }

    fn drop_table(&mut self, id: &str) {
        self.handle_snapshot(id);
        self.roster.remove(id);
        if self.roster.set_filled(id, false) {
            self.remember(id);
        }
    }

    fn remember(&mut self, dropped: &str) {
        let earlier = self.roster.dropped();
        if earlier.len() >= MAX_GAPS {
            for name in earlier {
                self.roster.set_dropped(&name, false);
            }
            let reason = format!(
                "{MAX_GAPS} tables and columns were dropped, and the task no longer detects it if \
                 one of their names is used again"
            );
            self.add(ANY_TABLE, &reason);
        }
        self.roster.set_dropped(dropped, true);
    }
}

/// Whether the action replaces a table with the copy that gh-ost or pt-online-schema-change has
/// filled with the same rows. Any other table may lack some of them.
fn is_online_copy(name: &Name, action: &Action) -> bool {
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
        let tables: BTreeSet<_> = (0..=MAX_GAPS).map(|number| format!("d.t{number}")).collect();
        let mut gaps = Gaps::new(Report::default(), None, tables.clone()).unwrap();
        for table in tables {
            assert!(gaps.report.problems().is_empty());
            gaps.drop_table(&table);
        }
        assert!(gaps.report.problems()["gap.*"].contains("dropped"));
        assert!(gaps.roster.dropped().len() <= MAX_GAPS);
    }

    /// The fields are those of release 0.4.0.
    #[test]
    fn a_dismissed_gap_leaves_the_offset_and_can_open_again() {
        let stored = json!({"ottla_gap.d.a": "a", "ottla_gap.d.b.*": "b"});
        let report = Report::default();
        let mut gaps = Gaps::new(report.clone(), stored.as_object(), [].into()).unwrap();
        let fields = |gaps: &mut Gaps| {
            let mut offset = SourceOffset::new();
            gaps.add_to_offset(&mut offset);
            Vec::from_iter(offset.into_iter().map(|it| it.0).filter(|it| it.contains("gap")))
        };
        assert_eq!(fields(&mut gaps), ["ottla_gap.d.a", "ottla_gap.d.b.*"]);
        report.dismiss_all();
        gaps.add("d.a", "again");
        assert_eq!(fields(&mut gaps), ["ottla_gap.d.a"]);
        assert!(report.problems()["gap.d.a"].contains("again"));
    }
}
