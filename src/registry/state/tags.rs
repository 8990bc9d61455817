//! The members of a request that edit the tags in a schema's text.

use ottla_schema::{Tags, quoted, retag};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{SchemaRequest, State, record::or_default};
use crate::error::ApiError;

/// The whole body of a request that registers, looks up or checks a schema.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct TaggedRequest {
    #[serde(flatten)]
    pub(crate) request: SchemaRequest,
    #[serde(deserialize_with = "or_default")]
    schema_tags_to_add: Vec<Tags>,
    #[serde(deserialize_with = "or_default")]
    schema_tags_to_remove: Vec<Tags>,
    /// Whether the schema inherits the latest version's tags.
    #[serde(deserialize_with = "quoted::deserialize")]
    propagate_schema_tags: Option<bool>,
}

impl TaggedRequest {
    /// The members that were read, at every level.
    pub(crate) fn known_members(&self) -> Value {
        let tags = json!({"schemaEntity": {"entityType": null, "entityPath": null}, "tags": null});
        let mut known = json!(self.request);
        known["schemaTagsToAdd"] = vec![tags.clone(); self.schema_tags_to_add.len()].into();
        known["schemaTagsToRemove"] = vec![tags; self.schema_tags_to_remove.len()].into();
        known["propagateSchemaTags"] = Value::Null;
        known
    }

    pub(crate) fn edits_tags(&self) -> bool {
        !self.schema_tags_to_add.is_empty()
            || !self.schema_tags_to_remove.is_empty()
            || self.propagate_schema_tags == Some(true)
    }
}

impl State {
    /// The request with its tags in its text. Without a text, it has the latest version's.
    pub(crate) fn apply_tags(
        &self,
        subject: &str,
        tagged: TaggedRequest,
    ) -> Result<SchemaRequest, ApiError> {
        if !tagged.edits_tags() {
            return Ok(tagged.request);
        }
        let (mut request, latest) = (tagged.request, self.latest(subject));
        let lacks_text = request.schema.as_deref().is_none_or(str::is_empty);
        if let Some(latest) = latest.filter(|_| lacks_text) {
            request.schema = Some(latest.schema.text.to_string());
            request.schema_type = Some(latest.schema.format.name().to_owned());
            request.references.clone_from(&latest.schema.references);
        }
        let source = self.source(subject, &request)?;
        let schema = self.parse_text(subject, source.format, source.text, &source.references)?;
        let previous = latest.filter(|_| tagged.propagate_schema_tags == Some(true));
        let previous = previous.map(|latest| self.parse(latest)).transpose()?;
        let (add, remove) = (&tagged.schema_tags_to_add, &tagged.schema_tags_to_remove);
        let text =
            retag(schema, previous.as_ref(), add, remove).map_err(ApiError::invalid_schema)?;
        request.schema = text.or(request.schema);
        Ok(request)
    }
}
