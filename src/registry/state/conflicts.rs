//! Mirrored SCHEMA records that give an existing ID another schema.
//!
//! The first schema keeps the ID. The later record is *overruled*: its version is served with the
//! first schema, so that no client writes data under an ID that consumers read differently. Its own
//! schema resolves only by GUID.

use std::{collections::BTreeSet, sync::Arc};

use tracing::warn;

use super::{
    Slot, State, Version,
    apply::WARNINGS,
    context_of,
    guid::guid_pairs,
    record::{Key, SchemaValue},
};
use crate::store::Entry;

impl State {
    /// Inserts the version of a record. Its slot must be free.
    pub(super) fn admit(&mut self, version: Version) {
        let first = self.schema(context_of(&version.subject), version.id).filter(|first| {
            first.schema.content != version.schema.content
                || first.schema.contract != version.schema.contract
        });
        let Some(first) = first else { return self.insert(version) };
        let served =
            Version { guid: first.guid, schema: Arc::clone(&first.schema), ..version.clone() };
        self.conflicts += 1;
        if self.conflicts <= WARNINGS {
            let Version { subject, version, id, .. } = &version;
            warn!(
                ?subject,
                version,
                id,
                "a record of the schemas topic gives an ID a second schema; serving the first"
            );
        }
        self.insert(served);
        self.guids.extend(guid_pairs(&version));
        let context = self.context_mut(context_of(&version.subject));
        context.overruled.insert((version.id, Slot::of(&version)), Arc::new(version));
    }

    /// Removes the version of a record, and returns its ID.
    pub(super) fn release(&mut self, slot: &Slot) -> Option<i32> {
        let id = self.at(slot)?.id;
        self.remove(slot);
        let context = self.context_mut(context_of(&slot.subject));
        if let Some(recorded) = context.overruled.remove(&(id, slot.clone())) {
            for pair in guid_pairs(&recorded) {
                self.guids.remove(&pair);
            }
        }
        Some(id)
    }

    /// Admits an ID's overruled records again if they are its only ones, as a node would that
    /// loads the compacted topic.
    pub(super) fn reinstate(&mut self, context: &str, id: i32) {
        let uses = self.versions_of_id(context, id).map(|served| {
            Some(Version { deleted: served.deleted, ..self.overruled(served)?.clone() })
        });
        let recorded: Vec<_> = uses.collect::<Option<_>>().unwrap_or_default();
        for version in &recorded {
            self.release(&Slot::of(version));
        }
        for version in recorded {
            self.admit(version);
        }
    }

    /// What the record of a served version has, if it is overruled.
    pub(super) fn overruled(&self, served: &Version) -> Option<&Version> {
        let overruled = &self.context(context_of(&served.subject))?.overruled;
        overruled.get(&(served.id, Slot::of(served))).map(|recorded| &**recorded)
    }

    /// Records that must precede `entries`. Once the first record of an ID is replaced, compaction
    /// would let an overruled one win, so those are rewritten as they are served.
    pub(super) fn settle_conflicts(&self, entries: &[Entry]) -> Vec<Entry> {
        if self.conflicts == 0 {
            return Vec::new();
        }
        let replaced = entries.iter().filter_map(|entry| match Key::decode(&entry.key) {
            Ok(Key::Schema { subject, version }) => self.version(&subject, version),
            _ => None,
        });
        let ids: BTreeSet<_> = replaced.map(|old| (context_of(&old.subject), old.id)).collect();
        let uses = ids.into_iter().flat_map(|(context, id)| self.versions_of_id(context, id));
        let overruled = uses.filter(|served| self.overruled(served).is_some());
        overruled.map(|served| SchemaValue::of(served).entry()).collect()
    }
}
