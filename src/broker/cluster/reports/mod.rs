//! What nodes report to each other and to operators about the cluster's state.

pub mod can_stop;
pub mod damage;
pub(super) mod damage_survey;
pub(super) mod description;
pub(super) mod diagnosis;
pub(super) mod figures;
pub mod log_offsets;
pub(super) mod loopback;
pub(super) mod status;
pub mod storage_usage;
pub(super) mod summary;
pub mod tiering;
