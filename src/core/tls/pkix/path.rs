//! Finds a path of signatures from a peer's certificate to the trust store.
//!
//! As in Java, a chain that leads to a trusted CA in the order sent is the only candidate. Any
//! other chain is a pool in which a path is searched.

use std::iter;

use rustls::{CertificateError, DistinguishedName, pki_types::CertificateDer};

use super::{
    parsed::Certificate,
    rejection::{Fault, certificate_problem},
    rules::Peer,
};

/// Java's limits on a chain, on its handshake message, and on the intermediates of a searched path.
const CERTIFICATES_MAX: usize = 10;
const MESSAGE_MAX_BYTES: usize = 32 << 10;
const SEARCH_DEPTH_MAX: usize = 5;
/// Limits the work that an untrusted peer can cause.
const SIGNATURES_MAX: usize = 100;

/// The certificates that one side trusts, as issuers or as peers.
#[derive(Debug)]
pub(crate) struct TrustStore(Vec<Certificate>);

impl TrustStore {
    /// Logs and skips malformed certificates. Returns `None` if none remains.
    pub(crate) fn new(certificates: &[CertificateDer<'_>]) -> Option<Self> {
        let mut parsed = Vec::new();
        for (position, der) in (1_usize..).zip(certificates) {
            match Certificate::parse(der) {
                Ok(certificate) => parsed.push(certificate),
                Err(error) => {
                    let cause = certificate_problem(&error);
                    tracing::warn!(position, %cause, "ignoring a certificate in a trust store");
                }
            }
        }
        (!parsed.is_empty()).then_some(Self(parsed))
    }

    /// The issuers by which a client selects its certificate.
    pub(crate) fn issuers(&self) -> Vec<DistinguishedName> {
        let issuer = |one: &Certificate| {
            let name = if one.is_root_ca() { &one.names.subject } else { &one.issuer };
            DistinguishedName::from(name.der.clone())
        };
        self.0.iter().map(issuer).collect()
    }

    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        peer: Peer<'_>,
    ) -> Result<(), CertificateError> {
        let sent = || iter::once(leaf).chain(others);
        let message_bytes = 4 + sent().map(|der| der.len() + 5).sum::<usize>();
        if sent().count() > CERTIFICATES_MAX || message_bytes > MESSAGE_MAX_BYTES {
            return Err(Fault::ChainSize.of(leaf));
        }
        let chain = sent().map(|der| Certificate::parse(der)).collect::<Result<Vec<_>, _>>()?;
        for one in &chain {
            one.key.check_curve_is_known().map_err(|fault| fault.of(&one.der))?;
        }
        if self.0.iter().any(|one| one.der == chain[0].der) {
            // Differs from Kafka, which checks neither its validity nor its extended key usage.
            return peer.check_leaf(&chain[0]);
        }
        let mut search = Search { store: self, peer, signatures_left: SIGNATURES_MAX, cause: None };
        let is_valid = match self.ordered_length(&chain) {
            Some(length) => search.follow(&chain[..length].iter().collect::<Vec<_>>()),
            None => search.extend(&[&chain[0]], &chain[1..]),
        };
        match search.cause {
            _ if is_valid => Ok(()),
            _ if search.signatures_left == 0 => Err(Fault::ChainSize.of(leaf)),
            cause => Err(cause.unwrap_or(CertificateError::UnknownIssuer)),
        }
    }

    /// How many certificates precede the trusted CA, if the names lead to one in order.
    fn ordered_length(&self, chain: &[Certificate]) -> Option<usize> {
        for (length, (child, next)) in (1..).zip(chain.iter().zip(&chain[1..])) {
            if child.issuer != next.names.subject {
                return None;
            }
            if self.roots_for(child).any(|root| root.key == next.key) {
                return Some(length);
            }
        }
        self.roots_for(chain.last()?).next().map(|_| chain.len())
    }

    fn roots_for(&self, child: &Certificate) -> impl Iterator<Item = &Certificate> {
        self.0.iter().filter(move |root| root.names.subject == child.issuer)
    }
}

/// The state of one verification. Each path starts with the leaf.
struct Search<'a> {
    store: &'a TrustStore,
    peer: Peer<'a>,
    signatures_left: usize,
    /// Why the last candidate failed, unless it only had a wrong signature.
    cause: Option<CertificateError>,
}

impl Search<'_> {
    /// Whether exactly this path is valid.
    fn follow(&mut self, path: &[&Certificate]) -> bool {
        let (store, last) = (self.store, path[path.len() - 1]);
        store.roots_for(last).any(|root| {
            self.has_signed(root, last)
                && path.windows(2).rev().all(|pair| self.has_signed(pair[1], pair[0]))
                && self.passes(check_authority(last, root))
                && self.passes(self.peer.check_path(path, root))
        })
    }

    /// Whether certificates from `pool` complete `path` to a valid one.
    fn extend(&mut self, path: &[&Certificate], pool: &[Certificate]) -> bool {
        let (store, last) = (self.store, path[path.len() - 1]);
        // Only in a search, Java requires a version 1 root to span its child's validity.
        let times = [last.validity.start(), last.validity.end()];
        let is_complete = store.roots_for(last).any(|root| {
            (root.is_version_3 || times.into_iter().all(|time| root.validity.contains(time)))
                && self.has_signed(root, last)
                && self.passes(self.peer.check_path(path, root))
        });
        if is_complete {
            return true;
        }
        // Java does not search through two successive self-issued certificates.
        let is_eligible = |ca: &&Certificate| {
            let is_same =
                |one: &&Certificate| one.key == ca.key && one.names.subject == ca.names.subject;
            !(path.iter().any(is_same) || (last.is_self_issued() && ca.is_self_issued()))
        };
        pool.iter().filter(|ca| ca.names.subject == last.issuer).filter(is_eligible).any(|ca| {
            if path.len() > SEARCH_DEPTH_MAX {
                self.cause.get_or_insert_with(|| Fault::ChainSize.of(&path[0].der));
                return false;
            }
            self.has_signed(ca, last) && self.extend(&[path, &[ca]].concat(), pool)
        })
    }

    fn has_signed(&mut self, issuer: &Certificate, child: &Certificate) -> bool {
        let Some(left) = self.signatures_left.checked_sub(1) else { return false };
        self.signatures_left = left;
        if !self.passes(issuer.key.check_supported().map_err(|fault| fault.of(&issuer.der))) {
            return false;
        }
        let verified = issuer.key.has_signed(&child.signature);
        verified.map_err(|fault| self.cause = Some(fault.of(&child.der))) == Ok(true)
    }

    fn passes(&mut self, check: Result<(), CertificateError>) -> bool {
        check.map_err(|cause| self.cause = Some(cause)).is_ok()
    }
}

/// Java selects the root of an ordered chain by the authority key identifier.
fn check_authority(child: &Certificate, root: &Certificate) -> Result<(), CertificateError> {
    let wanted = &child.extensions;
    let ids = wanted.authority_key_id.as_ref().zip(root.extensions.key_id.as_ref());
    let serials = wanted.authority_serial.as_ref().zip(root.is_version_3.then_some(&root.serial));
    if ids.into_iter().chain(serials).any(|(wanted, actual)| wanted != actual) {
        return Err(Fault::AuthorityIdentifier.of(&child.der));
    }
    Ok(())
}
