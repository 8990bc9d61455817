//! Both sides of the SASL/GSSAPI exchange (RFC 4752, section 3).
//!
//! The peers establish a security context and then negotiate a security layer in two protected
//! messages. As in Kafka, the only layer is "none": encryption is the job of TLS.

use std::fmt;

use libgssapi::{
    context::{ClientCtx, CtxFlags, SecurityContext, ServerCtx},
    name::Name,
    oid::{GSS_MECH_KRB5, GSS_NT_HOSTBASED_SERVICE},
};

use super::Credential;

/// The bit for "no security layer".
const NO_LAYER: u8 = 1;
/// The layer, and a maximum message size of zero. Both the server's offer and the client's choice.
const NEGOTIATION: [u8; 4] = [NO_LAYER, 0, 0, 0];

/// Why a credential cannot be acquired or an exchange failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GssError {
    /// The library's message, which is available only on the thread that made the call.
    #[error("{0}")]
    Library(String),
    #[error("the path of the keytab or ticket cache contains a NUL character")]
    NulInPath,
    #[error("the peer sent an unexpected GSSAPI message")]
    UnexpectedMessage,
    #[error("the peer requires a SASL security layer; use SASL_SSL for encryption instead")]
    SecurityLayer,
    #[error("the client's principal is anonymous or not UTF-8")]
    UnusablePrincipal,
}

impl From<libgssapi::error::Error> for GssError {
    fn from(error: libgssapi::error::Error) -> Self {
        let text = error.to_string();
        // For this status, all information is in the parentheses that follow it.
        let generic = "Unspecified GSS failure.  Minor code may provide more information (";
        let cause = text.strip_prefix(generic).and_then(|rest| rest.strip_suffix(')'));
        Self::Library(cause.unwrap_or(&text).replace(char::is_control, " "))
    }
}

/// The result of one step on the server.
#[derive(Debug)]
pub enum Accepted {
    /// Send this and wait for the client's next message.
    Challenge(Vec<u8>),
    /// The client has authenticated as this Kerberos principal.
    Principal(String),
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    Context,
    /// The server sent its last context token and expects an empty message.
    Acknowledgement,
    Negotiation,
    Done,
}

/// The server's side of one exchange.
pub struct Acceptor {
    context: ServerCtx,
    phase: Phase,
}

impl Acceptor {
    /// Starts an exchange that accepts tickets for the service.
    #[must_use]
    pub fn new(service: &Credential) -> Self {
        Self { context: ServerCtx::new(Some(service.0.clone())), phase: Phase::Context }
    }

    /// Handles a message from the client. After an error, every step fails.
    pub fn step(&mut self, message: &[u8]) -> Result<Accepted, GssError> {
        match std::mem::replace(&mut self.phase, Phase::Done) {
            Phase::Context if !message.is_empty() => match self.context.step(message, None)? {
                None => self.offer(),
                // Kerberos needs one message. The library asks for another only to report an error.
                Some(_) if !self.context.is_complete() => Err(GssError::UnexpectedMessage),
                Some(token) => {
                    self.phase = Phase::Acknowledgement;
                    Ok(Accepted::Challenge(token.to_vec()))
                }
            },
            Phase::Acknowledgement if message.is_empty() => self.offer(),
            Phase::Negotiation => self.finish(message),
            _ => Err(GssError::UnexpectedMessage),
        }
    }

    fn offer(&mut self) -> Result<Accepted, GssError> {
        let offer = self.context.wrap(false, &NEGOTIATION)?;
        self.phase = Phase::Negotiation;
        Ok(Accepted::Challenge(offer.to_vec()))
    }

    fn finish(&mut self, message: &[u8]) -> Result<Accepted, GssError> {
        // An authorization id may follow. Kafka ignores it, and librdkafka sends an unrelated name.
        match *self.context.unwrap(message)? {
            [NO_LAYER, _, _, _, ..] => {}
            [_, _, _, _, ..] => return Err(GssError::SecurityLayer),
            _ => return Err(GssError::UnexpectedMessage),
        }
        let name = self.context.source_name()?.display_name()?;
        match str::from_utf8(&name) {
            Ok(name) if !name.starts_with("WELLKNOWN/ANONYMOUS@") => {
                Ok(Accepted::Principal(name.to_owned()))
            }
            _ => Err(GssError::UnusablePrincipal),
        }
    }
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acceptor").field("phase", &self.phase).finish_non_exhaustive()
    }
}

/// The client's side of one exchange. It requires the server to authenticate too.
pub struct Initiator {
    context: ClientCtx,
    phase: Phase,
}

impl Initiator {
    /// Obtains a ticket for `service/host`, and returns the exchange and its first message.
    pub fn start(
        client: &Credential,
        service: &str,
        host: &str,
    ) -> Result<(Self, Vec<u8>), GssError> {
        let target = format!("{service}@{host}");
        let target = Name::new(target.as_bytes(), Some(GSS_NT_HOSTBASED_SERVICE))?;
        let flags = CtxFlags::GSS_C_MUTUAL_FLAG
            | CtxFlags::GSS_C_SEQUENCE_FLAG
            | CtxFlags::GSS_C_INTEG_FLAG;
        let mut context =
            ClientCtx::new(Some(client.0.clone()), target, flags, Some(GSS_MECH_KRB5));
        let first = context.step(None, None)?.map(|token| token.to_vec()).unwrap_or_default();
        Ok((Self { context, phase: Phase::Context }, first))
    }

    /// Handles a message from the server. Returns the next message to send, or `None` when the
    /// exchange is complete.
    pub fn step(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, GssError> {
        match self.phase {
            Phase::Context => {
                let token = self.context.step(Some(message), None)?;
                if !self.context.is_complete() {
                    return Err(GssError::UnexpectedMessage);
                }
                self.phase = Phase::Negotiation;
                Ok(Some(token.map(|token| token.to_vec()).unwrap_or_default()))
            }
            Phase::Negotiation => {
                match *self.context.unwrap(message)? {
                    [layers, _, _, _] if layers & NO_LAYER != 0 => {}
                    [_, _, _, _] => return Err(GssError::SecurityLayer),
                    _ => return Err(GssError::UnexpectedMessage),
                }
                self.phase = Phase::Done;
                Ok(Some(self.context.wrap(false, &NEGOTIATION)?.to_vec()))
            }
            Phase::Done if message.is_empty() => Ok(None),
            Phase::Done | Phase::Acknowledgement => Err(GssError::UnexpectedMessage),
        }
    }
}

impl fmt::Debug for Initiator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Initiator").field("phase", &self.phase).finish_non_exhaustive()
    }
}
