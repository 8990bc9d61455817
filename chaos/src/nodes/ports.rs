//! Ports on loopback that stay free while their node is not running.
//!
//! The kernel may give a released ephemeral port to any outgoing socket, so the ports come from the
//! range that `free_port` in scripts/lib.sh uses. Each node gets an aligned block. A UDP socket on
//! the block's first port, which the node uses only for TCP, keeps other runs out of the block.

use std::{
    env, fs, io,
    net::{Ipv4Addr, TcpListener, UdpSocket},
    ops::RangeInclusive,
    process,
};

use crate::network::Place;

const RANGE_VARIABLE: &str = "OTTLA_TEST_PORTS";
const DEFAULT_RANGE: &str = "20000-31999";
const EPHEMERAL_RANGE_FILE: &str = "/proc/sys/net/ipv4/ip_local_port_range";
const PORTS_PER_NODE: u16 = 4;

/// One node's ports. No other run takes them until this is dropped.
pub(super) struct PortBlock {
    first: u16,
    _claim: UdpSocket,
}

impl PortBlock {
    /// `None` if another run has the block, or any of its ports is in use.
    fn claim(first: u16) -> io::Result<Option<Self>> {
        let bind = || -> io::Result<Self> {
            let block = Self { first, _claim: UdpSocket::bind((Ipv4Addr::LOCALHOST, first))? };
            // The cluster port serves both protocols.
            UdpSocket::bind((Ipv4Addr::LOCALHOST, block.place().cluster))?;
            for port in ports_from(first) {
                TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
            }
            Ok(block)
        };
        match bind() {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(None),
            result => result.map(Some),
        }
    }

    pub(super) fn place(&self) -> Place {
        Place {
            host: Ipv4Addr::LOCALHOST.into(),
            told: Ipv4Addr::LOCALHOST.into(),
            kafka: self.first,
            http: self.first + 1,
            registry: self.first + 2,
            cluster: self.first + 3,
        }
    }
}

/// Reserves a block for each of `count` nodes.
pub(super) fn reserve(count: usize) -> io::Result<Vec<PortBlock>> {
    let allowed = env::var(RANGE_VARIABLE).ok().filter(|text| !text.is_empty());
    let allowed = parse_range(RANGE_VARIABLE, allowed.as_deref().unwrap_or(DEFAULT_RANGE))?;
    let ephemeral = ephemeral_range()?;
    let mut blocks = Vec::new();
    for first in candidates(&allowed, &ephemeral, process::id() as usize) {
        if blocks.len() == count {
            break;
        }
        blocks.extend(PortBlock::claim(first)?);
    }
    if blocks.len() < count {
        return Err(io::Error::other(format!(
            "the ports {allowed:?} have room for {} of {count} nodes; set {RANGE_VARIABLE} to a \
             larger range",
            blocks.len()
        )));
    }
    if blocks.iter().any(|block| overlaps(block.first, &ephemeral)) {
        tracing::warn!(
            ?ephemeral,
            "a node may find its port taken; set {RANGE_VARIABLE} outside the ephemeral range"
        );
    }
    Ok(blocks)
}

/// The first port of each block, starting at block `start`. Ephemeral ports come last, because some
/// hosts have no others.
fn candidates(
    allowed: &RangeInclusive<u16>,
    ephemeral: &RangeInclusive<u16>,
    start: usize,
) -> Vec<u16> {
    let mut firsts: Vec<u16> = allowed
        .clone()
        .filter(|port| port.is_multiple_of(PORTS_PER_NODE))
        .filter(|first| allowed.contains(ports_from(*first).end()))
        .collect();
    let start = start.checked_rem(firsts.len()).unwrap_or(0);
    firsts.rotate_left(start);
    firsts.sort_by_key(|first| overlaps(*first, ephemeral));
    firsts
}

fn ports_from(first: u16) -> RangeInclusive<u16> {
    let last = first + (PORTS_PER_NODE - 1);
    first..=last
}

fn overlaps(first: u16, range: &RangeInclusive<u16>) -> bool {
    ports_from(first).any(|port| range.contains(&port))
}

fn ephemeral_range() -> io::Result<RangeInclusive<u16>> {
    let text = fs::read_to_string(EPHEMERAL_RANGE_FILE).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot read {EPHEMERAL_RANGE_FILE}: {error}"))
    })?;
    parse_range(EPHEMERAL_RANGE_FILE, &text)
}

/// The variable separates the two ports with a hyphen, and the kernel with white space.
fn parse_range(source: &str, text: &str) -> io::Result<RangeInclusive<u16>> {
    let port = |word: &str| word.trim().parse::<u16>().ok().filter(|port| *port > 0);
    let ends = text.trim().split_once(['-', '\t', ' ']);
    let range = ends.and_then(|(first, last)| Some(port(first)?..=port(last)?));
    range.filter(|range| !range.is_empty()).ok_or_else(|| {
        let message = format!("{source} is {text:?}; use a range of ports such as {DEFAULT_RANGE}");
        io::Error::new(io::ErrorKind::InvalidInput, message)
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn blocks_are_aligned_and_ephemeral_ones_come_last() {
        assert_eq!(candidates(&(99..=118), &(111..=200), 1), [104, 100, 108, 112]);
        assert_eq!(candidates(&(65_530..=65_535), &(1..=2), 7), [65_532]);
        assert!(candidates(&(101..=104), &(1..=2), 7).is_empty());
    }

    #[test]
    fn two_runs_share_no_port_before_their_nodes_start() {
        let runs = [reserve(99).unwrap(), reserve(99).unwrap()];
        let places = runs.iter().flatten().map(PortBlock::place);
        let ports: BTreeSet<u16> = places
            .flat_map(|place| [place.kafka, place.http, place.registry, place.cluster])
            .collect();
        assert_eq!(ports.len(), 2 * 99 * 4);
    }

    #[test]
    fn a_block_whose_cluster_port_has_a_tcp_listener_is_not_claimed() {
        let block = reserve(1).unwrap().remove(0);
        let first = block.first;
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, block.place().cluster)).unwrap();
        drop(block);
        assert!(PortBlock::claim(first).unwrap().is_none());
    }

    #[test]
    fn a_malformed_range_is_rejected() {
        assert_eq!(parse_range("file", "32768\t60999\n").unwrap(), 32_768..=60_999);
        assert_eq!(parse_range("variable", DEFAULT_RANGE).unwrap(), 20_000..=31_999);
        for text in ["20000", "9-8", "0-9", "1-70000", "a-b"] {
            assert!(parse_range("variable", text).is_err(), "{text}");
        }
    }
}
