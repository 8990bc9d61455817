//! Connects a script to its cluster. Profiles and the CLI's `OTTLA_*` variables do not apply.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use ottla_client::{Client, ClientError, ClientSecurity, WireError, retrying};
use ottla_core::protocol::messages::ApiKey;
use tokio::time::{Instant, sleep};

use super::options::{self, Pending};
use crate::{
    Shared,
    common::{
        failure::Failure,
        output::warn,
        settings::{self, BOOTSTRAP_KEY, CLIENT_ID_KEY, Origins, Settings},
    },
};

/// The limit for each operation, including the wait for a broker that is starting.
pub(super) const TIMEOUT_KEY: &str = "default.api.timeout.ms";
const DEFAULT_TIMEOUT_MS: u32 = 60_000;
const CONNECTION_PREFIXES: &[&str] =
    &["security.protocol", "ssl.", "enable.ssl.", "sasl.", "config.providers", BOOTSTRAP_KEY];
pub(super) const METADATA_POLL: Duration = Duration::from_millis(50);
/// How long a topic may be missing without a warning, because its creation may be in progress.
const QUIET_WAIT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(super) struct Connection {
    /// Brokers, separated by commas
    #[arg(short, long, alias = "broker-list", value_name = "HOST:PORT")]
    bootstrap_server: String,
    /// Client properties, such as the TLS and SASL settings
    #[arg(long, aliases = ["producer.config", "consumer.config"], value_name = "FILE")]
    pub(super) command_config: Option<PathBuf>,
}

impl Connection {
    /// The client properties, with `overrides` applied.
    pub(super) fn properties(&self, overrides: &[(String, String)]) -> Result<Pending, Failure> {
        Pending::read(self.command_config.as_deref(), overrides)
    }

    /// The global options of an `ottla` command. Warns of the properties that do not affect them.
    pub(super) fn shared(&self, mut properties: Pending) -> Result<Shared, Failure> {
        let mut file = properties.take_prefixed(CONNECTION_PREFIXES);
        file.insert(BOOTSTRAP_KEY, self.bootstrap_server.as_str());
        let mut servers = settings::bootstrap_servers(&file);
        if servers.is_empty() {
            return Err(Failure::usage("--bootstrap-server is empty"));
        }
        // Java resolves an empty host name to the loopback address.
        for server in servers.iter_mut().filter(|server| server.starts_with(':')) {
            server.insert_str(0, "localhost");
        }
        settings::add_jaas_login(&mut file)?;
        settings::add_jvm_trust_store(&mut file);
        let mut settings = Settings::without_file(&servers, Origins::default());
        settings.security = ClientSecurity::from_settings(file.iter())?;
        if let Some(client_id) = properties.take(CLIENT_ID_KEY) {
            settings.client_id = client_id;
        }
        let timeout_ms = properties.parse::<u32>(TIMEOUT_KEY)?.unwrap_or(DEFAULT_TIMEOUT_MS);
        properties.finish();
        let mut shared: Shared = options::native(&[])?;
        shared.timeout = Duration::from_millis(timeout_ms.into());
        shared.settings = settings.into();
        Ok(shared)
    }

    pub(super) async fn open(&self) -> Result<Client, Failure> {
        connect(&self.shared(self.properties(&[])?)?).await
    }
}

/// Returns a client once the cluster has a broker that serves requests.
pub(super) async fn connect(shared: &Shared) -> Result<Client, Failure> {
    let client = shared.client()?;
    retrying!(client, client.deadline(), find_brokers(&client))?;
    Ok(client)
}

/// Fails unless the client knows a broker, or learns of one with one request.
pub(super) async fn find_brokers(client: &Client) -> Result<(), ClientError> {
    if client.view().brokers.is_empty() {
        client.refresh(&[], false).await?;
    }
    if client.view().brokers.is_empty() {
        return Err(ClientError::Missing {
            api: ApiKey::Metadata.into(),
            subject: "any broker".into(),
        });
    }
    Ok(())
}

/// Waits for a topic, which the broker may create automatically. Returns false after `limit`.
pub(super) async fn await_topic(
    client: &Client,
    topic: &str,
    auto_create: bool,
    limit: Duration,
) -> Result<bool, ClientError> {
    let (started, mut has_warned) = (Instant::now(), false);
    loop {
        retrying!(client, client.deadline(), client.refresh(&[topic], auto_create))?;
        let view = client.view();
        if let Some(error) = view.errors.get(topic).filter(|error| !error.is_retriable()) {
            check(ApiKey::Metadata, error.code(), topic)?;
        }
        let exists = view.topic(topic).is_some();
        if exists || started.elapsed() >= limit {
            return Ok(exists);
        }
        if !has_warned && started.elapsed() >= QUIET_WAIT {
            warn(&format!("topic {topic} does not exist; waiting for it to be created"));
            has_warned = true;
        }
        sleep(if has_warned { client.config().backoff_max } else { METADATA_POLL }).await;
    }
}

/// Fails if `code`, from a response about `subject`, is an error.
pub(super) fn check(api: ApiKey, code: i16, subject: &str) -> Result<(), ClientError> {
    let Some(error) = WireError::try_from_code(code) else { return Ok(()) };
    Err(ClientError::Refused { api: api.into(), subject: subject.into(), error, message: None })
}
