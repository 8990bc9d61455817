//! Connections to brokers: opening them, negotiating versions, framing and throttling.

pub(crate) mod addresses;
pub(crate) mod codec;
pub(crate) mod connect;
pub(crate) mod connection;
pub(crate) mod dedicated;
pub(crate) mod delay;
pub(crate) mod handshake;
pub(crate) mod throttle;
pub(crate) mod versions;
