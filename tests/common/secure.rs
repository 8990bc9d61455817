//! Certificates and raw SASL logins, for tests of secured listeners.

use std::path::{Path, PathBuf};

use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use ottla_client::Stream;
use ottla_core::security::{
    Secret,
    scram::{ClientExchange, ScramHash},
};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tempfile::TempDir;

use super::call;

/// A JAAS entry with the PLAIN users `admin` and `alice`, whose passwords are `NAME-secret`.
pub(crate) const PLAIN_USERS: &str = "org.apache.kafka.common.security.plain.PlainLoginModule \
    required user_admin=\"admin-secret\" user_alice=\"alice-secret\";";

/// A certificate authority whose files are in a temporary directory.
pub(crate) struct TestCa {
    issuer: CertifiedIssuer<'static, KeyPair>,
    directory: TempDir,
}

impl TestCa {
    pub(crate) fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let unique = directory.path().file_name().unwrap().to_string_lossy();
        params.distinguished_name.push(DnType::CommonName, format!("Test CA {unique}"));
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        std::fs::write(directory.path().join("ca.pem"), issuer.pem()).unwrap();
        Self { issuer, directory }
    }

    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// A value for `ssl.truststore.location`.
    pub(crate) fn trust_store(&self) -> String {
        text(self.directory().join("ca.pem"))
    }

    /// A value for `ssl.keystore.location`: a new key and a certificate for `CN=name` on loopback.
    pub(crate) fn key_store(&self, name: &str) -> String {
        self.key_store_with(name, |_| {})
    }

    /// The same, after `change` has edited the certificate.
    pub(crate) fn key_store_with(
        &self,
        name: &str,
        change: impl FnOnce(&mut CertificateParams),
    ) -> String {
        let mut params = CertificateParams::new(["localhost".into(), "127.0.0.1".into()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let path = self.directory().join(format!("{name}.pem"));
        std::fs::write(&path, key.serialize_pem() + &certificate.pem()).unwrap();
        text(path)
    }
}

fn text(path: PathBuf) -> String {
    path.into_os_string().into_string().unwrap()
}

pub(crate) async fn handshake(stream: &mut impl Stream, mechanism: &str) -> SaslHandshakeResponse {
    let request = SaslHandshakeRequest::default().with_mechanism(mechanism.to_owned().into());
    call(stream, &request, 1).await
}

pub(crate) async fn authenticate(
    stream: &mut impl Stream,
    message: impl AsRef<[u8]>,
) -> SaslAuthenticateResponse {
    let message = message.as_ref().to_vec().into();
    call(stream, &SaslAuthenticateRequest::default().with_auth_bytes(message), 2).await
}

/// Logs in with PLAIN and returns the last response.
pub(crate) async fn plain_login(
    stream: &mut impl Stream,
    user: &str,
    password: &str,
) -> SaslAuthenticateResponse {
    assert_eq!(handshake(stream, "PLAIN").await.error_code, 0);
    authenticate(stream, format!("\0{user}\0{password}")).await
}

/// Logs in with SCRAM and returns the last response.
pub(crate) async fn scram_login(
    stream: &mut impl Stream,
    hash: ScramHash,
    user: &str,
    password: &str,
    is_token: bool,
) -> SaslAuthenticateResponse {
    assert_eq!(handshake(stream, hash.name()).await.error_code, 0);
    let (mut client, first) = ClientExchange::start(hash, user, Secret::new(password), is_token);
    let challenge = authenticate(stream, first).await;
    if challenge.error_code != 0 {
        return challenge;
    }
    let last = authenticate(stream, client.prove(&challenge.auth_bytes).unwrap()).await;
    if last.error_code == 0 {
        client.finish(&last.auth_bytes).unwrap();
    }
    last
}
