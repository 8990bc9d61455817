//! A SQL session with pinned settings.

use std::{
    error::Error as _,
    ops::{Deref, DerefMut},
    time::Duration,
};

use ottla_connect_api::{Error, Result, Sandbox};
use tokio::{sync::oneshot, time::timeout};
use tokio_postgres::{NoTls, error::SqlState};

use super::{Settings, classify, connect_stream};
use crate::transport::{ConnectCause, ConnectFailure};

/// The settings that determine the text form of values. [`connect`] applies them, and a
/// replication connection passes them in its startup message.
pub const SESSION_SETTINGS: &[(&str, &str)] = &[
    ("TimeZone", "UTC"),
    ("DateStyle", "ISO, YMD"),
    ("IntervalStyle", "iso_8601"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
    ("standard_conforming_strings", "on"),
];

/// How long a dropped client's connection may take to send its Terminate message.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// A tokio-postgres client. Dropping it closes the connection, even with a statement in flight.
#[derive(Debug)]
pub struct Client {
    inner: tokio_postgres::Client,
    _alive: oneshot::Sender<()>,
}

impl Deref for Client {
    type Target = tokio_postgres::Client;

    fn deref(&self) -> &Self::Target {
        &self.inner
    }
}

impl DerefMut for Client {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.inner
    }
}

/// Connects, authenticates and applies [`SESSION_SETTINGS`]. Never returns [`Error::Data`].
pub async fn connect(settings: &Settings, sandbox: &Sandbox) -> Result<Client> {
    try_connect(settings, sandbox).await.map_err(Error::from)
}

/// As [`connect`], for a caller that needs the cause of a failure.
pub async fn try_connect(settings: &Settings, sandbox: &Sandbox) -> Result<Client, ConnectFailure> {
    let stream = connect_stream(settings, sandbox).await?;
    let mut config = tokio_postgres::Config::new();
    config
        .user(&settings.user)
        .dbname(&settings.database)
        .application_name(&settings.application_name)
        // The stream has already negotiated TLS.
        .ssl_mode(tokio_postgres::config::SslMode::Disable);
    if let Some(password) = &settings.password {
        config.password(password.expose());
    }
    let start = async {
        let (inner, mut connection) = config.connect_raw(stream, NoTls).await?;
        let (alive, dropped) = oneshot::channel();
        tokio::spawn(async move {
            tokio::select! {
                result = &mut connection => if let Err(error) = result {
                    tracing::debug!(error = %classify(&error), "a PostgreSQL connection closed");
                },
                _ = dropped => drop(timeout(CLOSE_TIMEOUT, connection).await),
            }
        });
        // Not in the startup message, whose `options` connection poolers reject.
        let set = |(name, value): &(&str, &str)| format!("SET {name} = '{value}';");
        inner.batch_execute(&SESSION_SETTINGS.iter().map(set).collect::<String>()).await?;
        Ok(Client { inner, _alive: alive })
    };
    let (error, cause) = match timeout(settings.connect_timeout, start).await {
        Ok(Ok(client)) => return Ok(client),
        Ok(Err(error)) => match classify(&error) {
            Error::Data(message) => (Error::Fatal(message), ConnectCause::Other),
            classified => (classified, cause_of(&error)),
        },
        Err(_) => (Error::retriable("authentication timed out"), ConnectCause::Other),
    };
    let error = error.context(format_args!("cannot connect to {settings} as '{}'", settings.user));
    Err(ConnectFailure { error, cause })
}

fn cause_of(error: &tokio_postgres::Error) -> ConnectCause {
    // tokio-postgres has no code for this error of its own.
    let is_missing = error.source().is_some_and(|source| source.to_string() == "password missing");
    if is_missing || error.code() == Some(&SqlState::INVALID_PASSWORD) {
        ConnectCause::Password
    } else {
        ConnectCause::Other
    }
}
