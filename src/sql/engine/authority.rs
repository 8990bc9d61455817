//! The interface through which the engine acts as a user.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use ottla_client::Client;
use ottla_core::security::{CallerIdentity, Principal};
use ottla_service::security::Clients;
use serde::{Deserialize, Serialize};

use crate::model::Result;

/// The user of a statement, or the owner of a query. It is stored in the command topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct User {
    /// In Kafka's form, such as `User:alice`. It is `User:ANONYMOUS` on an unsecured cluster.
    pub principal: String,
    /// Whether it had SCRAM credentials. Only then can its deletion be observed.
    pub has_credentials: bool,
    /// The groups of its login. Their DENY rules apply to its queries. Release 0.5.0 skips the field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
}

impl User {
    #[must_use]
    pub(crate) fn anonymous() -> Self {
        Self::named(&Principal::anonymous())
    }

    /// A user without credentials and groups.
    #[must_use]
    pub(crate) fn named(principal: &Principal) -> Self {
        Self { principal: principal.to_string(), has_credentials: false, groups: Vec::new() }
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.principal)
    }
}

/// The source of a user's clients.
///
/// The engine finds a user's rights on topics itself, through these clients, and caches them. Every
/// request calls `is_secured` and `user`, so both must usually return without contacting a broker.
#[async_trait]
pub(crate) trait Authority: Send + Sync + 'static {
    /// Whether rights are enforced. It fails with a retriable error while that is unknown.
    async fn is_secured(&self) -> Result<bool>;

    /// The user of an authenticated caller.
    async fn user(&self, caller: &CallerIdentity) -> Result<User>;

    /// Creates clients with the rights of `user`, or with the server's on an unsecured cluster.
    /// They stay usable while the result is held, until [`Clients::revoked`] completes.
    async fn clients(&self, user: &User) -> Result<Arc<dyn Clients>>;

    /// A new client with the server's own rights.
    fn server_client(&self, client_id: &str) -> Result<Client>;
}
