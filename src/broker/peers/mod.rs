//! The connections between nodes: QUIC ([`transport`]) and the certificates that authenticate it
//! ([`cert`]).

pub mod cert;
pub mod transport;
