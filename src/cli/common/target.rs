//! Keeps a command from acting on a cluster other than the one that the user named.
//!
//! Most commands use the Kafka protocol. `cluster` and `quorum` use a node's HTTP endpoint, unless
//! the user named only bootstrap servers. Neither address can be derived from the other. If the one
//! that the command does not use has precedence, the command runs only if both addresses lead to the
//! same cluster id.

use std::{io::Write as _, time::Duration};

use clap::ArgMatches;
use ottla_cluster::NodeSummary;
use tokio::{
    net::lookup_host,
    time::{sleep, timeout},
};

use super::{
    failure::Failure,
    operator::{DEFAULT_HTTP, Endpoint, HTTP_VARIABLE, NAME_POLL},
    settings::{BOOTSTRAP_KEY, HTTP_KEY, Origin, Settings, command_path, uses_http},
};
use crate::{DEFAULT_BOOTSTRAP, Shared};

/// How long each address may take to report its cluster id.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// A comparison of the clusters at the bootstrap servers and at an HTTP endpoint.
#[derive(Debug)]
pub(crate) struct TargetCheck {
    http: String,
    /// Whether the command uses the HTTP endpoint rather than the bootstrap servers.
    uses_http: bool,
    /// Whether the command fails if the other address does not respond.
    is_required: bool,
}

/// Returns the check that must pass before the command in `matches` runs, if it needs one.
pub(crate) fn plan(matches: &ArgMatches, shared: &Shared) -> Result<Option<TargetCheck>, Failure> {
    let (path, leaf) = command_path(matches);
    let has_flag = shared.origins.bootstrap == Origin::Flag;
    match path[..] {
        ["quorum", "recover"] | ["cluster", "restore"] if has_flag => Err(Failure::usage(format!(
            "'{}' does not accept --bootstrap-server: it changes the stopped node on this machine \
             that --config names",
            path.join(" ")
        ))),
        ["quorum", "recover"]
        | ["cluster", "restore" | "unfence"]
        | ["config", "explain" | "check"]
        | ["server" | "dev" | "log" | "remote" | "cert" | "completions" | "man", ..] => {
            if has_flag {
                let command = path.join(" ");
                let text = format!("warning: '{command}' is local and ignores --bootstrap-server");
                writeln!(std::io::stderr(), "{text}")?;
            }
            Ok(None)
        }
        ["profile" | "schema" | "connect" | "sql" | "debug", ..] => Ok(None),
        _ if uses_http(&path) => {
            let settings = shared.settings()?;
            // A node opens its Kafka listeners only after the bootstrap.
            if names_only_brokers(settings) && path != ["cluster", "bootstrap"] {
                return Ok(None);
            }
            let given = leaf.get_one::<String>("address").map_or("", String::as_str);
            let http = settings.http(given).to_owned();
            let both_local = settings.bootstrap == [DEFAULT_BOOTSTRAP] && http == DEFAULT_HTTP;
            // Two addresses of equal precedence each apply to their own commands.
            let is_required = settings.bootstrap_origin > settings.http_origin && !both_local;
            let check = TargetCheck { http, uses_http: true, is_required };
            Ok((has_flag || is_required).then_some(check))
        }
        _ => {
            let settings = shared.settings()?;
            let http = settings.http(&std::env::var(HTTP_VARIABLE).unwrap_or_default()).to_owned();
            let is_needed =
                settings.http_origin > settings.bootstrap_origin && http != DEFAULT_HTTP;
            Ok(is_needed.then_some(TargetCheck { http, uses_http: false, is_required: true }))
        }
    }
}

/// Whether the user named bootstrap servers, but no HTTP endpoint.
pub(crate) fn names_only_brokers(settings: &Settings) -> bool {
    settings.bootstrap_origin > Origin::BuiltIn && settings.http_origin == Origin::BuiltIn
}

/// Whether one profile or properties file supplies both addresses, so that the bootstrap servers
/// can replace an endpoint that is down. A flag or variable may name another cluster, or one node.
pub(crate) fn file_names_both(settings: &Settings) -> bool {
    settings.file_origin > Origin::BuiltIn
        && settings.bootstrap_origin == settings.file_origin
        && settings.http_origin == settings.file_origin
}

impl TargetCheck {
    /// The check for a command that falls back from the bootstrap servers to the default endpoint.
    pub(crate) fn of_default_http() -> Self {
        Self { http: DEFAULT_HTTP.to_owned(), uses_http: true, is_required: false }
    }

    /// Fails unless the command would act on the cluster that the user named.
    pub(crate) async fn run(self, shared: &Shared) -> Result<(), Failure> {
        let (client, within) = (shared.client()?, shared.timeout.min(LOOKUP_TIMEOUT));
        let settings = shared.settings()?;
        let is_direct = |origin| matches!(origin, Origin::Flag | Origin::Variable);
        let named = settings.bootstrap_origin.max(settings.http_origin);
        // The comparison would send the file's credentials to an address that it does not name.
        if self.is_required && settings.security.uses_sasl() && !is_direct(named) {
            let (key, option) = match self.uses_http {
                true => (HTTP_KEY, "--http"),
                false => (BOOTSTRAP_KEY, "--bootstrap-server"),
            };
            return Err(Failure::MissingAddress {
                problem:
                    "the profile or properties file has credentials, but not the address that \
                          this command uses"
                        .to_owned(),
                next_step: settings.address_advice(option, key, "HOST:PORT"),
            });
        }
        let endpoint = Endpoint::new(&self.http, &settings.security)?;
        if self.is_required {
            // The comparison reports a name that still does not resolve.
            let brokers = timeout(shared.timeout, await_any_name(&settings.bootstrap));
            let _ = tokio::join!(brokers, endpoint.await_name(shared.timeout));
        } else {
            endpoint.await_name(shared.timeout).await?;
        }
        let (refreshed, node) = tokio::join!(
            timeout(within, client.refresh(&[], false)),
            endpoint.get::<NodeSummary>("/cluster", within),
        );
        let kafka_id = client.view().cluster_id.clone().filter(|_| matches!(refreshed, Ok(Ok(()))));
        let http_id = node.as_ref().ok().and_then(|node| node.cluster_id.clone());
        let difference = match (kafka_id.as_deref(), http_id.as_deref()) {
            (Some(one), Some(other)) if one == other => return Ok(()),
            (Some(_), Some(_)) => "belongs to a different cluster",
            _ if self.is_required => match (refreshed, node) {
                (Ok(Err(error)), _) if error.authentication().is_some() => return Err(error.into()),
                (_, Err(Failure::Operator(error))) if error.concerns_security() => {
                    return Err(error.into());
                }
                _ => "could not be confirmed to belong to the same cluster",
            },
            _ => return Ok(()),
        };
        let (servers, http) = (settings.bootstrap.join(","), &self.http);
        Err(Failure::usage(if self.uses_http {
            let option = "--bootstrap-server (or OTTLA_BOOTSTRAP)";
            let source = if is_direct(settings.bootstrap_origin) { option } else { BOOTSTRAP_KEY };
            format!(
                "{source} names {servers}, but this command uses the HTTP endpoint {http}, which \
                 {difference}. Pass --http HOST:PORT of a node in the intended cluster instead"
            )
        } else {
            let source = if is_direct(settings.http_origin) { HTTP_VARIABLE } else { HTTP_KEY };
            format!(
                "{source} names {http}, but this command uses the bootstrap server {servers}, \
                 which {difference}. Pass --bootstrap-server HOST:PORT of a node in the intended \
                 cluster, or set OTTLA_BOOTSTRAP"
            )
        }))
    }
}

/// Returns once one of the addresses resolves.
async fn await_any_name(addresses: &[String]) {
    loop {
        for address in addresses {
            if lookup_host(address.trim()).await.is_ok() {
                return;
            }
        }
        sleep(NAME_POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;
    use crate::{
        Cli,
        common::{help, settings::Origins},
    };

    /// Whether the command line gets a check, and whether that is required.
    fn planned(line: &str) -> Result<Option<bool>, Failure> {
        let words = line.split(' ').chain(["--profile", ""]);
        let matches = help::command().try_get_matches_from(words).unwrap();
        let mut cli = Cli::from_arg_matches(&matches).unwrap();
        cli.shared.origins = Origins::new(&matches);
        Ok(plan(&matches, &cli.shared)?.map(|check| check.is_required))
    }

    #[test]
    fn a_command_that_uses_http_checks_a_bootstrap_flag_in_any_position() {
        for command in [
            "cluster status",
            "cluster bootstrap --voters 1",
            "quorum describe",
            "quorum add-voter 1",
            "quorum remove-voter 1",
            "quorum transfer-leader 1",
        ] {
            for line in [format!("ottla -b a:1 {command}"), format!("ottla {command} -b a:1")] {
                let needs_http = command.contains("bootstrap");
                assert_eq!(planned(&line).unwrap(), needs_http.then_some(true), "{line}");
                assert_eq!(planned(&format!("{line} -H a:2")).unwrap(), Some(false), "{line}");
            }
            assert_eq!(planned(&format!("ottla {command} -H a:2")).unwrap(), None);
        }
    }

    #[test]
    fn offline_commands_reject_a_bootstrap_flag() {
        for command in ["quorum recover -c f", "cluster restore -c f"] {
            assert_eq!(planned(&format!("ottla -b a:1 {command}")).unwrap_err().exit_code(), 2);
            assert_eq!(planned(&format!("ottla {command}")).unwrap(), None);
        }
    }
}
