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

use axum::http::StatusCode;

pub use doctor::*;
pub use group_records::*;
pub use maintenance::*;
pub use placement::*;
pub use schemas::*;
pub use security::*;

use crate::ApiError;

#[derive(Debug, Clone)]
pub struct Tools {
    pub doctor: Arc<dyn Doctor>,
    pub placement: Arc<dyn Placement>,
    pub schemas: Arc<dyn Schemas>,
    pub security: Arc<dyn Security>,
}

/// The tools that a console can run without. The routes that need a missing one return 501.
#[derive(Debug, Clone, Copy, Default)]
pub struct ExtraTools {
    pub maintenance: Option<&'static dyn Maintenance>,
    pub group_records: Option<&'static dyn GroupRecords>,
}

impl ExtraTools {
    pub(crate) fn maintenance(self) -> Result<&'static dyn Maintenance, ApiError> {
        self.maintenance.ok_or_else(|| {
            let message = "this console was built without that task: use the ottla command";
            ApiError::new(StatusCode::NOT_IMPLEMENTED, message)
        })
    }
}
