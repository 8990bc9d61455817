//! One SASL exchange, whatever its mechanism.

use std::sync::Arc;

use ottla_core::{config::NodeConfig, security::plain::PlainMessage};
use ottla_metadata::MetadataImage;

#[cfg(feature = "gssapi")]
use super::gssapi::GssapiExchange;
use super::{AuthError, Login, oauth::OAuthBearer, passwords::Passwords, scram::Scram};

/// The state that a step reads.
#[derive(Debug, Clone, Copy)]
pub struct Environment<'a> {
    pub node: &'a NodeConfig,
    pub image: &'a MetadataImage,
    pub now_ms: i64,
}

/// The server's response to one message of the client.
#[derive(Debug)]
pub enum Step {
    /// The exchange continues.
    Challenge(Vec<u8>),
    /// The client is authenticated.
    Done(Vec<u8>, Login),
}

/// An exchange in progress.
#[derive(Debug)]
pub enum Exchange {
    Plain(Arc<Passwords>),
    Scram(Box<Scram>),
    OAuthBearer(Arc<OAuthBearer>),
    #[cfg(feature = "gssapi")]
    Gssapi(GssapiExchange),
}

impl Exchange {
    /// Handles the client's next message. Must not be called after any result but a challenge.
    ///
    /// # Errors
    /// If the login has failed.
    pub async fn step(
        &mut self,
        message: &[u8],
        environment: Environment<'_>,
    ) -> Result<Step, AuthError> {
        match self {
            Self::Plain(passwords) => {
                let PlainMessage { user, password } =
                    PlainMessage::parse(message).map_err(AuthError::new)?;
                let login = passwords.verify(environment.image, &user, &password).await?;
                Ok(Step::Done(Vec::new(), login))
            }
            Self::Scram(scram) => scram.step(message, environment).await,
            Self::OAuthBearer(oauth) => oauth.step(message, environment.now_ms).await,
            #[cfg(feature = "gssapi")]
            Self::Gssapi(gssapi) => gssapi.step(message).await,
        }
    }
}
