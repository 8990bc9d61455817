//! What Ottla's services share: key definitions, errors, settings, logging, their access to the
//! cluster, and state topics. This crate is internal.

mod caller_cache;
mod config;
mod error;
mod forwarded_login;
mod host_guard;
pub mod logging;
pub mod process;
pub mod rest;
mod sandbox;
pub mod security;
pub mod settings;
pub mod state_topic;
pub mod topic_log;

pub use caller_cache::CallerCache;
pub use config::{
    Config, ConfigDef, Importance, Key, KeyType, Problem, RawConfig, Validation, with_prefix,
};
pub use error::{Error, Result};
pub use forwarded_login::ForwardedLogin;
pub use host_guard::HostGuard;
pub use sandbox::Sandbox;
