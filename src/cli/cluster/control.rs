//! The route that `cluster` and `quorum` commands take: a node's operator HTTP endpoint, or the
//! Kafka protocol if the user named only bootstrap servers, or a file's endpoint is down. Both
//! routes return the same results. The route is chosen first, so that no change is sent on both.

use std::time::Duration;

use ottla_cluster::{ClusterStatus, QuorumSummary, zones::Zones};
use ottla_node::{VotersChangeRequest, VotersRequest};

use ottla_client::{Client, ClientError, VoterAction, WireError, retrying};
use ottla_core::{base::DirectoryId, protocol::operator::Report};
use serde::{Deserialize, de::DeserializeOwned};

use crate::{
    DEFAULT_BOOTSTRAP, Shared,
    common::{
        admin_error::AdminError,
        failure::Failure,
        operator::{Endpoint, OperatorArgs, OperatorError},
        output::warn,
        target::{self, TargetCheck},
    },
    placement::zones,
};

/// How much longer than the node's own timeout the command waits, so that the node's error arrives.
const MARGIN: Duration = Duration::from_secs(1);
/// How long a status report waits for other nodes. It lists slower ones as unresponsive.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection to one node.
#[derive(Debug)]
pub(crate) enum Control {
    Http(Box<Endpoint>),
    Kafka(Client),
}

impl Control {
    pub(crate) async fn connect(args: &OperatorArgs, shared: &Shared) -> Result<Self, Failure> {
        let settings = shared.settings()?;
        if target::file_names_both(settings) {
            let endpoint = args.unresolved_endpoint(settings)?;
            let Some(outage) = endpoint.outage(shared.timeout).await else {
                return Ok(Self::Http(Box::new(endpoint)));
            };
            warn(&format!("{outage}; trying the bootstrap servers instead"));
            return Self::over_kafka(shared).await;
        }
        if target::names_only_brokers(settings) {
            if settings.bootstrap != [DEFAULT_BOOTSTRAP] {
                return Self::over_kafka(shared).await;
            }
            // The local HTTP endpoint also responds while the node's Kafka listeners are closed.
            let client = shared.client()?;
            if let Ok(Some(_)) = client.operator_report(Report::Probe, shared.timeout).await {
                return Ok(Self::Kafka(client));
            }
            // The Kafka port may be a tunnel to another cluster.
            TargetCheck::of_default_http().run(shared).await?;
        }
        Ok(Self::Http(Box::new(args.endpoint(shared).await?)))
    }

    /// Fails unless the broker is an Ottla node, so that no change goes to another kind of cluster.
    async fn over_kafka(shared: &Shared) -> Result<Self, Failure> {
        let client = shared.client()?;
        let probe = || client.operator_report(Report::Probe, shared.timeout);
        retrying!(client, client.deadline(), probe())?.ok_or(AdminError::NoReport)?;
        Ok(Self::Kafka(client))
    }

    pub(crate) async fn status(&self, timeout: Duration) -> Result<ClusterStatus, Failure> {
        let peers = timeout.min(PEER_TIMEOUT);
        match self {
            Self::Http(endpoint) => {
                let path = format!("/cluster/status?timeout_ms={}", peers.as_millis());
                endpoint.get(&path, timeout + peers).await
            }
            Self::Kafka(client) => report(client, Report::Status, peers).await,
        }
    }

    /// The zones, if the node reports them. It waits for no other node.
    pub(crate) async fn zones(&self, timeout: Duration) -> Option<Zones> {
        match self {
            Self::Http(endpoint) => {
                let path = "/cluster/status?timeout_ms=0";
                endpoint.get::<ClusterStatus>(path, timeout.min(PEER_TIMEOUT)).await.ok()?.zones
            }
            Self::Kafka(client) => zones::request(client).await.ok()?,
        }
    }

    pub(crate) async fn quorum(&self, timeout: Duration) -> Result<QuorumSummary, Failure> {
        match self {
            Self::Http(endpoint) => {
                let path = format!("/quorum?timeout_ms={}", timeout.as_millis());
                endpoint.get(&path, timeout + MARGIN).await
            }
            Self::Kafka(client) => report(client, Report::Quorum, timeout).await,
        }
    }

    pub(crate) async fn change_voters(
        &self,
        request: &VotersRequest,
        timeout: Duration,
    ) -> Result<(), Failure> {
        #[derive(Deserialize)]
        struct Done {}
        let client = match self {
            Self::Http(endpoint) => {
                endpoint.post::<Done>("/quorum/voters", request, timeout + MARGIN).await?;
                return Ok(());
            }
            Self::Kafka(client) => client,
        };
        let directory = request.directory.as_deref().map(str::parse::<DirectoryId>).transpose();
        let directory =
            directory.map_err(|error| Failure::usage(format!("--directory: {error}")))?;
        let action = match request.change {
            VotersChangeRequest::Add => VoterAction::Add,
            VotersChangeRequest::Remove => VoterAction::Remove,
            VotersChangeRequest::Lead => VoterAction::TransferLeader,
        };
        client.change_voter(action, request.node, directory).await.map_err(|error| match error {
            // The leader's message has the cause and the next step.
            ClientError::Refused {
                error: WireError::InvalidRequest, message: Some(text), ..
            } => OperatorError::Refused(Box::from(&*text)).into(),
            other => other.into(),
        })
    }
}

async fn report<T: DeserializeOwned>(
    client: &Client,
    report: Report,
    timeout: Duration,
) -> Result<T, Failure> {
    let json = retrying!(client, client.deadline(), client.operator_report(report, timeout))?;
    let parsed = json.and_then(|json| serde_json::from_slice(&json).ok());
    Ok(parsed.ok_or(AdminError::NoReport)?)
}
