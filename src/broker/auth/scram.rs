//! The SCRAM mechanisms, with credentials from the metadata.

use super::{AuthError, Environment, Login, Step, passwords::UNKNOWN_USER};
use crate::security::scram::{ClientFirst, ScramCredential, ScramError, ScramHash, ServerExchange};

/// The server's side of one exchange.
#[derive(Debug)]
pub(crate) struct Scram {
    hash: ScramHash,
    /// Set by the client's first message.
    started: Option<(ClientFirst, ServerExchange)>,
}

impl Scram {
    pub(super) const fn new(hash: ScramHash) -> Self {
        Self { hash, started: None }
    }

    pub(super) async fn step(
        &mut self,
        message: &[u8],
        environment: Environment<'_>,
    ) -> Result<Step, AuthError> {
        let Some((first, exchange)) = self.started.take() else {
            let first = ClientFirst::parse(message).map_err(AuthError::new)?;
            // Differs from Kafka, which fails here and so reveals that the user does not exist.
            let credential = self.credential(&first, environment).cloned().unwrap_or_else(|| {
                let seed = environment.image.cluster_id().map(|id| id.to_string());
                ScramCredential::decoy(self.hash, seed.unwrap_or_default().as_bytes(), &first.user)
            });
            let (exchange, challenge) = ServerExchange::start(self.hash, first.clone(), credential);
            self.started = Some((first, exchange));
            return Ok(Step::Challenge(challenge));
        };
        // The credential may have been changed or deleted since the first message.
        let current = self.credential(&first, environment);
        match exchange.finish(message) {
            Ok(verifier) if current == Some(exchange.credential()) => {
                Ok(Step::Done(verifier, Login::user(&first.user)))
            }
            Ok(_) | Err(ScramError::Proof) if current.is_none() => {
                let cause = format!("{UNKNOWN_USER} or has no {} credential", self.hash.name());
                Err(AuthError::bad_credentials(&first.user, cause))
            }
            Ok(_) | Err(ScramError::Proof) => {
                Err(AuthError::bad_credentials(&first.user, ScramError::Proof))
            }
            Err(error) => Err(AuthError::new(error)),
        }
    }

    fn credential<'a>(
        &self,
        first: &ClientFirst,
        environment: Environment<'a>,
    ) -> Option<&'a ScramCredential> {
        environment.image.scram_credential(&first.user, self.hash).filter(|_| !first.is_token)
    }
}
