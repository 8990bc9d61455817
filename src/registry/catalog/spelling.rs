//! The spellings in which a node accepts and serves schemas.
//!
//! With `ottla.registry.protobuf.count.map.entries`, the node serves each `map<>` that precedes a
//! nested message as an entry message. Every client then counts it, without a setting of its own.

use std::sync::Arc;

use ottla_schema::format::Format;

use super::Catalog;
use crate::{
    error::ApiError,
    state::{Candidate, Matching, SchemaRequest, State, Version, context_of},
};

impl Catalog {
    /// Parses a request for a search, which may take long. It matches equivalent versions too.
    pub(crate) fn candidate<'a>(
        &self,
        state: &State,
        subject: &'a str,
        request: &SchemaRequest,
        normalize: bool,
    ) -> Result<Candidate<'a>, ApiError> {
        let mut candidate = state.candidate(subject, request, normalize)?;
        candidate.matching = Matching::Equivalent { counts_map_entries: self.0.counts_map_entries };
        Ok(candidate)
    }

    /// The text of a version for clients.
    pub(crate) async fn text(&self, version: &Version) -> Result<Arc<str>, ApiError> {
        if !self.may_respell(version) {
            return Ok(Arc::clone(&version.schema.text));
        }
        let state = self.state_with_id(context_of(&version.subject), version.id).await?;
        let (catalog, version) = (self.clone(), version.clone());
        self.run(move || catalog.text_in(&state, &version)).await
    }

    /// The blocking part of [`Self::text`]. A schema that does not parse is served as it is stored.
    pub(crate) fn text_in(&self, state: &State, version: &Version) -> Arc<str> {
        let parsed = self.may_respell(version).then(|| self.parse(state, version).ok()).flatten();
        let respelled = parsed.and_then(|parsed| parsed.respelled().map(Arc::from));
        respelled.unwrap_or_else(|| Arc::clone(&version.schema.text))
    }

    fn may_respell(&self, version: &Version) -> bool {
        let schema = &version.schema;
        self.0.counts_map_entries
            && schema.format == Format::Protobuf
            && schema.text.contains("map")
    }
}
