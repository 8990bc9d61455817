//! How clients reach a node: listeners ([`net`]), authentication ([`auth`]) and the [`audit`] log.

pub mod audit;
pub mod auth;
pub mod net;
