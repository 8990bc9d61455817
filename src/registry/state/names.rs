//! Scopes, and the rules for new names.
//!
//! `:.context:` is the *scope* of a whole context in configs and modes. The empty string is the
//! global scope.

pub(crate) use ottla_schema::subject::{DEFAULT_CONTEXT, bare, context_of, name_of, qualify};

use crate::error::{ApiError, code};

/// A qualified subject name.
const SUBJECT_BYTES: usize = 1_024;
/// Confluent's scope for the settings that all contexts inherit.
pub(super) const ALL_CONTEXTS: &str = ":.__GLOBAL:";

/// Whether the settings of `scope` apply to every context.
pub(crate) fn is_global(scope: &str) -> bool {
    scope.is_empty() || scope == ALL_CONTEXTS
}

/// Whether `subject` inherits the settings of `scope`.
pub(super) fn is_within(subject: &str, scope: &str) -> bool {
    is_global(scope)
        || subject == scope
        || (name_of(scope).is_empty() && subject.starts_with(scope))
}

/// Names a scope in a message.
pub(crate) fn describe(scope: &str) -> String {
    match name_of(scope) {
        _ if is_global(scope) => "the registry".to_owned(),
        "" => format!("context {:?}", context_of(scope)),
        _ => format!("subject {scope:?}"),
    }
}

/// Checks the name of a scope that is about to be written. Mirrored names are not checked.
pub(super) fn check_scope(scope: &str) -> Result<(), ApiError> {
    let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if scope.len() > SUBJECT_BYTES {
        Err(invalid(&format!("it has {} bytes, and the limit is {SUBJECT_BYTES}", scope.len())))
    } else if scope.contains(char::is_control) {
        Err(invalid("remove its control characters"))
    } else if !context_of(scope).chars().all(is_legal) {
        Err(invalid("use only ASCII letters, digits, '.', '_' and '-' in a context"))
    } else if scope.starts_with(":*:") {
        Err(invalid("':*:' is only for subjectPrefix; name one context"))
    } else {
        Ok(())
    }
}

/// Checks the name of a subject that is about to get a version.
pub(super) fn check_subject(subject: &str) -> Result<(), ApiError> {
    check_scope(subject)?;
    if matches!(name_of(subject), "" | "__GLOBAL" | "__EMPTY") || subject.starts_with(ALL_CONTEXTS)
    {
        return Err(invalid("it is empty or reserved; choose another"));
    }
    Ok(())
}

fn invalid(cause: &str) -> ApiError {
    ApiError::new(code::INVALID_SUBJECT, format!("Invalid subject name: {cause}"))
}
