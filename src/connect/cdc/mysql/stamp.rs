//! Detects a binlog that was reset.
//!
//! After a reset or a restore, a server reuses file names, positions and GTIDs for other
//! transactions. The offset therefore also has the time at which its file was created.

use ottla_connect_api::{Error, Result, Sandbox, SourceOffset};
use serde::{Deserialize, Serialize};

use super::{
    binlog::Body,
    position::{Coordinates, Point},
    server::{self, Facts},
    settings::Settings,
    stream::{Dump, Start},
    task::State,
};

const FIELD: &str = "ottla_binlog";

/// Identifies one binlog file.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Stamp {
    server: String,
    file: String,
    /// `None` if the file was already purged.
    created_s: Option<u32>,
}

impl Stamp {
    pub(super) fn from_offset(offset: Option<&SourceOffset>) -> Result<Self> {
        let stored = offset.and_then(|it| it.get(FIELD)?.as_str()).map(serde_json::from_str);
        stored.transpose().map(Option::unwrap_or_default).map_err(|_| {
            Error::fatal(format!("the offset's '{FIELD}' must be unchanged, or removed"))
        })
    }

    /// Describes the reset, if the server has had one since the offset was stored.
    pub(super) async fn reset(
        &self,
        settings: &Settings,
        sandbox: &Sandbox,
        facts: &Facts,
        files: &[Coordinates],
    ) -> Result<Option<String>> {
        let Self { server, file, created_s } = self;
        if file.is_empty() || **server != *facts.identity {
            return Ok(None);
        }
        let start = Coordinates::new(file, 4);
        let is_reset = match created(settings, sandbox, facts, files, &start).await? {
            Some(now) => *created_s != Some(now),
            None => files.iter().all(|end| *end < start),
        };
        Ok(is_reset.then(|| {
            format!(
                "the binlog was reset after the connector read {file:.512} (if the offset's GTIDs \
                 are still valid, remove its '{FIELD}')"
            )
        }))
    }

    /// Moves to the file of the task's position.
    pub(super) async fn follow(&mut self, state: &mut State) -> Result<()> {
        let State { tracker, lookup, settings, environment, .. } = state;
        let Point { at, server: Some(server), .. } = &tracker.stored.point else { return Ok(()) };
        if !settings.streams() || self.file == *at.file && self.server == **server {
            return Ok(());
        }
        let client = lookup.client().await?;
        let facts = Facts::read(client).await?;
        // After a failover, the position refers to the former server until the stream advances.
        if facts.identity == *server {
            let (files, start) = (server::files(client).await?, Coordinates::new(&at.file, 4));
            let created_s = created(settings, &environment.sandbox, &facts, &files, &start).await?;
            *self = Self { server: server.to_string(), file: at.file.to_string(), created_s };
        }
        Ok(())
    }

    pub(super) fn add_to_offset(&self, offset: &mut SourceOffset) {
        let text = serde_json::to_string(self).ok().filter(|_| !self.file.is_empty());
        offset.extend(text.map(|text| (FIELD.to_owned(), text.into())));
    }
}

/// The time of the event at `start`, if `files` has its file.
async fn created(
    settings: &Settings,
    sandbox: &Sandbox,
    facts: &Facts,
    files: &[Coordinates],
    start: &Coordinates,
) -> Result<Option<u32>> {
    if files.iter().all(|it| it.file != start.file) {
        return Ok(None);
    }
    let mut dump = Box::pin(Dump::open(settings, sandbox, facts, Start::Once(start))).await?;
    let mut event = dump.next().await?;
    if matches!(event.body, Body::Rotate { .. }) {
        event = dump.next().await?;
    }
    Ok(Some(event.header.timestamp))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The fixture of the stored format. Later releases must read it.
    #[test]
    fn a_stored_stamp_keeps_all_of_its_fields() {
        let text = r#"{"server":"1","file":"b.000003","created_s":9}"#;
        let stored = SourceOffset::from_iter([("ottla_binlog".to_owned(), text.into())]);
        let mut written = SourceOffset::new();
        Stamp::from_offset(Some(&stored)).unwrap().add_to_offset(&mut written);
        assert_eq!(written, stored);
    }
}
