//! AlterConfigs and IncrementalAlterConfigs.
//!
//! The controller decides each resource separately. As in Kafka, the broker first checks the changes
//! that apply to itself, because only it knows its config file and can try its ports and key stores.
//! Log levels never reach the controller.
//!
//! References: KIP-226 (dynamic broker configuration), KIP-339 (incremental changes).

use std::{collections::BTreeMap, mem, time::Duration};

use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
    alter_configs_response::AlterConfigsResourceResponse as ReplaceResult,
    incremental_alter_configs_response::AlterConfigsResourceResponse as AlterResult,
};
use ottla_access::{
    auth::Authenticator,
    net::{ListenerCommand, Proposal},
};
use ottla_controller::ControllerRequest;
use ottla_core::{
    base::NodeId,
    config::{self, Alteration, Change, ListenerSet, Operation, SecurityProtocol, Target},
    protocol::{ResponseError, StrBytes},
};
use ottla_metadata::{ConfigResource, ConfigResourceType};
use tokio::time::timeout;

use super::loggers;
use crate::{
    Context,
    pipeline::{error::WireError, request::RequestContext},
};

/// A resource's type and name, as in the request.
type Named = (i8, StrBytes);

/// The error code and message for one resource.
type Outcome = (i16, Option<StrBytes>);

/// The changes that a request asks for on one resource.
enum Wanted<'a> {
    Incremental(Vec<Alteration<'a>>),
    Whole(Vec<(&'a str, Option<&'a str>)>),
}

impl Wanted<'_> {
    fn keys(&self) -> Vec<&str> {
        match self {
            Self::Incremental(list) => list.iter().map(|one| one.name).collect(),
            Self::Whole(values) => values.iter().map(|(name, _)| *name).collect(),
        }
    }
}

/// The result of this broker's check of one resource.
enum Checked {
    Forward,
    /// Forward it; it changes this broker's listeners, or these TLS keys of them.
    Listeners {
        tls_keys: Vec<String>,
    },
    Rejected(WireError),
    /// This broker has handled it.
    Done,
}

impl Checked {
    const fn is_forwarded(&self) -> bool {
        matches!(self, Self::Forward | Self::Listeners { .. })
    }
}

/// AlterConfigs 0–2.
pub(crate) async fn alter_configs(
    context: &RequestContext,
    mut request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let named: Vec<Named> =
        request.resources.iter().map(|r| (r.resource_type, r.resource_name.clone())).collect();
    let checked = check_all(context, &named, |at| {
        let configs = request.resources[at].configs.iter();
        Some(Wanted::Whole(configs.map(|c| (c.name.as_str(), c.value.as_deref())).collect()))
    })
    .await;
    request.resources = accepted(mem::take(&mut request.resources), &checked);
    let is_applied = !request.validate_only;
    let results = |response: AlterConfigsResponse| {
        response.responses.into_iter().map(|r| (r.error_code, r.error_message)).collect()
    };
    let outcomes = decide(context, request, results, checked, is_applied).await;
    let responses = named.into_iter().zip(outcomes).map(|((kind, name), (code, message))| {
        ReplaceResult::default()
            .with_error_code(code)
            .with_error_message(message)
            .with_resource_type(kind)
            .with_resource_name(name)
    });
    AlterConfigsResponse::default().with_responses(responses.collect())
}

/// IncrementalAlterConfigs 0–1.
pub(crate) async fn incremental_alter_configs(
    context: &RequestContext,
    mut request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let named: Vec<Named> =
        request.resources.iter().map(|r| (r.resource_type, r.resource_name.clone())).collect();
    let mut checked = check_all(context, &named, |at| {
        let alterations = request.resources[at].configs.iter().map(|c| {
            let operation = Operation::from_wire(c.config_operation)?;
            Some(Alteration { name: c.name.as_str(), operation, value: c.value.as_deref() })
        });
        alterations.collect::<Option<_>>().map(Wanted::Incremental)
    })
    .await;
    let logger = ConfigResourceType::BrokerLogger.wire();
    let counts = count_names(&named, logger);
    for (resource, checked) in request.resources.iter().zip(&mut checked) {
        if resource.resource_type == logger && counts[resource.resource_name.as_str()] == 1 {
            let result = loggers::alter(context, resource, request.validate_only);
            *checked = result.map_or_else(Checked::Rejected, |()| Checked::Done);
        }
    }
    request.resources = accepted(mem::take(&mut request.resources), &checked);
    let is_applied = !request.validate_only;
    let results = |response: IncrementalAlterConfigsResponse| {
        response.responses.into_iter().map(|r| (r.error_code, r.error_message)).collect()
    };
    let outcomes = decide(context, request, results, checked, is_applied).await;
    let responses = named.into_iter().zip(outcomes).map(|((kind, name), (code, message))| {
        AlterResult::default()
            .with_error_code(code)
            .with_error_message(message)
            .with_resource_type(kind)
            .with_resource_name(name)
    });
    IncrementalAlterConfigsResponse::default().with_responses(responses.collect())
}

/// Checks the broker resources. The controller rejects a resource that is named twice, and one that
/// is malformed, for which `wanted` returns `None`.
async fn check_all<'a>(
    context: &Context,
    named: &[Named],
    wanted: impl Fn(usize) -> Option<Wanted<'a>>,
) -> Vec<Checked> {
    let broker = ConfigResourceType::Broker.wire();
    let counts = count_names(named, broker);
    let mut all = Vec::with_capacity(named.len());
    for (at, (kind, name)) in named.iter().enumerate() {
        let is_checked = *kind == broker && counts[name.as_str()] == 1;
        let wanted = is_checked.then(|| wanted(at)).flatten();
        all.push(match wanted.map(|wanted| check(context, name, &wanted)) {
            None | Some(Ok(None)) => Checked::Forward,
            Some(Ok(Some(proposal))) => {
                let tls_keys = proposal.tls_keys.clone();
                match listeners(context, ListenerCommand::Probe(proposal)).await {
                    Ok(()) => Checked::Listeners { tls_keys },
                    Err(cause) => Checked::Rejected(invalid(cause)),
                }
            }
            Some(Err(error)) => Checked::Rejected(error),
        });
    }
    all
}

/// How often each resource of one type is named.
fn count_names(named: &[Named], resource_type: i8) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    for (_, name) in named.iter().filter(|(kind, _)| *kind == resource_type) {
        *counts.entry(name.as_str()).or_default() += 1;
    }
    counts
}

/// Checks a change to the broker resource `name` against this node's file. Returns the change if it
/// affects the node's listeners.
fn check(
    context: &Context,
    name: &str,
    wanted: &Wanted<'_>,
) -> Result<Option<Proposal>, WireError> {
    let image = context.image();
    let (target, node) = match name.parse().map(NodeId) {
        Ok(node) if image.broker(node).is_some() => (Target::Broker, node),
        Err(_) if name.is_empty() => (Target::ClusterDefault, context.node_id()),
        _ => return Ok(None),
    };
    let mut broker = image.config_map(&ConfigResource::broker(node));
    let cluster_default = image.config_map(&ConfigResource::all_brokers());
    let layers = context.node.layers(&broker, &cluster_default);
    let current = if target == Target::Broker { &broker } else { &cluster_default };
    let changes = match wanted {
        Wanted::Incremental(list) => config::incremental(target, current, layers, list),
        Wanted::Whole(values) => config::replace(target, current, layers, values),
    };
    let is_of_listeners = |change: &&Change| ListenerSet::KEYS.contains(&change.name.as_str());

    if node != context.node_id() {
        // Deleting is allowed anywhere, so that a broker which is unreachable can be repaired.
        let changes = changes.unwrap_or_default();
        let uses = |protocols: [SecurityProtocol; 2]| {
            let mut endpoints = image.broker(node).into_iter().flat_map(|broker| &broker.endpoints);
            let codes = protocols.map(|one| i32::from(one.wire()));
            endpoints.any(|endpoint| codes.contains(&endpoint.security_protocol))
        };
        let has_tls = uses([SecurityProtocol::Ssl, SecurityProtocol::SaslSsl]);
        let has_sasl = uses([SecurityProtocol::SaslPlaintext, SecurityProtocol::SaslSsl]);
        let needs_probe = |change: &&Change| {
            is_of_listeners(change)
                || (has_tls && config::is_tls_key(&change.name))
                || (has_sasl && change.name.contains("sasl."))
        };
        return match changes.iter().filter(needs_probe).find(|one| one.value.is_some()) {
            Some(Change { name, .. }) if image.is_controller_only(node) => Err(invalid(format!(
                "Node {node} is controller-only and has no client listener: set {name} in its file"
            ))),
            Some(Change { name, .. }) => Err(invalid(format!(
                "Only broker {node} can validate its {name}: send the request to that broker"
            ))),
            None => Ok(None),
        };
    }
    let changes =
        changes.map_err(|error| WireError::new(error.response_error(target), error.to_string()))?;
    if let Some(violation) = config::check_change(target, layers, &changes).first() {
        return Err(invalid(violation.to_string()));
    }
    config::check_ranges(target, layers, &changes).map_err(|error| invalid(error.to_string()))?;
    let keys = wanted.keys().into_iter().chain(changes.iter().map(|one| one.name.as_str()));
    let tls_keys: Vec<_> = keys.filter(|key| config::is_tls_key(key)).map(str::to_owned).collect();
    let changes_listeners = changes.iter().any(|change| is_of_listeners(&change));
    let changes_sasl = changes.iter().any(|change| change.name.contains("sasl."));
    if target != Target::Broker {
        return Ok(None);
    }
    for Change { name, value } in changes {
        match value {
            Some(value) => broker.insert(name, value),
            None => broker.remove(&name),
        };
    }
    if changes_listeners || changes_sasl {
        let after = context.node.layers(&broker, &cluster_default);
        Authenticator::new(after).map_err(|error| invalid(error.to_string()))?;
    }
    let needs_probe = changes_listeners || !tls_keys.is_empty();
    Ok(needs_probe.then_some(Proposal { settings: broker, tls_keys }))
}

fn accepted<R>(resources: Vec<R>, checked: &[Checked]) -> Vec<R> {
    let pairs = resources.into_iter().zip(checked);
    pairs.filter(|(_, one)| one.is_forwarded()).map(|(one, _)| one).collect()
}

/// Sends the accepted resources to the controller, and returns an outcome for each of `checked`.
async fn decide<Q: ControllerRequest>(
    context: &RequestContext,
    request: Q,
    results: impl FnOnce(Q::Response) -> Vec<Outcome>,
    checked: Vec<Checked>,
    is_applied: bool,
) -> Vec<Outcome> {
    let mut decided = if checked.iter().all(|one| !one.is_forwarded()) {
        Vec::new()
    } else {
        // These requests have no timeout of their own.
        let response =
            context.try_forward(request, context.broker_config().request_timeout_ms).await;
        response.map_or_else(|error| vec![outcome(error); checked.len()], results)
    }
    .into_iter();
    let mut outcomes = Vec::with_capacity(checked.len());
    for one in checked {
        let apply = match &one {
            Checked::Listeners { tls_keys } if is_applied => {
                Some(ListenerCommand::Apply { tls_keys: tls_keys.clone() })
            }
            _ => None,
        };
        let mut result = match one {
            Checked::Rejected(error) => outcome(error),
            Checked::Done => (0, None),
            _ => {
                decided.next().unwrap_or_else(|| outcome(ResponseError::UnknownServerError.into()))
            }
        };
        // The client may connect to a new port as soon as it has the response.
        if let Some(apply) = apply
            && result.0 == 0
            && let Err(cause) = listeners(context, apply).await
        {
            result = outcome(invalid(format!("The change is stored, but not in effect: {cause}")));
        }
        outcomes.push(result);
    }
    outcomes
}

async fn listeners(context: &Context, command: ListenerCommand) -> Result<(), String> {
    let timeout_ms = u64::try_from(context.broker_config().request_timeout_ms).unwrap_or(0);
    match timeout(Duration::from_millis(timeout_ms), context.listeners.call(command)).await {
        Ok(outcome) => outcome.map_err(|error| error.to_string()),
        Err(_) => {
            Err("timed out opening the listeners; check their hosts and key stores".to_owned())
        }
    }
}

fn invalid(message: String) -> WireError {
    WireError::new(ResponseError::InvalidRequest, message)
}

fn outcome(error: WireError) -> Outcome {
    (error.code.code(), error.message.map(Into::into))
}
