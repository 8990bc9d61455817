//! Describes the failures of a source's client.

use ottla_client::{AuthenticationError, ClientError, WireError, http::TokenEndpointUnavailable};

/// Bounds the part of a message that the source may have written.
const CAUSE_MAX_CHARS: usize = 600;

/// Describes an error of a source's client with its cause and the next step.
pub(crate) fn explain(error: &ClientError) -> String {
    let mut error = error;
    while let ClientError::DeadlineExceeded { last, .. } = error {
        error = last;
    }
    let (cause, step) = diagnose(error);
    let cause = cause.chars().take(CAUSE_MAX_CHARS);
    let cause: String = cause.map(|one| if one.is_control() { ' ' } else { one }).collect();
    format!("{cause}; {step}")
}

fn diagnose(error: &ClientError) -> (String, &'static str) {
    const CHECK_ADDRESS: &str = "check that it is running and that every node of this cluster can \
        reach it. An address that is not in --source comes from the source's advertised.listeners";
    const CHECK_PROTOCOL: &str =
        "check that this is a Kafka listener's port, and that security.protocol matches it";
    match error {
        ClientError::Connect { address, source } => match error.authentication() {
            Some(failure) => diagnose_login(address, failure),
            None if source.get_ref().is_some_and(|it| it.is::<TokenEndpointUnavailable>()) => {
                // The error has the endpoint's URL, which is a secret property.
                let cause = "cannot get an OAuth token: the endpoint is unreachable or overloaded";
                (cause.to_owned(), "check that every node can reach the token endpoint")
            }
            None => {
                (format!("cannot reach the source broker at {address}: {source}"), CHECK_ADDRESS)
            }
        },
        ClientError::Timeout { address, timeout_ms, .. } => (
            format!("the source broker at {address} did not respond within {timeout_ms} ms"),
            "check its load and the network between the clusters",
        ),
        ClientError::Disconnected { address } => (
            format!("the source broker at {address} closed the connection"),
            "unless it is restarting, check that security.protocol matches its listener",
        ),
        ClientError::Malformed { .. } => (format!("the source at {error}"), CHECK_PROTOCOL),
        ClientError::UnsupportedVersion { .. } | ClientError::Inexpressible { .. } => {
            (format!("the source is incompatible: {error}"), "upgrade the source cluster")
        }
        ClientError::Refused {
            error:
                WireError::TopicAuthorizationFailed
                | WireError::GroupAuthorizationFailed
                | WireError::ClusterAuthorizationFailed,
            ..
        } => (
            format!("the link's principal is not authorized at the source: {error}"),
            "add the ACL at the source, or exclude the resource from the link",
        ),
        _ if error.is_retriable() => (
            format!("the source is unavailable: {error}"),
            "check that its brokers are running and its partitions have leaders",
        ),
        _ => (format!("a request to the source failed: {error}"), "check the source's log"),
    }
}

fn diagnose_login(address: &str, failure: &AuthenticationError) -> (String, &'static str) {
    use AuthenticationError as E;
    let cause = match failure {
        // The broker's own text is left out, because it could repeat the credentials.
        E::Rejected { mechanism, .. } => {
            format!("authentication failed: the source at {address} rejected the {mechanism} login")
        }
        E::InvalidExchange { mechanism, .. } => {
            format!("authentication failed: the {mechanism} response of {address} is invalid")
        }
        // The token's URL or file, the keytab and the principal are secret properties, and the text of
        // the endpoint or of the Kerberos library could repeat them or the credentials.
        E::Token { .. } => {
            "authentication failed: the endpoint or the file provided no usable OAuth token"
                .to_owned()
        }
        E::Ticket { service, .. } => {
            format!("authentication failed: cannot get a Kerberos ticket for {service}")
        }
        E::TlsRequired
        | E::TlsNotEnabled
        | E::SaslRequired { .. }
        | E::SaslNotEnabled
        | E::MechanismNotEnabled { .. } => {
            format!("the link's security settings do not match the source at {address}: {failure}")
        }
        _ => format!("TLS to the source at {address} failed: {failure}"),
    };
    (cause, failure.next_step())
}

#[cfg(test)]
mod tests {
    use std::{io, sync::Arc};

    use kafka_protocol::messages::ApiKey;

    use super::*;

    fn connect(cause: impl Into<io::Error>) -> ClientError {
        ClientError::Connect { address: "old:9093".into(), source: Arc::new(cause.into()) }
    }

    #[test]
    fn each_cause_has_its_own_next_step() {
        let rejected =
            AuthenticationError::Rejected { mechanism: "PLAIN", reason: "hunter2".into() };
        let token = AuthenticationError::Token {
            origin: "https://localhost/hunter2".into(),
            reason: "unknown client hunter2".into(),
        };
        let ticket = AuthenticationError::Ticket {
            service: "kafka/old".into(),
            reason: "no key for hunter2".into(),
        };
        let refused = Arc::new(connect(io::ErrorKind::ConnectionRefused));
        let denied = ClientError::Refused {
            api: ApiKey::Fetch.into(),
            subject: "orders".into(),
            error: WireError::TopicAuthorizationFailed,
            message: Some("\x1b[2J".repeat(1_000).into()),
        };
        for (error, cause, step) in [
            (connect(rejected), "old:9093 rejected the PLAIN login", "check the credentials"),
            (connect(token), "no usable OAuth token", "check sasl.oauthbearer"),
            (connect(ticket), "ticket for kafka/old", "check the keytab"),
            (connect(AuthenticationError::UntrustedServer), "TLS to", "ssl.truststore.location"),
            (connect(AuthenticationError::TlsRequired), "do not match", "set security.protocol"),
            (
                ClientError::DeadlineExceeded { attempts: 3, last: refused },
                "cannot reach the source broker at old:9093",
                "advertised.listeners",
            ),
            (denied, "not authorized", "add the ACL"),
        ] {
            let text = explain(&error);
            assert!(text.contains(cause) && text.contains(step), "{text}");
            assert!(!text.contains("hunter2") && !text.contains('\x1b') && text.len() < 1_000);
        }
    }
}
