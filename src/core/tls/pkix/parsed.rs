//! The parts of a certificate that validation needs.
//!
//! x509-parser skips what it cannot read in some extensions, which would lift their restrictions.
//! Those are read here.

use std::{collections::BTreeSet, ops::RangeInclusive};

use rustls::CertificateError;
use x509_parser::{
    asn1_rs::Any,
    prelude::{FromDer as _, ParsedExtension, X509Certificate, X509Extension, X509Version},
};

use super::{
    constraints::NameConstraints,
    der::{
        BIT_STRING, BOOLEAN, INTEGER, OCTET_STRING, OID, SEQUENCE, each, elements, first_bits,
        identifier, is_strict, only, sequence, shape,
    },
    names::{DirectoryName, Name, Names},
    policies::Policies,
    rejection::Fault,
    signature::{PublicKey, Signature, oid_name},
};

const KEY_USAGE: &str = "2.5.29.15";
const ALTERNATIVE_NAMES: &str = "2.5.29.17";
const BASIC_CONSTRAINTS: &str = "2.5.29.19";
const NAME_CONSTRAINTS: &str = "2.5.29.30";
const POLICIES: &str = "2.5.29.32";
const POLICY_MAPPINGS: &str = "2.5.29.33";
const POLICY_CONSTRAINTS: &str = "2.5.29.36";
const EXTENDED_KEY_USAGE: &str = "2.5.29.37";
const INHIBIT_ANY_POLICY: &str = "2.5.29.54";
const NETSCAPE_TYPE: &str = "2.16.840.1.113730.1.1";

/// The extensions that Java allows to be critical.
const MAY_BE_CRITICAL: [&str; 9] = [
    KEY_USAGE,
    ALTERNATIVE_NAMES,
    BASIC_CONSTRAINTS,
    NAME_CONSTRAINTS,
    POLICIES,
    POLICY_MAPPINGS,
    POLICY_CONSTRAINTS,
    EXTENDED_KEY_USAGE,
    INHIBIT_ANY_POLICY,
];

/// A well-formed certificate, which may not be trusted.
#[derive(Debug)]
pub(crate) struct Certificate {
    pub(super) der: Vec<u8>,
    pub(super) is_version_3: bool,
    pub(super) serial: Vec<u8>,
    pub(super) issuer: DirectoryName,
    pub(super) names: Names,
    /// In Unix seconds.
    pub(super) validity: RangeInclusive<i64>,
    pub(super) key: PublicKey,
    pub(super) signature: Signature,
    pub(super) extensions: Extensions,
}

#[derive(Debug, Default)]
pub(super) struct Extensions {
    pub(super) is_ca: bool,
    pub(super) path_length: Option<u32>,
    /// The first eight bits. Bit 0 is the most significant.
    pub(super) key_usage: Option<u8>,
    pub(super) netscape_type: Option<u8>,
    /// According to the extended key usage.
    pub(super) forbids_client: bool,
    pub(super) forbids_server: bool,
    pub(super) key_id: Option<Vec<u8>>,
    pub(super) authority_key_id: Option<Vec<u8>>,
    pub(super) authority_serial: Option<Vec<u8>>,
    pub(super) name_constraints: NameConstraints,
    pub(super) policies: Policies,
    pub(super) unsupported_critical: Option<String>,
}

impl Certificate {
    pub(crate) fn parse(der: &[u8]) -> Result<Self, CertificateError> {
        match is_strict(der).then(|| X509Certificate::from_der(der)) {
            Some(Ok((_, parsed))) => Self::read(der, &parsed).map_err(|fault| fault.of(der)),
            _ => Err(CertificateError::BadEncoding),
        }
    }

    fn read(der: &[u8], parsed: &X509Certificate<'_>) -> Result<Self, Fault> {
        if has_proper_fields(der, parsed) != Some(true) {
            return Err(Fault::Malformed("structure"));
        }
        let validity = parsed.validity();
        let mut certificate = Self {
            der: der.to_vec(),
            is_version_3: parsed.version() == X509Version::V3,
            serial: parsed.raw_serial().to_vec(),
            issuer: DirectoryName::new(parsed.issuer()).ok_or(Fault::Malformed("issuer"))?,
            names: Names::new(parsed.subject()).ok_or(Fault::Malformed("subject"))?,
            validity: validity.not_before.timestamp()..=validity.not_after.timestamp(),
            key: PublicKey::new(parsed.public_key()).ok_or(Fault::Malformed("key"))?,
            signature: signature(der, parsed).ok_or(Fault::Malformed("signature"))?,
            extensions: Extensions::default(),
        };
        let mut seen = BTreeSet::new();
        for one in parsed.extensions() {
            if !seen.insert(one.oid.to_id_string()) || certificate.read_extension(one).is_none() {
                return Err(Fault::MalformedExtension(oid_name(&one.oid)));
            }
        }
        if certificate.issuer.is_empty() {
            return Err(Fault::Malformed("issuer"));
        }
        let has_critical_names = !certificate.names.alternative.is_empty()
            && matches!(parsed.subject_alternative_name(), Ok(Some(names)) if names.critical);
        if certificate.names.subject.is_empty() && !has_critical_names {
            return Err(Fault::Malformed("subject: an empty one needs critical alternative names"));
        }
        Ok(certificate)
    }

    /// Returns `None` if the extension is malformed, and is critical or a restriction.
    fn read_extension(&mut self, extension: &X509Extension<'_>) -> Option<()> {
        use ParsedExtension as P;
        let (id, own) = (extension.oid.to_id_string(), &mut self.extensions);
        let may_be_critical = MAY_BE_CRITICAL.contains(&id.as_str());
        if extension.critical && !may_be_critical {
            own.unsupported_critical = Some(oid_name(&extension.oid));
        }
        match (id.as_str(), extension.parsed_extension()) {
            (POLICIES, _) if extension.critical => own.policies.read(extension)?,
            // If it is malformed, the certificate has no policy.
            (POLICIES, _) => own.policies.read(extension).unwrap_or_default(),
            _ if may_be_critical && !is_strict(extension.value) => return None,
            (KEY_USAGE, _) => own.key_usage = Some(first_bits(extension.value)?),
            (NETSCAPE_TYPE, _) => own.netscape_type = Some(first_bits(extension.value)?),
            (NAME_CONSTRAINTS, _) => own.name_constraints = NameConstraints::read(extension.value)?,
            (POLICY_CONSTRAINTS, _) => own.policies.read_constraints(extension.value)?,
            (ALTERNATIVE_NAMES, _) => {
                let names = sequence(extension.value)?.into_iter().map(Name::read);
                self.names.alternative = names.collect::<Option<_>>()?;
                if extension.critical && !self.names.are_well_formed() {
                    return None;
                }
            }
            (_, P::BasicConstraints(basic)) => {
                let fields = shape(only(extension.value, SEQUENCE)?)?;
                if !matches!(fields[..], [] | [BOOLEAN | INTEGER] | [BOOLEAN, INTEGER]) {
                    return None;
                }
                (own.is_ca, own.path_length) = (basic.ca, basic.path_len_constraint);
            }
            (_, P::ExtendedKeyUsage(usage)) => {
                each(only(extension.value, SEQUENCE)?, OID)?;
                own.forbids_client = !usage.any && !usage.client_auth;
                own.forbids_server = !usage.any && !usage.server_auth;
            }
            (POLICY_MAPPINGS, _) => own.policies.read_mappings(extension.value)?,
            (INHIBIT_ANY_POLICY, _) => own.policies.read_inhibit_any(extension.value)?,
            (_, P::SubjectKeyIdentifier(id)) => own.key_id = Some(id.0.to_vec()),
            (_, P::AuthorityKeyIdentifier(authority)) => {
                own.authority_key_id = authority.key_identifier.as_ref().map(|id| id.0.to_vec());
                own.authority_serial = authority.authority_cert_serial.map(<[u8]>::to_vec);
            }
            // Differs from Kafka, which ignores a malformed restriction unless it is critical.
            _ if may_be_critical => return None,
            _ => {}
        }
        Some(())
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.issuer == self.names.subject
    }

    /// Whether it has a form that no public CA issues to a server.
    pub(crate) const fn has_private_form(&self) -> bool {
        self.extensions.is_ca || !self.is_version_3
    }

    /// Whether it may sign others if it is in the trust store.
    pub(super) fn is_root_ca(&self) -> bool {
        // Differs from Kafka, where every trusted version 1 certificate can issue any principal.
        self.extensions.is_ca || (!self.is_version_3 && self.is_self_issued())
    }
}

fn signature(der: &[u8], parsed: &X509Certificate<'_>) -> Option<Signature> {
    let [signed, algorithm, _] = &sequence(der)?[..] else { return None };
    let inner = elements(signed.data)?.into_iter().find(|one| identifier(one) == Some(SEQUENCE))?;
    (inner.data == algorithm.data && parsed.signature_value.unused_bits == 0).then(|| Signature {
        algorithm: algorithm.data.to_vec(),
        message: parsed.tbs_certificate.as_ref().to_vec(),
        value: parsed.signature_value.data.to_vec(),
    })
}

/// Whether the fields have the types of RFC 5280, 4.1, and x509-parser has skipped none.
fn has_proper_fields(der: &[u8], parsed: &X509Certificate<'_>) -> Option<bool> {
    const REQUIRED: [u8; 6] = [INTEGER, SEQUENCE, SEQUENCE, SEQUENCE, SEQUENCE, SEQUENCE];
    let mut fields = sequence(parsed.tbs_certificate.as_ref())?;
    if identifier(fields.first()?)? == 0xa0 {
        only(fields.remove(0).data, INTEGER)?;
    }
    let extensions = match fields.pop_if(|last| identifier(last) == Some(0xa3)) {
        Some(list) if parsed.version() == X509Version::V3 => {
            each(only(list.data, SEQUENCE)?, SEQUENCE)?
        }
        Some(_) => return None,
        None => Vec::new(),
    };
    let is_extension = |one: &&[u8]| {
        matches!(shape(one).as_deref(), Some([OID, OCTET_STRING] | [OID, BOOLEAN, OCTET_STRING]))
    };
    let types: Vec<_> = fields.iter().map(identifier).collect::<Option<_>>()?;
    let unique_ids = types.strip_prefix(&REQUIRED)?;
    let is_time = |one: &Any<'_>| {
        let digits = one.data.strip_suffix(b"Z").filter(|text| text.iter().all(u8::is_ascii_digit));
        matches!(
            (identifier(one), digits.map(<[u8]>::len)),
            (Some(23), Some(12)) | (Some(24), Some(14))
        )
    };
    Some(
        shape(only(der, SEQUENCE)?)? == [SEQUENCE, SEQUENCE, BIT_STRING]
            && matches!(
                (parsed.version().0, unique_ids),
                (0..=2, []) | (1 | 2, [0x81 | 0x82] | [0x81, 0x82])
            )
            && elements(fields[3].data)?.iter().map(is_time).eq([true, true])
            && shape(fields[5].data)? == [SEQUENCE, BIT_STRING]
            && parsed.public_key().subject_public_key.unused_bits == 0
            && extensions.len() == parsed.extensions().len()
            && extensions.iter().all(is_extension),
    )
}
