//! Finds or registers the version of a subject that stands for a Connect schema.
//!
//! If Confluent's converter lays that schema out differently, a writer uses the first of these:
//!
//! 1. A version that the subject already has, in either layout, so that a restart keeps its ID.
//! 2. The latest version, if it lacks only Ottla's metadata, and the data is a key or nothing may be
//!    registered. A key's bytes contain the ID, and they decide its partition and its compaction.
//! 3. A new version in the layout that keeps more of the latest one. If both keep the same, the
//!    author of the first version decides. A new subject has Ottla's layout.

use std::{cmp::Ordering, collections::BTreeSet, sync::Arc};

use ottla_schema::{
    client::{Definition, RegistryError, SubjectVersion, VersionName},
    wire::SchemaId,
};

use super::{Codec, Derived, Mapping, Registry, classify, parse};
use crate::api::{Error, Result, Schema};

/// The structure of a schema, without its spelling.
#[derive(Default)]
pub(in crate::converter) struct Outline {
    /// Statements about its types and fields. Schemas with the same facts have the same payloads.
    pub(in crate::converter) facts: BTreeSet<String>,
    /// Whether it has the metadata that only Ottla's converter writes.
    pub(in crate::converter) has_metadata: bool,
}

/// A schema ID, and the codec that writes its payloads.
type Version = (i32, Arc<dyn Codec>);

impl<M: Mapping> Registry<M> {
    /// `own` is what the mapping derives from `schema`.
    pub(super) async fn derived_version(
        &mut self,
        subject: &str,
        schema: Option<&Schema>,
        own: &Derived,
        registers: bool,
    ) -> Result<Version> {
        let adopts = self.settings.is_key || !registers;
        let confluent = self.derive_as_confluent(schema, own);
        let Some(confluent) = confluent.filter(|it| adopts || it.text != own.text) else {
            return self.submit(subject, own, registers).await;
        };
        let latest = self.client.version(subject, VersionName::Latest, false).await;
        let Some(latest) = visible(subject, latest)? else {
            return self.submit_either(subject, own, &confluent, registers).await;
        };
        for derived in [own, &confluent] {
            let definition = Self::definition(derived);
            let found = self.client.look_up(subject, &definition, self.settings.normalizes).await;
            if let Some(id) = visible(subject, found)? {
                return Ok((id, derived.codec.clone()));
            }
        }
        let Some(outline) = self.outline(latest).await? else {
            return self.submit_either(subject, own, &confluent, registers).await;
        };
        let (ours, theirs) = (M::outline(&own.parsed), M::outline(&confluent.parsed));
        if adopts && !outline.has_metadata && outline.facts == theirs.facts {
            return Ok((latest, confluent.codec));
        }
        let kept = [&ours, &theirs].map(|it| it.facts.intersection(&outline.facts).count());
        let follows_confluent = match kept[0].cmp(&kept[1]) {
            Ordering::Equal if ours.has_metadata && confluent.text != own.text => {
                let first = self.client.version(subject, VersionName::Number(1), false).await;
                let first = visible(subject, first)?.unwrap_or(latest);
                self.outline(first).await?.is_some_and(|first| !first.has_metadata)
            }
            order => order.is_lt(),
        };
        self.submit(subject, if follows_confluent { &confluent } else { own }, registers).await
    }

    /// `None` if the format has one layout, or if the schema exceeds a limit in Confluent's.
    fn derive_as_confluent(&self, schema: Option<&Schema>, own: &Derived) -> Option<Derived> {
        let mapping = self.mapping.with_confluent_layout()?;
        let text = mapping.derive(schema).ok()?;
        let parsed = if text == own.text {
            own.parsed.clone()
        } else {
            parse(M::FORMAT, &text, Vec::new()).ok()?
        };
        let indexes = M::select(&parsed, own.parsed.schema.record_name(&[]).as_deref());
        Some(Derived { codec: mapping.codec(&parsed, &indexes).ok()?, text, parsed })
    }

    /// `None` if the converter cannot use the schema, which does not prevent a new version.
    async fn outline(&mut self, id: i32) -> Result<Option<Outline>> {
        match self.parsed(SchemaId::Id(id)).await {
            Ok(parsed) => Ok(Some(M::outline(&parsed))),
            Err(error @ Error::Retriable(_)) => Err(error),
            Err(_) => Ok(None),
        }
    }

    /// If the latest version cannot be read, only a rejection shows the subject's layout.
    async fn submit_either(
        &mut self,
        subject: &str,
        own: &Derived,
        confluent: &Derived,
        registers: bool,
    ) -> Result<Version> {
        match self.submit(subject, own, registers).await {
            Err(error @ Error::Data(_)) if registers && confluent.text != own.text => {
                let second = self.submit(subject, confluent, registers).await;
                second.map_err(|it| if matches!(it, Error::Data(_)) { error } else { it })
            }
            result => result,
        }
    }

    /// Registers a schema, or looks it up.
    async fn submit(
        &mut self,
        subject: &str,
        derived: &Derived,
        registers: bool,
    ) -> Result<Version> {
        let (definition, normalizes) = (Self::definition(derived), self.settings.normalizes);
        let id = if registers {
            let id = self.client.register(subject, &definition, normalizes).await;
            id.map_err(|error| failed("register the record's schema in", subject, &error))?
        } else {
            let found = self.client.look_up(subject, &definition, normalizes).await;
            let action = "use auto.register.schemas=false without the record's schema in";
            found.map_err(|error| failed(action, subject, &error))?.id
        };
        Ok((id, derived.codec.clone()))
    }

    fn definition(derived: &Derived) -> Definition {
        Definition { schema_type: M::FORMAT, schema: derived.text.clone(), ..Default::default() }
    }
}

/// The version's schema ID, unless it does not exist or the user may not read it.
fn visible(subject: &str, version: Result<SubjectVersion, RegistryError>) -> Result<Option<i32>> {
    match version {
        Ok(version) => Ok(Some(version.id)),
        Err(error) if matches!(error.code(), Some(403 | 40300..=40399 | 40401..=40403)) => Ok(None),
        Err(error) => Err(failed("read", subject, &error)),
    }
}

pub(super) fn failed(action: &str, subject: &str, error: &RegistryError) -> Error {
    classify(error).context(format_args!("cannot {action} subject '{subject}'"))
}
