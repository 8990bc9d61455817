//! Records the rewrites and the truncated partitions that the stream does not have. No I/O.
//!
//! Any later statement that replaces the file erases the traces of a `TRUNCATE`, so each new file of a
//! partition that is published via its root is a gap.

use super::{
    advice,
    coverage::Source,
    ledger::{Ledger, State},
};
use crate::postgres::settings::Settings;

pub(super) fn compare(ledger: &mut Ledger, sources: &[Source<'_>], settings: &Settings) {
    for source @ Source { leaf, target, .. } in sources {
        let Some(entry) = ledger.tables.get_mut(&leaf.oid) else { continue };
        let known = std::mem::replace(&mut entry.footprint, leaf.storage.footprint.clone());
        // The other states have a gap, or no rows in the topic.
        let is_watched = !matches!(entry.state, State::Unread | State::Uncovered)
            && settings.emits(&target.schema, &target.name);
        if !is_watched || [0, entry.footprint.file].contains(&known.file) {
            continue;
        }
        if leaf.oid != target.oid && !settings.accepts_lost_truncates {
            ledger.add_gap(&target.id(), &advice::new_file(leaf));
        }
        note_rewrite(ledger, source, leaf.storage.rewritten_since(&known), settings);
    }
}

fn note_rewrite(
    ledger: &mut Ledger,
    source: &Source<'_>,
    mut columns: Vec<&str>,
    settings: &Settings,
) {
    let (target, id) = (source.target, source.target.id());
    let is_key = |name: &&str| target.key.iter().any(|key| key == name);
    if columns.iter().any(is_key) {
        ledger
            .add_gap(&id, "ALTER TABLE has rewritten a column of the key, and may have changed it");
    }
    columns.retain(|name| {
        let column = format!("{id}.{name}");
        settings.columns.accepts(&column) && !source.lacks(name) && !ledger.has_gap(&column)
    });
    let Some(entry) = ledger.tables.get(&source.leaf.oid) else { return };
    if columns.is_empty() || entry.state == State::Behind {
        return;
    }
    if source.is_repaired {
        return ledger.add_gap(&id, &format!("ALTER TABLE has rewritten {}", columns.join(", ")));
    }
    columns.retain(|name| !is_key(name));
    if !columns.is_empty() {
        ledger.add_loss(&format!("{id}.*"), &advice::rewritten(target, &columns));
    }
}
