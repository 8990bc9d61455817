//! Certificate policies and their constraints (RFC 5280, 6.1.3 to 6.1.5).
//!
//! Kafka requests no policy, so it only matters whether the policy tree becomes empty. The set of
//! expected policies at its lowest level decides that, and cannot grow exponentially.

use std::collections::BTreeSet;

use rustls::CertificateError;
use x509_parser::{asn1_rs::Oid, prelude::X509Extension};

use super::{
    der::{INTEGER, OID, SEQUENCE, each, elements, identifier, is_strict, only, sequence, shape},
    parsed::Certificate,
    rejection::Fault,
};

const ANY: &str = "2.5.29.32.0";

/// The policy extensions of one certificate.
#[derive(Debug, Default)]
pub(super) struct Policies {
    asserted: BTreeSet<String>,
    has_critical_qualifiers: bool,
    /// From the issuer's policy to the subject's.
    mappings: Vec<(String, String)>,
    /// Each is the number of certificates after which the restriction starts.
    require_explicit: Option<u32>,
    inhibit_mapping: Option<u32>,
    inhibit_any: Option<u32>,
}

impl Policies {
    pub(super) fn read(&mut self, extension: &X509Extension<'_>) -> Option<()> {
        let mut asserted = BTreeSet::new();
        let list = only(extension.value, SEQUENCE).filter(|_| is_strict(extension.value))?;
        for policy in each(list, SEQUENCE)? {
            let [OID, qualifiers @ ..] = &shape(policy)?[..] else { return None };
            let id = dotted(elements(policy)?.first()?.data);
            self.has_critical_qualifiers |=
                extension.critical && !qualifiers.is_empty() && id != ANY;
            asserted.insert(id);
        }
        self.asserted = asserted;
        Some(())
    }

    pub(super) fn read_constraints(&mut self, der: &[u8]) -> Option<()> {
        for field in sequence(der)? {
            let limit = match identifier(&field)? {
                0x80 if self.require_explicit.is_none() => &mut self.require_explicit,
                0x81 if self.inhibit_mapping.is_none() => &mut self.inhibit_mapping,
                _ => return None,
            };
            *limit = Some(count(field.data)?);
        }
        Some(())
    }

    pub(super) fn read_mappings(&mut self, der: &[u8]) -> Option<()> {
        for pair in each(only(der, SEQUENCE)?, SEQUENCE)? {
            let [from, to] = each(pair, OID)?[..] else { return None };
            self.mappings.push((dotted(from), dotted(to)));
        }
        Some(())
    }

    pub(super) fn read_inhibit_any(&mut self, der: &[u8]) -> Option<()> {
        self.inhibit_any = Some(count(only(der, INTEGER)?)?);
        Some(())
    }
}

fn dotted(id: &[u8]) -> String {
    Oid::new(id.into()).to_id_string()
}

/// The value of a non-negative integer of up to 32 bits.
fn count(integer: &[u8]) -> Option<u32> {
    let fits = matches!(integer, [0..0x80, ..]) && integer.len() <= 4;
    fits.then(|| integer.iter().fold(0, |sum, byte| (sum << 8) | u32::from(*byte)))
}

/// Checks a path, which starts with the leaf and excludes the trusted CA.
pub(super) fn check(path: &[&Certificate]) -> Result<(), CertificateError> {
    let mut expected = BTreeSet::from([ANY]);
    let (mut until_required, mut until_no_mapping, mut until_no_any) =
        (u32::MAX, u32::MAX, u32::MAX);
    for (depth, certificate) in path.iter().enumerate().rev() {
        let own = &certificate.extensions.policies;
        if own.has_critical_qualifiers && !expected.is_empty() {
            return Err(Fault::PolicyQualifiers.of(&certificate.der));
        }
        let is_rollover = depth > 0 && certificate.is_self_issued();
        let mut valid: BTreeSet<_> = own.asserted.iter().map(String::as_str).collect();
        valid.retain(|id| *id != ANY && (expected.contains(id) || expected.contains(ANY)));
        if own.asserted.contains(ANY) && (until_no_any > 0 || is_rollover) {
            valid.append(&mut expected);
        }
        if depth > 0 && !valid.is_empty() {
            if own.mappings.iter().any(|(from, to)| from == ANY || to == ANY) {
                return Err(Fault::Malformed("policy mapping").of(&certificate.der));
            }
            let applied: Vec<_> =
                own.mappings.iter().filter(|(from, _)| valid.contains(from.as_str())).collect();
            for (from, _) in &applied {
                valid.remove(from.as_str());
            }
            if until_no_mapping > 0 {
                valid.extend(applied.into_iter().map(|(_, to)| to.as_str()));
            }
        }
        expected = valid;
        for (left, limit) in [
            (&mut until_required, own.require_explicit),
            (&mut until_no_mapping, own.inhibit_mapping),
            (&mut until_no_any, own.inhibit_any),
        ] {
            *left = left.saturating_sub(u32::from(!is_rollover)).min(limit.unwrap_or(u32::MAX));
        }
        if until_required == 0 && expected.is_empty() {
            return Err(Fault::Policy.of(&certificate.der));
        }
    }
    Ok(())
}
