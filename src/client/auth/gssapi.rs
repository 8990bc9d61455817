//! The client's Kerberos settings, from Java's JAAS options or from librdkafka's keys.

use super::error::{AuthenticationError, SettingsError};
use crate::{
    kerberos::{Credential, Initiator},
    security::{Properties, jaas::JaasEntry},
};

/// Where a client's tickets come from, and which service they are for.
#[derive(Debug, Clone)]
pub(crate) struct Kerberos {
    service: String,
    principal: Option<String>,
    keytab: Option<String>,
    /// Whether to try the ticket cache, before any keytab.
    uses_cache: bool,
    /// `None` is the default cache.
    cache: Option<String>,
}

impl Kerberos {
    pub(super) fn new(
        properties: &Properties,
        jaas: Option<&JaasEntry>,
    ) -> Result<Self, SettingsError> {
        let option = |name| jaas?.option(name).filter(|value| !value.is_empty());
        let is_on = |name| option(name).is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let service = option("serviceName").or(properties.get("sasl.kerberos.service.name"));
        // A file without any Kerberos setting more likely lacks its mechanism.
        let is_intended = service.is_some()
            || properties.get("sasl.mechanism").is_some()
            || jaas.is_some_and(|jaas| jaas.login_module().ends_with("Krb5LoginModule"));
        if !is_intended {
            let reason = "is GSSAPI (the default), but no Kerberos setting is present; set it to \
                          the mechanism that you use";
            return Err(SettingsError::invalid("sasl.mechanism", reason));
        }
        let (principal, keytab) = match jaas {
            Some(_) => (option("principal"), option("keyTab").filter(|_| is_on("useKeyTab"))),
            None => {
                (properties.get("sasl.kerberos.principal"), properties.get("sasl.kerberos.keytab"))
            }
        };
        Ok(Self {
            service: service.unwrap_or("kafka").to_owned(),
            principal: principal.map(str::to_owned),
            keytab: keytab.map(str::to_owned),
            uses_cache: keytab.is_none() || is_on("useTicketCache"),
            cache: option("ticketCache").map(str::to_owned),
        })
    }

    /// Gets a ticket for the broker at `HOST:PORT`. Returns the exchange and its first message.
    /// It blocks while it contacts the KDC.
    pub(super) fn start(&self, address: &str) -> Result<(Initiator, Vec<u8>), AuthenticationError> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let (service, host) = (&self.service, host.trim_matches(['[', ']']));
        let start = |credential: Credential| Initiator::start(&credential, service, host);
        let principal = self.principal.as_deref();
        let from_cache =
            || Credential::from_cache(principal, self.cache.as_deref()).and_then(start);
        let from_keytab = |keytab| Credential::from_keytab(principal, keytab).and_then(start);
        match self.keytab.as_deref() {
            None => from_cache(),
            Some(keytab) if self.uses_cache => from_cache().or_else(|_| from_keytab(keytab)),
            Some(keytab) => from_keytab(keytab),
        }
        .map_err(|error| AuthenticationError::Ticket {
            service: format!("{service}/{host}").into(),
            reason: error.to_string().into(),
        })
    }
}
