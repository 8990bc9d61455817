//! Ottla's web console and its JSON API.
//!
//! The console runs inside a node, on the operator HTTP listener, and reaches the cluster through
//! [`ottla_core::service::Host`] as the user who is logged in. It stores nothing on disk. The pages
//! are in `web`, and their bundle is embedded. No item of this crate is a stable API.

mod api;
mod assets;
mod auth;
mod call;
mod clients;
mod error;
mod history;
pub mod ksql;
mod outbound;
mod service;
pub mod tools;
mod upstream;

pub use error::ApiError;
pub use service::Console;
