//! Decides what a lane sends next, and what a response leaves in it. No I/O.
//!
//! All actions of one document are in one *lane*, and a lane has one request in flight.

use std::collections::{BTreeSet, VecDeque};

use super::{
    action::{Action, Operation},
    response::{Outcome, Reply},
};
use crate::api::{Error, Result};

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
pub(super) struct Inserts<'a>(pub(super) VecDeque<Slot<'a>>);

impl Lane for Inserts<'_> {
    fn remaining(&self) -> usize {
        self.0.len()
    }

    fn fill(&self, request: &mut Request) {
        for (action, _) in &self.0 {
            if !request.add(action.operation, &[&action.target], &[&action.source]) {
                break;
            }
        }
    }

    fn settle(&mut self, replies: Vec<Reply>) -> Result<Option<Error>> {
        let (mut transient, mut repeated, mut documents) = (None, Vec::new(), BTreeSet::new());
        for ((action, slot), reply) in self.0.drain(..replies.len()).zip(replies) {
            match reply.outcome {
                Outcome::Failed(error @ Error::Fatal(_)) => return Err(in_index(action, error)),
                Outcome::Failed(error @ Error::Retriable(_)) => {
                    transient.get_or_insert_with(|| in_index(action, error));
                    documents.insert(action.document);
                }
                Outcome::Failed(error) => *slot = Some(Outcome::Failed(in_index(action, error))),
                // A repeated action conflicts with its own first write.
                Outcome::Conflict if *slot == Some(Outcome::Stored) => {}
                outcome => *slot = Some(outcome),
            }
            if documents.contains(&action.document) {
                repeated.push((action, slot));
            }
        }
        repeated.into_iter().rev().for_each(|slot| self.0.push_front(slot));
        Ok(transient)
    }
}
