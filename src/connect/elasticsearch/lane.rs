//! Decides what a lane sends next, and what a response leaves in it. No I/O.
//!
//! All actions of one document are in one *lane*, and a lane has one request in flight.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ottla_connect_api::{Error, Result};

use super::{
    action::{Action, Operation},
    response::{Outcome, Reply},
};

/// An action, and where its final outcome goes. That stays `None` if the action was never sent.
pub(super) type Slot<'a> = (&'a Action, &'a mut Option<Outcome>);

pub(super) trait Lane: Send {
    /// The number of actions that are not finished.
    fn remaining(&self) -> usize;

    /// Adds at least one item, if any action remains.
    fn fill(&self, request: &mut Request);

    /// Takes the replies to the items of the last `fill`. Returns the first transient error.
    fn settle(&mut self, replies: Vec<Reply>) -> Result<Option<Error>>;
}

pub(super) struct Request {
    pub(super) operations: Vec<Operation>,
    pub(super) body: Vec<u8>,
    max_items: usize,
    max_bytes: usize,
}

impl Request {
    pub(super) const fn new(max_items: usize, max_bytes: usize) -> Self {
        Self { operations: Vec::new(), body: Vec::new(), max_items, max_bytes }
    }

    /// Adds an item from the parts of its two lines, or returns false if the request is full.
    pub(super) fn add(&mut self, operation: Operation, target: &[&[u8]], source: &[&[u8]]) -> bool {
        let start: [&[u8]; 3] = [b"{\"", operation.name().as_bytes(), b"\":{"];
        let middle: [&[u8]; 1] = [b"}}\n"];
        let end: [&[u8]; 1] = [if operation == Operation::Delete { b"" } else { b"\n" }];
        let parts = start.iter().chain(target).chain(&middle).chain(source).chain(&end);
        let bytes = self.body.len() + parts.clone().map(|part| part.len()).sum::<usize>();
        let count = self.operations.len();
        if count > 0 && (count >= self.max_items || bytes > self.max_bytes) {
            return false;
        }
        parts.for_each(|part| self.body.extend_from_slice(part));
        self.operations.push(operation);
        true
    }
}

pub(super) fn in_index(action: &Action, error: Error) -> Error {
    error.context(format!("cannot write to '{}'", action.index))
}

/// The lane of `write.method=insert`. If an action must be retried, every later action of its
/// document is sent again after it, even one that succeeded. The document's last write is therefore
/// always its last action.
///
/// A write's version is its offset. A document has a higher one after a replay, or if it was written
/// from another log: a deleted topic, or the key's former partition. The lane then writes with the
/// version after the document's. Every write raises the version, so a late request is still rejected.
pub(super) struct Inserts<'a> {
    slots: VecDeque<Slot<'a>>,
    /// The version that a conflict has reported, by target.
    versions: BTreeMap<&'a [u8], i64>,
}

impl<'a> Inserts<'a> {
    pub(super) const fn new(slots: VecDeque<Slot<'a>>) -> Self {
        Self { slots, versions: BTreeMap::new() }
    }

    fn condition(&self, action: &Action) -> String {
        if !action.needs_version {
            return String::new();
        }
        let next =
            self.versions.get(&*action.target).map_or(0, |current| current.saturating_add(1));
        format!(r#","version":{},"version_type":"external""#, next.max(action.origin.offset))
    }
}

impl Lane for Inserts<'_> {
    fn remaining(&self) -> usize {
        self.slots.len()
    }

    fn fill(&self, request: &mut Request) {
        for (action, _) in &self.slots {
            let condition = self.condition(action);
            let target = [&action.target, condition.as_bytes()];
            if !request.add(action.operation, &target, &[&action.source]) {
                break;
            }
        }
    }

    fn settle(&mut self, replies: Vec<Reply>) -> Result<Option<Error>> {
        let (mut transient, mut documents) = (None, BTreeSet::new());
        let mut repeated = Vec::<Option<Slot<'_>>>::new();
        // The index in `repeated` of each target's last conflict.
        let mut conflicts = BTreeMap::new();
        for ((action, slot), reply) in self.slots.drain(..replies.len()).zip(replies) {
            let target = &*action.target;
            // Only a write that had the next version shows that another writer is active.
            let was_next = self.versions.contains_key(target) && !conflicts.contains_key(target);
            let is_outdated = action.needs_version && reply.outcome == Outcome::Conflict;
            if (is_outdated || reply.outcome == Outcome::Stored)
                && let Some((_, earlier)) =
                    conflicts.remove(target).and_then(|at: usize| repeated[at].take())
            {
                *earlier = Some(Outcome::Superseded);
            }
            match reply.outcome {
                Outcome::Conflict if is_outdated => {
                    self.versions.extend(reply.version.map(|version| (target, version)));
                    if was_next || reply.version.is_none() {
                        let error = Error::retriable("another writer keeps changing a document");
                        transient.get_or_insert_with(|| in_index(action, error));
                    }
                    conflicts.insert(target, repeated.len());
                    repeated.push(Some((action, slot)));
                    continue;
                }
                Outcome::Failed(error @ Error::Fatal(_)) => return Err(in_index(action, error)),
                Outcome::Failed(error @ Error::Retriable(_)) => {
                    transient.get_or_insert_with(|| in_index(action, error));
                    documents.insert(action.document);
                }
                Outcome::Failed(error) => *slot = Some(Outcome::Failed(in_index(action, error))),
                // A repeated action conflicts with its own first write.
                Outcome::Conflict if *slot == Some(Outcome::Stored) => {}
                Outcome::Stored => {
                    self.versions.remove(target);
                    *slot = Some(Outcome::Stored);
                }
                outcome => *slot = Some(outcome),
            }
            if documents.contains(&action.document) {
                repeated.push(Some((action, slot)));
            }
        }
        repeated.into_iter().rev().flatten().for_each(|slot| self.slots.push_front(slot));
        Ok(transient)
    }
}
