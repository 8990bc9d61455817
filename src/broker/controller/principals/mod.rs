//! Decisions about principals: users, tokens, ACLs, quotas and tenants.

pub(super) mod acls;
pub(super) mod quotas;
pub(super) mod tenants;
pub(super) mod tokens;
pub(super) mod users;
