//! Deletes dropped objects after their grace period, and objects that were never committed.
//!
//! Invariant: an object is deleted only if a committed manifest has dropped it, or if this writer
//! created it and knows that no manifest lists it or ever will.

use super::{
    edit::{NeedsPage, Pages},
    keys::ObjectId,
    manifest::{Dropped, Garbage, Manifest},
    policy::{Now, Policy},
};

/// The most objects in one deletion, unless they are one page's chunks.
const BATCH: usize = 64;

/// The progress of one writer's deletions.
#[derive(Debug, Default)]
pub(super) struct Collector {
    /// Keys that no manifest lists.
    orphans: Vec<String>,
    /// Entries of the manifest whose objects are deleted.
    deleted: Vec<Garbage>,
    /// A dropped page whose chunks are deleted. It goes last, so that a successor can resume.
    emptied: Option<ObjectId>,
}

/// What a successful deletion achieves.
#[derive(Debug)]
pub(super) enum Sweep {
    Orphans(usize),
    ChunksOf(ObjectId),
    Entries(Vec<Garbage>),
}

impl Collector {
    pub(super) fn abandon(&mut self, keys: impl IntoIterator<Item = String>) {
        self.orphans.extend(keys);
    }

    /// For an upload that may have succeeded. A long outage must not grow the list, so later ones
    /// stay in the bucket until their topic is purged.
    pub(super) fn abandon_if_few(&mut self, key: String) {
        self.orphans.extend((self.orphans.len() < BATCH).then_some(key));
    }

    pub(super) fn into_orphans(self) -> Vec<String> {
        self.orphans
    }

    pub(super) fn next_orphans(&self) -> Option<(Vec<String>, Sweep)> {
        let keys: Vec<_> = self.orphans.iter().take(BATCH).cloned().collect();
        let sweep = Sweep::Orphans(keys.len());
        (!keys.is_empty()).then_some((keys, sweep))
    }

    fn remaining<'a>(&self, manifest: &'a Manifest) -> impl Iterator<Item = &'a Dropped> {
        manifest.dropped.iter().filter(|dropped| !self.deleted.contains(&dropped.garbage))
    }

    pub(super) fn next_due_ms(&self, manifest: &Manifest, policy: &Policy) -> Option<i64> {
        self.remaining(manifest).map(|it| it.at_ms.saturating_add(policy.delete_delay_ms)).min()
    }

    /// The next keys whose grace period has passed.
    pub(super) fn next_dropped(
        &self,
        manifest: &Manifest,
        policy: &Policy,
        pages: &Pages,
        now: Now,
    ) -> Result<Option<(Vec<String>, Sweep)>, NeedsPage> {
        let place = manifest.place;
        let is_due =
            |it: &&Dropped| now.has_reached(it.at_ms.saturating_add(policy.delete_delay_ms));
        let (mut keys, mut entries) = (Vec::new(), Vec::new());
        for Dropped { garbage, .. } in self.remaining(manifest).filter(is_due) {
            keys.push(match garbage {
                Garbage::Chunk(object) => object.chunk_key(place),
                Garbage::Page(object) => object.page_key(place),
                Garbage::PageAndChunks(page) if self.emptied == Some(page.object) => {
                    page.object.page_key(place)
                }
                Garbage::PageAndChunks(_) if !keys.is_empty() => break,
                Garbage::PageAndChunks(page) => {
                    let Some(chunks) = pages.chunks(page)? else { continue };
                    let whole = chunks.iter().filter(|chunk| !chunk.is_shortened);
                    let keys = whole.map(|chunk| chunk.object.chunk_key(place)).collect();
                    return Ok(Some((keys, Sweep::ChunksOf(page.object))));
                }
            });
            entries.push(*garbage);
            if keys.len() == BATCH {
                break;
            }
        }
        Ok((!keys.is_empty()).then_some((keys, Sweep::Entries(entries))))
    }

    pub(super) fn handle_swept(&mut self, sweep: Sweep) {
        match sweep {
            Sweep::Orphans(count) => drop(self.orphans.drain(..count)),
            Sweep::ChunksOf(page) => self.emptied = Some(page),
            Sweep::Entries(entries) => self.deleted.extend(entries),
        }
    }

    /// Whether the manifest still lists objects that are deleted.
    pub(super) fn has_deleted(&self) -> bool {
        !self.deleted.is_empty()
    }

    /// Whether so many are deleted that the manifest should forget them before more are.
    pub(super) fn is_full(&self) -> bool {
        self.deleted.len() >= 4 * BATCH
    }

    /// Removes the entries of deleted objects from the next revision.
    pub(super) fn forget_in(&self, next: &mut Manifest) {
        next.dropped.retain(|dropped| !self.deleted.contains(&dropped.garbage));
    }

    pub(super) fn handle_manifest(&mut self, stored: &Manifest) {
        self.deleted.retain(|garbage| stored.dropped.iter().any(|it| it.garbage == *garbage));
    }
}
