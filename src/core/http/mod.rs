//! The HTTP layer that all services share: TLS, limits, authentication and errors.
//!
//! A service implements [`Guard`], lists its [`Routes`] with an [`Access`] rule for each, and
//! passes them to [`Server::serve`].
//!
//! Invariants:
//! - A handler runs only after its access rule has passed, and no route exists without a rule.
//! - A browser cannot be made to change anything with credentials that it holds for the service.
//! - Connections, request heads and bodies are bounded, and every wait for a client has a deadline.
//! - Passwords and tokens appear in no log line, event or response.
//!
//! It knows no users and no ACLs; those belong to the service.
//!
//! References: RFC 9110 section 11 (authentication), RFC 7617 (Basic), RFC 6750 (Bearer), Fetch
//! Metadata Request Headers.

mod credentials;
mod cross_site;
mod deadlines;
mod error;
mod guard;
mod routes;
mod server;
mod streaming;
#[cfg(test)]
mod tests;
mod tls;
mod unread;

pub use credentials::Credentials;
pub use cross_site::{is_cross_site, unlisted_host};
pub use deadlines::Duplex;
pub use error::HttpError;
pub use guard::{Access, Caller, Event, Guard, LoginError, Outcome, Policy};
pub use routes::{AuditNote, Routes, SessionUser, identify_sender, log_in, run_guarded};
pub use server::{Accept, Limits, Peer, Server};
pub use streaming::Streaming;
pub use tls::{Tls, TlsLoadError};
