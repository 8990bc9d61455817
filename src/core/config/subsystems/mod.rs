//! The typed settings of each part of a node.

pub(super) mod audit_log;
pub(super) mod authentication;
pub(super) mod authorizer;
pub(super) mod balancer;
pub(super) mod budget;
pub(super) mod cluster_secret;
pub(super) mod console;
pub(super) mod consumer_group;
pub(super) mod formation;
pub(super) mod http;
pub(super) mod link;
mod login_factors;
pub(super) mod metrics;
pub(super) mod peers;
pub(super) mod remote;
pub(super) mod repair;
pub(super) mod roles;
pub(super) mod schema_validation;
pub(super) mod self_check;
pub(super) mod share;
pub(super) mod space;
pub(super) mod streams;
pub(super) mod telemetry;
pub(super) mod tls;
pub(super) mod transaction;
