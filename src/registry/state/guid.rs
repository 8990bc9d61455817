//! GUIDs, which name a schema in every context.
//!
//! A schema has Confluent's GUID, unless release 0.2.0 registered it. The GUID that 0.2.0 would
//! have given it also resolves, because records may carry that one in a header.

use std::sync::Arc;

use md5::{Digest as _, Md5};
use ottla_schema::{
    subject::{bare, context_of},
    wire::SchemaId,
};
use uuid::Uuid;

use super::{
    Contract, Digest, Reference, Slot, State, StoredSchema, Version, candidate::Candidate,
};

/// The GUID that Confluent computes. An empty part of `contract` differs from an absent one.
pub(super) fn confluent_guid(text: &str, references: &[Reference], contract: &Contract) -> Uuid {
    let mut input = text.as_bytes().to_vec();
    for Reference { name, subject, version } in references {
        input.extend(name.bytes().chain(subject.bytes()).chain(version.to_be_bytes()));
    }
    contract.append_guid_input(&mut input);
    Uuid::from_bytes(Md5::digest(input).into())
}

/// The entries of [`State::guids`] for a version.
pub(super) fn guid_pairs(version: &Version) -> impl Iterator<Item = (Uuid, Option<Slot>)> {
    guids_of(version).map(|guid| (guid, Some(Slot::of(version))))
}

fn guids_of(version: &Version) -> impl Iterator<Item = Uuid> {
    [version.guid].into_iter().chain(version.schema.former_guid)
}

impl State {
    /// The versions with this GUID, in all contexts.
    pub(crate) fn versions_of_guid(&self, guid: Uuid) -> impl Iterator<Item = &Version> {
        let uses = self.guids.range((guid, None)..).take_while(move |(other, _)| *other == guid);
        uses.filter_map(move |(_, slot)| self.with_guid(self.at(slot.as_ref()?)?, guid))
    }

    /// The version that has `guid` in the place of `served`.
    fn with_guid<'a>(&'a self, served: &'a Version, guid: Uuid) -> Option<&'a Version> {
        if guids_of(served).any(|own| own == guid) { Some(served) } else { self.overruled(served) }
    }

    /// The versions of the schema that a record names. A GUID, like an ID, must be in `context`.
    pub fn versions_named<'a>(
        &'a self,
        context: &str,
        id: SchemaId,
    ) -> Box<dyn Iterator<Item = &'a Version> + 'a> {
        match id {
            SchemaId::Id(id) => Box::new(self.versions_of_id(context, id)),
            SchemaId::Guid(guid) => {
                let context = bare(context).to_owned();
                let is_inside = move |it: &&Version| bare(context_of(&it.subject)) == context;
                Box::new(self.versions_of_guid(guid).filter(is_inside))
            }
        }
    }

    /// A live version of `subject` with the schema that a record names.
    pub(crate) fn named_under(&self, subject: &str, id: SchemaId) -> Option<&Version> {
        let guid = match id {
            SchemaId::Id(id) => return self.uses_under(subject, id, false).next(),
            SchemaId::Guid(guid) => guid,
        };
        let slot = |version| (guid, Some(Slot { subject: subject.into(), version }));
        let uses = self.guids.range(slot(i32::MIN)..=slot(i32::MAX));
        let served = uses.filter_map(|(_, slot)| self.at(slot.as_ref()?));
        served.filter(|served| !served.deleted).find_map(|served| self.with_guid(served, guid))
    }

    /// The GUID of a schema that gets a new ID. Confluent's covers neither the format nor what the
    /// references mean, and MD5 has collisions, so another schema may already have it.
    pub(super) fn new_guid(&self, candidate: &Candidate<'_>) -> Uuid {
        let Candidate { subject, schema, guid, .. } = candidate;
        match self.versions_of_guid(*guid).next() {
            Some(other) if !self.means_the_same(other, subject, schema) => {
                self.identity(subject, schema, schema.content)
            }
            _ => *guid,
        }
    }

    fn means_the_same(&self, other: &Version, subject: &str, schema: &StoredSchema) -> bool {
        let StoredSchema { format, text, references, contract, form, .. } = schema;
        let referenced = |subject: &str, references: &[Reference]| -> Option<Vec<Arc<str>>> {
            let resolved = self.resolve(subject, references).ok()?;
            Some(resolved.iter().map(|found| Arc::clone(&found.version.schema.text)).collect())
        };
        let content = Digest::of_content(&other.subject, *format, text, references);
        other.schema.contract == *contract
            && self.content_in(other, *form) == Some(content)
            && referenced(&other.subject, &other.schema.references)
                == referenced(subject, references)
    }
}
