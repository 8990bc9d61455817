//! Databases for tests, on the servers that `OTTLA_TEST_MYSQL` and `OTTLA_TEST_MARIADB` name.

use ottla_connect_api::Sandbox;
use ottla_core::security::Secret;

use super::{Client, Row, Settings, SslMode, connect};

/// The superuser's settings for each server that runs. They name its CA, but disable TLS.
pub fn servers() -> Vec<Settings> {
    let texts = ["OTTLA_TEST_MYSQL", "OTTLA_TEST_MARIADB"].into_iter().flat_map(std::env::var);
    let servers: Vec<_> = texts.filter(|text| !text.is_empty()).map(|text| parse(&text)).collect();
    assert!(!servers.is_empty(), "neither OTTLA_TEST_MYSQL nor OTTLA_TEST_MARIADB is set");
    servers
}

/// Reads a connection string of `start_mysql`.
pub fn parse(text: &str) -> Settings {
    let value = |key| text.split(' ').find_map(|pair| pair.strip_prefix(key)).unwrap();
    Settings {
        password: Some(Secret::new(value("password="))),
        ssl_mode: SslMode::Disable,
        truststore: Some(value("ca=").to_owned()),
        ..Settings::new(value("host="), value("port=").parse().unwrap(), value("user="))
    }
}

pub fn server() -> Settings {
    servers().remove(0)
}

/// Creates a database with a unique name, and returns the name and a session that uses it.
pub async fn new_database(server: &Settings) -> (String, Client) {
    let name = format!("test{:016x}", rand::random::<u64>());
    let mut client = connect(server, &Sandbox::default()).await.unwrap();
    run(&mut client, &format!("CREATE DATABASE {name}; USE {name}")).await;
    (name, client)
}

/// Runs statements that are separated by a semicolon and a space or a line break.
pub async fn run(client: &mut Client, script: &str) {
    let statements = script.split(";\n").flat_map(|line| line.split("; "));
    for sql in statements.filter(|sql| !sql.trim().is_empty()) {
        client.execute(sql).await.unwrap_or_else(|failure| panic!("{sql}: {failure:?}"));
    }
}

/// Returns each row with bars between its values.
pub async fn rows(client: &mut Client, sql: &str) -> Vec<String> {
    let rows = client.query(sql).await.unwrap_or_else(|failure| panic!("{sql}: {failure:?}"));
    rows.iter().map(format_row).collect()
}

pub fn format_row(row: &Row) -> String {
    let values = row.values().map(|value| String::from_utf8_lossy(value.unwrap_or(b"NULL")));
    values.collect::<Vec<_>>().join("|")
}
