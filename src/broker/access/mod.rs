//! How clients reach a node: listeners ([`net`]), authentication ([`auth`]) and the [`audit`] log.

pub(crate) mod audit;
pub(crate) mod auth;
pub mod net;
