//! A task's session on the destination, with what the task has learned through it.

use ottla_connect_api::{Result, SinkRecord};

use super::{
    findings::Inspector,
    foreign_keys::{integrity::Permission, uncommitted::Uncommitted},
    options::Options,
    problems::Problems,
    progress::Progress,
    repair::Stage,
    table::Catalog,
    targets::Targets,
    writer::{Failures, State, Writer},
    writers::Noted,
};
use crate::session::Session;

pub(super) struct Destination {
    pub(super) client: Session,
    pub(super) options: Options,
    pub(super) catalog: Catalog,
    pub(super) progress: Progress,
    pub(super) problems: Problems,
    pub(super) targets: Targets,
    pub(super) writers: Noted,
    pub(super) inspector: Inspector,
    pub(super) permission: Permission,
    pub(super) uncommitted: Uncommitted,
}

impl Destination {
    /// Writes records to their tables, or to `stage`. See [`Writer::run`].
    pub(super) async fn write(
        &mut self,
        records: &[SinkRecord],
        tolerates_errors: bool,
        may_wait: bool,
        stage: Option<&Stage>,
    ) -> Result<(Failures, usize)> {
        let writer = Writer {
            client: &self.client,
            catalog: &self.catalog,
            options: &self.options,
            progress: &mut self.progress,
            problems: &self.problems,
            targets: &mut self.targets,
            writers: &mut self.writers,
            inspector: &mut self.inspector,
            permission: &mut self.permission,
            uncommitted: &mut self.uncommitted,
            stage,
            records,
            tolerates_errors,
            may_continue: may_wait,
            may_wait,
            state: State::default(),
        };
        writer.run().await
    }

    /// See [`Uncommitted::commit`].
    pub(super) async fn commit(&mut self) -> Result<()> {
        self.uncommitted.commit(&self.client, &self.catalog, &self.options).await
    }
}
