//! Lends the logic of the commands, and the Schema Registry, to the console.

mod doctor;
mod group_records;
mod maintenance;
mod placement;
mod schemas;
mod security;

use std::sync::Arc;

use ottla_console::tools::Tools;

pub(super) use schemas::Registries;

pub(super) fn tools(registry: Arc<Registries>) -> Tools {
    Tools {
        doctor: Arc::new(doctor::Checks),
        group_records: Arc::new(group_records::Codecs),
        maintenance: Arc::new(maintenance::Commands),
        placement: Arc::new(placement::Planner::default()),
        schemas: registry,
        security: Arc::new(security::Administration),
    }
}
