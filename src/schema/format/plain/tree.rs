//! Parses plain JSON into the tree that schemas use, whose numbers are still text.

use serde::de::Error as _;
use serde_json::{Error, value::RawValue};

use crate::{
    format::{limits, syntax::Json},
    json::{self, TOO_DEEP},
};

/// A union's tag is a level of JSON, but not of the value.
const DEPTH: usize = 2 * limits::DEPTH + 2;

/// Rejects a repeated member, one of whose values would be lost.
pub(super) fn read(raw: &RawValue) -> Result<Json, Error> {
    let document = json::parse(raw.get(), DEPTH).map_err(|error| match error.problem {
        TOO_DEEP => Error::custom(format!("it nests more than {DEPTH} levels deep")),
        problem => Error::custom(problem),
    })?;
    if let Some(name) = document.repeated_name {
        let name = name.escape_debug().to_string();
        return Err(Error::custom(format!("the member \"{name:.100}\" is repeated")));
    }
    Ok(document.root)
}
