//! What a service sends to another one on behalf of a caller.
//!
//! A caller's certificate cannot be forwarded, so the service presents its own in its place.
//!
//! Invariants:
//! - It does so only if the caller has presented one. A password alone stays a password alone.
//! - Its certificate never identifies the request. An `Authorization` header always comes with it,
//!   and a server that checks logins then uses only that header.

use reqwest::header::HeaderValue;

/// A secured server rejects it, and an open one ignores it.
const NO_LOGIN: HeaderValue = HeaderValue::from_static("Anonymous");

/// The factors of a caller's login.
#[derive(Debug, Clone, Default)]
pub struct ForwardedLogin {
    /// The caller's password or token, marked as sensitive.
    pub authorization: Option<HeaderValue>,
    /// Whether the caller has presented a verified client certificate.
    pub has_certificate: bool,
}

impl ForwardedLogin {
    /// The `Authorization` header to send.
    #[must_use]
    pub fn header(&self) -> Option<HeaderValue> {
        self.authorization.clone().or_else(|| self.has_certificate.then_some(NO_LOGIN))
    }
}
