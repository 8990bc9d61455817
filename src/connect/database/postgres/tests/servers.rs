//! Tests of connections against a real server.

use std::path::Path;

use ottla_connect_api::{Error, Result, Sandbox};
use ottla_core::security::Secret;

use crate::postgres::{testing::*, *};

async fn is_encrypted(settings: &Settings, sandbox: &Sandbox) -> Result<bool> {
    let query = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    Ok(connect(settings, sandbox).await?.query_one(query, &[]).await.unwrap().get(0))
}

pub(super) fn assert_fatal<T>(result: Result<T>, expected: &str) {
    let error = result.err();
    assert!(matches!(&error, Some(Error::Fatal(text)) if text.contains(expected)), "{error:?}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn ssl_modes_encrypt_and_verify() {
    let ca = std::env::var("OTTLA_TEST_POSTGRES_CA").unwrap();
    let directories = vec![Path::new(&ca).parent().unwrap().to_owned()];
    let sandbox = Sandbox { directories, ..Sandbox::default() };
    let settings = |mode: &str, root: Option<&String>| Settings {
        host: "localhost".to_owned(),
        ssl_mode: mode.parse().unwrap(),
        root_certificate: root.cloned(),
        ..server()
    };
    for mode in SslMode::NAMES {
        let root = mode.starts_with("verify").then_some(&ca);
        assert_eq!(is_encrypted(&settings(mode, root), &sandbox).await, Ok(*mode != "disable"));
    }
    assert_fatal(connect(&settings("verify-full", None), &sandbox).await, "TLS handshake");
    assert_fatal(connect(&settings("verify-ca", None), &sandbox).await, "sslrootcert");
    let outside = connect(&settings("verify-ca", Some(&ca)), &Sandbox::default()).await;
    assert_fatal(outside, "allowed.directories");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn failures_name_the_next_step() {
    let sandbox = Sandbox::default();
    let wrong = Settings { password: Some(Secret::new("wrong")), ..server() };
    assert_fatal(connect(&wrong, &sandbox).await, "check the user and the password");
    assert_fatal(connect(&Settings { password: None, ..server() }, &sandbox).await, "password");
    let closed = Sandbox { hosts: Some(Vec::new()), ..Sandbox::default() };
    assert_fatal(connect(&server(), &closed).await, "allowed.hosts");

    let (_, client) = new_schema().await;
    let raise = "DO $$BEGIN RAISE 'row 4111' USING ERRCODE = '23514'; END$$";
    for statement in ["SELECT '4111x'::int", raise] {
        let error = classify(&client.batch_execute(statement).await.unwrap_err());
        assert!(matches!(&error, Error::Data(text) if !text.contains("4111")), "{error:?}");
    }
    for statement in ["SELECT pg_terminate_backend(pg_backend_pid())", "SELECT 1"] {
        let error = classify(&client.batch_execute(statement).await.unwrap_err());
        assert!(matches!(error, Error::Retriable(_)), "{error:?}");
    }
}
