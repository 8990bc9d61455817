//! The services in the `ottla` binary, and the lines that announce a started node.

use std::{collections::BTreeMap, sync::Arc};

use ottla_node::{ConsoleParts, DevNode, Launcher, Launchers, Ready};

use ottla_client::TcpConnect;
use ottla_console::Console;
use ottla_core::{
    config::NodeConfig,
    service::{ConsoleSettings, ServiceName},
};
use ottla_link::LinkService;
use ottla_registry::service::Registry;

use super::dev_worker::WORKER_PORTS;
use crate::{
    common::failure::Failure,
    console::{Registries, tools},
};

pub(crate) const READY_PREFIX: &str = "ready: bootstrap servers ";
pub(crate) const REGISTRY_PREFIX: &str = "schema registry: ";
const CONSOLE_PREFIX: &str = "console: ";
pub(crate) const REGISTRY_LISTENER: &str = "ottla.registry.listener";
const REGISTRY_DEFAULT_PORT: u16 = 8081;

/// With `accepts_any_port`, a service whose port is taken uses a free one.
pub(crate) fn launchers(config: &NodeConfig, accepts_any_port: bool) -> Result<Launchers, Failure> {
    let counts_map_entries = config.registry_counts_map_entries();
    let registries = Arc::new(Registries::new(config)?);
    let for_console = Arc::clone(&registries);
    let registry = Launcher {
        name: ServiceName::Registry,
        start: Box::new(move |host, listener, tls| {
            let registry = Registry::start(host, listener, tls, counts_map_entries);
            registries.set_local(Arc::clone(&registry));
            registry
        }),
        accepts_any_port,
    };
    Ok(Launchers {
        services: vec![registry],
        console: Some(Box::new(move |settings| create_console(settings, for_console))),
        links: Some(Box::new(|host, node| LinkService::start(host, node, Arc::new(TcpConnect)))),
        before_stop: None,
    })
}

fn create_console(settings: ConsoleSettings, registries: Arc<Registries>) -> ConsoleParts {
    let console = Console::new(settings, tools(Arc::clone(&registries)));
    ConsoleParts {
        router: console.router(),
        attach: Box::new(move |host| {
            registries.attach(Arc::clone(&host));
            console.attach(host);
            console
        }),
    }
}

/// The addresses of one or more nodes.
#[derive(Debug, Default)]
pub(crate) struct Addresses {
    pub(crate) servers: Vec<String>,
    pub(crate) registry_urls: Vec<String>,
    pub(crate) console_urls: Vec<String>,
}

impl From<&Ready> for Addresses {
    fn from(node: &Ready) -> Self {
        let urls = |service| node.services.get(&service).cloned().into_iter().collect();
        Self {
            servers: vec![node.servers.clone()],
            registry_urls: urls(ServiceName::Registry),
            console_urls: urls(ServiceName::Console),
        }
    }
}

impl Addresses {
    /// The lines for standard output. Scripts rely on the first.
    pub(crate) fn announcement(&self) -> String {
        let servers = self.servers.join(",");
        if servers.is_empty() {
            return "ready: controller only\n".to_owned();
        }
        let mut text = format!("{READY_PREFIX}{servers}\n");
        if !self.registry_urls.is_empty() {
            text += &format!("{REGISTRY_PREFIX}{}\n", self.registry_urls.join(","));
        }
        text
    }

    /// The same, followed by the console's URLs. `server` only logs its URL.
    pub(crate) fn dev_announcement(&self) -> String {
        let mut text = self.announcement();
        if !self.console_urls.is_empty() {
            text += &format!("{CONSOLE_PREFIX}{}\n", self.console_urls.join(","));
        }
        text
    }
}

/// The value of `dev --registry-port`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RegistryPort(pub(crate) Option<u16>);

impl RegistryPort {
    /// The listener of one of `nodes` nodes, whose `number` counts from 1.
    pub(crate) fn listener(self, number: u16, nodes: u16) -> String {
        let port = match self.0 {
            None => default_registry_port(number, nodes),
            Some(0) => 0,
            Some(first) => first.saturating_add(number - 1),
        };
        format!("127.0.0.1:{port}")
    }

    /// Whether the option reserves `port` for one of this many nodes.
    pub(crate) fn reserves(self, port: u16, nodes: u16) -> bool {
        self.0
            .is_some_and(|first| first > 0 && (first..first.saturating_add(nodes)).contains(&port))
    }

    /// Enables the registry in the settings of a node.
    pub(crate) fn apply(self, node: &DevNode, settings: &mut BTreeMap<String, String>) {
        settings.insert("ottla.registry.enabled".to_owned(), "true".to_owned());
        settings.insert(REGISTRY_LISTENER.to_owned(), self.listener(node.number, node.of));
    }
}

/// The ports are consecutive. A node that would get a worker's port gets one after the last node's.
fn default_registry_port(number: u16, nodes: u16) -> u16 {
    let port = REGISTRY_DEFAULT_PORT + number - 1;
    let mut spare = (REGISTRY_DEFAULT_PORT + nodes..).filter(|it| !WORKER_PORTS.contains(it));
    let conflict = WORKER_PORTS.iter().position(|it| *it == port);
    conflict.and_then(|index| spare.nth(index)).unwrap_or(port)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn default_registry_ports_avoid_those_of_the_workers() {
        let ports = |nodes| (1..=nodes).map(move |number| default_registry_port(number, nodes));
        assert_eq!(Vec::from_iter(ports(3)), [8081, 8082, 8084]);
        assert_eq!(Vec::from_iter(ports(8)), [8081, 8082, 8089, 8084, 8085, 8086, 8087, 8090]);
        for nodes in 1..=99_u16 {
            let distinct: BTreeSet<u16> = ports(nodes).chain(WORKER_PORTS).collect();
            assert_eq!(distinct.len(), usize::from(nodes) + WORKER_PORTS.len());
        }
        assert_eq!(RegistryPort(Some(8081)).listener(3, 3), "127.0.0.1:8083");
    }
}
