//! Connects subschemas that the `jsonschema` crate compiles separately.
//!
//! The crate's own analysis of `$ref` takes minutes on a large graph. With the [`LINK`] keyword in
//! its place, compiling takes linear time, and dropping does not recurse.

use std::{
    cell::Cell,
    collections::BTreeMap,
    sync::{Arc, OnceLock, Weak},
};

use jsonschema::{Keyword, ValidationError, ValidationOptions, error::ValidationErrorKind};
use serde_json::Value;

use super::{graph::NodeId, meter, value::excerpt};

/// Takes a [`NodeId`], and applies that subschema.
pub(super) const LINK: &str = "ottla:link";

/// Why a value is invalid. It never holds the value.
pub(super) struct Failure {
    pub(super) path: String,
    pub(super) cause: String,
}

thread_local! {
    /// The failure behind the error of a [`Link`], which cannot carry a path through the crate.
    static FAILURE: Cell<Option<Failure>> = const { Cell::new(None) };
}

pub(super) struct Subschemas {
    compiled: OnceLock<BTreeMap<NodeId, jsonschema::Validator>>,
    /// Whether a match can run out of backtracking steps, which only an error reports.
    backtracking: bool,
}

impl Subschemas {
    pub(super) fn compile(
        options: ValidationOptions<'_>,
        backtracking: bool,
        definitions: impl Iterator<Item = (NodeId, Value)>,
    ) -> Result<Arc<Self>, ValidationError<'static>> {
        let subschemas = Arc::new(Self { compiled: OnceLock::new(), backtracking });
        let weak = Arc::downgrade(&subschemas);
        let options = options.with_keyword(LINK, move |_, id, _| {
            let id = id.as_u64().unwrap_or_default() as NodeId;
            Ok(Box::new(Link { subschemas: weak.clone(), id }))
        });
        let compile = |(id, definition)| options.build(&definition).map(|built| (id, built));
        let compiled = definitions.map(compile).collect::<Result<_, _>>()?;
        subschemas.compiled.get_or_init(|| compiled);
        Ok(subschemas)
    }

    pub(super) fn validate(&self, id: NodeId, value: &Value) -> Result<(), Failure> {
        let Some(compiled) = self.find(id) else {
            return Err(Failure { path: String::new(), cause: "the subschema is missing".into() });
        };
        FAILURE.set(None);
        compiled.validate(value).map_err(|error| {
            if matches!(error.kind(), ValidationErrorKind::BacktrackLimitExceeded { .. }) {
                meter::exhaust();
            }
            let mut failure = FAILURE.take().unwrap_or_else(|| Failure {
                path: String::new(),
                cause: excerpt(error.masked_with("the value")),
            });
            failure.path.insert_str(0, error.instance_path().as_str());
            failure
        })
    }

    fn is_valid(&self, id: NodeId, value: &Value) -> bool {
        if self.backtracking {
            return self.validate(id, value).is_ok();
        }
        self.find(id).is_some_and(|compiled| compiled.is_valid(value))
    }

    fn find(&self, id: NodeId) -> Option<&jsonschema::Validator> {
        self.compiled.get()?.get(&id)
    }
}

struct Link {
    subschemas: Weak<Subschemas>,
    id: NodeId,
}

impl<'i> Keyword<'i> for Link {
    fn validate(&self, instance: &'i Value) -> Result<(), ValidationError<'i>> {
        let error = || ValidationError::custom("the value does not match a subschema");
        let subschemas = self.subschemas.upgrade().ok_or_else(error)?;
        subschemas.validate(self.id, instance).map_err(|failure| {
            FAILURE.set(Some(failure));
            error()
        })
    }

    fn is_valid(&self, instance: &'i Value) -> bool {
        self.subschemas.upgrade().is_some_and(|subschemas| subschemas.is_valid(self.id, instance))
    }
}
