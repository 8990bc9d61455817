//! Databases for tests, on the server that `OTTLA_TEST_POSTGRES` names.

use ottla_connect_api::Sandbox;
use ottla_core::security::Secret;

use super::{Client, Settings, SslMode, connect};

/// The superuser's settings for the database `postgres`, without TLS.
pub fn server() -> Settings {
    parse(&std::env::var("OTTLA_TEST_POSTGRES").expect("OTTLA_TEST_POSTGRES is not set"))
}

/// Reads a connection string of `start_postgres`.
pub fn parse(text: &str) -> Settings {
    let value = |key| text.split(' ').find_map(|pair| pair.strip_prefix(key)).unwrap();
    Settings {
        password: Some(Secret::new(value("password="))),
        ssl_mode: SslMode::Disable,
        ..Settings::new(value("host="), value("port=").parse().unwrap(), "postgres", value("user="))
    }
}

/// Creates a schema with a unique name, and returns the name and a session that uses it.
pub async fn new_schema() -> (String, Client) {
    let mut random = [0; 8];
    ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut random).unwrap();
    let name = format!("test{:016x}", u64::from_be_bytes(random));
    let client = connect(&server(), &Sandbox::default()).await.unwrap();
    client.batch_execute(&format!("CREATE SCHEMA {name}; SET search_path = {name}")).await.unwrap();
    (name, client)
}
