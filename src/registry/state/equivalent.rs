//! Finds the versions that Java's client sends in another spelling than the stored one.
//!
//! It defines the references of an Avro schema in place, and reprints a Protobuf schema in its own
//! order. Only a search within one subject accepts these, and only if no version has the exact text.

use ottla_schema::format::{Format, Schema};

use super::{Digest, State, StoredSchema, Version, candidate::Candidate, schema::Form};

/// Which versions a candidate equals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Matching {
    /// The writer's choice, which does not depend on a node's settings.
    Exact,
    /// With `counts_map_entries`, a stored `map<>` equals an entry message that is spelled out.
    Equivalent { counts_map_entries: bool },
}

/// The digests of a version's lookup text, by `counts_map_entries` and then by `normalize`.
#[derive(Debug)]
pub(super) struct LookupDigests([[Option<Digest>; 2]; 2]);

fn digest(
    subject: &str,
    stored: &StoredSchema,
    parsed: &Schema,
    normalize: bool,
) -> Option<Digest> {
    let text = parsed.lookup_text(normalize).ok()??;
    let is_resolved = stored.format == Format::Avro;
    let mut references = if is_resolved { Vec::new() } else { stored.references.clone() };
    if normalize {
        references.sort();
    }
    Some(Digest::of_content(subject, stored.format, &text, &references))
}

/// The same for two texts whose lines differ only in their order.
fn checksum(text: &str) -> u64 {
    text.bytes().filter(|byte| !byte.is_ascii_whitespace()).map(u64::from).sum()
}

impl State {
    /// The subject's versions with the candidate's lookup text, newest first.
    pub(super) fn equivalents(&self, candidate: &Candidate<'_>) -> Vec<&Version> {
        let Matching::Equivalent { counts_map_entries } = candidate.matching else {
            return Vec::new();
        };
        let Candidate { subject, schema: wanted, parsed: Ok(parsed), .. } = candidate else {
            return Vec::new();
        };
        let (normalize, sum) = (wanted.form == Form::Normalized, checksum(&wanted.text));
        // Most versions are ruled out without parsing them.
        let is_possible = |stored: &StoredSchema| match wanted.format {
            format if format != stored.format => false,
            Format::Avro => wanted.references.is_empty() && !stored.references.is_empty(),
            Format::Json => false,
            Format::Protobuf => {
                let is_respelled = counts_map_entries || (stored.form as u8) < wanted.form as u8;
                stored.references.len() == wanted.references.len()
                    && (is_respelled || checksum(&stored.text) == sum)
            }
        };
        let versions = self.versions(subject).rev().map(|version| &**version);
        let mut found: Vec<_> = versions.filter(|version| is_possible(&version.schema)).collect();
        if !found.is_empty() {
            let wanted = digest(subject, wanted, parsed, normalize);
            let pick = |all: &LookupDigests| {
                all.0[usize::from(counts_map_entries)][usize::from(normalize)]
            };
            let stored = |version| self.lookup_digests(version).and_then(pick);
            found.retain(|version| wanted.is_some() && stored(*version) == wanted);
        }
        found
    }

    /// `None` if the version does not parse.
    fn lookup_digests<'a>(&self, version: &'a Version) -> Option<&'a LookupDigests> {
        let Version { subject, schema, .. } = version;
        if schema.lookup.get().is_none() {
            let both = |parsed: &Schema| [false, true].map(|n| digest(subject, schema, parsed, n));
            let parsed = self.parse(version).ok()?;
            let written = both(&parsed);
            let parsed = parsed.counting_map_entries().ok()?;
            let counted = if parsed.respelled().is_some() { both(&parsed) } else { written };
            schema.lookup.get_or_init(|| Box::new(LookupDigests([written, counted])));
        }
        schema.lookup.get().map(Box::as_ref)
    }
}
