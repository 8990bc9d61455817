//! Which kinds of login count only together with another.

/// What an HTTP listener requires so that it is no weaker than the client listeners. By default,
/// each kind of login suffices.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LoginFactors {
    /// A password counts only with a client certificate.
    pub password_needs_certificate: bool,
    /// An OAuth token counts only with a client certificate.
    pub token_needs_certificate: bool,
    /// A client certificate alone is no login.
    pub certificate_needs_login: bool,
}
