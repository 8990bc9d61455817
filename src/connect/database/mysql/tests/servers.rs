//! Tests of the client against real servers.

use std::path::Path;

use ottla_connect_api::{Error, Sandbox};
use ottla_core::security::Secret;

use crate::mysql::{client::Done, testing::*, *};

async fn is_encrypted(settings: &Settings, sandbox: &Sandbox) -> Result<bool, Error> {
    let status = connect(settings, sandbox).await?.query("SHOW STATUS LIKE 'Ssl_cipher'").await?;
    Ok(!status[0].string(1).is_empty())
}

async fn prepared_row(client: &mut Client, sql: &str, parameter: &str) -> Row {
    let statement = client.prepare(sql).await.unwrap();
    client.start_prepared(&statement, &[parameter.into()]).await.unwrap();
    let row = client.next_row().await.unwrap().unwrap();
    client.close(statement).await.unwrap();
    row
}

#[track_caller]
fn assert_fatal(result: Result<bool, Error>, expected: &str) {
    assert!(matches!(&result, Err(Error::Fatal(text)) if text.contains(expected)), "{result:?}");
}

async fn check_logins(server: Settings) {
    let ca = Path::new(server.truststore.as_ref().unwrap());
    let sandbox = Sandbox { directories: vec![ca.parent().unwrap().into()], ..Sandbox::default() };
    let (user, mut admin) = new_database(&server).await;
    run(&mut admin, &format!("CREATE USER {user}")).await;
    let with = |mode: &str| Settings {
        user: user.clone(),
        password: Some(Secret::new(mode.repeat(4))),
        ssl_mode: ssl_mode(mode).unwrap(),
        ..server.clone()
    };
    for mode in &SSL_MODES[..5] {
        // A new password is not in the server's cache, so the first login is a full one.
        run(&mut admin, &format!("ALTER USER {user} IDENTIFIED BY '{}'", mode.repeat(4))).await;
        if *mode == "disabled" && !admin.server().is_mariadb() {
            let strict = Settings { allow_public_key_retrieval: false, ..with(mode) };
            assert_fatal(is_encrypted(&strict, &sandbox).await, "allowPublicKeyRetrieval");
        }
        for _ in 0..2 {
            assert_eq!(is_encrypted(&with(mode), &sandbox).await, Ok(*mode != "disabled"));
        }
    }
    let untrusted = |mode| Settings { truststore: None, ..with(mode) };
    assert_fatal(is_encrypted(&untrusted("verify_identity"), &sandbox).await, "TLS handshake");
    assert_fatal(is_encrypted(&untrusted("verify_ca"), &sandbox).await, "needs a truststore");
    assert_fatal(
        is_encrypted(&with("required"), &sandbox).await,
        "check the user and the password",
    );
    assert_fatal(
        is_encrypted(&with("verify_ca"), &Sandbox::default()).await,
        "allowed.directories",
    );
    let closed = Sandbox { hosts: Some(Vec::new()), ..Sandbox::default() };
    assert_fatal(is_encrypted(&server, &closed).await, "allowed.hosts");
}

async fn check_queries(server: Settings) {
    let (_, mut client) = new_database(&server).await;
    let text = "it's \\ \0 é😀";
    run(
        &mut client,
        "CREATE TABLE t (a TINYINT, b BIGINT UNSIGNED, c MEDIUMINT, d DOUBLE, e DATE, \
        f DATETIME(3), g TIME(1), h DECIMAL(5, 2), i TEXT CHARSET utf8mb4, j INT)",
    )
    .await;
    let insert = format!(
        "INSERT INTO t VALUES (-128, ~0, -1, 0.1, '0000-00-00', '2024-02-29 01:02:03.4', \
        '-838:00:01.5', 1.5, {}, NULL)",
        quote_literal(text)
    );
    assert_eq!(client.execute(&insert).await, Ok(Done { affected_rows: 1, warnings: 0 }));
    let expected = format!(
        "-128|18446744073709551615|-1|0.1|0000-00-00|2024-02-29 01:02:03.400|-838:00:01.5|1.50|{text}|NULL"
    );
    assert_eq!(rows(&mut client, "SELECT * FROM t").await, [&*expected]);
    let found = prepared_row(&mut client, "SELECT * FROM t WHERE i = ?", text).await;
    assert_eq!(format_row(&found), expected);

    client.start_query("SELECT 1 UNION SELECT 2").await.unwrap();
    let error =
        Error::from(client.execute("INSERT INTO t (j) VALUES ('x4111')").await.unwrap_err());
    assert!(matches!(&error, Error::Data(text) if !text.contains("4111")), "{error:?}");
    for sql in ["KILL CONNECTION_ID()", "SELECT 1"] {
        let error = Error::from(client.execute(sql).await.unwrap_err());
        assert!(matches!(error, Error::Retriable(_)), "{error:?}");
    }
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn logins_and_queries_work() {
    check_logins(server()).await;
    check_queries(server()).await;
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn every_server_handles_logins_queries_and_long_packets() {
        for server in servers() {
            check_logins(server.clone()).await;
            check_queries(server.clone()).await;
            let (_, mut client) = new_database(&server).await;
            // The query, and then the row, fills one part exactly.
            for length in [0xff_ffff - 12, 0xff_ffff - 4, 20 << 20] {
                let text = "x".repeat(length);
                let found = client.query(&format!("SELECT '{text}' a")).await.unwrap();
                assert!(found[0].text(0) == Some(&text));
                let found = prepared_row(&mut client, "SELECT length(?)", &text).await;
                assert_eq!(found.parse(0), Some(length));
            }
        }
    }
}
