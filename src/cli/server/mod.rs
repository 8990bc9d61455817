//! The commands that run a node, or work on the files of a stopped one.

pub(super) mod cert;
pub(super) mod dev;
pub(super) mod dev_secure;
pub(super) mod dev_worker;
pub(super) mod log;
pub(super) mod recover;
pub(super) mod replicas;
pub(super) mod serve;
pub(super) mod services;
pub(super) mod storage_advice;
