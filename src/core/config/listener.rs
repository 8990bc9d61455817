//! Listener addresses, as Kafka writes them: `NAME://HOST:PORT`.

use std::fmt;

use super::{
    checks::rules, definition::definitions, host_name::canonical_host_name, layers::BrokerLayers,
    value::Value,
};
use crate::base::host_port;

definitions! {
    DEFINITIONS:
    "advertised.listeners" as ADVERTISED: List =
        None, List { may_be_empty: false }, High, PerBroker,
        "Listener addresses advertised to clients; defaults to listeners",
        differs "can be changed dynamically, so that clients can find a listener that is added";
    "controller.listener.names" as CONTROLLER_NAMES: List =
        Some(""), List { may_be_empty: true }, High, ReadOnly,
        "Names of the controller listeners, which serve no clients; CONTROLLER if empty",
        differs "optional; they are not opened, because controllers use ottla.cluster.listener";
    "listener.security.protocol.map" as PROTOCOL_MAP: String =
        Some("SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT"),
        Any, Low, PerBroker,
        "Map of listener names to security protocols, as NAME:PROTOCOL,…";
    "listeners" as LISTENERS: List =
        Some("PLAINTEXT://127.0.0.1:9092"), List { may_be_empty: false }, High, PerBroker,
        "Addresses that the node listens on for clients, as NAME://HOST:PORT,…; an empty host \
         listens on IPv4 and IPv6",
        differs "the default is the loopback address, unless advertised.listeners is set";
}

/// How a listener is secured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecurityProtocol {
    /// Not at all.
    Plaintext,
    /// TLS.
    Ssl,
    /// SASL over plain TCP.
    SaslPlaintext,
    /// SASL over TLS.
    SaslSsl,
}

impl SecurityProtocol {
    /// Kafka's number.
    #[must_use]
    pub const fn wire(self) -> i16 {
        match self {
            Self::Plaintext => 0,
            Self::Ssl => 1,
            Self::SaslPlaintext => 2,
            Self::SaslSsl => 3,
        }
    }

    /// The protocol of this name.
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "PLAINTEXT" => Some(Self::Plaintext),
            "SSL" => Some(Self::Ssl),
            "SASL_PLAINTEXT" => Some(Self::SaslPlaintext),
            "SASL_SSL" => Some(Self::SaslSsl),
            _ => None,
        }
    }
}

/// An address that clients connect to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The listener's name, such as `PLAINTEXT` or `INTERNAL`.
    pub name: String,
    /// Host name or address; empty for every address of the machine.
    pub host: String,
    /// TCP port; 0 for any that is free.
    pub port: u16,
    /// How it is secured.
    pub protocol: SecurityProtocol,
}

/// Why a text is no list of listeners.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ListenerError {
    /// Not of the form.
    #[error("{text:?} is not of the form NAME://HOST:PORT")]
    Malformed {
        /// The text.
        text: String,
    },
    /// A name without a protocol.
    #[error("listener {name} has no security protocol; add it to listener.security.protocol.map")]
    NoProtocol {
        /// The listener's name.
        name: String,
    },
    /// The map of protocols is malformed.
    #[error("{text:?} is not of the form NAME:PROTOCOL")]
    MalformedProtocol {
        /// The text.
        text: String,
    },
    /// Not for clients.
    #[error("the listener name {name} is reserved for inter-node traffic; choose another name")]
    Reserved {
        /// The listener's name.
        name: String,
    },
    /// Two listeners of one name.
    #[error("listener {name} is defined twice")]
    Duplicate {
        /// The listener's name.
        name: String,
    },
    /// Clients cannot connect to every address at once.
    #[error(
        "{host} cannot be advertised; set advertised.listeners to an address clients can reach"
    )]
    NotAdvertisable {
        /// The host.
        host: String,
    },
    /// Advertised, but not listened on.
    #[error("listener {name} is advertised but not in listeners")]
    NotListening {
        /// The listener's name.
        name: String,
    },
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.name, host_port(&self.host, self.port))
    }
}

/// The listeners of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListenerSet {
    /// The client listeners.
    pub listeners: Vec<Listener>,
    /// The addresses that are advertised for them. An empty host stands for the machine's name.
    pub advertised: Vec<Listener>,
    /// The controller listeners. They are neither opened nor advertised.
    pub controller: Vec<Listener>,
}

impl ListenerSet {
    /// The dynamic keys that define the listeners.
    pub const KEYS: &'static [&'static str] = &[ADVERTISED, PROTOCOL_MAP, LISTENERS];

    /// The listeners in effect. Dynamic values that are invalid are ignored.
    ///
    /// # Errors
    /// If the file is invalid, with the key to correct.
    pub fn resolve(layers: BrokerLayers<'_>) -> Result<Self, (&'static str, ListenerError)> {
        Self::parse(rules::in_effect(layers, LISTENERS))
    }

    /// The advertised addresses, with the machine's name in place of an empty host. May block.
    #[must_use]
    pub fn advertised_with_host_names(&self) -> Vec<Listener> {
        let mut advertised = self.advertised.clone();
        for one in advertised.iter_mut().filter(|one| one.host.is_empty()) {
            one.host = canonical_host_name();
        }
        advertised
    }

    /// Parses the stored values.
    pub(super) fn parse(layers: BrokerLayers<'_>) -> Result<Self, (&'static str, ListenerError)> {
        let list = |key| layers.stored_value(key).map(|value| value.as_list().to_vec());
        let mut controllers = list(CONTROLLER_NAMES).unwrap_or_default();
        if controllers.is_empty() {
            // Kafka requires the key. Without it, the conventional name must not serve clients.
            controllers.push("CONTROLLER".to_owned());
        }
        let map = layers.stored_value(PROTOCOL_MAP);
        let mut map = map.as_ref().and_then(Value::as_text).unwrap_or_default().to_owned();
        // A controller listener needs no entry. The first entry for a name applies.
        map.extend(controllers.iter().map(|name| format!(",{name}:PLAINTEXT")));
        let parse = |key| -> Result<(Vec<Listener>, Vec<Listener>), _> {
            let parsed = parse_listeners(&list(key).unwrap_or_default(), &map);
            let is_controller = |one: &Listener| {
                controllers.iter().any(|name| name.eq_ignore_ascii_case(&one.name))
            };
            parsed.map(|all| all.into_iter().partition(is_controller)).map_err(|error| (key, error))
        };

        let (controller, listeners) = parse(LISTENERS)?;
        let key = match list(ADVERTISED) {
            Some(_) => ADVERTISED,
            None => LISTENERS,
        };
        let (_, advertised) = parse(key)?;
        for one in &advertised {
            if listeners.iter().all(|listener| listener.name != one.name) {
                return Err((key, ListenerError::NotListening { name: one.name.clone() }));
            }
            if one.host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
                return Err((key, ListenerError::NotAdvertisable { host: one.host.clone() }));
            }
        }
        Ok(Self { listeners, advertised, controller })
    }
}

/// Splits `HOST:PORT`, with an IPv6 address in brackets.
pub(super) fn split_address(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let host = match host.strip_prefix('[') {
        Some(inner) => inner.strip_suffix(']')?,
        None if host.contains(':') => return None,
        None => host,
    };
    Some((host.to_owned(), port.parse().ok()?))
}

/// The name under which a broker registers where other nodes reach it, beside its listeners for
/// clients. In capitals, as Kafka's clients insist.
pub const CLUSTER_LISTENER: &str = "OTTLA.CLUSTER";

/// Parses the values of `listeners` and `listener.security.protocol.map`.
fn parse_listeners(listeners: &[String], protocols: &str) -> Result<Vec<Listener>, ListenerError> {
    let mut map = Vec::new();
    for pair in protocols.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        let parsed = pair.split_once(':');
        let parsed = parsed
            .and_then(|(name, protocol)| Some((name, SecurityProtocol::from_name(protocol)?)));
        map.push(parsed.ok_or_else(|| ListenerError::MalformedProtocol { text: pair.to_owned() })?);
    }
    let mut parsed: Vec<Listener> = Vec::new();
    for text in listeners {
        let malformed = || ListenerError::Malformed { text: text.clone() };
        let (name, address) = text.split_once("://").ok_or_else(malformed)?;
        let (host, port) = split_address(address).ok_or_else(malformed)?;
        let name = name.to_ascii_uppercase();
        let Some((_, protocol)) = map.iter().find(|(one, _)| one.eq_ignore_ascii_case(&name))
        else {
            return Err(ListenerError::NoProtocol { name });
        };
        if name == CLUSTER_LISTENER {
            return Err(ListenerError::Reserved { name });
        }
        if parsed.iter().any(|one| one.name == name) {
            return Err(ListenerError::Duplicate { name });
        }
        parsed.push(Listener { name, host, port, protocol: *protocol });
    }
    Ok(parsed)
}
