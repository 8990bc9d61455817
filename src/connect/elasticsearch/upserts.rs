//! The lane of `write.method=upsert`, in which every write is a compare-and-set. No I/O.
//!
//! Several topics may merge into one document, so an offset cannot be its version. Instead, the lane
//! reads the document's revision, the task confirms that it owns its partitions, and the write
//! applies only to that revision. A late write therefore never follows a newer record's:
//!
//! - This task sends a newer record only after the read, and that write changes the revision.
//! - A later owner starts after the confirmation, so its writes also follow the read.
//!
//! A missing document has no revision. It is created with the version after its tombstone's, which
//! any newer write reaches too. The server keeps a tombstone for `index.gc_deletes`.

use std::collections::VecDeque;

use indexmap::IndexMap;
use ottla_connect_api::{Error, Result};
use reqwest::StatusCode;
use serde_json::Value as Json;

use super::{
    action::Operation,
    lane::{Lane, Request, Slot, in_index},
    response::{Outcome, Reply},
};

/// Each write of a document takes a request. With more actions, the superseded ones are left out.
const MAX_SEPARATE_WRITES: usize = 8;

pub(super) struct Upserts<'a>(VecDeque<Document<'a>>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Unknown,
    Missing,
    /// The sequence number and the primary term.
    At((i64, i64)),
}

struct Document<'a> {
    /// In each run, an action overwrites all that the earlier ones write. No run is empty.
    runs: VecDeque<Vec<Slot<'a>>>,
    state: State,
    /// The last version that the server has reported, or 0.
    version: i64,
}

impl<'a> Upserts<'a> {
    pub(super) fn new(slots: VecDeque<Slot<'a>>) -> Self {
        let mut documents = IndexMap::<&[u8], Vec<_>>::new();
        for (action, outcome) in slots {
            documents.entry(&action.target).or_default().push((action, outcome));
        }
        Self(documents.into_values().map(Document::new).collect())
    }
}

impl Lane for Upserts<'_> {
    fn remaining(&self) -> usize {
        self.0.iter().flat_map(|document| &document.runs).map(Vec::len).sum()
    }

    fn fill(&self, request: &mut Request) {
        for document in &self.0 {
            if !document.add_to(request) {
                break;
            }
        }
    }

    fn settle(&mut self, replies: Vec<Reply>) -> Result<Option<Error>> {
        let mut transient = None;
        for (document, reply) in self.0.iter_mut().zip(replies) {
            transient = transient.or(document.settle(reply)?);
        }
        self.0.retain(|document| !document.runs.is_empty());
        Ok(transient)
    }
}

impl<'a> Document<'a> {
    fn new(slots: Vec<Slot<'a>>) -> Self {
        let is_busy = slots.len() > MAX_SEPARATE_WRITES;
        let (mut runs, mut previous) = (VecDeque::<Vec<_>>::new(), None);
        for slot in slots {
            let json = is_busy.then(|| serde_json::from_slice(&slot.0.source).ok()).flatten();
            match (runs.back_mut(), &json, &previous) {
                (Some(run), Some(later), Some(earlier)) if overwrites(later, earlier) => {
                    run.push(slot);
                }
                _ => runs.push_back(vec![slot]),
            }
            previous = json;
        }
        Self { runs, state: State::Unknown, version: 0 }
    }

    fn next_slot(&self) -> Option<&Slot<'a>> {
        self.runs.front()?.last()
    }

    fn add_to(&self, request: &mut Request) -> bool {
        let Some((action, _)) = self.next_slot() else { return false };
        let mut add = |operation, condition: &str, source: &[&[u8]]| {
            request.add(operation, &[&action.target, condition.as_bytes()], source)
        };
        match self.state {
            // Unlike a get, an empty update reaches an alias's write index, with the same rights.
            State::Unknown => add(Operation::Update, "", &[br#"{"doc":{}}"#]),
            State::Missing => {
                let version = self.version.saturating_add(1);
                let condition = format!(r#","version":{version},"version_type":"external""#);
                add(Operation::Index, &condition, &[&action.source])
            }
            State::At((sequence, term)) => {
                let condition = format!(r#","if_seq_no":{sequence},"if_primary_term":{term}"#);
                if action.operation == Operation::Delete {
                    return add(Operation::Delete, &condition, &[]);
                }
                // Even a write that changes no field must change the revision.
                let start = br#"{"detect_noop":false,"doc":"#;
                add(Operation::Update, &condition, &[start, &action.source, b"}"])
            }
        }
    }

    fn settle(&mut self, reply: Reply) -> Result<Option<Error>> {
        let Some(&(action, _)) = self.next_slot() else { return Ok(None) };
        let state = std::mem::replace(&mut self.state, State::Unknown);
        let is_first_version = self.version == 0 && reply.version.is_some_and(|it| it > 0);
        self.version = reply.version.unwrap_or(self.version);
        match (reply.outcome, state) {
            (Outcome::Failed(error), _) => match in_index(action, error) {
                error @ Error::Fatal(_) => return Err(error),
                error @ Error::Retriable(_) => return Ok(Some(error)),
                error => {
                    self.state = state;
                    self.finish(Outcome::Failed(error));
                }
            },
            (Outcome::Conflict, State::Unknown) if reply.status == StatusCode::NOT_FOUND => {
                self.state = State::Missing;
            }
            // Only a conflict reveals a tombstone, so this is no retry.
            (Outcome::Conflict, State::Missing) if is_first_version => {}
            (Outcome::Conflict, _) => {
                let error = Error::retriable("another writer changed a document during an upsert");
                return Ok(Some(in_index(action, error)));
            }
            (Outcome::Dropped, State::Missing | State::At(_)) => {
                self.state = state;
                self.finish(Outcome::Dropped);
            }
            (_, State::At(_)) if action.operation == Operation::Delete => {
                self.state = State::Missing;
                self.finish(Outcome::Stored);
            }
            _ => {
                let unsupported = "the index has no sequence numbers; set write.method=insert";
                let revision = reply.revision.filter(|(sequence, _)| *sequence >= 0);
                self.state =
                    State::At(revision.ok_or_else(|| in_index(action, Error::fatal(unsupported)))?);
                match state {
                    State::Unknown => {}
                    // The tombstone has expired since the read, and the versions have restarted.
                    State::Missing if reply.status != StatusCode::CREATED => {
                        self.finish(Outcome::Replaced);
                    }
                    _ => self.finish(Outcome::Stored),
                }
            }
        }
        while self.state == State::Missing
            && self.next_slot().is_some_and(|(action, _)| action.operation == Operation::Delete)
        {
            self.finish(Outcome::Stored);
        }
        Ok(None)
    }

    /// A rejected or dropped action supersedes nothing, so the one before it is sent next.
    fn finish(&mut self, outcome: Outcome) {
        let Some(mut run) = self.runs.pop_front() else { return };
        let is_rejected = matches!(outcome, Outcome::Failed(_) | Outcome::Dropped);
        if let Some((_, slot)) = run.pop() {
            *slot = Some(outcome);
        }
        if is_rejected && !run.is_empty() {
            self.runs.push_front(run);
            return;
        }
        for (_, slot) in run {
            *slot = Some(Outcome::Superseded);
        }
    }
}

/// The server merges two objects, and otherwise replaces the value.
fn overwrites(later: &Json, earlier: &Json) -> bool {
    let Some(later) = later.as_object() else { return true };
    earlier.as_object().is_some_and(|earlier| {
        earlier.iter().all(|(name, old)| later.get(name).is_some_and(|new| overwrites(new, old)))
    })
}
