//! Administers cluster links. [`ottla_core::link::admin`] defines the tagged field that carries the
//! commands.

use std::time::Duration;

use kafka_protocol::{messages::DescribeQuorumRequest, protocol::Message as _};
use ottla_core::link::admin::{AdminError, Command, ErrorKind, Reply, Request, TAG};

use crate::{
    cluster::{Client, Lane, Target},
    error::ClientError,
    wire::Error as WireError,
};

/// How much longer than the broker's own timeout the client waits.
const MARGIN: Duration = Duration::from_secs(5);

impl Client {
    /// Sends a command to any broker, once. The broker works on it for up to `timeout`.
    ///
    /// # Errors
    /// The outer error if no broker responded, in which case the command may have been carried out.
    pub async fn link_command(
        &self,
        command: Command,
        timeout: Duration,
    ) -> Result<Result<Reply, AdminError>, ClientError> {
        let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let is_read_only = command.is_read_only();
        let body = serde_json::to_vec(&Request { command, timeout_ms })
            .expect("a command has only text keys");
        let request = DescribeQuorumRequest::default().with_unknown_tagged_field(TAG, body.into());
        let lane = if is_read_only { Lane::GENERAL } else { Lane::LINK_CHANGES };
        let (versions, within) = (DescribeQuorumRequest::VERSIONS, timeout + MARGIN);
        let response = self
            .call_within::<DescribeQuorumRequest, _>(Target::Any, lane, versions, within, |_| {
                Ok(request)
            })
            .await?;
        let failure = |kind, message: &str| Err(AdminError::new(kind, message));
        Ok(match response.unknown_tagged_fields.get(&TAG) {
            Some(reply) => serde_json::from_slice(reply).unwrap_or_else(|_| {
                let message = "cannot read the broker's reply; use the cluster's release of ottla";
                failure(ErrorKind::Unsupported, message)
            }),
            None if response.error_code == WireError::ClusterAuthorizationFailed.code() => failure(
                ErrorKind::Denied,
                "not authorized: reading links needs Describe on the cluster, and changing them \
                 needs Alter",
            ),
            None => failure(
                ErrorKind::Unsupported,
                "this broker has no cluster links; connect to the Ottla cluster that mirrors",
            ),
        })
    }
}
