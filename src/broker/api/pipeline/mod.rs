//! The one path of every request, from its frame to its response.

pub(super) mod audit;
pub(super) mod changes;
mod class;
pub(super) mod connections;
pub(super) mod context;
pub(super) mod error;
pub(super) mod error_counts;
pub(super) mod handler;
pub(super) mod meter;
pub(super) mod reject;
pub(super) mod reply;
pub(super) mod request;
pub(super) mod session;
pub(super) mod table;
pub(super) mod throttler;
pub(super) mod undecodable;
