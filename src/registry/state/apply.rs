//! Applies records to the state and maintains its indexes.

use std::sync::Arc;

use bytes::Bytes;
use ottla_core::service::Origin;
use serde::Deserialize;
use serde_json::from_slice;
use tracing::warn;
use uuid::Uuid;

use super::{
    Config, Context, IdUse, ModeBody, Slot, State, Version, context_of,
    guid::guid_pairs,
    names::{bare, is_within},
    origin::Skip,
    qualify,
    record::{DeletedThrough, Key, RetiredId, SchemaValue},
    size::{CONTEXT_BYTES, RETIRED_ID_BYTES, schema_bytes, setting_bytes, version_bytes},
};
use crate::store::{Decision, Entry, Machine};

/// The unreadable records that are logged, and the overruled ones.
pub(super) const WARNINGS: usize = 20;

impl Machine for State {
    fn apply(&mut self, entry: &Entry, timestamp_ms: Option<i64>) {
        let applied = Key::decode(&entry.key).and_then(|key| {
            self.track_spelling(&key, entry);
            self.apply_value(key, entry.value.as_deref(), timestamp_ms)
        });
        if let Err(error) = applied {
            self.skipped += 1;
            if self.skipped <= WARNINGS {
                // The error's text could quote a sensitive property.
                let (cause, column) = (error.classify(), error.column());
                let key = entry.key.slice(..entry.key.len().min(256));
                warn!(?key, ?cause, column, "skipped an unreadable record of the schemas topic");
            }
        }
    }

    fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    fn set_origin(&mut self, origin: Option<Origin>) {
        self.origin = origin;
    }

    fn decide(&self, command: &[u8], now_ms: i64) -> Decision {
        self.decide_encoded(command, now_ms)
    }
}

/// The entries of [`State::referrers`] for a version's references.
fn reference_pairs(version: &Version) -> impl Iterator<Item = (Slot, Option<Slot>)> {
    version.schema.references.iter().map(|reference| {
        let subject = qualify(context_of(&version.subject), &reference.subject).into();
        (Slot { subject, version: reference.version }, Some(Slot::of(version)))
    })
}

fn id_use(version: &Version) -> IdUse {
    IdUse { id: version.id, deleted: version.deleted, slot: Some(Slot::of(version)) }
}

impl State {
    fn track_spelling(&mut self, key: &Key, entry: &Entry) {
        if matches!(key, Key::Noop { .. } | Key::ClearSubject { .. }) {
            return;
        }
        let own = key.encode();
        if own != entry.key {
            // A copy, because the entry shares the buffer of a whole fetch.
            let pair = (own, Bytes::copy_from_slice(&entry.key));
            match entry.value {
                Some(_) => self.foreign_keys.insert(pair),
                None => self.foreign_keys.remove(&pair),
            };
        }
    }

    fn apply_value(
        &mut self,
        key: Key,
        value: Option<&[u8]>,
        timestamp_ms: Option<i64>,
    ) -> serde_json::Result<()> {
        match (key, value) {
            (Key::Schema { subject, version }, value) => {
                self.apply_schema(Slot { subject: subject.into(), version }, value, timestamp_ms)?;
            }
            (Key::Config { subject }, value) => {
                let scope = subject.unwrap_or_default();
                let new = value.map(from_slice::<Config>).transpose()?;
                self.memory_bytes += new.as_ref().map_or(0, |new| setting_bytes(&scope, new));
                let old = match new {
                    Some(new) => self.configs.insert(scope.as_str().into(), Arc::new(new)),
                    None => self.configs.remove(scope.as_str()),
                };
                self.memory_bytes -= old.map_or(0, |old| setting_bytes(&scope, &*old));
            }
            (Key::Mode { subject }, value) => {
                let scope = subject.unwrap_or_default();
                let new = value.map(from_slice::<ModeBody>).transpose()?;
                self.memory_bytes += new.map_or(0, |new| setting_bytes(&scope, &new.mode));
                let old = match new {
                    Some(new) => self.modes.insert(scope.as_str().into(), new.mode),
                    None => self.modes.remove(scope.as_str()),
                };
                self.memory_bytes -= old.map_or(0, |old| setting_bytes(&scope, &old));
            }
            (Key::DeleteSubject { subject }, Some(value)) => {
                let DeletedThrough { version } = from_slice(value)?;
                self.soft_delete(&subject, version.filter(|last| *last > 0).unwrap_or(i32::MAX));
            }
            (Key::ClearSubject { subject }, Some(_)) => self.clear(&subject.unwrap_or_default()),
            (Key::Context { context, .. }, value) => {
                self.context_mut(&context).is_declared = value.is_some();
            }
            (Key::Noop { .. }, Some(value)) => {
                if let Ok(RetiredId { context, id, identity }) = from_slice(value) {
                    let identity = Uuid::try_parse(&identity).unwrap_or_default();
                    self.retire(&context, id, identity);
                } else if let Ok(Skip { context, origin }) = from_slice(value) {
                    self.context_mut(&context).origin = Some(origin);
                }
            }
            (Key::DeleteSubject { .. } | Key::ClearSubject { .. } | Key::Noop { .. }, None) => {}
        }
        Ok(())
    }

    fn apply_schema(
        &mut self,
        slot: Slot,
        value: Option<&[u8]>,
        timestamp_ms: Option<i64>,
    ) -> serde_json::Result<()> {
        #[derive(Deserialize)]
        struct OnlyId {
            id: i32,
        }
        let parsed = value.map(from_slice::<SchemaValue>).transpose().inspect_err(|_| {
            // Records may carry the ID of a schema in an unknown format, so it is never assigned.
            if let Some(Ok(OnlyId { id })) = value.map(from_slice) {
                self.retire(context_of(&slot.subject), id, Uuid::nil());
            }
        })?;
        self.cleared.remove(&slot);
        let released = self.release(&slot);
        if let Some(mut value) = parsed {
            value.ts = value.ts.or(timestamp_ms);
            self.admit(value.into_version(Arc::clone(&slot.subject), slot.version));
        }
        if let Some(id) = released {
            self.reinstate(context_of(&slot.subject), id);
        }
        Ok(())
    }

    fn soft_delete(&mut self, subject: &str, last: i32) {
        let live = self.versions(subject).filter(|live| !live.deleted && live.version <= last);
        for version in live.cloned().collect::<Vec<_>>() {
            self.remove(&Slot::of(&version));
            self.insert(Version { deleted: true, ..Version::clone(&version) });
        }
    }

    fn clear(&mut self, scope: &str) {
        let subjects = self.subjects_with_prefix(scope).filter(|name| is_within(name, scope));
        let deleted = subjects.flat_map(|name| self.versions(name)).filter(|found| found.deleted);
        for slot in deleted.map(|version| Slot::of(version)).collect::<Vec<_>>() {
            if let Some(id) = self.release(&slot) {
                self.reinstate(context_of(&slot.subject), id);
            }
            self.cleared.insert(slot);
        }
    }

    pub(super) fn context_mut(&mut self, context: &str) -> &mut Context {
        self.contexts.entry(bare(context).into()).or_insert_with(|| {
            self.memory_bytes += CONTEXT_BYTES + bare(context).len();
            Context::default()
        })
    }

    fn retire(&mut self, context: &str, id: i32, identity: Uuid) {
        if self.reserve(context, id).retired.insert(id, identity).is_none() {
            self.memory_bytes += RETIRED_ID_BYTES;
        }
    }

    fn reserve(&mut self, context: &str, id: i32) -> &mut Context {
        let context = self.context_mut(context);
        context.max_id = context.max_id.max(id);
        context
    }

    /// The version's slot must be free.
    pub(super) fn insert(&mut self, mut version: Version) {
        if let Some((name, _)) = self.subjects.get_key_value(&*version.subject) {
            version.subject = Arc::clone(name);
        }
        let twin = self.schema(context_of(&version.subject), version.id);
        if let Some(twin) = twin.filter(|twin| twin.schema == version.schema) {
            version.schema = Arc::clone(&twin.schema);
        }
        let version = Arc::new(version);
        self.guids.extend(guid_pairs(&version));
        self.referrers.extend(reference_pairs(&version));

        let context = self.reserve(context_of(&version.subject), version.id);
        context.uses.insert(id_use(&version), Arc::clone(&version));
        let count = context.contents.entry((version.schema.content, version.id)).or_default();
        *count += 1;
        if *count == 1 {
            self.memory_bytes += schema_bytes(&version.schema);
        }
        self.memory_bytes += version_bytes(&version);

        let subject = self.subjects.entry(Arc::clone(&version.subject)).or_default();
        subject.live += usize::from(!version.deleted);
        subject.forms[version.schema.form as usize] += 1;
        subject.versions.insert(version.version, version);
    }

    pub(super) fn remove(&mut self, slot: &Slot) {
        let Some(subject) = self.subjects.get_mut(&*slot.subject) else { return };
        let Some(version) = subject.versions.remove(&slot.version) else { return };
        subject.live -= usize::from(!version.deleted);
        subject.forms[version.schema.form as usize] -= 1;
        if subject.versions.is_empty() {
            self.subjects.remove(&*slot.subject);
        }

        let context = self.context_mut(context_of(&slot.subject));
        context.uses.remove(&id_use(&version));
        let content = (version.schema.content, version.id);
        if let Some(count) = context.contents.remove(&content).filter(|count| *count > 1) {
            context.contents.insert(content, count - 1);
        } else {
            self.memory_bytes -= schema_bytes(&version.schema);
        }
        self.memory_bytes -= version_bytes(&version);

        for pair in guid_pairs(&version) {
            self.guids.remove(&pair);
        }
        for pair in reference_pairs(&version) {
            self.referrers.remove(&pair);
        }
    }
}
