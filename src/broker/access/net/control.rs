//! The channel through which request handlers reach the task that manages the listeners.

use std::collections::BTreeMap;

use ottla_core::tls::TlsError;
use tokio::sync::{mpsc, oneshot};

/// Commands that may wait for the task. Further senders wait for capacity.
const QUEUE: usize = 16;

/// Why a set of listeners is not in effect.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error(
        "cannot listen on {listener}: {error}; check that the port is free and that the address \
         belongs to this machine"
    )]
    Bind { listener: String, error: std::io::Error },
    #[error("listener {listener}: {error}")]
    Tls { listener: String, error: Box<TlsError> },
    #[error("the node is shutting down")]
    Stopped,
}

/// A change to this broker's settings that affects its listeners.
pub struct Proposal {
    /// The broker's dynamic settings after the change.
    pub settings: BTreeMap<String, String>,
    /// The TLS keys in the request. Their listeners reload their files even if no value changes.
    pub tls_keys: Vec<String>,
}

pub enum ListenerCommand {
    /// Checks that the listeners could be opened, and changes nothing.
    Probe(Proposal),
    /// Applies the published configuration now.
    Apply { tls_keys: Vec<String> },
}

pub type ListenerCommands =
    mpsc::Receiver<(ListenerCommand, oneshot::Sender<Result<(), ListenError>>)>;

#[derive(Debug, Clone)]
pub struct ListenerControl(
    mpsc::Sender<(ListenerCommand, oneshot::Sender<Result<(), ListenError>>)>,
);

impl ListenerControl {
    pub fn channel() -> (Self, ListenerCommands) {
        let (sender, receiver) = mpsc::channel(QUEUE);
        (Self(sender), receiver)
    }

    pub async fn call(&self, command: ListenerCommand) -> Result<(), ListenError> {
        let (reply, outcome) = oneshot::channel();
        self.0.send((command, reply)).await.map_err(|_| ListenError::Stopped)?;
        outcome.await.map_err(|_| ListenError::Stopped)?
    }
}
