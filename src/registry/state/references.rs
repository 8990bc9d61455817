//! Resolves references, and parses schemas together with them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ottla_schema::format::{Dependency, Format, Schema, limits};

use super::{LATEST, Reference, State, Version, context_of, qualify};
use crate::error::ApiError;

/// The references that one resolution follows, including repeated ones.
const EDGES: usize = 20_000;

/// A direct or indirect reference.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Resolved<'a> {
    name: &'a str,
    pub(crate) version: &'a Version,
}

/// A step of the depth-first traversal.
enum Step<'a> {
    Enter(Resolved<'a>),
    Leave(Resolved<'a>),
}

impl State {
    /// The target of a reference that a schema of `subject` has. It may be soft-deleted.
    pub(super) fn target(
        &self,
        subject: &str,
        reference: &Reference,
    ) -> Result<&Version, ApiError> {
        let Reference { name, version, .. } = reference;
        let target = qualify(context_of(subject), &reference.subject);
        self.select(&target, *version, *version != LATEST).map_err(|_| {
            ApiError::invalid_schema(format!(
                "reference {name:?} needs version {version} of subject '{target}'; register it first"
            ))
        })
    }

    fn targets<'a>(
        &'a self,
        subject: &str,
        references: &'a [Reference],
    ) -> Result<Vec<Resolved<'a>>, ApiError> {
        let resolve = |reference: &'a Reference| {
            Ok(Resolved { name: &reference.name, version: self.target(subject, reference)? })
        };
        references.iter().map(resolve).collect()
    }

    /// Each direct and indirect reference once, after its own references. If a name has several
    /// targets, a direct reference wins, and otherwise the first. Mirrored cycles end too.
    pub(crate) fn resolve<'a>(
        &'a self,
        subject: &str,
        references: &'a [Reference],
    ) -> Result<Vec<Resolved<'a>>, ApiError> {
        let direct = self.targets(subject, references)?;
        let preferred: BTreeMap<_, _> = direct.iter().map(|found| (found.name, *found)).collect();
        let mut steps: Vec<_> = direct.into_iter().rev().map(Step::Enter).collect();
        let (mut entered, mut order) = (BTreeSet::new(), Vec::new());
        let mut edges = 0;
        while let Some(step) = steps.pop() {
            match step {
                Step::Leave(found) => order.push(found),
                Step::Enter(found) if entered.insert(found.name) => {
                    let found = preferred.get(found.name).copied().unwrap_or(found);
                    let Version { subject, schema, .. } = found.version;
                    edges += schema.references.len();
                    if entered.len() > limits::REFERENCES || edges > EDGES {
                        return Err(too_many_references());
                    }
                    steps.push(Step::Leave(found));
                    let targets = self.targets(subject, &schema.references)?;
                    steps.extend(targets.into_iter().rev().map(Step::Enter));
                }
                Step::Enter(_) => {}
            }
        }
        Ok(order)
    }

    fn dependencies(
        &self,
        subject: &str,
        format: Format,
        references: &[Reference],
    ) -> Result<Vec<Dependency>, ApiError> {
        let convert = |Resolved { name, version }: Resolved<'_>| match version.schema.format {
            same if same == format => {
                Ok(Dependency { name: name.into(), text: Arc::clone(&version.schema.text) })
            }
            other => Err(ApiError::invalid_schema(format!(
                "reference {name:?} is {other}, but the schema is {format}"
            ))),
        };
        self.resolve(subject, references)?.into_iter().map(convert).collect()
    }

    pub(super) fn parse_text(
        &self,
        subject: &str,
        format: Format,
        text: &str,
        references: &[Reference],
    ) -> Result<Schema, ApiError> {
        let dependencies = self.dependencies(subject, format, references)?;
        Schema::parse(format, text, &dependencies).map_err(ApiError::invalid_schema)
    }

    /// Parses a stored schema, which may take long.
    pub(crate) fn parse(&self, version: &Version) -> Result<Schema, ApiError> {
        let schema = &version.schema;
        self.parse_text(&version.subject, schema.format, &schema.text, &schema.references)
    }

    /// The size of a stored schema's text together with its references.
    pub(crate) fn resolved_bytes(&self, version: &Version) -> usize {
        let resolved = self.resolve(&version.subject, &version.schema.references);
        let texts = resolved.iter().flatten().map(|found| found.version.schema.text.len());
        version.schema.text.len() + texts.sum::<usize>()
    }
}

pub(super) fn too_many_references() -> ApiError {
    let limit = limits::REFERENCES;
    ApiError::invalid_schema(format!(
        "it refers to more than {limit} schemas, or they have more than {EDGES} references \
         together; merge some of them"
    ))
}
