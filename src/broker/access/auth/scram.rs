//! The SCRAM mechanisms, for the users and delegation tokens in the metadata.

use ottla_core::security::scram::{
    ClientFirst, ScramCredential, ScramError, ScramHash, ServerExchange,
};

use super::{AuthError, Credential, Environment, Login, Step, passwords::UNKNOWN_USER, tokens};

/// The server's side of one exchange.
#[derive(Debug)]
pub struct Scram {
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
            let credential = self.credential(&first, environment).await?;
            let (exchange, challenge) = ServerExchange::start(self.hash, first.clone(), credential);
            self.started = Some((first, exchange));
            return Ok(Step::Challenge(challenge));
        };
        // The credential may have been changed or deleted since the first message.
        let login = if first.is_token {
            tokens::login(&first.user, environment).map_err(str::to_owned)
        } else {
            match environment.image.scram_credential(&first.user, self.hash) {
                Some(current) if current == exchange.credential() => {
                    let verified = vec![(self.hash, current.clone())];
                    let stored = Credential::Stored { user: first.user.as_str().into(), verified };
                    Ok(Login { credential: Some(stored), ..Login::user(&first.user) })
                }
                Some(_) => Err(ScramError::Proof.to_string()),
                None => Err(format!("{UNKNOWN_USER} or has no {} credential", self.hash.name())),
            }
        };
        match (exchange.finish(message), login) {
            (Ok(verifier), Ok(login)) => Ok(Step::Done(verifier, login)),
            (Ok(_) | Err(ScramError::Proof), login) => {
                let cause = login.err().unwrap_or_else(|| ScramError::Proof.to_string());
                Err(AuthError::bad_credentials(&first.user, cause))
            }
            (Err(error), _) => Err(AuthError::new(error)),
        }
    }

    /// The credential of the user or token, or a decoy if there is none.
    // Differs from Kafka, which fails here and so reveals that the user does not exist.
    async fn credential(
        &self,
        first: &ClientFirst,
        environment: Environment<'_>,
    ) -> Result<ScramCredential, AuthError> {
        let seed = environment.image.cluster_id().map(|id| id.to_string()).unwrap_or_default();
        let decoy = ScramCredential::decoy(self.hash, seed.as_bytes(), &first.user);
        let found = if first.is_token {
            tokens::credential(&first.user, self.hash, decoy.salt.clone(), environment).await?
        } else {
            environment.image.scram_credential(&first.user, self.hash).cloned()
        };
        Ok(found.unwrap_or(decoy))
    }
}
