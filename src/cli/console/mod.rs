//! Lends the logic of the commands, and the Schema Registry, to the console.

mod doctor;
mod group_records;
mod maintenance;
mod placement;
mod schemas;
mod security;

use std::sync::Arc;

use ottla_console::tools::{ExtraTools, Tools};

pub(super) use schemas::Registries;

pub(super) fn tools(registry: Arc<Registries>) -> Tools {
    Tools {
        doctor: Arc::new(doctor::Checks),
        placement: Arc::new(placement::Planner::default()),
        schemas: registry,
        security: Arc::new(security::Administration),
    }
}

pub(super) fn extra_tools() -> ExtraTools {
    let mut tools = ExtraTools::default();
    tools.maintenance = Some(&maintenance::Commands);
    tools.group_records = Some(&group_records::Codecs);
    tools
}
