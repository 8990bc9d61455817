//! SASL/GSSAPI (RFC 4752): accepts Kerberos tickets for the principal in the JAAS entry.
//!
//! The Kerberos library reads the keytab and writes its replay cache during a login, so every step
//! runs on a thread pool of its own.

use std::{io, sync::Arc};

use ottla_core::{
    base::Blocking,
    kerberos::{self, Accepted, Acceptor, Credential, GssError, RuleError, ShortNames},
    security::{Properties, jaas::JaasEntry},
};

use super::{AuthError, Login, Step};

const RULES: &str = "sasl.kerberos.principal.to.local.rules";
const THREADS: usize = 2;
/// Further logins wait for a place in the queue, until their deadline.
const QUEUE: usize = 64;

/// Why GSSAPI cannot be enabled.
#[derive(Debug, thiserror::Error)]
pub(super) enum GssapiConfigError {
    #[error(
        "set sasl.jaas.config to a Krb5LoginModule entry with keyTab and principal, or set \
         sasl.enabled.mechanisms, whose default is GSSAPI"
    )]
    NoPrincipal,
    #[error("cannot load the key of {principal} from the keytab: {cause}")]
    Keytab { principal: String, cause: GssError },
    #[error("{RULES}: {0}")]
    Rules(#[from] RuleError),
    #[error("cannot start the Kerberos threads: {0}")]
    Threads(#[from] io::Error),
}

/// The service principal and the name rules of one listener.
#[derive(Debug)]
pub(crate) struct Gssapi {
    service: Credential,
    names: ShortNames,
    pool: Blocking,
}

impl Gssapi {
    /// Checks the settings and reads the keytab.
    pub(super) fn new(
        properties: &Properties,
        jaas: Option<&JaasEntry>,
    ) -> Result<Self, GssapiConfigError> {
        let option = |name| jaas?.option(name).filter(|value| !value.is_empty());
        let principal = option("principal").ok_or(GssapiConfigError::NoPrincipal)?;
        let service = Credential::service(principal, option("keyTab"))
            .map_err(|cause| GssapiConfigError::Keytab { principal: principal.into(), cause })?;

        let own_realm = principal.rsplit_once('@').map_or("", |(_, realm)| realm);
        let realm = kerberos::default_realm().unwrap_or_else(|| own_realm.to_owned());
        let rules =
            if properties.raw(RULES).is_some() { properties.list(RULES) } else { vec!["DEFAULT"] };
        let names = ShortNames::new(&realm, &rules)?;
        Ok(Self { service, names, pool: Blocking::threads("gssapi", THREADS, QUEUE)? })
    }
}

/// An exchange in progress.
#[derive(Debug)]
pub struct GssapiExchange {
    gssapi: Arc<Gssapi>,
    /// `None` while a step runs, and after the last.
    acceptor: Option<Acceptor>,
}

impl GssapiExchange {
    pub(super) fn new(gssapi: &Arc<Gssapi>) -> Self {
        Self { acceptor: Some(Acceptor::new(&gssapi.service)), gssapi: Arc::clone(gssapi) }
    }

    pub(super) async fn step(&mut self, message: &[u8]) -> Result<Step, AuthError> {
        let mut acceptor =
            self.acceptor.take().ok_or_else(|| AuthError::new("the GSSAPI exchange has ended"))?;
        let message = message.to_vec();
        let step = self.gssapi.pool.run(move || (acceptor.step(&message), acceptor));
        let (accepted, acceptor) = step.await.map_err(AuthError::new)?;
        match accepted.map_err(rejection)? {
            Accepted::Challenge(challenge) => {
                self.acceptor = Some(acceptor);
                Ok(Step::Challenge(challenge))
            }
            Accepted::Principal(principal) => {
                let name = self.gssapi.names.short_name(&principal).map_err(AuthError::new)?;
                Ok(Step::Done(Vec::new(), Login::user(&name)))
            }
        }
    }
}

/// The library's message can name the node's files and keys, so only the operator learns it.
fn rejection(error: GssError) -> AuthError {
    let GssError::Library(cause) = error else { return AuthError::new(error) };
    let message = "the broker rejected the Kerberos ticket; check the service name, the broker's \
                   host name and the clocks";
    AuthError { hidden_cause: Some(cause), ..AuthError::new(message) }
}
