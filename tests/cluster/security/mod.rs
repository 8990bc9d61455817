//! Authentication, authorization and quotas, against whole nodes.

mod acls;
mod admission;
pub(crate) mod audit;
mod client;
mod every_api;
mod http;
mod newest_versions;
mod oauth;
pub(crate) mod quotas;
pub(crate) mod requests;
mod revocation;
mod roles;
mod sasl;
mod services;
mod streams_groups;
mod tenants;
mod tls;
mod tokens;
mod users;
