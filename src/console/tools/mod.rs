//! What the binary lends to the console, so that it and the commands give the same results.
//!
//! Each tool acts through the client or as the caller that it is given, never with rights of its own.

mod doctor;
mod group_records;
mod maintenance;
mod placement;
mod schemas;
mod security;

use std::sync::Arc;

pub use doctor::*;
pub use group_records::*;
pub use maintenance::*;
pub use placement::*;
pub use schemas::*;
pub use security::*;

#[derive(Debug, Clone)]
pub struct Tools {
    pub doctor: Arc<dyn Doctor>,
    pub group_records: Arc<dyn GroupRecords>,
    pub maintenance: Arc<dyn Maintenance>,
    pub placement: Arc<dyn Placement>,
    pub schemas: Arc<dyn Schemas>,
    pub security: Arc<dyn Security>,
}
