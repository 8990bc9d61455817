//! Tests of TLS negotiation against a listener with its own certificates.

mod servers;

use std::fs;

use ottla_connect_api::{Result, Sandbox};
use ottla_core::{security::Properties, tls::server_config};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;

use super::*;
use servers::assert_fatal;

/// Connects to a listener that offers TLS if `tls` is set. Returns the bytes that it received
/// after the negotiation.
async fn send(
    settings: &Settings,
    sandbox: &Sandbox,
    tls: Option<&TlsAcceptor>,
) -> Result<Vec<u8>> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let settings = Settings { port: listener.local_addr().unwrap().port(), ..settings.clone() };
    let serve = async {
        let (mut socket, _) = listener.accept().await?;
        socket.read_u64().await?;
        socket.write_u8(if tls.is_some() { b'S' } else { b'N' }).await?;
        let mut stream: Stream = match tls {
            Some(tls) => Box::new(tls.accept(socket).await?),
            None => Box::new(socket),
        };
        Ok::<_, std::io::Error>(vec![stream.read_u8().await?])
    };
    let connect = async {
        let mut stream = connect_stream(&settings, sandbox).await?;
        let _ = (stream.write_u8(7).await, stream.flush().await);
        Result::<_>::Ok(stream)
    };
    let (_stream, received) = tokio::try_join!(connect, async { Ok(serve.await) })?;
    Ok(received.unwrap_or_default())
}

#[tokio::test]
async fn only_the_optional_modes_fall_back_to_plaintext() {
    let mut settings = Settings::new("127.0.0.1", 0, "d", "u");
    assert_eq!(send(&settings, &Sandbox::default(), None).await, Ok(vec![7]));
    settings.ssl_mode = SslMode::Require;
    assert_fatal(send(&settings, &Sandbox::default(), None).await, "does not offer TLS");
}

#[tokio::test]
async fn the_modes_that_only_encrypt_accept_a_version_1_certificate() {
    for version in ["TLSv1.2", "TLSv1.3"] {
        let mut server = Properties::default();
        server.insert(
            "ssl.keystore.certificate.chain",
            include_str!("../../../../core/tls/fixtures/v1.crt"),
        );
        server.insert("ssl.keystore.key", include_str!("../../../../core/tls/fixtures/v1.key"));
        server.insert("ssl.enabled.protocols", version);
        let tls = TlsAcceptor::from(server_config(&server).unwrap().config);
        let settings = Settings::new("127.0.0.1", 0, "d", "u");
        assert_eq!(send(&settings, &Sandbox::default(), Some(&tls)).await, Ok(vec![7]));
    }
}

#[tokio::test]
async fn client_certificates_are_sent_and_names_are_checked() {
    let directory = tempfile::tempdir().unwrap();
    let sandbox = Sandbox { directories: vec![directory.path().into()], ..Sandbox::default() };
    let file = |name: &str, contents: &[u8]| {
        fs::write(directory.path().join(name), contents).unwrap();
        Some(directory.path().join(name).display().to_string())
    };
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.distinguished_name.push(rcgen::DnType::CommonName, "CA");
    let ca = CertifiedIssuer::self_signed(authority, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let leaf =
        CertificateParams::new(["db.test".to_owned()]).unwrap().signed_by(&key, &ca).unwrap();

    let mut server = Properties::default();
    server.insert("ssl.keystore.certificate.chain", leaf.pem());
    server.insert("ssl.keystore.key", key.serialize_pem());
    server.insert("ssl.truststore.certificates", ca.pem());
    server.insert("ssl.client.auth", "required");
    let tls = TlsAcceptor::from(server_config(&server).unwrap().config);

    let mut settings = Settings::new("127.0.0.1", 0, "d", "u");
    settings.ssl_mode = SslMode::VerifyCa;
    settings.root_certificate = file("ca.crt", ca.pem().as_bytes());
    assert_eq!(send(&settings, &sandbox, Some(&tls)).await, Ok(Vec::new()));

    settings.client_certificate = file("client.crt", leaf.pem().as_bytes());
    for contents in [key.serialize_pem().into_bytes(), key.serialize_der()] {
        settings.client_key = file("client.key", &contents);
        assert_eq!(send(&settings, &sandbox, Some(&tls)).await, Ok(vec![7]));
    }
    settings.ssl_mode = SslMode::VerifyFull;
    assert_fatal(send(&settings, &sandbox, Some(&tls)).await, "not valid for name");

    settings.ssl_mode = SslMode::Require;
    let other = rcgen::generate_simple_self_signed(["other".to_owned()]).unwrap();
    settings.root_certificate = file("other.crt", other.cert.pem().as_bytes());
    assert_fatal(send(&settings, &sandbox, Some(&tls)).await, "TLS handshake");
}
