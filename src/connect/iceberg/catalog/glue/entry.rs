//! One table in Glue, whose parameter `metadata_location` names its metadata file. Invariants:
//!
//! - An update has the `VersionId` of the entry that it was derived from, so it replaces no other.
//! - A metadata file is deleted only if the entry has moved past the version that could name it.

use std::{io::Write, sync::Arc};

use flate2::{Compression, write::GzEncoder};
use futures::future::BoxFuture;
use ottla_connect_api::{Error, Result};
use ottla_core::base::{Clock, SystemClock};
use parking_lot::Mutex;
use serde_json::{Value as Json, json};

use super::{CONCURRENT, EXISTS, Glue, NOT_FOUND, Rejection, table_input::table_input};
use crate::{
    catalog::{Outcome, Storage, TableCatalog, table::read_metadata},
    spec::{Change, TableMetadata},
};

pub(super) fn is_iceberg(table: &Json) -> bool {
    table["Parameters"]["table_type"].as_str().is_some_and(|it| it.eq_ignore_ascii_case("iceberg"))
}

/// A state of the entry.
pub(super) struct Version {
    /// As `GetTable` has returned it.
    table: Json,
    /// Glue sends it as text, and increments it with each update.
    id: u64,
    location: String,
    metadata: Arc<TableMetadata>,
}

pub(super) struct Entry {
    glue: Arc<Glue>,
    database: String,
    name: String,
    pub(super) files: Arc<dyn Storage>,
    /// The metadata file that was last read or written. Such a file never changes.
    cached: Mutex<Option<(String, Arc<TableMetadata>)>>,
}

impl Entry {
    pub(super) fn new(
        glue: Arc<Glue>,
        database: &str,
        name: &str,
        files: Arc<dyn Storage>,
    ) -> Self {
        Self { glue, database: database.into(), name: name.into(), files, cached: Mutex::default() }
    }

    pub(super) async fn metadata(&self) -> Result<Option<TableMetadata>> {
        Ok(self.current().await?.map(|version| Arc::unwrap_or_clone(version.metadata)))
    }

    async fn current(&self) -> Result<Option<Version>> {
        let body = json!({"DatabaseName": self.database, "Name": self.name});
        let Some(table) = self.glue.get("Table", body).await? else { return Ok(None) };
        let location = table["Parameters"]["metadata_location"].as_str();
        let location =
            location.filter(|_| is_iceberg(&table)).map(String::from).ok_or_else(|| {
                Error::fatal(
                    "Glue's table of that name is not an Iceberg table; write to another one",
                )
            })?;
        let id = table["VersionId"].as_str().and_then(|it| it.parse().ok()).ok_or_else(|| {
            Error::fatal("the catalog returns no VersionId, so commits could overwrite each other")
        })?;
        let cached = self.cached.lock().clone().filter(|(known, _)| *known == location);
        let metadata = match cached {
            Some((_, metadata)) => metadata,
            None => read_metadata(&*self.files, &location).await?.into(),
        };
        *self.cached.lock() = Some((location.clone(), metadata.clone()));
        Ok(Some(Version { table, id, location, metadata }))
    }

    /// Replaces `base` with `next`, or without a base creates the table.
    pub(super) async fn publish(
        &self,
        base: Option<&Version>,
        mut next: TableMetadata,
    ) -> Result<Outcome> {
        let expired = base.map(|it| next.log_version(&it.location, &it.metadata)).transpose()?;
        let deletes = next.property("write.metadata.delete-after-commit.enabled")? == Some(true)
            && next.property("gc.enabled")? != Some(false);
        let location = self.write(base, &next).await?;
        let input = table_input(&self.name, &next, &location, base.map(|it| &it.table));
        let mut body = json!({"DatabaseName": self.database, "TableInput": input});
        if let Some(base) = base {
            // Glue limits the versions of a table, and each commit would otherwise keep one.
            let archives = self.glue.properties.get("glue.skip-archive").is_some()
                && !self.glue.properties.flag("glue.skip-archive");
            (body["VersionId"], body["SkipArchive"]) =
                (json!(base.id.to_string()), json!(!archives));
        }
        let operation = if base.is_some() { "UpdateTable" } else { "CreateTable" };
        let outcome = match self.glue.call(operation, body).await {
            Ok(_) => {
                *self.cached.lock() = Some((location.clone(), next.clone().into()));
                Outcome::Applied(next.into())
            }
            Err(rejection) => self.settle(base, &location, rejection).await?,
        };
        if deletes && matches!(outcome, Outcome::Applied(_)) {
            // The log of a table that was registered from another one names that table's files.
            let directory = |file: &str| file.rsplit_once('/').map(|it| it.0.to_owned());
            for file in expired.iter().flatten().filter(|it| directory(it) == directory(&location))
            {
                self.delete(file).await;
            }
        }
        Ok(outcome)
    }

    /// Writes a metadata file under the name that Iceberg's library would choose.
    async fn write(&self, base: Option<&Version>, table: &TableMetadata) -> Result<String> {
        let number = base.and_then(|base| {
            base.location.rsplit('/').next()?.split_once('-')?.0.parse::<u32>().ok()?.checked_add(1)
        });
        let (mut bytes, mut suffix) = (json!(table).to_string().into_bytes(), "");
        if table.property::<String>("write.metadata.compression-codec")?.as_deref() == Some("gzip")
        {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            bytes =
                encoder.write_all(&bytes).and_then(|()| encoder.finish()).map_err(Error::fatal)?;
            suffix = ".gz";
        }
        let default = format!("{}/metadata", table.location.trim_end_matches('/'));
        let directory = table.properties.get("write.metadata.path").unwrap_or(&default);
        let name = format!("{:05}-{}{suffix}", number.unwrap_or(0), uuid::Uuid::new_v4());
        let location = format!("{}/{name}.metadata.json", directory.trim_end_matches('/'));
        self.files.write(&location, bytes.into()).await?;
        Ok(location)
    }

    /// Finds out what became of a request to publish `location`. No response is trusted: one that
    /// is lost hides a success, and so does a conflict after a proxy has repeated the request.
    async fn settle(
        &self,
        base: Option<&Version>,
        location: &str,
        Rejection { exception, error }: Rejection,
    ) -> Result<Outcome> {
        let latest = match self.current().await {
            Ok(latest) => latest,
            Err(other @ Error::Fatal(_)) => return Err(other),
            Err(_) => return Ok(Outcome::Unknown(error)),
        };
        // While the entry has the base's version, a request that is in flight can still succeed.
        if let Some(latest) = latest.filter(|it| base.is_none_or(|base| base.id < it.id)) {
            if latest.location == location {
                return Ok(Outcome::Applied(Arc::unwrap_or_clone(latest.metadata).into()));
            }
            if latest.metadata.logs_version(location) {
                return Ok(Outcome::Unknown(error));
            }
            self.delete(location).await;
        }
        let is_gone = base.is_some() && exception == NOT_FOUND;
        match error {
            _ if is_gone || [CONCURRENT, EXISTS].contains(&&*exception) => Ok(Outcome::Conflict),
            Error::Retriable(_) => Ok(Outcome::Unknown(error)),
            _ => Err(error),
        }
    }

    /// A file that remains costs only space, so a failure does not change the commit's outcome.
    async fn delete(&self, file: &str) {
        if !file.ends_with(".metadata.json") {
            return;
        }
        if let Err(error) = self.files.delete(file).await {
            tracing::warn!(%error, "left a metadata file that its table no longer needs");
        }
    }
}

impl TableCatalog for Entry {
    fn load(&self) -> BoxFuture<'_, Result<Option<TableMetadata>>> {
        Box::pin(self.metadata())
    }

    fn commit<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(async {
            let Some(base) = self.current().await? else { return Ok(Outcome::Conflict) };
            match change.apply(&base.metadata, SystemClock.wall_ms()) {
                Some(next) => self.publish(Some(&base), next).await,
                None => Ok(Outcome::Conflict),
            }
        })
    }
}
