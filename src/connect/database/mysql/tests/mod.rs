//! Tests of framing, quoting and errors, and of a server that misbehaves.

mod servers;

use std::time::Duration;

use futures::FutureExt as _;
use ottla_connect_api::{Error, Sandbox};
use ottla_core::security::Secret;
use proptest::prelude::*;
use tokio::{io::AsyncWriteExt as _, net::TcpListener};

use super::{handshake::Flavor, packets::Packets, *};
use crate::transport::{ConnectCause, ConnectFailure};

#[test]
fn quotes_do_not_depend_on_the_mode() {
    assert_eq!(quote_table("a.b", "c`; --").unwrap(), "`a.b`.`c``; --`");
    assert_eq!(quote_literal("it's"), "'it''s'");
    assert_eq!(quote_literal(r"\'"), "_utf8mb4 X'5c27'");
    for name in ["", "a ", "a\0", "😀", &"é".repeat(65)] {
        assert!(matches!(quote_identifier(name), Err(Error::Data(_))), "{name}");
    }
}

#[test]
fn errors_are_classified_without_their_values() {
    let classify = |code: u16, rest: &str| {
        Error::from(Failure::parse(&[&[0xff][..], &code.to_le_bytes(), rest.as_bytes()].concat()))
    };
    assert!(matches!(classify(1213, "#40001Deadlock"), Error::Retriable(_)));
    assert!(matches!(classify(1040, "Too many connections"), Error::Retriable(_)));
    assert!(
        matches!(classify(1236, "#HY000purged"), Error::Fatal(text) if text.contains("purged"))
    );
    let error = classify(1062, "#23000Duplicate entry '4111 for key x' for key 't.PRIMARY'");
    assert!(
        matches!(error, Error::Data(text) if text.starts_with("a value is duplicated for key 't.P"))
    );
}

#[test]
fn versions_are_parsed() {
    let server = Server::new("5.5.5-10.11.19-MariaDB-0+deb12u1", 1);
    assert_eq!((server.flavor, server.version), (Flavor::MariaDb, (10, 11, 19)));
    assert_eq!(Server::new("8.4.2", 1).version, (8, 4, 2));
}

#[tokio::test(start_paused = true)]
async fn reads_and_their_timeout_survive_cancellation() {
    let (mut server, stream) = tokio::io::duplex(64);
    let mut packets = Packets::new(stream, 0, 8);
    packets.read_timeout = Some(Duration::from_secs(10));
    for byte in [2, 0, 0, 1, 7, 8] {
        assert!(packets.read().now_or_never().is_none());
        server.write_all(&[byte]).await.unwrap();
    }
    assert_eq!(packets.read().await.unwrap(), [7, 8][..]);
    let limit = Duration::from_secs(6);
    assert!(tokio::time::timeout(limit, packets.read()).await.is_err());
    let silence = tokio::time::timeout(limit, packets.read()).await.unwrap();
    assert!(matches!(silence, Err(Failure::Other(Error::Retriable(_)))));
    server.write_all(&[9, 0, 0, 2]).await.unwrap();
    assert!(matches!(packets.read().await, Err(Failure::Other(Error::Fatal(_)))));
}

/// Connects to a server without TLS that answers each packet with the next of `responses`.
async fn connect_failure(ssl_mode: SslMode, responses: &[&[u8]]) -> ConnectFailure {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let base = Settings::new("127.0.0.1", listener.local_addr().unwrap().port(), "user");
    let settings = Settings { ssl_mode, password: Some(Secret::new("secret")), ..base };
    let serve = async {
        let mut packets = Packets::new(listener.accept().await.unwrap().0, 0, 1 << 20);
        let greeting =
            b"\x0a8.4.2\0\x01\0\0\0aaaaaaaa\0\x00\x82\x2d\x02\0\x08\0\x15\0\0\0\0\0\0\0\0\0\0\
            bbbbbbbbbbbb\0caching_sha2_password\0";
        packets.write(greeting).await.unwrap();
        for response in responses {
            packets.read().await.unwrap();
            packets.write(response).await.unwrap();
        }
        assert!(packets.read().await.is_err(), "the client sent another packet");
    };
    let sandbox = Sandbox::default();
    tokio::join!(serve, try_connect(&settings, &sandbox)).1.unwrap_err()
}

async fn connect_error(ssl_mode: SslMode, responses: &[&[u8]]) -> String {
    connect_failure(ssl_mode, responses).await.error.to_string()
}

#[tokio::test]
async fn the_error_number_determines_the_cause_of_a_failure_to_connect() {
    let causes = [
        (1045_u16, ConnectCause::Password),
        (1049, ConnectCause::MissingDatabase),
        (1040, ConnectCause::Other),
    ];
    for (code, cause) in causes {
        let [low, high] = code.to_le_bytes();
        let packet = [0xff, low, high];
        assert_eq!(connect_failure(SslMode::Disable, &[&packet[..]]).await.cause, cause, "{code}");
    }
}

#[tokio::test]
async fn a_server_gets_no_file_and_no_clear_password() {
    let key = b"\x01-----BEGIN PUBLIC KEY-----\nMIE=\n-----END PUBLIC KEY-----";
    let cases: [(_, &[&[u8]], _); 4] = [
        (SslMode::Require, &[], "does not offer TLS"),
        (SslMode::Prefer, &[b"\xfemysql_clear_password\0"], "is not supported"),
        (SslMode::Disable, &[b"\x01\x04", key], "malformed public key"),
        (SslMode::Disable, &[&[0; 7], b"\xfbdata.csv"], "local file"),
    ];
    for (mode, responses, expected) in cases {
        let error = connect_error(mode, responses).await;
        assert!(error.contains(expected), "{error}");
    }
}

proptest! {
    #[test]
    fn no_row_panics(packet: Vec<u8>, types in prop::collection::vec(0..17_u8, 0..4), decimals: u8) {
        let types = types.into_iter().filter_map(|code| code.try_into().ok());
        let columns: Vec<_> = types.map(|it| Column::new(it).with_decimals(decimals)).collect();
        let rows = [Row::from_binary(&packet, &columns), Row::from_text(packet.into(), columns.len())];
        for row in rows.into_iter().flatten() {
            prop_assert_eq!(row.values().count(), columns.len());
        }
    }
}
