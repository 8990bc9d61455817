//! Loads key stores from OpenSSL and keytool (`fixtures/generate`), and completes handshakes in
//! memory.

mod principal;
mod trust;

use std::fs;

use proptest::prelude::*;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, KeyPair, NameConstraints, date_time_ymd,
};
use rustls::{
    CertificateError, ClientConnection, Connection, Error, HandshakeKind, ProtocolVersion,
    ServerConnection,
    pki_types::{PrivateKeyDer, pem::PemObject as _},
    sign::CertifiedKey,
};

use super::*;

const PASSWORD: &str = "changeit";
const VERSIONS: [&str; 2] = ["TLSv1.2", "TLSv1.3"];

type Settings = Vec<(&'static str, String)>;

fn path(name: &str) -> String {
    format!("{}/tls/fixtures/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn text(name: &str) -> String {
    fs::read_to_string(path(name)).unwrap()
}

fn set(key: &'static str, value: &str) -> Settings {
    vec![(key, value.to_owned())]
}

fn inline(key: String, chain: String) -> Settings {
    vec![("ssl.keystore.key", key), ("ssl.keystore.certificate.chain", chain)]
}

fn identity(name: &str) -> Settings {
    inline(text(&format!("{name}.key")), text(&format!("{name}.crt")))
}

fn key_store(name: &str, password: &str) -> Settings {
    vec![("ssl.keystore.location", path(name)), ("ssl.keystore.password", password.to_owned())]
}

fn trusts(pem: &str) -> Settings {
    set("ssl.truststore.certificates", pem)
}

fn merged(parts: &[Settings]) -> Properties {
    parts.concat().into_iter().collect()
}

/// A server with the fixtures' certificate that requires a client certificate from `trusted`.
fn requiring(trusted: &str) -> ServerTls {
    let required = set("ssl.client.auth", "required");
    server_config(&merged(&[identity("server"), trusts(trusted), required])).unwrap()
}

/// A client that trusts the fixtures' CA.
fn client(settings: &[Settings]) -> Arc<ClientConfig> {
    client_config(&merged(&[trusts(&text("ca.crt")), settings.concat()])).unwrap()
}

/// Returns the server's side of the session, or the first error on either side.
pub(super) fn handshake(
    server: &ServerTls,
    client: Arc<ClientConfig>,
    host: &'static str,
) -> Result<Connection, Error> {
    let mut client = Connection::from(ClientConnection::new(client, host.try_into().unwrap())?);
    let mut server = Connection::from(ServerConnection::new(Arc::clone(&server.config))?);
    let transfer = |from: &mut Connection, to: &mut Connection| {
        let mut bytes = Vec::new();
        while from.wants_write() {
            from.write_tls(&mut bytes).unwrap();
        }
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            to.read_tls(&mut rest).unwrap();
            to.process_new_packets()?;
        }
        Ok::<_, Error>(())
    };
    while client.wants_write() {
        transfer(&mut client, &mut server)?;
        transfer(&mut server, &mut client)?;
    }
    assert!(!server.is_handshaking());
    Ok(server)
}

fn login(server: &ServerTls, settings: &[Settings]) -> Result<String, Error> {
    let session = handshake(server, client(settings), "localhost")?;
    Ok(distinguished_name(&session.peer_certificates().unwrap()[0]).unwrap())
}

fn params(name: &str, hosts: &[&str]) -> CertificateParams {
    let hosts: Vec<_> = hosts.iter().map(ToString::to_string).collect();
    let mut params = CertificateParams::new(hosts).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn ca_params(name: &str) -> CertificateParams {
    let mut params = params(name, &[]);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn self_signed(params: CertificateParams) -> CertifiedIssuer<'static, KeyPair> {
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Returns the key and the certificate.
fn issue(issuer: &CertifiedIssuer<'_, KeyPair>, params: &CertificateParams) -> (String, String) {
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, issuer).unwrap();
    (key.serialize_pem(), certificate.pem())
}

#[test]
fn every_key_store_format_serves_a_client() {
    let key = |name| [inline(text(name), text("server.crt")), set("ssl.key.password", PASSWORD)];
    let directory = tempfile::tempdir().unwrap();
    let pem = directory.path().join("server.pem");
    fs::write(&pem, ["ca.crt", "server.key", "server.crt"].map(text).concat()).unwrap();
    let one_line = |name| text(name).replace('\n', " ");
    for (settings, chain_length) in [
        (identity("server"), 1),
        (inline(one_line("server.key"), one_line("server.crt")), 1),
        (key("server-pkcs1.key").concat(), 1),
        (key("server-pbes2.key").concat(), 1),
        (key("server-3des.key").concat(), 1),
        (set("ssl.keystore.location", pem.to_str().unwrap()), 2),
        (key_store("openssl.p12", PASSWORD), 2),
        (key_store("openssl-legacy.p12", PASSWORD), 2),
        (key_store("keytool.p12", PASSWORD), 2),
        (key_store("keytool.jks", PASSWORD), 2),
    ] {
        let server = server_config(&merged(&[settings])).unwrap();
        assert_eq!(server.chain.len(), chain_length);
        assert_eq!(distinguished_name(&server.chain[0]).unwrap(), "CN=localhost,O=Example");
        handshake(&server, client(&[]), "localhost").unwrap();
    }
}

#[test]
fn every_trust_store_format_verifies_a_server() {
    let server = server_config(&merged(&[identity("server")])).unwrap();
    for name in ["ca.crt", "keytool-trust.p12", "openssl-trust.p12", "keytool.jks"] {
        let store = set("ssl.truststore.location", &path(name));
        let properties = merged(&[store, set("ssl.truststore.password", PASSWORD)]);
        handshake(&server, client_config(&properties).unwrap(), "127.0.0.1").unwrap();
    }
}

#[test]
fn bad_settings_name_their_cause_and_no_secret() {
    let wrong = "wrong-secret";
    let key = |name| [inline(text(name), text("server.crt")), set("ssl.key.password", wrong)];
    let with = |key, value| [identity("server"), set(key, value)].concat();
    for (settings, expected) in [
        (Vec::new(), "set ssl.keystore.location"),
        (key_store("missing.p12", wrong), "cannot read ssl.keystore.location"),
        (key_store("keytool.jks", wrong), "ssl.keystore.password is missing or wrong"),
        (key_store("keytool.p12", wrong), "ssl.keystore.password is missing or wrong"),
        (key_store("generate", wrong), "neither valid PEM nor a supported PKCS#12"),
        (key_store("server.crt", wrong), "contains no private key"),
        (key("server-pbes2.key").concat(), "ssl.key.password is missing or wrong"),
        (key("server-3des.key").concat(), "ssl.key.password is missing or wrong"),
        (key("server-pkcs1-aes.key").concat(), "openssl pkcs8 -topk8"),
        (key("v1.key").concat(), "no certificate that belongs to the private key"),
        (with("ssl.client.auth", "required"), "set ssl.truststore.location"),
        (with("ssl.enabled.protocols", "TLSv1.1"), "leave nothing to negotiate"),
        (with("ssl.engine.factory.class", "com.example.Vault"), "ssl.engine.factory.class"),
    ] {
        let error = server_config(&merged(&[settings])).unwrap_err();
        let message = format!("{error} {error:?}");
        assert!(message.contains(expected) && !message.contains(wrong), "{expected}: {message}");
    }
}

#[test]
fn only_enabled_versions_and_cipher_suites_are_negotiated() {
    let suite = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
    let suites = set("ssl.cipher.suites", &format!("TLS_RSA_WITH_AES_128_CBC_SHA, {suite}"));
    let server = server_config(&merged(&[identity("server"), suites])).unwrap();
    let session = handshake(&server, client(&[]), "localhost").unwrap();
    assert_eq!(session.protocol_version(), Some(ProtocolVersion::TLSv1_2));
    assert_eq!(suite_name(&session.negotiated_cipher_suite().unwrap()), suite);

    let only = |version| set("ssl.enabled.protocols", version);
    let server = server_config(&merged(&[identity("server"), only("TLSv1.3")])).unwrap();
    let error = handshake(&server, client(&[only("TLSv1.2")]), "localhost").unwrap_err();
    assert!(matches!(error, Error::PeerIncompatible(_)), "{error}");
}

#[test]
fn a_version_1_client_needs_a_trusted_signature_and_its_own_key() {
    let server = requiring(&text("ca.crt"));
    let impostor = self_signed(ca_params("Test CA"));
    for version in VERSIONS {
        let settings = [identity("v1"), set("ssl.enabled.protocols", version)];
        assert_eq!(login(&server, &settings).unwrap(), "CN=legacy,O=Example");
        let error = login(&requiring(&impostor.pem()), &settings).unwrap_err();
        assert_eq!(error, CertificateError::UnknownIssuer.into());

        let certificate = CertificateDer::from_pem_file(path("v1.crt")).unwrap();
        let mut altered = certificate.to_vec();
        let at = altered.windows(6).position(|bytes| bytes == b"legacy").unwrap();
        altered[at] = b'L';
        for (certificate, key, expected) in [
            (certificate, "server.key", CertificateError::BadSignature),
            (altered.into(), "v1.key", CertificateError::UnknownIssuer),
        ] {
            let key = PrivateKeyDer::from_pem_file(path(key)).unwrap();
            let key = rustls::crypto::ring::sign::any_supported_type(&key).unwrap();
            let mut config = Arc::unwrap_or_clone(client(&settings));
            config.client_auth_cert_resolver =
                Arc::new(SingleCertAndKey::from(CertifiedKey::new(vec![certificate], key)));
            let error = handshake(&server, Arc::new(config), "localhost").unwrap_err();
            assert_eq!(error, expected.into());
        }
    }
}

#[test]
fn a_certificate_in_the_trust_store_is_accepted_but_only_a_ca_vouches_for_others() {
    // The subject is what Java 17 returns from `X500Principal.getName()`.
    assert_eq!(
        login(&requiring(&text("self-signed.crt")), &[identity("self-signed")]).unwrap(),
        concat!(
            "1.2.840.113549.1.9.1=#160d6a406578616d706c652e6f7267,",
            r#"CN=Jörg \"J\" \<x\>,OU=R\+D,O=Acme\, Inc.,C=DE,DC=org"#
        )
    );

    let error = login(&requiring(&text("ca.crt")), &[identity("self-signed")]).unwrap_err();
    assert_eq!(error, CertificateError::UnknownIssuer.into());

    let alice = self_signed(params("alice", &[]));
    let server = requiring(&alice.pem());
    let own = inline(alice.key().serialize_pem(), alice.pem());
    assert_eq!(login(&server, &[own]).unwrap(), "CN=alice");
    let (key, forged) = issue(&alice, &params("admin", &[]));
    let error = login(&server, &[inline(key, forged)]).unwrap_err();
    assert!(error.to_string().contains("is not a CA"), "{error}");

    let (mut expired, mut server_only) = (params("bob", &[]), params("bob", &[]));
    expired.not_after = date_time_ymd(2001, 1, 1);
    server_only.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    for (params, expected) in
        [(expired, CertificateError::Expired), (server_only, CertificateError::InvalidPurpose)]
    {
        let bob = self_signed(params);
        let own = inline(bob.key().serialize_pem(), bob.pem());
        assert_eq!(login(&requiring(&bob.pem()), &[own]).unwrap_err(), expected.into());
    }
}

#[test]
fn an_optional_certificate_is_withheld_from_a_server_that_would_reject_it() {
    let mut server_only = params("bob", &[]);
    server_only.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    for (params, is_trusted, is_presented) in [
        (params("bob", &[]), true, true),
        (params("bob", &[]), false, false),
        (server_only, true, false),
    ] {
        let bob = self_signed(params);
        let trusted = if is_trusted { bob.pem() } else { text("ca.crt") };
        let trust = Properties::from_iter([("ssl.truststore.certificates", trusted)]);
        let verifier =
            ClientVerifier::new(&stores::trusted(&trust).unwrap().unwrap(), false).unwrap();
        let issuers = Vec::from_iter(verifier.root_hint_subjects().iter().map(AsRef::as_ref));
        let own = [
            ("ssl.keystore.key", bob.key().serialize_pem()),
            ("ssl.keystore.certificate.chain", bob.pem()),
        ];
        let config =
            with_optional_certificate(&client_config(&Properties::from_iter(own)).unwrap());
        let resolved = config
            .client_auth_cert_resolver
            .resolve(&issuers, &verifier.supported_verify_schemes());
        assert_eq!(resolved.is_some(), is_presented);
    }
}

#[test]
fn a_client_certificate_is_verified_on_every_connection() {
    let server = requiring(&text("ca.crt"));
    for version in VERSIONS {
        let config = client(&[identity("v1"), set("ssl.enabled.protocols", version)]);
        for _ in 0..2 {
            let session = handshake(&server, Arc::clone(&config), "localhost").unwrap();
            assert_eq!(session.handshake_kind(), Some(HandshakeKind::Full));
        }
    }
}

#[test]
fn a_client_checks_the_host_name_as_java_does() {
    let connects = |ca: &CertifiedIssuer<'_, KeyPair>, params, extra: Settings| {
        let (key, certificate) = issue(ca, &params);
        let server = server_config(&merged(&[inline(key, certificate)])).unwrap();
        handshake(&server, client(&[trusts(&ca.pem()), extra]), "broker.example").is_ok()
    };
    let ca = self_signed(ca_params("CA"));
    assert!(connects(&ca, params("other", &["broker.example"]), Vec::new()));
    assert!(connects(&ca, params("Broker.example", &[]), Vec::new()));
    assert!(!connects(&ca, params("other", &[]), Vec::new()));
    assert!(!connects(&ca, params("broker.example", &["other"]), Vec::new()));

    let any_name = || set("ssl.endpoint.identification.algorithm", "");
    assert!(connects(&ca, params("other", &["other"]), any_name()));
    let foreign = [any_name(), trusts(&text("ca.crt"))].concat();
    assert!(!connects(&ca, params("other", &["broker.example"]), foreign));

    let mut constrained = ca_params("CA");
    constrained.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("other".to_owned())],
        excluded_subtrees: Vec::new(),
    });
    assert!(!connects(&self_signed(constrained), params("broker.example", &[]), Vec::new()));
}

#[test]
fn a_replacement_keeps_the_names_and_is_valid() {
    let info = |params| CertificateInfo::parse(self_signed(params).der()).unwrap();
    let current = info(params("broker", &["a", "127.0.0.1"]));
    let check = |new: &CertificateInfo, settings, now_ms| {
        new.check_replaces(&current, &merged(&[settings]), now_ms).map_err(|e| e.to_string())
    };
    let wider = info(params("Broker", &["A", "b", "127.0.0.1"]));
    let now_ms = wider.not_before_ms;
    assert_eq!(check(&wider, Vec::new(), now_ms), Ok(()));
    assert!(check(&wider, Vec::new(), now_ms - 1).unwrap_err().contains("not valid yet"));
    assert!(check(&wider, Vec::new(), i64::MAX).unwrap_err().contains("expired"));
    assert_eq!(check(&current, Vec::new(), i64::MAX), Ok(()));

    for (new, cause, switch) in [
        (params("other", &["a", "127.0.0.1"]), "CN=other", "ssl.allow.dn.changes"),
        (params("broker", &["a"]), "IP:127.0.0.1", "ssl.allow.san.changes"),
    ] {
        let new = info(new);
        let error = check(&new, Vec::new(), now_ms).unwrap_err();
        assert!(error.contains(cause) && error.contains(switch), "{error}");
        assert_eq!(check(&new, set(switch, "true"), now_ms), Ok(()));
    }
}

#[test]
fn the_first_matching_rule_names_the_principal() {
    let rules = r"RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/,
        RULE:^CN=(.*?),OU=(.*?),O=(.*?),L=(.*?),ST=(.*?),C=(.*?)$/$1@$2/L,
        RULE:^CN=a\/(\w+)$/$1x\/$9/U, RULE:^CN=(x*)$/$1/";
    let name = |rules: &str, subject| {
        PrincipalMapper::new(rules).unwrap().map(subject).map(|principal| principal.to_string())
    };
    for (subject, expected) in [
        ("CN=Duke,OU=ServiceUsers,O=Org,C=US", "User:Duke"),
        ("CN=Admin,OU=Ops,O=Org,L=Here,ST=There,C=US", "User:admin@ops"),
        ("CN=a/b", "User:BX/$9"),
    ] {
        assert_eq!(name(rules, subject).unwrap(), expected);
    }
    for subject in ["O=Org,CN=Duke,OU=ServiceUsers", "CN="] {
        assert_eq!(name(rules, subject), Err(MappingError::NoRule(subject.to_owned())));
    }
    assert_eq!(name(&format!("{rules},DEFAULT"), "O=Org").unwrap(), "User:O=Org");
    for malformed in ["default", "RULE:a/b", "RULE:a/b/X", "RULE:(/b/", "RULE:a)|(b/c/"] {
        assert!(PrincipalMapper::new(malformed).is_err(), "{malformed}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn any_rules_are_rejected_or_give_a_name(
        rules in r"(RULE:|DEFAULT|[/,\\$(){}.*1LUé ]|\(\.\*\)){0,12}",
    ) {
        if let Ok(Ok(principal)) = PrincipalMapper::new(&rules).map(|mapper| mapper.map("CN=é")) {
            prop_assert_ne!(principal.to_string(), "User:");
        }
    }

    #[test]
    fn a_corrupted_certificate_is_never_trusted(at: prop::sample::Index, flip in 1..=255_u8) {
        use rustls::server::danger::ClientCertVerifier as _;
        let load = |name| CertificateDer::from_pem_file(path(name)).unwrap();
        let verifier = ClientVerifier::new(&[load("ca.crt")], true).unwrap();
        let original = load("v1.crt");
        let mut bytes = original.to_vec();
        let at = at.index(bytes.len());
        bytes[at] ^= flip;
        let info = CertificateInfo::parse(&bytes);
        let now = rustls::pki_types::UnixTime::now();
        if verifier.verify_client_cert(&bytes.into(), &[], now).is_ok() {
            // The signature does not cover the encoding around the signed part.
            prop_assert_eq!(info, CertificateInfo::parse(&original));
        }
    }
}

#[test]
fn a_pipe_is_not_opened_as_a_key_store() {
    let directory = tempfile::TempDir::new().unwrap();
    let pipe = directory.path().join("pipe");
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RUSR).unwrap();
    let properties = Properties::from_iter([("ssl.keystore.location", pipe.to_str().unwrap())]);
    let error = server_config(&properties).unwrap_err();
    assert!(error.to_string().ends_with("it is not a regular file"), "{error}");
}

#[test]
fn inlined_stores_hold_the_same_identity_and_name_no_file() {
    let provider = crypto_provider();
    let chain = |settings| stores::identity(&settings, &provider).unwrap().unwrap().cert;
    let expected = chain(merged(&[key_store("openssl.p12", PASSWORD)]));
    for name in ["keytool.jks", "keytool.p12", "openssl-legacy.p12"] {
        let trust =
            [set("ssl.truststore.location", &path(name)), set("ssl.truststore.password", PASSWORD)];
        let inlined = inline_stores(&merged(&[key_store(name, PASSWORD), trust.concat()])).unwrap();
        assert!(files(&inlined).is_empty(), "{name}");
        assert!(inlined.iter().all(|(_, value)| value != PASSWORD), "{name}");
        assert!(!inlined.get("ssl.truststore.certificates").unwrap().contains("KEY-----"));
        assert!(stores::trusted(&inlined).unwrap().unwrap().contains(&expected[0]), "{name}");
        assert_eq!(chain(inlined), expected, "{name}");
        let error = inline_stores(&merged(&[key_store(name, "wrong")])).unwrap_err();
        assert!(matches!(error, TlsError::Password { .. }), "{name}: {error}");
    }
}

#[test]
fn a_client_with_several_keys_sends_the_one_whose_issuer_the_server_requests() {
    let authorities = ["first", "second", "other"].map(|name| self_signed(ca_params(name)));
    let [(key_a, a), (key_b, b)] =
        [0, 1].map(|at| issue(&authorities[at], &params(&format!("user{at}"), &[])));
    let settings = inline(key_a + &key_b, a + &b);
    let inlined = inline_stores(&merged(std::slice::from_ref(&settings))).unwrap();
    let own = |key| inlined.get(key).unwrap().to_owned();
    let inlined = inline(own("ssl.keystore.key"), own("ssl.keystore.certificate.chain"));
    for settings in [settings, inlined] {
        for version in VERSIONS {
            let settings = [settings.clone(), set("ssl.enabled.protocols", version)];
            let results = authorities.each_ref().map(|ca| login(&requiring(&ca.pem()), &settings));
            let unknown = Err(CertificateError::UnknownIssuer.into());
            assert_eq!(results, [Ok("CN=user0".to_owned()), Ok("CN=user1".to_owned()), unknown]);
        }
    }
}

#[test]
fn independent_problems_of_a_server_are_reported_together() {
    let settings = merged(&[
        set("ssl.engine.factory.class", "com.example.Factory"),
        set("ssl.enabled.protocols", "SSLv3"),
        key_store("keytool.jks", "wrong"),
        set("ssl.client.auth", "required"),
        set("ssl.truststore.location", &path("missing.jks")),
        set("ssl.principal.mapping.rules", "RULE:(/x/"),
    ]);
    let problems = server_problems(&settings);
    assert!(
        matches!(
            problems[..],
            [
                TlsError::EngineFactory,
                TlsError::NoAlgorithms { .. },
                TlsError::Password { .. },
                TlsError::Read { .. },
                TlsError::Mapping(_)
            ]
        ),
        "{problems:?}"
    );
    assert!(server_problems(&merged(&[identity("server")])).is_empty());
}

#[test]
fn a_reloading_client_follows_its_files_and_survives_broken_ones() {
    let ca = self_signed(ca_params("clients"));
    let server = requiring(&ca.pem());
    for version in VERSIONS {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str| directory.path().join(name);
        // The old file is kept, so that its inode is not reused within one tick of the clock.
        let mut count = 0;
        let mut write = |name: &str, text: &str| {
            count += 1;
            drop(fs::rename(file(name), file(&format!("old-{count}"))));
            fs::write(file(name), text).unwrap();
        };
        let (key, certificate) = issue(&ca, &params("first", &[]));
        write("key", &key);
        write("chain", &certificate);
        write("trusted", &text("ca.crt"));
        let properties = merged(&[
            set("ssl.enabled.protocols", version),
            set("ssl.keystore.key", &key),
            set("ssl.keystore.location", file("chain").to_str().unwrap()),
            set("ssl.truststore.location", file("trusted").to_str().unwrap()),
        ]);
        let (mut values, key_file) = (FileValues::default(), file("key"));
        values.insert("ssl.keystore.key", vec![file("key")], move || fs::read_to_string(&key_file));
        let client = reloading_client_config(&properties, &values).unwrap();
        let subject = || {
            let session = handshake(&server, Arc::clone(&client), "localhost").ok()?;
            distinguished_name(&session.peer_certificates().unwrap()[0])
        };
        assert_eq!(subject().as_deref(), Some("CN=first"));

        let (key, certificate) = issue(&ca, &params("second", &[]));
        write("chain", &certificate);
        assert_eq!(subject().as_deref(), Some("CN=first"));
        write("key", &key);
        assert_eq!(subject().as_deref(), Some("CN=second"));
        write("trusted", &ca.pem());
        assert_eq!(subject(), None);
    }
}
