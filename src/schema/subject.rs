//! Subject names, contexts and references.
//!
//! A subject outside the default context is written `:.context:name`.

use serde::{Deserialize, Serialize};

/// The name of the default context.
pub const DEFAULT_CONTEXT: &str = ".";

/// A schema's use of another one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Reference {
    pub name: String,
    /// Relative to the context of the schema that has the reference.
    pub subject: String,
    #[serde(deserialize_with = "crate::quoted::deserialize")]
    pub version: i32,
}

/// Splits a subject into its explicit context, with the leading dot, and its name.
fn split(subject: &str) -> Option<(&str, &str)> {
    let rest = subject.strip_prefix(':').filter(|rest| rest.starts_with('.'))?;
    Some(rest.split_once(':').unwrap_or((rest, "")))
}

/// The context of a qualified subject: `.` or `.name`.
#[must_use]
pub fn context_of(subject: &str) -> &str {
    split(subject).map_or(DEFAULT_CONTEXT, |(context, _)| context)
}

/// A qualified subject without its context.
#[must_use]
pub fn name_of(subject: &str) -> &str {
    split(subject).map_or(subject, |(_, name)| name)
}

/// A context's name without its leading dot. Empty for the default context.
#[must_use]
pub fn bare(context: &str) -> &str {
    context.strip_prefix('.').unwrap_or(context)
}

/// The one spelling of `subject` that the state and the ACLs use. A context in `subject` overrides
/// `context`.
#[must_use]
pub fn qualify(context: &str, subject: &str) -> String {
    let (mut context, mut name) = split(subject).unwrap_or((context, subject));
    // Otherwise `:.::.a:b` would be in the default context, but spelled like a subject of `.a`.
    while bare(context).is_empty() {
        let Some(inner) = split(name) else { return name.to_owned() };
        (context, name) = inner;
    }
    format!(":.{}:{name}", bare(context))
}
