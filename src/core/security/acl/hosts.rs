//! The host of an ACL: `*`, an IP address or a CIDR block.

use std::{net::IpAddr, str::FromStr, sync::Arc};

use super::{AclError, WILDCARD};

/// The client addresses that an ACL applies to. Two values are equal if their texts are.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Hosts {
    text: Arc<str>,
    /// An address and the length of its prefix. `None` for the wildcard and for host names, which
    /// Kafka accepts but never matches.
    block: Option<(IpAddr, u32)>,
}

impl Hosts {
    /// The text that the ACL was created with.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether it is a host name, which matches no client.
    #[must_use]
    pub fn is_name(&self) -> bool {
        self.block.is_none() && *self.text != *WILDCARD
    }

    /// Whether a client at `address` is included. Only the wildcard includes an unknown address.
    #[must_use]
    pub fn contains(&self, address: Option<IpAddr>) -> bool {
        let Some(((base, length), address)) = self.block.zip(address) else {
            return *self.text == *WILDCARD;
        };
        let common = match (base, address.to_canonical()) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            _ => return false,
        };
        common >= length
    }
}

const fn bits(address: IpAddr) -> u32 {
    if address.is_ipv4() { 32 } else { 128 }
}

impl FromStr for Hosts {
    type Err = AclError;

    fn from_str(text: &str) -> Result<Self, AclError> {
        let block = match text.split_once('/') {
            None => text
                .parse()
                .ok()
                .map(|address: IpAddr| address.to_canonical())
                .map(|a| (a, bits(a))),
            Some((address, length)) => {
                let block = address.parse::<IpAddr>().ok().zip(length.parse::<u32>().ok());
                // Client addresses are never IPv4-mapped, so such a block would match nothing.
                let valid =
                    block.filter(|(a, length)| *length <= bits(*a) && a.to_canonical() == *a);
                Some(valid.ok_or_else(|| AclError::Cidr(text.to_owned()))?)
            }
        };
        Ok(Self { text: text.into(), block })
    }
}
