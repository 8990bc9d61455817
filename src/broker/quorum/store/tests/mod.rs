mod conformance;
mod damage;
mod mounts;
pub(crate) mod recorded;
