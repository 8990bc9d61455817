//! Kerberos for SASL/GSSAPI (RFC 4752), shared by the broker and the client.
//!
//! The Cargo feature `gssapi` links the system's GSS-API library and adds credentials and both
//! sides of the exchange. Run them off the async threads: they read files and can contact the
//! KDC. Only `Initiator::step` does no I/O.

#[cfg(feature = "gssapi")]
mod credential;
#[cfg(feature = "gssapi")]
mod exchange;
mod short_names;

#[cfg(feature = "gssapi")]
pub use credential::{Credential, default_realm};
#[cfg(feature = "gssapi")]
pub use exchange::{Accepted, Acceptor, GssError, Initiator};
pub use short_names::{NameError, RuleError, ShortNames};
