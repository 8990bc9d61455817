//! Lookups for records that name their schemas by GUID.

use serde::Deserialize;
use uuid::Uuid;

use super::{Definition, RegistryClient, RegistryError, escape, subject_path};
use crate::{
    error::{ApiError, code},
    subject::{bare, qualify},
    wire::SchemaId,
};

#[derive(Deserialize)]
struct Place {
    context: String,
    id: i32,
}

#[derive(Deserialize)]
struct Use {
    subject: String,
    version: i32,
}

#[derive(Deserialize)]
struct Guid {
    guid: Option<String>,
}

impl RegistryClient {
    /// The ID and the definition of the schema that a record names. As with an ID, the schema of a
    /// GUID must be in `context`, which also gives its references their meaning.
    pub async fn resolve(
        &self,
        context: &str,
        id: SchemaId,
    ) -> Result<(i32, Definition), RegistryError> {
        let guid = match id {
            SchemaId::Id(id) => return Ok((id, self.schema(context, id).await?)),
            SchemaId::Guid(guid) => guid,
        };
        let default = self.0.context();
        let wanted = if bare(context).is_empty() { &*default } else { bare(context) };
        let places: Vec<Place> = self.0.get(&format!("/schemas/guids/{guid}/ids")).await?;
        let place =
            places.iter().find(|place| bare(&place.context) == wanted).ok_or_else(|| {
                let message = format!("Schema {guid} not found in context .{wanted}");
                RegistryError::Rejected(ApiError::new(code::SCHEMA_NOT_FOUND, message))
            })?;
        // Not by the ID, which a mirrored record may have given to two schemas.
        Ok((place.id, self.0.get(&format!("/schemas/guids/{guid}")).await?))
    }

    /// The GUID of a schema. A lookup by ID may omit it, so this reads a version that has the ID.
    pub async fn guid(&self, context: &str, id: i32) -> Result<Uuid, RegistryError> {
        let hint = escape(qualify(context, ""));
        let path = format!("/schemas/ids/{id}/versions?subject={hint}&deleted=true");
        let mut failure = self.0.unexpected();
        for Use { subject, version } in self.0.get::<Vec<Use>>(&path).await? {
            let path = subject_path(&subject, format_args!("/versions/{version}?deleted=true"));
            match self.0.get::<Guid>(&path).await {
                Ok(Guid { guid }) => {
                    let guid = guid.and_then(|guid| guid.parse().ok());
                    return guid.ok_or(RegistryError::NoGuid { id });
                }
                // The caller may be allowed to read another of its subjects.
                Err(error @ RegistryError::Rejected(_)) if !error.is_temporary() => failure = error,
                Err(error) => return Err(error),
            }
        }
        Err(failure)
    }
}
