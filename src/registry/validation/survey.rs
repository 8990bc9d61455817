//! The first pass over a batch: which schemas its records use.

use std::collections::BTreeSet;

use ottla_core::{
    protocol::batch::{Batch, HeaderSlices, RecordError, RecordLimits},
    service::ValidationRules,
};
use ottla_schema::wire::{Frame, Part, SchemaId};

use super::check::frame;

/// The different schemas that the keys and values of one batch may use.
pub(super) const SCHEMAS_PER_BATCH: usize = 1_000;

/// A schema ID in a key or in a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SchemaUse {
    pub(super) part: Part,
    pub(super) id: SchemaId,
}

/// The schemas of the keys and values that a topic checks.
#[derive(Debug)]
pub(super) struct Survey {
    /// At most [`SCHEMAS_PER_BATCH`].
    pub(super) schemas: BTreeSet<SchemaUse>,
    /// Whether `schemas` covers every such key and value that is not null.
    pub(super) is_complete: bool,
    /// The ID of the previous key and value. Most records repeat them.
    previous: [Option<SchemaId>; 2],
}

impl Survey {
    pub(super) fn of(
        batch: &Batch,
        rules: &ValidationRules,
        limits: RecordLimits,
    ) -> Result<Self, RecordError> {
        let mut survey = Self { schemas: BTreeSet::new(), is_complete: true, previous: [None; 2] };
        batch.visit_contents(limits, |record, headers| {
            if let (Some(_), Some(key)) = (rules.key, record.key) {
                survey.add(Part::Key, &headers, key);
            }
            if let (Some(_), Some(value)) = (rules.value, record.value) {
                survey.add(Part::Value, &headers, value);
            }
        })?;
        Ok(survey)
    }

    #[inline]
    fn add(&mut self, part: Part, headers: &HeaderSlices<'_>, bytes: &[u8]) {
        let Ok(Frame { id, .. }) = frame(part, headers, bytes) else {
            self.is_complete = false;
            return;
        };
        if self.previous[part as usize].replace(id) == Some(id) {
            return;
        }
        if self.schemas.len() < SCHEMAS_PER_BATCH {
            self.schemas.insert(SchemaUse { part, id });
        } else {
            self.is_complete = false;
        }
    }
}
