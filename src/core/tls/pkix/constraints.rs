//! Name constraints (RFC 5280, 4.2.1.10).

use super::{
    der::{SEQUENCE, each, elements, identifier, sequence},
    names::{Name, after_at_sign, is_host_name, matches_host, uri_host},
};

/// The names that a CA may certify. The default permits all.
#[derive(Debug, Default)]
pub(super) struct NameConstraints {
    permitted: Vec<Name>,
    excluded: Vec<Name>,
    /// Whether a subtree has a minimum or maximum, which RFC 5280 forbids.
    has_distance: bool,
}

impl NameConstraints {
    pub(super) fn read(der: &[u8]) -> Option<Self> {
        let mut read = Self::default();
        for list in sequence(der)? {
            let bases = match identifier(&list)? {
                0xa0 if read.permitted.is_empty() => &mut read.permitted,
                0xa1 if read.excluded.is_empty() => &mut read.excluded,
                _ => return None,
            };
            for subtree in each(list.data, SEQUENCE)? {
                let mut fields = elements(subtree)?.into_iter();
                bases.push(Name::read(fields.next()?)?);
                read.has_distance |=
                    fields.any(|one| identifier(&one) != Some(0x80) || one.data != [0]);
            }
        }
        Some(read)
    }

    pub(super) const fn subtree_count(&self) -> usize {
        self.permitted.len() + self.excluded.len()
    }

    /// Whether Java can apply them.
    pub(super) fn are_supported(&self) -> bool {
        let is_valid = |base: &Name| match base {
            Name::Uri(host) => is_host_name(host.strip_prefix('.').unwrap_or(host)),
            Name::Ip(bytes) => [8, 32].contains(&bytes.len()),
            _ => base.is_well_formed(),
        };
        !self.has_distance
            && !self.permitted.contains(&Name::Dns(String::new()))
            && self.permitted.iter().chain(&self.excluded).all(is_valid)
    }

    pub(super) fn permit(&self, name: &Name) -> bool {
        let applies = |base: &&Name| base.kind() == name.kind();
        let excludes = |base: &Name| match (base, name) {
            (Name::Dns(host), Name::Dns(pattern)) if matches_host(pattern, host) => true,
            _ => contains(base, name) != Some(false),
        };
        let mut permitted = self.permitted.iter().filter(applies).peekable();
        !self.excluded.iter().filter(applies).any(excludes)
            && (permitted.peek().is_none()
                || permitted.any(|base| contains(base, name) == Some(true)))
    }

    /// If a CA permits several separate parts of a subtree that the CA `above` permits, Java keeps
    /// only the first. Returns whether `name` is lost that way.
    pub(super) fn lose(&self, name: &Name, above: &Self) -> bool {
        let has_name = |base: &&Name| contains(base, name) == Some(true);
        let outer = above.permitted.iter().find(has_name);
        let kept = outer.and_then(|outer| self.permitted.iter().find(|one| includes(outer, one)));
        kept.is_some_and(|kept| {
            !self.permitted.iter().filter(has_name).any(|base| includes(base, kept))
        })
    }
}

/// Whether one subtree includes another.
fn includes(outer: &Name, inner: &Name) -> bool {
    match (outer, inner) {
        (Name::Uri(outer), Name::Uri(inner)) => has_host(outer, inner),
        (Name::Ip(wide), Name::Ip(narrow)) => {
            let (network, mask) = narrow.split_at(narrow.len() / 2);
            contains(outer, &Name::Ip(network.to_vec())) == Some(true)
                && mask >= &wide[wide.len() / 2..]
        }
        _ => contains(outer, inner) == Some(true),
    }
}

fn has_host(base: &str, host: &str) -> bool {
    if base.starts_with('.') { host.ends_with(base) } else { host == base }
}

/// Whether `name` is in the subtree `base` of the same kind. `None` if that cannot be decided.
fn contains(base: &Name, name: &Name) -> Option<bool> {
    match (base, name) {
        (Name::Dns(base), Name::Dns(host)) => (!host.ends_with('.')).then(|| {
            let is_below = host.strip_suffix(base).is_some_and(|rest| rest.ends_with('.'));
            base.is_empty() || is_below || has_host(base, host)
        }),
        (Name::Email(base), Name::Email(address)) if base.contains('@') => Some(base == address),
        (Name::Email(base), Name::Email(address)) => {
            let host = after_at_sign(address);
            (!host.contains('@')).then(|| has_host(base, host))
        }
        (Name::Uri(base), Name::Uri(uri)) => {
            uri_host(uri).filter(|host| is_host_name(host)).map(|host| has_host(base, host))
        }
        (Name::Ip(base), Name::Ip(address)) if name.is_well_formed() => {
            let (network, mask) = base.split_at(base.len() / 2);
            let masked = |bytes: &[u8]| -> Vec<u8> {
                bytes.iter().zip(mask).map(|(byte, mask)| byte & mask).collect()
            };
            if address.len() != network.len() || masked(address) != masked(network) {
                return Some(false);
            }
            // In Java, a network with host bits contains no address.
            (masked(network) == network).then_some(true)
        }
        (Name::Directory(base), Name::Directory(name)) => Some(name.starts_with(base)),
        _ => None,
    }
}
