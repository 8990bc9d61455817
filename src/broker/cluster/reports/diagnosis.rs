//! Explains to an operator why other nodes cannot be reached.
//!
//! An unreachable node may be running and may belong to a cluster. No text here may therefore
//! suggest dropping a seed or bootstrapping without it: that could create a second cluster.

use ottla_transport::{CallError, ConnectError};

use crate::local_node::AskError;

/// Why a node cannot be reached, the most specific cause first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    DuplicateNodeId,
    WrongSecret,
    Certificate,
    Rejected,
    BadStore,
    NoMetadata,
    UnknownHost,
    NoResponse,
}

impl Cause {
    /// Whether a process responded at the address.
    pub(crate) const fn is_rejection(self) -> bool {
        matches!(
            self,
            Self::DuplicateNodeId | Self::WrongSecret | Self::Certificate | Self::Rejected
        )
    }

    const fn summary_and_remedy(self) -> (&'static str, &'static str) {
        match self {
            Self::DuplicateNodeId => (
                "another node has the same node.id",
                "Give each node a unique node.id and its own certificate",
            ),
            Self::WrongSecret => (
                "the nodes do not share a cluster secret",
                "Set the same ottla.cluster.secret on every node; each node logs the fingerprint \
                 of its secret at startup",
            ),
            Self::Certificate => (
                "TLS authentication between nodes failed",
                "Give every node the same ottla.cluster.secret, or a valid certificate from the \
                 cluster's CA and that CA in ottla.cluster.tls.ca. Check the nodes' clocks, and \
                 compare certificate files with `ottla cert show`",
            ),
            Self::Rejected => {
                ("the connection to another node was rejected", "Check the log of that node")
            }
            Self::BadStore => (
                "voters cannot vote until their metadata stores are repaired",
                "Start all other voters and change no files: the repair is then automatic, unless \
                 the stores of a majority are unreadable, which counts as their loss",
            ),
            Self::NoMetadata => {
                ("voters are running without their metadata", "Mount their disks and restart them")
            }
            Self::UnknownHost => (
                "cannot resolve the address of another node",
                "Correct the host name or its DNS record",
            ),
            Self::NoResponse => (
                "other nodes do not respond over UDP",
                "Check that they are running, that the addresses are correct, and that no firewall \
                 blocks UDP to their cluster listeners. The path needs an MTU of at least 1,280 bytes",
            ),
        }
    }
}

/// A failed attempt to reach a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Unreachable {
    pub(crate) cause: Cause,
    pub(crate) detail: String,
}

impl From<&ConnectError> for Unreachable {
    fn from(error: &ConnectError) -> Self {
        let cause = match error {
            _ if error.is_duplicate_node_id() => Cause::DuplicateNodeId,
            _ if error.is_wrong_secret() => Cause::WrongSecret,
            _ if error.is_certificate_error() => Cause::Certificate,
            _ if error.is_refusal() => Cause::Rejected,
            ConnectError::Resolve { .. } => Cause::UnknownHost,
            _ => Cause::NoResponse,
        };
        Self { cause, detail: error.to_string() }
    }
}

impl From<&AskError> for Unreachable {
    fn from(error: &AskError) -> Self {
        let cause = match error {
            AskError::Call(CallError::Unreachable(error)) => return error.into(),
            AskError::Call(_) => Cause::NoResponse,
            AskError::Alone => Cause::Certificate,
            AskError::Malformed => Cause::Rejected,
        };
        Self { cause, detail: error.to_string() }
    }
}

/// The failed attempts of one round, each with its target, such as `seed host:9192`.
#[derive(Debug, Default)]
pub(crate) struct Diagnosis(Vec<(String, Unreachable)>);

impl Diagnosis {
    pub(crate) fn add(&mut self, target: String, failure: Unreachable) {
        self.0.push((target, failure));
    }

    /// The most specific cause.
    pub(crate) fn cause(&self) -> Option<Cause> {
        self.0.iter().map(|(_, failure)| failure.cause).min()
    }

    /// That cause, every failure and the remedy.
    pub(crate) fn explain(&self) -> Option<String> {
        let (summary, remedy) = self.cause()?.summary_and_remedy();
        let mut failures: Vec<_> = self.0.iter().collect();
        failures.sort_by_key(|(_, failure)| failure.cause);
        let details = failures.iter().map(|(target, one)| format!("{target}: {}", one.detail));
        Some(format!("{summary} ({}). {remedy}", details.collect::<Vec<_>>().join("; ")))
    }

    /// Like [`Self::explain`], but only if some node rejected a connection.
    pub(crate) fn explain_rejection(&self) -> Option<String> {
        self.cause().filter(|cause| cause.is_rejection()).and_then(|_| self.explain())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_is_reported_before_a_timeout() {
        let mut diagnosis = Diagnosis::default();
        assert_eq!(diagnosis.explain(), None);
        let timeout = ConnectError::TimedOut { address: "a:1".to_owned() };
        diagnosis.add("seed a:1".to_owned(), (&timeout).into());
        assert!(diagnosis.explain().unwrap().starts_with("other nodes do not respond over UDP"));
        assert_eq!(diagnosis.explain_rejection(), None);

        diagnosis.add("seed b:1".to_owned(), (&AskError::Alone).into());
        let text = diagnosis.explain_rejection().unwrap();
        assert!(text.starts_with("TLS authentication between nodes failed (seed b:1"), "{text}");
        assert!(text.contains("seed a:1"), "{text}");
    }
}
