//! Compares handshakes with Java's on the chains of `tests/differential/chains.py`.
//! `tests/differential/run --write-verdicts` records them.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use proptest::{prelude::*, sample::Index};
use rustls::{
    CertificateError, Error, RootCertStore,
    client::danger::ServerCertVerifier as _,
    crypto::ring::sign::any_supported_type,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime},
    sign::{CertifiedKey, SingleCertAndKey},
};
use serde::Deserialize;

use super::handshake;
use crate::security::Properties;
use crate::tls::{
    PrincipalMapper, ServerVerifier, Trust, certificate_problem, client_config,
    pkix::{Certificate, Peer, Role, TrustStore},
    server_config,
    stores::identity,
};

const HOST: &str = "app.team.test";

static RECORDED: LazyLock<Recorded> = LazyLock::new(|| {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tls/fixtures/java-verdicts.json");
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
});

#[derive(Deserialize)]
struct Recorded {
    cases: Vec<Case>,
    /// Certificates and keys in Base64, by the IDs in the cases.
    der: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Case {
    name: String,
    key: String,
    sent: Vec<String>,
    trusted: Vec<String>,
    /// The subject as which Java admits a client with this chain.
    client: Option<String>,
    /// Whether Java accepts a server for [`HOST`] with this chain.
    server: bool,
}

impl Case {
    fn named(name: &str) -> &'static Self {
        RECORDED.cases.iter().find(|case| case.name == name).expect(name)
    }

    fn valid() -> &'static Self {
        Self::named("P-256 leaf")
    }

    /// Sends the chain unchanged. If Ottla cannot sign with its key, another key signs.
    fn identity(&self) -> Arc<SingleCertAndKey> {
        let key = any_supported_type(&PrivateKeyDer::Pkcs8(der(&self.key).into()));
        let key = key.unwrap_or_else(|_| {
            let load =
                |case: &Self| identity(&case.settings_as(case, ""), &crate::tls::crypto_provider());
            load(self).or_else(|_| load(Self::valid())).unwrap().unwrap().key
        });
        Arc::new(CertifiedKey::new(certificates(&self.sent), key).into())
    }

    /// A valid identity, and this case's trust store.
    fn settings(&self, version: &str) -> Properties {
        self.settings_as(Self::valid(), version)
    }

    fn settings_as(&self, owner: &Self, version: &str) -> Properties {
        let pem = |label: &str, id: &String| {
            format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", RECORDED.der[id])
        };
        let bundle = |ids: &[String]| ids.iter().map(|id| pem("CERTIFICATE", id)).collect();
        Properties::from_iter([
            ("ssl.keystore.key", pem("PRIVATE KEY", &owner.key)),
            ("ssl.keystore.certificate.chain", bundle(&owner.sent)),
            ("ssl.truststore.certificates", bundle(&self.trusted)),
            ("ssl.client.auth", "required".to_owned()),
            ("ssl.enabled.protocols", version.to_owned()),
        ])
    }

    fn log_in(&self, version: &str) -> Result<String, Error> {
        let server = server_config(&self.settings(version)).unwrap();
        let mut client = client_config(&Self::valid().settings(version)).unwrap();
        Arc::make_mut(&mut client).client_auth_cert_resolver = self.identity();
        let session = handshake(&server, client, HOST)?;
        let mapper = PrincipalMapper::new("DEFAULT").unwrap();
        let principal = mapper.principal(&session.peer_certificates().unwrap()[0]);
        Ok(principal.map_err(|error| Error::General(error.to_string()))?.name().to_owned())
    }

    fn serve(&self, version: &str, host: &'static str) -> Result<(), Error> {
        let mut server = server_config(&Self::valid().settings(version)).unwrap();
        Arc::make_mut(&mut server.config).cert_resolver = self.identity();
        handshake(&server, client_config(&self.settings(version)).unwrap(), host).map(drop)
    }
}

fn der(id: &str) -> Vec<u8> {
    BASE64.decode(&RECORDED.der[id]).unwrap()
}

fn certificates(ids: &[String]) -> Vec<CertificateDer<'static>> {
    ids.iter().map(|id| der(id).into()).collect()
}

fn assert_agrees_with_java(version: &str) {
    let mut differences = Vec::new();
    for case @ Case { name, .. } in &RECORDED.cases {
        let is_stricter = name.starts_with("stricter:");
        assert!(!is_stricter || case.client.is_some(), "Java also rejects {name}");
        let (client, server) = (case.log_in(version), case.serve(version, HOST));
        if client.as_ref().ok() != case.client.as_ref().filter(|_| !is_stricter) {
            differences.push(format!("client, {name}: Java {:?}, Ottla {client:?}", case.client));
        }
        if server.is_ok() != (case.server && !is_stricter) {
            differences.push(format!("server, {name}: Java {}, Ottla {server:?}", case.server));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn clients_and_servers_are_accepted_as_by_java_with_tls_1_3() {
    assert_agrees_with_java("TLSv1.3");
}

#[test]
fn clients_and_servers_are_accepted_as_by_java_with_tls_1_2() {
    assert_agrees_with_java("TLSv1.2");
}

#[test]
fn a_rejection_names_its_cause_and_remedy() {
    for (name, cause, remedy) in [
        ("foreign CA", "not signed by a CA in the trust store", "add its CA"),
        ("expired leaf", "has expired", "renew it"),
        ("expired intermediate", r#""CN=Level 1" has expired"#, "current certificate"),
        ("leaf with serverAuth", "extended key usage", "clientAuth"),
        ("leaf with keyEncipherment", "key usage digitalSignature", "reissue"),
        ("intermediate with digitalSignature", "key usage keyCertSign", "reissue"),
        ("leaf with Netscape server type", "Netscape certificate type client", "reissue"),
        ("leaf with an unknown critical extension", "extension 1.2.3.9", "non-critical"),
        ("root marked as no CA", "is not a CA", "CA:TRUE"),
        ("path length 0", "path length", "closer to the root"),
        ("permits DNS:team.test, has CN=admin.ops.test", "DNS:admin.ops.test", "permitted name"),
        ("policy required, has 1.2.3.5", "lacks a certificate policy", "its CA's policies"),
        ("wrong serial of the root", "authority key identifier", "trust the CA"),
        ("stricter: RSA-1024 issuer", "RSA of 1024 bits", "2048"),
        ("stricter: Ed448 leaf", "ed448", "P-256"),
        ("stricter: RSA-2048 with SHA1", "sha1WithRSA", "SHA-256"),
        ("stricter: RSA-PSS with another hash for the mask", "rsassa-pss", "mask"),
        ("unused certificate with an unknown curve", "1.3.132.0.99", "P-256"),
        ("6 unordered intermediates", "too long", "in order"),
        ("many names and constraints", "too many names", "fewer"),
        ("many candidate paths", "too ambiguous", "only its issuers"),
    ] {
        let Err(Error::InvalidCertificate(error)) = Case::named(name).log_in("TLSv1.3") else {
            panic!("{name} is not rejected for its certificate");
        };
        let text = certificate_problem(&error);
        let (before, after) = text.split_once("; ").unwrap();
        assert!(before.contains(cause) && after.contains(remedy), "{name}: {text}");
    }
}

#[test]
fn a_server_needs_its_address_as_an_alternative_name() {
    let serve = |name, host| Case::named(name).serve("TLSv1.3", host);
    assert_eq!(serve("permits IP:10.0.0.0/8, has IP:10.1.2.3", "10.1.2.3"), Ok(()));
    for (name, host) in [
        ("permits IP:10.0.0.0/8, has IP:10.1.2.3", "10.1.2.4"),
        ("permits IP:10.0.0.0/8, has CN=10.1.2.3", "10.1.2.3"),
    ] {
        assert!(serve(name, host).unwrap_err().to_string().contains("not valid for name"));
    }
}

#[test]
fn the_systems_cas_keep_the_rules_of_the_web() {
    let verify = |name, checks_name| {
        let (case, mut roots) = (Case::named(name), RootCertStore::empty());
        roots.add_parsable_certificates(certificates(&case.trusted));
        let (sent, host) = (certificates(&case.sent), HOST.try_into().unwrap());
        let verifier = ServerVerifier { trust: Trust::System(roots), checks_name };
        verifier.verify_server_cert(&sent[0], &sent[1..], &host, &[], UnixTime::now()).map(drop)
    };
    assert_eq!(verify("host *.team.test", true), Ok(()));
    assert_eq!(verify("P-256 leaf", false), Ok(()));
    assert!(verify("P-256 leaf", true).is_err(), "the common name is no host name");
    assert!(verify("intermediate with emailProtection", false).is_err());
    assert!(verify("leaf with keyEncipherment", false).is_err());
    assert_eq!(verify("self-signed", false), Err(CertificateError::UnknownIssuer.into()));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn a_changed_leaf_is_never_accepted(case: Index, at: Index, flip in 1..=255_u8) {
        let case = case.get(&RECORDED.cases);
        let mut leaf = der(&case.sent[0]);
        *at.get_mut(&mut leaf) ^= flip;
        let store = TrustStore::new(&certificates(&case.trusted)).unwrap();
        let peer = Peer { role: Role::Client, now: UnixTime::now() };
        prop_assert!(store.verify(&leaf.into(), &certificates(&case.sent[1..]), peer).is_err());
    }

    /// Skips the signatures, as if a CA had signed the damage.
    #[test]
    fn any_rejection_is_one_short_line(case: Index, changes: [(Index, Index, u8); 2]) {
        let case = case.get(&RECORDED.cases);
        let mut sent: Vec<_> = case.sent.iter().map(|id| der(id)).collect();
        for (certificate, at, byte) in changes {
            *at.get_mut(certificate.get_mut(&mut sent).as_mut_slice()) = byte;
        }
        let root = Certificate::parse(&der(&case.trusted[0])).unwrap();
        let peer = Peer { role: Role::Client, now: UnixTime::now() };
        let path: Result<Vec<_>, _> = sent.iter().map(|der| Certificate::parse(der)).collect();
        if let Err(error) = path.and_then(|path| peer.check_path(&Vec::from_iter(&path), &root)) {
            let text = certificate_problem(&error);
            prop_assert!(text.len() < 1000 && !text.contains(char::is_control), "{}", text);
        }
    }
}
