//! What goes wrong between nodes, and how it is told to the other side.

use std::{borrow::Cow, io, sync::Arc};

use ottla_core::base::{ClusterId, NodeId};
use quinn::{ConnectionError, VarInt};

use super::hello::HelloError;
use crate::cert::IdentityError;

/// Ends the close reason for a duplicate node ID. Every release recognizes it by these words.
pub(super) const USED_TWICE: &str = "is used twice";

/// Why a connection was closed by one of our nodes: the code in its close frame, whose text is for
/// the other node's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CloseCode {
    Stopped = 0,
    WrongCluster = 1,
    WrongNode = 2,
    Version = 3,
    Malformed = 4,
    Refused = 5,
    TooSlow = 6,
    Replaced = 7,
    NotNeeded = 8,
}

impl CloseCode {
    pub(super) const fn code(self) -> VarInt {
        VarInt::from_u32(self as u32)
    }
}

/// Why streams are reset or stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StreamCode {
    Cancelled = 0,
    UnknownClass = 1,
    TooLarge = 2,
    Malformed = 3,
    Busy = 4,
}

impl StreamCode {
    pub(super) const fn code(self) -> VarInt {
        VarInt::from_u32(self as u32)
    }
}

/// Why the transport does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The socket does not work.
    #[error("the cluster listener's socket cannot be used")]
    Socket(#[from] io::Error),
    /// The certificate or the CA cannot be used for TLS.
    #[error("cannot use the inter-node TLS certificate or CA")]
    Tls(#[from] TlsError),
}

/// Why credentials cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// TLS rejects them.
    #[error(transparent)]
    Rustls(#[from] rustls::Error),
    /// No certificate is trusted.
    #[error(transparent)]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    /// The provider has no cipher that QUIC needs.
    #[error("the TLS library lacks a cipher suite for QUIC")]
    Cipher(#[from] quinn::crypto::rustls::NoInitialCipherSuite),
}

/// Why there is no connection to a node.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ConnectError {
    /// Nobody said where it is.
    #[error("no address of node {0} is known")]
    NoAddress(NodeId),
    /// Its name means nothing.
    #[error("{address} cannot be resolved: {source}")]
    Resolve {
        /// The name.
        address: String,
        /// The resolver's answer.
        source: Arc<io::Error>,
    },
    /// The endpoint cannot connect at all.
    #[error("cannot connect to {address}: {source}")]
    Endpoint {
        /// The address.
        address: String,
        /// Why.
        source: quinn::ConnectError,
    },
    /// Nothing came back in time.
    #[error(
        "timed out connecting to {address}: check that the node is running and that UDP is not \
         blocked"
    )]
    TimedOut {
        /// The address.
        address: String,
    },
    /// It, or the network, ended the connection.
    #[error("{address} closed the connection: {source}")]
    Ended {
        /// The address.
        address: String,
        /// Its reason.
        source: ConnectionError,
    },
    /// This node rejected the node that responded.
    #[error("rejected the node at {address}: {source}")]
    Refused {
        /// The address.
        address: String,
        /// Why.
        source: Arc<RefuseError>,
    },
    /// The transport is stopping.
    #[error("the transport has stopped")]
    Stopped,
}

impl ConnectError {
    /// The label under which it is counted.
    pub(super) fn label(&self) -> &'static str {
        match self {
            Self::NoAddress(_) | Self::Resolve { .. } => "address",
            Self::Endpoint { .. } | Self::Stopped => "endpoint",
            Self::TimedOut { .. } => "timeout",
            Self::Ended { source, .. } => ended_label(source),
            Self::Refused { source, .. } => source.label(),
        }
    }

    /// Whether it is this node that does not want the other.
    pub(super) const fn is_ours(&self) -> bool {
        matches!(
            self,
            Self::Refused { .. } | Self::Ended { source: ConnectionError::TransportError(_), .. }
        )
    }

    /// Whether somebody has to do something before it can work: a matter of identity or trust.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        match self {
            Self::Refused { .. } => true,
            Self::Ended { source, .. } => is_rejection(source),
            _ => false,
        }
    }
}

/// Whether one side rejected the other. Any other end of a handshake passes with a retry.
pub(super) fn is_rejection(error: &ConnectionError) -> bool {
    match error {
        ConnectionError::ApplicationClosed(closed) => {
            [CloseCode::Stopped, CloseCode::TooSlow, CloseCode::Replaced, CloseCode::NotNeeded]
                .iter()
                .all(|transient| transient.code() != closed.error_code)
        }
        ConnectionError::VersionMismatch => true,
        other => is_tls_alert(other),
    }
}

/// Only a TLS alert concerns credentials. quinn's "authentication failed" is no alert: it reports
/// an Initial packet that it cannot decrypt, such as a late one of an abandoned handshake.
pub(super) fn is_tls_alert(error: &ConnectionError) -> bool {
    let code = match error {
        ConnectionError::TransportError(error) => error.code,
        ConnectionError::ConnectionClosed(closed) => closed.error_code,
        _ => return false,
    };
    // RFC 9001, section 4.8.
    (0x100..0x200).contains(&u64::from(code))
}

pub(super) fn ended_label(error: &ConnectionError) -> &'static str {
    match error {
        ConnectionError::TimedOut => "timeout",
        ConnectionError::ApplicationClosed(_) => "refused_by_peer",
        _ if is_tls_alert(error) => "tls",
        _ => "network",
    }
}

/// Why a node rejects another. The text goes to both logs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RefuseError {
    /// Its certificate says not who it is.
    #[error("it did not present a node certificate: {0}")]
    Certificate(#[from] IdentityError),
    /// It belongs to another cluster.
    #[error(
        "its certificate belongs to cluster {found}, but this node's belongs to cluster {expected}"
    )]
    WrongCluster {
        /// Its cluster.
        found: ClusterId,
        /// Ours.
        expected: ClusterId,
    },
    /// It claims to be somebody else.
    #[error(
        "it claims to be node {claimed} of cluster {cluster}, but its certificate is node {certified}'s"
    )]
    FalseClaim {
        /// Whom it claims to be.
        claimed: NodeId,
        /// Which cluster it claims to be of.
        cluster: ClusterId,
        /// Who it is.
        certified: NodeId,
    },
    /// The address is another node's.
    #[error(
        "expected node {expected} at this address, but found node {found}: correct the address of \
         node {expected}"
    )]
    WrongNode {
        /// Who was dialed.
        expected: NodeId,
        /// Who answers.
        found: NodeId,
    },
    /// It is this node.
    #[error("it presented this node's own certificate (node {0}): each node needs its own")]
    Oneself(NodeId),
    /// No version is spoken by both.
    #[error(
        "it supports cluster protocol versions {min} to {max}, but this node supports {our_min} to \
         {our_max}: upgrade the older node one release at a time"
    )]
    Version {
        /// Its lowest.
        min: u32,
        /// Its highest.
        max: u32,
        /// Our lowest.
        our_min: u32,
        /// Our highest.
        our_max: u32,
    },
    /// It does not keep to the protocol.
    #[error("its first frame is not valid: {0}")]
    Malformed(#[from] HelloError),
    /// It says nothing.
    #[error("it did not identify itself in time")]
    TooSlow,
    /// The same node is connected from another data directory.
    #[error(
        "node {node} is already connected with data directory {connected}, but this connection has \
         {found}: check whether node.id {node} {USED_TWICE}"
    )]
    Duplicate {
        /// The node id.
        node: NodeId,
        /// The directory that is connected.
        connected: ottla_core::base::DirectoryId,
        /// The one that came second.
        found: ottla_core::base::DirectoryId,
    },
    /// The node itself does not want it.
    #[error("{0}")]
    NotAdmitted(Cow<'static, str>),
    /// The connection ended before it was done.
    #[error("the connection closed: {0}")]
    Ended(ConnectionError),
}

impl RefuseError {
    pub(super) const fn close_code(&self) -> CloseCode {
        match self {
            Self::WrongCluster { .. } => CloseCode::WrongCluster,
            Self::Certificate(_)
            | Self::FalseClaim { .. }
            | Self::WrongNode { .. }
            | Self::Oneself(_)
            | Self::Duplicate { .. } => CloseCode::WrongNode,
            Self::Version { .. } => CloseCode::Version,
            Self::Malformed(_) => CloseCode::Malformed,
            Self::TooSlow => CloseCode::TooSlow,
            Self::NotAdmitted(_) | Self::Ended(_) => CloseCode::Refused,
        }
    }

    pub(super) fn label(&self) -> &'static str {
        match self {
            Self::WrongCluster { .. } => "cluster",
            Self::Certificate(_)
            | Self::FalseClaim { .. }
            | Self::WrongNode { .. }
            | Self::Oneself(_)
            | Self::Duplicate { .. } => "identity",
            Self::Version { .. } => "version",
            Self::Malformed(_) => "malformed",
            Self::TooSlow => "timeout",
            Self::NotAdmitted(_) => "not_admitted",
            Self::Ended(error) => ended_label(error),
        }
    }
}

/// Why a request has no response.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CallError {
    /// There is no connection; the request was not sent.
    #[error(transparent)]
    Unreachable(#[from] ConnectError),
    /// It is larger than [`super::TransportConfig::request_max_bytes`]; it was not sent.
    #[error("a request of {0} bytes is too large")]
    TooLarge(usize),
    /// The peer did not take it up.
    #[error("node {node} rejected the request: {reason}")]
    NotServed {
        /// The peer.
        node: NodeId,
        /// Why.
        reason: NotServed,
    },
    /// The deadline passed before it was sent.
    #[error("timed out connecting to node {0}")]
    NotSentInTime(NodeId),
    /// The deadline passed after it was sent: it may have been served.
    #[error("timed out waiting for a response from node {0}")]
    TimedOut(NodeId),
    /// The connection was lost after it was sent: it may have been served.
    #[error("the connection to node {node} was lost: {source}")]
    Lost {
        /// The peer.
        node: NodeId,
        /// What happened.
        source: StreamError,
    },
}

impl CallError {
    /// Whether the peer may have served the request nevertheless.
    #[must_use]
    pub const fn may_have_been_served(&self) -> bool {
        matches!(self, Self::TimedOut(_) | Self::Lost { .. })
    }
}

/// Why a request was not taken up. Nothing of it was done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotServed {
    /// Too much is under way; try again later.
    #[error("it is busy")]
    Busy,
    /// It does not serve this kind of request now, or not yet.
    #[error("it is not ready")]
    NotReady,
    /// It does not know the kind of request.
    #[error("it does not support this request type")]
    Unknown,
    /// It is larger than the peer takes.
    #[error("the request is too large for it")]
    TooLarge,
}

/// What happened to a stream.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    /// The connection is gone.
    #[error(transparent)]
    Connection(#[from] ConnectionError),
    /// The peer does not know what the stream is for.
    #[error("the peer does not support this stream class")]
    UnknownClass,
    /// The peer has too much under way.
    #[error("the peer is busy")]
    Busy,
    /// The peer ended it.
    #[error("the peer closed the stream (code {0})")]
    Ended(u64),
    /// More came than is allowed.
    #[error("the peer sent more than {0} bytes")]
    TooLarge(usize),
    /// It ended within a frame.
    #[error("the stream ended within a frame")]
    Truncated,
    /// This side has ended it.
    #[error("the stream was closed on this side")]
    Closed,
}

impl StreamError {
    pub(super) fn of_code(code: VarInt) -> Self {
        match code {
            code if code == StreamCode::UnknownClass.code() => Self::UnknownClass,
            code if code == StreamCode::Busy.code() => Self::Busy,
            code => Self::Ended(code.into_inner()),
        }
    }
}

impl From<quinn::WriteError> for StreamError {
    fn from(error: quinn::WriteError) -> Self {
        match error {
            quinn::WriteError::Stopped(code) => Self::of_code(code),
            quinn::WriteError::ConnectionLost(error) => Self::Connection(error),
            // 0-RTT is off.
            quinn::WriteError::ClosedStream | quinn::WriteError::ZeroRttRejected => Self::Closed,
        }
    }
}

impl From<quinn::ReadError> for StreamError {
    fn from(error: quinn::ReadError) -> Self {
        match error {
            quinn::ReadError::Reset(code) => Self::of_code(code),
            quinn::ReadError::ConnectionLost(error) => Self::Connection(error),
            quinn::ReadError::ClosedStream
            | quinn::ReadError::IllegalOrderedRead
            | quinn::ReadError::ZeroRttRejected => Self::Closed,
        }
    }
}

/// Why a stream cannot be opened.
#[derive(Debug, Clone, thiserror::Error)]
pub enum OpenError {
    /// There is no connection.
    #[error(transparent)]
    Unreachable(#[from] ConnectError),
    /// The deadline passed, as no connection or no further stream was to be had.
    #[error("timed out opening a stream to node {0}")]
    TimedOut(NodeId),
    /// The connection was lost meanwhile.
    #[error(transparent)]
    Stream(#[from] StreamError),
}
