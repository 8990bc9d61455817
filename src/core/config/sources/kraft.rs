//! Derives Ottla's cluster settings from Kafka's KRaft settings.
//!
//! A key in a TOML file is not translated. Earlier releases ignored it there, so translating it
//! would move the cluster port of a running node during an upgrade.

use std::net::IpAddr;

use super::{Draft, Origin, Reason};
pub(super) use crate::config::subsystems::roles::ROLES;
use crate::{
    base::host_port,
    config::{
        HttpListener, Listener, ListenerSet, ProcessRoles,
        definition::definitions,
        listener::{ADVERTISED, split_address},
        subsystems::{
            formation::{SECRET, VOTERS as BOOTSTRAP_VOTERS},
            node::FileSettings,
            peers::{TLS_CA, TLS_CERT},
        },
    },
};

definitions! {
    DEFINITIONS:
    "controller.quorum.bootstrap.servers" as BOOTSTRAP_SERVERS: List =
        Some(""), Any, High, ReadOnly,
        "Addresses used to discover the metadata quorum",
        differs "the default of ottla.seeds; no effect in a TOML file";
    "controller.quorum.voters" as VOTERS: List = Some(""), Any, High, ReadOnly,
        "Voters of the metadata quorum, as ID@HOST:PORT,…",
        differs "the default of ottla.seeds and ottla.bootstrap.voters; no effect in a TOML file";
}

/// The default `ottla.http.listener` of a controller-only node that shares its machine with a broker.
const SECOND_OPERATOR_LISTENER: &str = "127.0.0.1:9645";
const SEEDS: &str = FileSettings::NAMES.seeds;
const CREDENTIALS: [&str; 3] = [SECRET, TLS_CA, TLS_CERT];

/// An entry of [`VOTERS`], or without an id one of [`BOOTSTRAP_SERVERS`].
struct Peer {
    id: Option<u32>,
    host: String,
    port: u16,
}

/// What the KRaft settings say about this node.
struct Identity {
    id: u32,
    is_controller: bool,
    listener: Option<Listener>,
    advertised: Option<(String, u16)>,
}

impl Identity {
    fn is(&self, peer: &Peer) -> bool {
        let is_listener = |own: &Listener| {
            own.port == peer.port && (is_loopback(&peer.host) || own.host == peer.host)
        };
        let is_advertised = |(host, port): &(String, u16)| *host == peer.host && *port == peer.port;
        self.is_controller
            && match peer.id {
                Some(id) => id == self.id,
                None => {
                    self.listener.as_ref().is_some_and(is_listener)
                        || self.advertised.as_ref().is_some_and(is_advertised)
                }
            }
    }
}

/// Whether a setting names the nodes of the cluster.
pub(super) fn names_quorum(draft: &Draft) -> bool {
    has_any(draft, &[VOTERS, BOOTSTRAP_SERVERS, SEEDS, BOOTSTRAP_VOTERS])
}

/// Whether the node is a controller that neither names other nodes nor can authenticate them.
pub(super) fn is_isolated_controller(draft: &Draft) -> bool {
    draft.get(ROLES).is_some_and(|(roles, _)| roles.contains("controller"))
        && !names_quorum(draft)
        && !has_any(draft, &CREDENTIALS)
}

fn has_any(draft: &Draft, keys: &[&str]) -> bool {
    keys.iter().any(|key| draft.get(key).is_some_and(|(text, _)| !text.trim().is_empty()))
}

pub(super) fn translate(draft: &mut Draft) {
    // A rejected value is absent, which would cause misleading errors here.
    let mut inputs = [ROLES, SEEDS].iter().chain(&CREDENTIALS).chain(ListenerSet::KEYS);
    if inputs.any(|key| draft.is_rejected(key)) {
        return;
    }
    let layers = draft.layers();
    let id = layers.find(FileSettings::NAMES.node_id).value.and_then(|value| value.as_integer());
    // The caller reports a missing id and invalid listeners.
    let (Some(Ok(id)), Ok(set)) = (id.map(u32::try_from), ListenerSet::parse(layers)) else {
        return;
    };
    let mut is_controller = true;
    if let Some((roles, origin)) = list(draft, ROLES) {
        let has = |role: &str| roles.iter().any(|one| one == role);
        if !has("broker") && !set.listeners.is_empty() {
            let text = "this node is also a broker, because it has a client listener";
            draft.warn(&origin, format!("{ROLES}: {text}"));
        }
        is_controller = has("controller");
        draft.applied.push(ROLES);
    }
    let listener = set.controller.into_iter().next().filter(|_| list(draft, "listeners").is_some());
    let advertised = listener.as_ref().and_then(|listener| advertised(draft, &listener.name));
    let own = Identity { id, is_controller, listener, advertised };
    let voters = peers(draft, VOTERS);
    let servers = peers(draft, BOOTSTRAP_SERVERS);
    derive_addresses(draft, &own, &voters);
    derive_operator_listener(draft);
    if !draft.settings.contains_key(SEEDS) {
        derive_quorum(draft, &own, &voters, &servers);
    }
}

/// The elements and the origin of a list that is set outside of a TOML file.
fn list(draft: &Draft, key: &str) -> Option<(Vec<String>, Origin)> {
    let origin = draft.origins.get(key).filter(|origin| !matches!(origin, Origin::Toml(..)))?;
    let elements = draft.settings.get(key)?.split(',').map(str::trim).filter(|one| !one.is_empty());
    Some((elements.map(str::to_owned).collect(), origin.clone()))
}

/// The advertised address of the controller listener, if it names a host.
fn advertised(draft: &Draft, name: &str) -> Option<(String, u16)> {
    let (listeners, _) = list(draft, ADVERTISED)?;
    let mut parts = listeners.iter().filter_map(|listener| listener.split_once("://"));
    let (host, port) = split_address(parts.find(|(own, _)| own.eq_ignore_ascii_case(name))?.1)?;
    let is_wildcard = host.is_empty() || host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    (!is_wildcard).then_some((host, port))
}

fn peers(draft: &mut Draft, key: &'static str) -> Vec<Peer> {
    let Some((elements, origin)) = list(draft, key) else { return Vec::new() };
    let parse = |element: &String| {
        let (id, address) = if key == VOTERS {
            let (id, address) = element.split_once('@')?;
            (Some(id.parse().ok()?), address)
        } else {
            (None, element.as_str())
        };
        // Kafka accepts a listener's name before the address.
        let (host, port) = split_address(address.rsplit("://").next()?)?;
        // Java resolves an empty host to the loopback address.
        let host = if host.is_empty() { "localhost".to_owned() } else { host };
        Some(Peer { id, host, port })
    };
    let peers: Option<Vec<_>> = elements.iter().map(parse).collect();
    if peers.is_none() {
        let form = if key == VOTERS { "ID@HOST:PORT" } else { "HOST:PORT" };
        draft.reject(&origin, key, Reason::NotListOf(form));
    }
    peers.unwrap_or_default()
}

/// The controller listener's address becomes the cluster listener's.
fn derive_addresses(draft: &mut Draft, own: &Identity, voters: &[Peer]) {
    let Some(listener) = &own.listener else { return };
    let address = host_port(&listener.host, listener.port);
    if !draft.set_default("ottla.cluster.listener", address, Origin::Derived("listeners")) {
        return;
    }
    let (address, from) = match (&own.advertised, voters.iter().find(|voter| own.is(voter))) {
        (Some((host, port)), _) => (host_port(host, port), ADVERTISED),
        (None, Some(voter)) => (host_port(&voter.host, voter.port), VOTERS),
        (None, None) => return,
    };
    draft.set_default("ottla.cluster.advertised.listener", address, Origin::Derived(from));
}

/// A controller-only node that advertises a loopback address has its brokers on the same machine, as
/// with Kafka's stock files. It leaves the operator API's usual port to them.
fn derive_operator_listener(draft: &mut Draft) {
    let advertised = draft.get("ottla.cluster.advertised.listener");
    let advertised = advertised.and_then(|(text, _)| split_address(text));
    if advertised.is_some_and(|(host, _)| is_loopback(&host))
        && ProcessRoles::of_file(&draft.settings) == ProcessRoles::ControllerOnly
    {
        let key = HttpListener::OPERATOR.address_key;
        draft.set_default(key, SECOND_OPERATOR_LISTENER.to_owned(), Origin::Derived(ROLES));
    }
}

/// The quorum's addresses become the seeds, and a static quorum becomes the initial voters.
fn derive_quorum(draft: &mut Draft, own: &Identity, voters: &[Peer], servers: &[Peer]) {
    let from = match (voters, servers) {
        ([], []) => return,
        ([], _) => BOOTSTRAP_SERVERS,
        _ => VOTERS,
    };
    draft.applied.extend([from].into_iter().chain(servers.first().map(|_| BOOTSTRAP_SERVERS)));
    let peers = || voters.iter().chain(servers);
    let is_sole_voter = peers().all(|peer| own.is(peer));
    if !has_any(draft, &CREDENTIALS) {
        // Without credentials no other node can have joined, so there is no cluster to split.
        draft.is_standalone = is_sole_voter;
        if !is_sole_voter {
            let origin = draft.origins[from].clone();
            draft.reject(&origin, from, Reason::NoCredentials);
        }
        return;
    }
    let mut seeds: Vec<_> = peers().map(|peer| host_port(&peer.host, peer.port)).collect();
    seeds.sort();
    seeds.dedup();
    draft.set_default(SEEDS, seeds.join(","), Origin::Derived(from));

    // A bootstrap server is only a contact point: the quorum behind it may have other voters.
    let is_local = is_sole_voter && peers().all(|peer| is_loopback(&peer.host));
    let mut ids: Vec<_> = voters.iter().filter_map(|voter| voter.id).collect();
    if ids.is_empty() && is_local {
        ids.push(own.id);
    }
    if own.is_controller && !ids.is_empty() {
        let ids: Vec<_> = ids.iter().map(u32::to_string).collect();
        draft.set_default(BOOTSTRAP_VOTERS, ids.join(","), Origin::Derived(from));
    }
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}
