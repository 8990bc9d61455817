//! Serves the web console on the operator endpoint, if the node's settings allow it.
//!
//! Invariant: unless `ottla.console.enabled=true`, a request from another host reaches the console
//! only on a node that requires credentials. An upgrade therefore never exposes records on a port
//! that was opened for metrics.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    Router,
    extract::{Request, State},
    http::StatusCode,
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse as _, Response},
};
use ottla_core::{
    base::host_port,
    config::{ConsoleMode, NodeConfig},
    http::{HttpError, Policy},
};
use tracing::info;

use super::NodeGuard;
use crate::{
    Node,
    services::{AttachConsole, ConsoleParts, ListenerExposure},
};

const DISABLED: &str =
    "the console is disabled on this node; set ottla.console.enabled=true and restart the node";
const NOT_SECURED: &str = "the console is disabled, because this node has no secured listener and \
    ottla.http.listener is not a loopback address; secure the node, or set \
    ottla.console.enabled=true to let everyone who reaches this port read and change the cluster";

/// When the console serves requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Availability {
    Always,
    /// While the node requires credentials, which can change at run time.
    IfSecured,
    Never,
}

impl Availability {
    fn new(mode: ConsoleMode, bound: SocketAddr) -> Self {
        match mode {
            ConsoleMode::Enabled => Self::Always,
            ConsoleMode::Auto if bound.ip().to_canonical().is_loopback() => Self::Always,
            ConsoleMode::Auto => Self::IfSecured,
            _ => Self::Never,
        }
    }

    /// The error is a 404 that names the key.
    pub(crate) fn check(self, policy: impl FnOnce() -> Policy) -> Result<(), HttpError> {
        let message = match self {
            Self::Always => return Ok(()),
            Self::IfSecured if policy() == Policy::Authenticated => return Ok(()),
            Self::IfSecured => NOT_SECURED,
            Self::Never => DISABLED,
        };
        Err(HttpError::new(StatusCode::NOT_FOUND, message))
    }
}

/// Decides for each request whether the console is enabled.
#[derive(Clone)]
struct Gate {
    availability: Availability,
    guard: Arc<NodeGuard>,
}

impl Gate {
    fn check(&self) -> Result<(), HttpError> {
        self.availability.check(|| self.guard.current_policy())
    }
}

async fn admit(State(gate): State<Gate>, request: Request, next: Next) -> Response {
    match gate.check() {
        Ok(()) => next.run(request).await,
        Err(error) => error.into_response(),
    }
}

/// A console that is not connected to the node yet. It has no task and no history.
pub(crate) struct PendingConsole {
    gate: Gate,
    attach: AttachConsole,
    url: String,
    exposes_credentials: bool,
}

impl PendingConsole {
    /// Also returns the console's routes, behind the gate.
    pub(super) fn new(
        ConsoleParts { router, attach }: ConsoleParts,
        config: &NodeConfig,
        guard: Arc<NodeGuard>,
        bound: SocketAddr,
        is_encrypted: bool,
    ) -> (Self, Router) {
        let gate = Gate { availability: Availability::new(config.console_mode(), bound), guard };
        let router = router.route_layer(from_fn_with_state(gate.clone(), admit));
        let address = if bound.ip().is_unspecified() {
            host_port(&config.cluster_advertised_listener.host, bound.port())
        } else {
            bound.to_string()
        };
        let url = format!("{}://{address}/console/", if is_encrypted { "https" } else { "http" });
        let exposes_credentials = !is_encrypted && !bound.ip().to_canonical().is_loopback();
        (Self { gate, attach, url, exposes_credentials }, router)
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.gate.check().is_ok()
    }

    /// Connects the console to `node`, and returns its URL.
    pub(crate) fn start(self, node: &Node) -> String {
        let Self { gate, attach, url, exposes_credentials } = self;
        // The endpoint of a secured node logs that warning itself.
        let is_secured = gate.guard.current_policy() == Policy::Authenticated;
        let exposure = ListenerExposure {
            exposes_credentials: exposes_credentials && !is_secured,
            availability: gate.availability,
        };
        node.services.start_console(exposure, attach);
        info!(url, "started the console");
        url
    }

    /// Starts the console once a secured listener is added at run time.
    pub(crate) async fn start_when_enabled(self, node: &Node) {
        if self.gate.availability == Availability::Never {
            return;
        }
        node.context.published.wait_until(|_| self.is_enabled()).await;
        self.start(node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_hosts_reach_the_console_of_an_unsecured_node_only_after_an_opt_in() {
        use ConsoleMode::{Auto, Disabled, Enabled};
        use Policy::{Authenticated, Authorized, Open};
        for (mode, bound, policy, is_served) in [
            (Auto, "127.0.0.1:9644", Open, true),
            (Auto, "[::1]:9644", Open, true),
            (Auto, "0.0.0.0:9644", Open, false),
            (Auto, "[::]:9644", Authorized, false),
            (Auto, "10.0.0.1:9644", Open, false),
            (Auto, "0.0.0.0:9644", Authenticated, true),
            (Enabled, "0.0.0.0:9644", Open, true),
            (Disabled, "127.0.0.1:9644", Authenticated, false),
        ] {
            let checked = Availability::new(mode, bound.parse().unwrap()).check(|| policy);
            assert_eq!(checked.is_ok(), is_served, "{mode:?} on {bound} with {policy:?}");
            if let Err(error) = checked {
                assert_eq!(error.status(), StatusCode::NOT_FOUND);
                assert!(error.to_string().contains("ottla.console.enabled=true"));
            }
        }
    }
}
