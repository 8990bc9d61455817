//! Classifies the errors of the Kafka client.

use ottla_client::{ClientError, TransactionError, WireError};
use ottla_service::topic_log::is_transient;

use crate::model::{Error, ErrorKind};

pub(super) fn client(error: &ClientError) -> Error {
    use WireError as E;
    let kind = match error.wire() {
        Some(
            E::TopicAuthorizationFailed
            | E::GroupAuthorizationFailed
            | E::TransactionalIdAuthorizationFailed
            | E::ClusterAuthorizationFailed,
        ) => ErrorKind::Forbidden,
        Some(E::IllegalGeneration | E::UnknownMemberId | E::RebalanceInProgress) => {
            ErrorKind::Retriable
        }
        _ if error.authentication().is_some() => ErrorKind::Forbidden,
        _ if is_transient(error) => ErrorKind::Retriable,
        _ => ErrorKind::Fatal,
    };
    Error::new(kind, error)
}

pub(super) fn transaction(error: &TransactionError) -> Error {
    let kind = match error.cause() {
        Some(cause) if !error.may_have_committed() => client(cause).kind,
        _ => ErrorKind::Retriable,
    };
    Error::new(kind, error)
}

/// The error of an owner's `Clients`.
pub(super) fn owner(error: &ottla_service::Error) -> Error {
    let is_retriable = matches!(error, ottla_service::Error::Retriable(_));
    let kind = if is_retriable { ErrorKind::Retriable } else { ErrorKind::Forbidden };
    Error::new(kind, error)
}

/// Names the operation that a client error interrupted.
pub(super) trait During<T> {
    fn during(self, operation: &str) -> Result<T, Error>;
}

impl<T> During<T> for Result<T, ClientError> {
    fn during(self, operation: &str) -> Result<T, Error> {
        self.map_err(|error| client(&error).context(format_args!("cannot {operation}")))
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::ApiKey;

    use super::*;

    #[test]
    fn a_query_restarts_if_a_new_producer_can_help() {
        for (error, kind) in [
            (WireError::UnknownProducerId, ErrorKind::Retriable),
            (WireError::ProducerFenced, ErrorKind::Retriable),
            (WireError::IllegalGeneration, ErrorKind::Retriable),
            (WireError::TopicAuthorizationFailed, ErrorKind::Forbidden),
            (WireError::MessageTooLarge, ErrorKind::Fatal),
        ] {
            let failed = ClientError::Refused {
                api: ApiKey::Produce.into(),
                subject: "t".into(),
                error,
                message: None,
            };
            assert_eq!(client(&failed).kind, kind, "{error:?}");
        }
    }
}
