//! The addresses of the REST API.

use std::{fmt, net::IpAddr};

use ottla_core::base::host_port;

/// An entry of `listeners`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listener {
    pub is_https: bool,
    /// Without brackets. An omitted host is `0.0.0.0`.
    pub host: String,
    pub port: u16,
}

impl Listener {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (scheme, address) = text.split_once("://")?;
        let is_https = match scheme.to_ascii_lowercase().as_str() {
            "http" => false,
            "https" => true,
            _ => return None,
        };
        let (host, port) = address.trim_end_matches('/').rsplit_once(':')?;
        let host = match host.trim_matches(['[', ']']) {
            "" => "0.0.0.0",
            host => host,
        };
        is_host(host).then_some(Self { is_https, host: host.to_owned(), port: port.parse().ok()? })
    }

    #[must_use]
    pub fn is_wildcard(&self) -> bool {
        self.host.parse().is_ok_and(|address: IpAddr| address.is_unspecified())
    }

    #[must_use]
    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(|it: IpAddr| it.is_loopback())
    }

    #[must_use]
    pub fn authority(&self) -> String {
        host_port(&self.host, self.port)
    }
}

/// Whether the text is a host name or an IP address, without a port.
#[must_use]
pub fn is_host(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok()
        || host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.is_https { "https" } else { "http" }, self.authority())
    }
}
