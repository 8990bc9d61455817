//! The registry's state: subjects, versions, IDs, configs and modes. No I/O.
//!
//! `apply` builds it from the records of `_schemas`, and `command` decides which records to write.
//! This file has the indexes and the queries, none of which parses a schema.
//!
//! Invariants:
//! - Within a context, an ID never names two schemas, even after a permanent deletion, a restore or
//!   a failover.
//! - Compacting the records that Ottla wrote does not change the state that they build.
//! - A version outlives the versions that refer to it.
//! - Applying a record never parses a schema, so a mirrored schema is served even if Ottla's
//!   parsers would reject it.

mod apply;
mod candidate;
mod command;
mod compatibility;
mod conflicts;
mod contract;
mod delete;
mod equivalent;
mod guid;
mod names;
mod origin;
mod record;
mod references;
mod register;
mod schema;
mod settings;
mod size;
mod tags;
#[cfg(test)]
mod tests;

use std::{borrow::Cow, fmt, ops::Bound, sync::Arc};

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use ottla_core::service::Origin;
use uuid::Uuid;

pub(crate) use candidate::Candidate;
pub use candidate::SchemaRequest;
pub(crate) use command::{Command, Outcome};
pub use compatibility::Level;
pub(crate) use contract::Contract;
pub use contract::{Metadata, RuleSet};
pub(crate) use delete::Seen;
pub(crate) use equivalent::Matching;
use names::bare;
pub(crate) use names::{DEFAULT_CONTEXT, context_of, describe, is_global, name_of, qualify};
pub(crate) use record::to_json;
pub(crate) use schema::{Digest, LATEST, Reference};
pub use schema::{StoredSchema, Version};
pub(crate) use settings::{Config, Mode, ModeBody, Patch, dropped_members};
pub(crate) use tags::TaggedRequest;

use crate::error::ApiError;

/// A version's place.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Slot {
    subject: Arc<str>,
    version: i32,
}

impl Slot {
    fn of(version: &Version) -> Self {
        Self { subject: Arc::clone(&version.subject), version: version.version }
    }
}

/// One use of an ID. Live uses sort first. In all indexes, a slot of `None` starts a range.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct IdUse {
    id: i32,
    deleted: bool,
    slot: Option<Slot>,
}

/// A subject that has at least one version.
#[derive(Clone, Default, PartialEq)]
struct Subject {
    versions: OrdMap<i32, Arc<Version>>,
    /// The number of versions that are not soft-deleted.
    live: usize,
    /// The number of versions in each [`schema::Form`].
    forms: [usize; 3],
}

/// A namespace of IDs.
#[derive(Clone, Default, PartialEq)]
struct Context {
    uses: OrdMap<IdUse, Arc<Version>>,
    /// The number of versions with each content and ID.
    contents: OrdMap<(Digest, i32), usize>,
    /// The identity of each ID that has lost a version permanently.
    retired: OrdMap<i32, Uuid>,
    /// The versions as their records have them, if those gave an ID a second schema.
    overruled: OrdMap<(i32, Slot), Arc<Version>>,
    max_id: i32,
    /// The last origin after which it has skipped IDs.
    origin: Option<String>,
    /// Whether it has a CONTEXT record.
    is_declared: bool,
}

/// An immutable snapshot of the registry. A clone is cheap.
///
/// A `subject` argument is a name that [`qualify`] returned. A `context` may omit its leading dot.
#[derive(Clone, Default)]
pub struct State {
    subjects: OrdMap<Arc<str>, Subject>,
    /// By name without the leading dot.
    contexts: OrdMap<Arc<str>, Context>,
    guids: OrdSet<(Uuid, Option<Slot>)>,
    /// Pairs of a referenced version and a version that refers to it.
    referrers: OrdSet<(Slot, Option<Slot>)>,
    configs: OrdMap<Arc<str>, Arc<Config>>,
    modes: OrdMap<Arc<str>, Mode>,
    /// Pairs of Ottla's spelling of a key and another registry's. Compaction keeps a record for
    /// each spelling, so a deletion needs a tombstone for each.
    foreign_keys: OrdSet<(Bytes, Bytes)>,
    /// Versions that a CLEAR_SUBJECT record removed, but whose records have no tombstone.
    cleared: OrdSet<Slot>,
    /// The number of unreadable records.
    skipped: usize,
    /// The number of records that were overruled.
    conflicts: usize,
    /// The estimates of [`size`], summed over the state.
    memory_bytes: usize,
    /// The topic's current origin. Only the writer's copy has one.
    origin: Option<Origin>,
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut state = f.debug_struct("State");
        let versions: usize = self.contexts.values().map(|context| context.uses.len()).sum();
        state.field("subjects", &self.subjects.len()).field("versions", &versions);
        state.finish_non_exhaustive()
    }
}

impl State {
    fn context(&self, context: &str) -> Option<&Context> {
        self.contexts.get(bare(context))
    }

    fn at(&self, slot: &Slot) -> Option<&Version> {
        self.version(&slot.subject, slot.version)
    }

    /// A version with this ID: a live one if there is one, otherwise a soft-deleted one.
    #[must_use]
    pub(crate) fn schema(&self, context: &str, id: i32) -> Option<&Version> {
        self.versions_of_id(context, id).next()
    }

    /// The versions with this ID: first the live ones, then the soft-deleted ones.
    pub(crate) fn versions_of_id<'a>(
        &'a self,
        context: &str,
        id: i32,
    ) -> impl Iterator<Item = &'a Version> + use<'a> {
        let first = IdUse { id, deleted: false, slot: None };
        let uses = self.context(context).map(|context| context.uses.range(first..));
        let versions = uses.into_iter().flatten().map(|(_, version)| &**version);
        versions.take_while(move |version| version.id == id)
    }

    /// The live or the soft-deleted versions of `subject` that have this ID.
    pub(crate) fn uses_under<'a>(
        &'a self,
        subject: &str,
        id: i32,
        deleted: bool,
    ) -> impl Iterator<Item = &'a Version> + use<'a> {
        let known = self.subjects.get_key_value(subject).zip(self.context(context_of(subject)));
        let uses = known.map(|((subject, _), context)| {
            let bound = |version| IdUse {
                id,
                deleted,
                slot: Some(Slot { subject: Arc::clone(subject), version }),
            };
            context.uses.range(bound(i32::MIN)..=bound(i32::MAX))
        });
        uses.into_iter().flatten().map(|(_, version)| &**version)
    }

    /// Whether a live version of `subject` has this ID.
    #[must_use]
    pub(crate) fn is_live_under(&self, subject: &str, id: i32) -> bool {
        self.uses_under(subject, id, false).next().is_some()
    }

    /// The highest ID that the context has used.
    #[must_use]
    pub(crate) fn max_id(&self, context: &str) -> i32 {
        self.context(context).map_or(0, |context| context.max_id)
    }

    /// A version, which may be soft-deleted.
    #[must_use]
    pub fn version(&self, subject: &str, version: i32) -> Option<&Version> {
        self.subjects.get(subject)?.versions.get(&version).map(|version| &**version)
    }

    /// The versions of a subject in ascending order, soft-deleted ones included.
    pub fn versions<'a>(
        &'a self,
        subject: &str,
    ) -> impl DoubleEndedIterator<Item = &'a Arc<Version>> + use<'a> {
        self.subjects.get(subject).into_iter().flat_map(|subject| subject.versions.values())
    }

    /// The highest live version.
    #[must_use]
    pub fn latest(&self, subject: &str) -> Option<&Version> {
        let versions = &self.subjects.get(subject).filter(|subject| subject.live > 0)?.versions;
        versions.values().rev().map(|version| &**version).find(|version| !version.deleted)
    }

    /// Whether the subject has a live version.
    #[must_use]
    pub(crate) fn is_live(&self, subject: &str) -> bool {
        self.subjects.get(subject).is_some_and(|subject| subject.live > 0)
    }

    /// Fails unless the subject has a live version or, with `deleted`, any version.
    pub(crate) fn check_exists(&self, subject: &str, deleted: bool) -> Result<(), ApiError> {
        let exists =
            if deleted { self.subjects.contains_key(subject) } else { self.is_live(subject) };
        if exists { Ok(()) } else { Err(ApiError::subject_not_found(subject)) }
    }

    /// The version with this number, or the latest for -1. Soft-deleted ones count with `deleted`.
    pub fn select(&self, subject: &str, version: i32, deleted: bool) -> Result<&Version, ApiError> {
        self.check_exists(subject, deleted)?;
        let found = match version {
            LATEST if deleted => self.versions(subject).next_back().map(|version| &**version),
            LATEST => self.latest(subject),
            _ => self.version(subject, version).filter(|found| deleted || !found.deleted),
        };
        found.ok_or_else(|| ApiError::version_not_found(subject, version))
    }

    /// The subjects whose qualified names start with `prefix`, soft-deleted ones included.
    pub fn subjects_with_prefix<'a>(&'a self, prefix: &str) -> impl Iterator<Item = &'a Arc<str>> {
        let rest = self.subjects.range::<_, str>((Bound::Included(prefix), Bound::Unbounded));
        rest.map(|(name, _)| name).take_while(move |name| name.starts_with(prefix))
    }

    /// The contexts other than the default one, each with its leading dot.
    pub(crate) fn named_contexts(&self) -> impl Iterator<Item = String> {
        let listed = self.contexts.iter().filter(|(name, context)| {
            !name.is_empty() && (context.is_declared || !context.uses.is_empty())
        });
        listed.map(|(name, _)| format!(".{name}"))
    }

    /// The versions that refer directly to `target`, soft-deleted ones included.
    pub fn referrers<'a>(
        &'a self,
        target: &Version,
    ) -> impl Iterator<Item = &'a Version> + use<'a> {
        let target = Slot::of(target);
        let pairs = self.referrers.range((target.clone(), None)..);
        let pairs = pairs.take_while(move |(referenced, _)| *referenced == target);
        pairs.filter_map(|(_, referrer)| self.at(referrer.as_ref()?))
    }

    /// The subject that `subject` is an alias of, or `subject`. Aliases do not chain.
    #[must_use]
    pub fn resolve_alias<'a>(&'a self, subject: &'a str) -> Cow<'a, str> {
        let alias = self.own_config(subject).and_then(|config| config.alias.as_deref());
        match alias.filter(|alias| !alias.is_empty()) {
            Some(alias) => qualify(context_of(subject), alias).into(),
            None => subject.into(),
        }
    }
}
