//! Node certificates that a node issues to itself from the cluster secret.
//!
//! Each secret yields the key of a CA, so every holder of the secret computes the same CA and the
//! TLS handshake proves that both sides hold it. A node's chain has one certificate for the node and
//! one intermediate per secret, all for the same issuer key. Two nodes therefore accept each other
//! exactly if they share a secret.
//!
//! # Invariants
//! - A node's keys are derived from all its secrets together. A holder of only one of them cannot
//!   use the intermediate that the other has signed.
//! - Nothing is stored, and nothing is random: a restarted node has the same key.
//!
//! References: RFC 4158 (cross-certification), RFC 8410 (Ed25519 keys).

use std::{path::Path, sync::Arc};

use ottla_core::{
    base::NodeId,
    config::{ClusterSecret, ClusterSecrets},
};
use rcgen::{
    BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519,
};
use rustls::{
    RootCertStore,
    crypto::ring::sign::any_eddsa_type,
    pki_types::{CertificateDer, PrivatePkcs8KeyDer},
    sign::CertifiedKey,
};
use time::OffsetDateTime;

use super::{
    credentials::Credentials,
    error::CertError,
    files::write_ca,
    identity::Identity,
    issue::{self, Pair},
    summary::Summary,
};

pub(super) const DAY_MS: i64 = 86_400_000;
/// Longer than the expiry warnings of monitoring, which should fire only if renewal is stuck.
const LIFETIME_DAYS: u32 = 90;
/// The common name of a secret's CA, before the fingerprint.
const CA_NAME: &str = "Ottla cluster secret ";
/// The start of the PKCS #8 encoding of an Ed25519 key. The 32-byte seed follows.
const PKCS8_HEADER: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

type Validity = (OffsetDateTime, OffsetDateTime);

/// What automatic credentials were issued from, and when.
#[derive(Debug, Clone)]
pub(super) struct Issued {
    pub(super) secrets: ClusterSecrets,
    pub(super) at_ms: i64,
}

impl Credentials {
    /// Issues the certificate of `node_id`. It is valid from a day before `now_ms`, for peers whose
    /// clocks are behind. A transport that is started with it renews it.
    ///
    /// # Errors
    /// If `now_ms` is outside the range of certificate dates.
    pub fn from_secrets(
        secrets: &ClusterSecrets,
        node_id: NodeId,
        now_ms: i64,
    ) -> Result<Self, CertError> {
        let cluster_id = secrets.cluster_id();
        let validity = issue::validity(now_ms.saturating_sub(DAY_MS), LIFETIME_DAYS + 1)?;
        let issuer_name = format!("Ottla issuer of node {node_id}");
        let cluster = Identity { cluster_id, node_id: None };
        let issuer_params = ca_params(&issuer_name, cluster, 0, validity)?;
        let issuer_key = key_pair(secrets.derive(&format!("issuer of node {node_id}")))?;

        let (mut roots, mut chain) = (RootCertStore::empty(), Vec::new());
        for secret in secrets.as_slice() {
            let (params, key) = ca(secret, validity)?;
            let root = params.self_signed(&key)?.der().clone();
            roots.add(root).map_err(|_| rcgen::Error::CouldNotParseCertificate)?;
            let intermediate = issuer_params.signed_by(&issuer_key, &Issuer::new(params, key))?;
            chain.push(intermediate.der().clone());
        }

        let key = key_pair(secrets.derive(&format!("node {node_id}")))?;
        let mut params = issue::node_params(Identity { node_id: Some(node_id), ..cluster }, &[])?;
        (params.not_before, params.not_after) = validity;
        let certificate = params.signed_by(&key, &Issuer::new(issuer_params, issuer_key))?;
        chain.insert(0, certificate.der().clone());
        let signer = any_eddsa_type(&PrivatePkcs8KeyDer::from(key.serialized_der()))
            .map_err(|_| rcgen::Error::CouldNotParseKeyPair)?;
        let not_after_ms = validity.1.unix_timestamp().saturating_mul(1000);
        Ok(Self {
            cluster_id,
            node_id,
            key: Arc::new(CertifiedKey::new(chain, signer)),
            roots: Arc::new(roots),
            secret: key.serialized_der().into(),
            not_after_ms,
            ca_not_after_ms: not_after_ms,
            issued: Some(Issued { secrets: secrets.clone(), at_ms: now_ms }),
        })
    }

    /// The fingerprints of this node's secrets. Empty if it uses certificate files.
    pub fn secret_fingerprints(&self) -> Vec<String> {
        self.issued.as_ref().map(|issued| issued.secrets.fingerprints()).unwrap_or_default()
    }
}

/// The fingerprint of the secret whose CA is named as the issuer of `certificate`, if any. The
/// certificate is not verified, so the result is only for error messages.
pub(crate) fn claimed_fingerprint(certificate: &CertificateDer<'_>) -> Option<String> {
    let issuer = Summary::of(certificate)?.issuer;
    let (_, digits) = issuer.split_once(CA_NAME)?;
    let is_valid = digits.len() == 8 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| digits.to_owned())
}

/// Writes the CA of `secret` to `directory`, as [`super::new_ca`] does. Nodes with certificates from
/// it and nodes with the secret accept each other.
///
/// # Errors
/// If the directory already has a CA, or cannot be written.
pub fn export_ca(
    directory: &Path,
    secret: &ClusterSecret,
    now_ms: i64,
    days: u32,
) -> Result<(), CertError> {
    let (params, key) = ca(secret, issue::validity(now_ms, days)?)?;
    let certificate = params.self_signed(&key)?.pem();
    write_ca(directory, &Pair { certificate, key: key.serialize_pem() })
}

/// The CA of a secret. Nodes of different releases must agree on its name and key.
fn ca(
    secret: &ClusterSecret,
    validity: Validity,
) -> Result<(CertificateParams, KeyPair), CertError> {
    let name = format!("{CA_NAME}{}", secret.fingerprint());
    let identity = Identity { cluster_id: secret.cluster_id(), node_id: None };
    Ok((ca_params(&name, identity, 1, validity)?, key_pair(secret.derive("ca"))?))
}

fn ca_params(
    name: &str,
    identity: Identity,
    intermediates_max: u8,
    validity: Validity,
) -> Result<CertificateParams, CertError> {
    let mut params = issue::params(name, identity, &[])?;
    (params.not_before, params.not_after) = validity;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(intermediates_max));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn key_pair(seed: [u8; 32]) -> Result<KeyPair, rcgen::Error> {
    let der = PrivatePkcs8KeyDer::from([PKCS8_HEADER.as_slice(), seed.as_slice()].concat());
    KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ED25519)
}

#[cfg(test)]
mod tests {
    //! Which automatic certificates nodes accept from each other, and for how long.

    use std::time::Duration;

    use ottla_core::base::{ClusterId, TokioClock};
    use parking_lot::Mutex;
    use tempfile::TempDir;
    use tokio::time::sleep;
    use uuid::Uuid;

    use super::*;
    use crate::cert::{NewNode, Renewal, credentials::check_chain, new_node};

    const NOW_MS: i64 = 1_800_000_000_000;

    fn secret(key: u8) -> ClusterSecret {
        ClusterSecret::new(ClusterId(Uuid::from_u128(1)), [key; 32])
    }

    fn node(id: u32, keys: &[u8]) -> Credentials {
        let texts: Vec<_> = keys.iter().map(|key| secret(*key).expose()).collect();
        Credentials::from_secrets(&texts.join(",").parse().unwrap(), NodeId(id), NOW_MS).unwrap()
    }

    /// Whether `verifier` accepts `peer` both as a client and as a server.
    fn accepts(verifier: &Credentials, peer: &Credentials, now_ms: i64) -> bool {
        check_chain(&peer.key.cert, &verifier.roots, &ottla_core::tls::crypto_provider(), now_ms)
            .is_ok()
    }

    #[test]
    fn two_nodes_accept_each_other_exactly_if_they_share_a_secret() {
        let sets: [&[u8]; 6] = [&[1], &[2], &[1, 2], &[2, 1], &[2, 3], &[3, 4]];
        for ours in sets {
            for theirs in sets {
                let is_shared = ours.iter().any(|key| theirs.contains(key));
                let is_accepted = accepts(&node(1, ours), &node(2, theirs), NOW_MS);
                assert_eq!(is_accepted, is_shared, "{ours:?} and {theirs:?}");
            }
        }
    }

    #[test]
    fn the_certificate_names_the_node_and_its_secrets() {
        let credentials = node(7, &[1, 2]);
        credentials.key.keys_match().unwrap();
        let chain = &credentials.key.cert;
        assert_eq!(Identity::of_certificate(&chain[0]).unwrap(), credentials.identity());
        assert_eq!(credentials.cluster_id(), secret(1).cluster_id());
        let claimed: Vec<_> = chain.iter().filter_map(claimed_fingerprint).collect();
        assert_eq!(claimed, [secret(1).fingerprint(), secret(2).fingerprint()]);
    }

    #[test]
    fn a_key_survives_a_restart_and_depends_on_the_node_and_on_every_secret() {
        let key = |id, keys: &[u8]| node(id, keys).derive("test");
        assert_eq!(key(1, &[1, 2]), key(1, &[2, 1]));
        for other in [key(2, &[1, 2]), key(1, &[1]), key(1, &[2])] {
            assert_ne!(other, key(1, &[1, 2]));
        }
    }

    #[test]
    fn a_certificate_tolerates_a_day_of_clock_skew_and_expires() {
        let (one, two) = (node(1, &[1]), node(2, &[1]));
        let at = |days: i64| accepts(&one, &two, NOW_MS + days * DAY_MS);
        assert_eq!([at(-2), at(-1), at(89), at(91)], [false, true, true, false]);
        assert_eq!(two.not_after_ms(), NOW_MS + 90 * DAY_MS);
    }

    #[test]
    fn certificate_files_from_the_exported_ca_work_with_the_secret() {
        let ca = TempDir::new().unwrap();
        export_ca(ca.path(), &secret(1), NOW_MS, 30).unwrap();
        let again = export_ca(ca.path(), &secret(2), NOW_MS, 30);
        assert!(matches!(again, Err(CertError::Exists { .. })));
        let new = NewNode {
            ca: ca.path().to_owned(),
            directory: ca.path().join("node"),
            node_id: NodeId(1),
            hosts: Vec::new(),
            days: 30,
            renew: false,
        };
        let files = new_node(&new, NOW_MS).unwrap().load(NodeId(1), NOW_MS).unwrap();
        let automatic = node(2, &[1]);
        assert_eq!(files.cluster_id(), automatic.cluster_id());
        assert!(accepts(&files, &automatic, NOW_MS) && accepts(&automatic, &files, NOW_MS));
        assert!(!accepts(&node(2, &[2]), &files, NOW_MS));
        assert!(Renewal::of(&files, TokioClock::starting_at(NOW_MS)).is_none());
    }

    /// The expiry times of the certificates that are issued in `hours` from `start_ms`.
    async fn renewals(start_ms: i64, hours: u64) -> Vec<i64> {
        let renewal = Renewal::of(&node(1, &[1]), TokioClock::starting_at(start_ms)).unwrap();
        let renewed = Mutex::new(Vec::new());
        tokio::select! {
            () = renewal.run(|new| renewed.lock().push(new.not_after_ms())) => {}
            () = sleep(Duration::from_secs(hours * 3600)) => {}
        }
        renewed.into_inner()
    }

    #[tokio::test(start_paused = true)]
    async fn a_certificate_is_renewed_daily_and_after_a_clock_step() {
        let days = |ends: Vec<i64>| -> Vec<i64> {
            ends.iter().map(|end_ms| (end_ms - NOW_MS) / DAY_MS).collect()
        };
        assert_eq!(days(renewals(NOW_MS, 50).await), [91, 92]);
        assert_eq!(days(renewals(NOW_MS + 200 * DAY_MS, 1).await), [290]);
        assert_eq!(days(renewals(NOW_MS - 10 * DAY_MS, 1).await), [80]);
    }
}
