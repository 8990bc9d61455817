//! The rules that a path must meet, apart from its signatures.

use rustls::{
    CertificateError,
    pki_types::{ServerName, UnixTime},
};

use super::{
    names::{Name, matches_host},
    parsed::Certificate,
    policies,
    rejection::{Fault, shortened, subject},
};

const DIGITAL_SIGNATURE: u8 = 0x80;
const KEY_CERT_SIGN: u8 = 0x04;
const NETSCAPE_CLIENT: u8 = 0x80;
const NETSCAPE_SERVER: u8 = 0x40;
/// The limit on one certificate's names times one CA's name constraints.
const COMPARISONS_MAX: usize = 1 << 16;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Role<'a> {
    Client,
    /// With the host that its certificate must name, if any.
    Server(Option<&'a ServerName<'a>>),
}

/// What a chain must be valid for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Peer<'a> {
    pub(crate) role: Role<'a>,
    pub(crate) now: UnixTime,
}

impl Peer<'_> {
    /// Checks a path that starts with the leaf, and whose last certificate `root` has signed. As in
    /// Java, the root's validity, path length, policies and unknown extensions do not count, and
    /// neither does any CA's extended key usage.
    pub(crate) fn check_path(
        &self,
        path: &[&Certificate],
        root: &Certificate,
    ) -> Result<(), CertificateError> {
        check_ca(root, root.is_root_ca())?;
        for (depth, certificate) in path.iter().enumerate().rev() {
            if let Some(id) = &certificate.extensions.unsupported_critical {
                return Err(Fault::CriticalExtension(id.clone()).of(&certificate.der));
            }
            if !certificate.extensions.name_constraints.are_supported() {
                return Err(Fault::UnsupportedConstraint.of(&certificate.der));
            }
            let mut names = certificate.names.explicit();
            if depth == 0 {
                self.check_leaf(certificate)?;
                self.check_key_usage(certificate)?;
                if let Role::Server(Some(host)) = self.role {
                    names.push(Name::host(host));
                }
            } else {
                self.check_intermediate(certificate, &path[1..depth])?;
                if certificate.is_self_issued() {
                    continue;
                }
            }
            // Differs from Kafka, which ignores the root's name constraints. They do not apply to
            // a client's common name, because that would reject ordinary user names.
            check_names(certificate, &names, root)?;
            names.extend(certificate.names.implied());
            let cas = &path[depth + 1..];
            cas.iter().try_for_each(|ca| check_names(certificate, &names, ca))?;
            check_nested_constraints(&names, cas)?;
        }
        policies::check(path)
    }

    /// The checks that apply even if the leaf itself is in the trust store.
    pub(super) fn check_leaf(&self, leaf: &Certificate) -> Result<(), CertificateError> {
        leaf.key.check_supported().map_err(|fault| fault.of(&leaf.der))?;
        match self.role {
            _ if self.seconds() < *leaf.validity.start() => Err(CertificateError::NotValidYet),
            _ if self.seconds() > *leaf.validity.end() => Err(CertificateError::Expired),
            Role::Client if leaf.extensions.forbids_client => Err(CertificateError::InvalidPurpose),
            Role::Server(_) if leaf.extensions.forbids_server => {
                Err(CertificateError::InvalidPurpose)
            }
            Role::Server(Some(host)) => check_host(leaf, host),
            _ => Ok(()),
        }
    }

    pub(crate) fn check_key_usage(&self, leaf: &Certificate) -> Result<(), CertificateError> {
        let (bit, name) = match self.role {
            Role::Client => (NETSCAPE_CLIENT, "Netscape certificate type client"),
            Role::Server(_) => (NETSCAPE_SERVER, "Netscape certificate type server"),
        };
        require(leaf, leaf.extensions.key_usage, DIGITAL_SIGNATURE, "key usage digitalSignature")?;
        require(leaf, leaf.extensions.netscape_type, bit, name)
    }

    fn check_intermediate(
        &self,
        ca: &Certificate,
        cas_below: &[&Certificate],
    ) -> Result<(), CertificateError> {
        check_ca(ca, ca.extensions.is_ca)?;
        let count = cas_below.iter().filter(|one| !one.is_self_issued()).count();
        if !ca.validity.contains(&self.seconds()) {
            Err(Fault::IssuerValidity.of(&ca.der))
        } else if ca.extensions.path_length.is_some_and(|limit| count > limit as usize) {
            Err(Fault::PathLength.of(&ca.der))
        } else {
            Ok(())
        }
    }

    fn seconds(&self) -> i64 {
        i64::try_from(self.now.as_secs()).unwrap_or(i64::MAX)
    }
}

fn check_ca(ca: &Certificate, is_marked: bool) -> Result<(), CertificateError> {
    if !is_marked {
        return Err(Fault::NotCa.of(&ca.der));
    }
    require(ca, ca.extensions.key_usage, KEY_CERT_SIGN, "key usage keyCertSign")
}

/// A missing extension allows every usage.
fn require(
    certificate: &Certificate,
    usages: Option<u8>,
    bit: u8,
    name: &'static str,
) -> Result<(), CertificateError> {
    match usages {
        Some(usages) if usages & bit == 0 => Err(Fault::Usage(name).of(&certificate.der)),
        _ => Ok(()),
    }
}

fn check_names(
    owner: &Certificate,
    names: &[Name],
    ca: &Certificate,
) -> Result<(), CertificateError> {
    let constraints = &ca.extensions.name_constraints;
    if names.len().saturating_mul(constraints.subtree_count()) > COMPARISONS_MAX {
        return Err(Fault::TooManyNames.of(&owner.der));
    }
    let Some(name) = names.iter().find(|name| !constraints.permit(name)) else { return Ok(()) };
    Err(Fault::Name { name: shortened(&name.to_string()), ca: subject(&ca.der) }.of(&owner.der))
}

fn check_nested_constraints(names: &[Name], cas: &[&Certificate]) -> Result<(), CertificateError> {
    for (depth, ca) in cas.iter().enumerate() {
        for above in &cas[depth + 1..] {
            let (own, above) =
                (&ca.extensions.name_constraints, &above.extensions.name_constraints);
            if let Some(name) = names.iter().find(|name| own.lose(name, above)) {
                return Err(Fault::SplitSubtree(shortened(&name.to_string())).of(&ca.der));
            }
        }
    }
    Ok(())
}

fn check_host(leaf: &Certificate, host: &ServerName<'_>) -> Result<(), CertificateError> {
    let (expected, presented) = (Name::host(host), leaf.names.hosts());
    let is_match = |one: &Name| match (one, &expected) {
        (Name::Dns(pattern), Name::Dns(host)) => matches_host(pattern, host),
        _ => *one == expected,
    };
    if presented.iter().any(is_match) {
        return Ok(());
    }
    let quoted = |one: &Name| format!("{:?}", shortened(&one.to_string()));
    let presented = presented.iter().map(quoted).collect();
    Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented })
}
