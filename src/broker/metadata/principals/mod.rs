//! The records about principals: their credentials, tokens, rights and quotas.

pub(super) mod acls;
pub(super) mod quotas;
pub(super) mod superusers;
pub(super) mod tokens;
pub(super) mod users;
