//! The names that ACLs refer to.

use std::{fmt, str::FromStr, sync::Arc};

/// The types of the principals that a caller can have.
pub const USER: &str = "User";
pub const GROUP: &str = "Group";
pub const ROLE: &str = "Role";

/// A principal in Kafka's form `Type:name`, such as `User:alice`. Cheap to clone.
///
/// It does not determine a caller's rights; a [`CallerIdentity`](super::CallerIdentity) does.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Principal(pub(super) Arc<str>);

/// A text that is not a principal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the principal {0:?} has no type; write it as User:NAME")]
pub struct PrincipalError(String);

impl Principal {
    pub(super) fn new(kind: &str, name: &str) -> Self {
        Self(format!("{kind}:{name}").into())
    }

    /// The principal `User:name`.
    #[must_use]
    pub fn user(name: &str) -> Self {
        Self::new(USER, name)
    }

    /// The principal `Service:name`. Every login yields a principal of the type `User`.
    #[must_use]
    pub fn service(name: &str) -> Self {
        Self::new("Service", name)
    }

    /// The principal of a client that did not authenticate.
    #[must_use]
    pub fn anonymous() -> Self {
        Self::user("ANONYMOUS")
    }

    /// The part before the first colon.
    #[must_use]
    pub fn kind(&self) -> &str {
        self.0.split_once(':').map_or("", |(kind, _)| kind)
    }

    /// The part after the first colon.
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.split_once(':').map_or("", |(_, name)| name)
    }

    /// The whole principal.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Principal {
    type Err = PrincipalError;

    fn from_str(text: &str) -> Result<Self, PrincipalError> {
        if !text.contains(':') {
            return Err(PrincipalError(text.into()));
        }
        Ok(Self(text.into()))
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
