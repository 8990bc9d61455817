//! JSON Schema, drafts 4 to 2020-12.
//!
//! [`index`] checks each subschema against its meta-schema and resolves references among the given
//! documents only. [`lower`] turns them into a [`Graph`], which is the same for every draft. Both
//! the [`Validator`] and the [`compatibility`] check work on that graph.

mod compatibility;
mod graph;
mod index;
mod keywords;
mod link;
mod lower;
mod meter;
mod pattern;
mod recursion;
#[cfg(test)]
mod tests;
mod text;
mod validator;
mod value;

use std::{fmt, sync::OnceLock};

use serde_json::Value;

use super::{
    Dependency, Incompatibility, PayloadError, SchemaError, limits, syntax::is_deeper_than,
};
use graph::Graph;
use index::Document;
use validator::Validator;

/// The work that validating any payload may take, in the steps of [`meter`].
const BASE_STEPS: u64 = 50_000;
/// The further work for each byte of the payload.
const STEPS_PER_BYTE: u64 = 64;

/// See [`super::Schema`] for the methods.
pub(super) struct JsonSchema {
    canonical: String,
    title: Option<String>,
    graph: Graph,
    /// Compiled on first use, because most schemas never validate a payload in the node.
    validator: OnceLock<Result<Validator, PayloadError>>,
}

impl JsonSchema {
    pub(super) fn parse(text: &str, dependencies: &[Dependency]) -> Result<Self, SchemaError> {
        let mut documents = vec![Document::parse(None, text)?];
        for Dependency { name, text } in dependencies {
            documents.push(Document::parse(Some(name), super::without_bom(text))?);
        }
        let graph = lower::lower(&documents).map_err(|fault| fault.locate(&documents))?;
        let title = documents[0].root.get("title").and_then(Value::as_str).map(str::to_owned);
        Ok(Self { canonical: text::canonical(text), title, graph, validator: OnceLock::new() })
    }

    pub(super) fn measure_pattern_bytes(&self) -> usize {
        self.graph.patterns.measure_bytes()
    }

    pub(super) fn canonical(&self) -> &str {
        &self.canonical
    }

    pub(super) fn normalized(&self) -> String {
        text::normalized(&self.canonical)
    }

    pub(super) fn lookup_text(&self, _normalize: bool) -> Option<String> {
        None
    }

    pub(super) fn formatted(&self, _format: &str) -> Option<String> {
        None
    }

    pub(super) fn record_name(&self, _payload: &[u8]) -> Option<String> {
        self.title.clone()
    }

    pub(super) fn incompatibilities(&self, writer: &Self) -> Vec<Incompatibility> {
        compatibility::check(&self.graph, &writer.graph, false)
    }

    pub(super) fn lenient_incompatibilities(&self, writer: &Self) -> Vec<Incompatibility> {
        compatibility::check(&self.graph, &writer.graph, true)
    }

    pub(super) fn has_field(&self, name: &str) -> bool {
        let root = &self.graph[self.graph.root];
        let mut parts = root.conjuncts().map(|id| &self.graph[id]).chain([root]);
        parts.any(|part| part.properties.contains_key(name))
    }

    pub(super) fn validate(&self, payload: &[u8]) -> Result<(), PayloadError> {
        self.decode(payload).map(drop)
    }

    pub(super) fn decode(&self, payload: &[u8]) -> Result<Value, PayloadError> {
        if text::excess_nesting(payload).is_some() {
            return Err(too_deep());
        }
        let value = serde_json::from_slice(payload)
            .map_err(|error| PayloadError::new(format!("the payload is not JSON: {error}")))?;
        self.check(&value, payload.len())?;
        Ok(value)
    }

    pub(super) fn encode(
        &self,
        value: &Value,
        _message: Option<&str>,
    ) -> Result<Vec<u8>, PayloadError> {
        if is_deeper_than(value, limits::DEPTH) {
            return Err(too_deep());
        }
        let payload = value.to_string().into_bytes();
        self.check(value, payload.len())?;
        Ok(payload)
    }

    fn check(&self, value: &Value, bytes: usize) -> Result<(), PayloadError> {
        let validator = self.validator.get_or_init(|| Validator::new(&self.graph, self.graph.root));
        let validator = validator.as_ref().map_err(Clone::clone)?;
        let mut steps = BASE_STEPS + STEPS_PER_BYTE * bytes as u64;
        validator.validate(value, &mut steps)
    }
}

impl fmt::Debug for JsonSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("JsonSchema").field(&self.canonical).finish()
    }
}

fn too_deep() -> PayloadError {
    let limit = limits::DEPTH;
    PayloadError::new(format!("the value is nested more than {limit} levels deep; flatten it"))
}
