//! A client's security settings, built from Kafka's client properties.

use std::{fmt, sync::Arc};

use super::{
    credentials::{Credentials, Password, SharedToken},
    error::SettingsError,
    librdkafka,
    oauth::OAuth,
};
use crate::{
    security::{Mechanism, Properties, Secret, scram::ScramHash},
    tls::FileValues,
};

const PROTOCOL: &str = "security.protocol";

/// How a client encrypts its connections and authenticates. The default is `PLAINTEXT`.
///
/// Clones share their cached OAuth token.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct ClientSecurity {
    tls: Option<Arc<rustls::ClientConfig>>,
    credentials: Option<Arc<Credentials>>,
    /// Kept for HTTPS, which needs the `ssl.*` settings even if the Kafka listener does not.
    properties: Arc<Properties>,
}

impl ClientSecurity {
    /// Reads `security.protocol`, `ssl.*` and `sasl.*`, in Kafka's or librdkafka's spelling, and
    /// ignores other keys. Blocks while it loads the key store and the trust store. A new
    /// connection reloads them if their files have changed.
    ///
    /// # Errors
    /// If a setting is invalid or unsupported, or a file cannot be used.
    pub fn from_settings<K: Into<String>, V: Into<String>>(
        settings: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, SettingsError> {
        Self::load(settings.into_iter().collect(), FileValues::default())
    }

    /// Like [`Self::from_settings`], for settings of which some were read from `files`.
    ///
    /// # Errors
    /// If a setting is invalid or unsupported, or a file cannot be used.
    pub fn load(properties: Properties, files: FileValues) -> Result<Self, SettingsError> {
        let protocol = properties.get(PROTOCOL).unwrap_or("PLAINTEXT").to_ascii_uppercase();
        let (uses_tls, uses_sasl) = match protocol.as_str() {
            "PLAINTEXT" => (false, false),
            "SSL" => (true, false),
            "SASL_PLAINTEXT" => (false, true),
            "SASL_SSL" => (true, true),
            _ => {
                let reason = "must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL, without quotes \
                              or a trailing comment";
                return Err(SettingsError::invalid(PROTOCOL, reason));
            }
        };
        reject_placeholders(&properties)?;
        let credentials = uses_sasl.then(|| Credentials::new(&librdkafka::sasl(&properties)));
        Ok(Self {
            credentials: credentials.transpose()?.map(Arc::new),
            tls: uses_tls.then(|| tls_config(&properties, files)).transpose()?,
            properties: Arc::new(properties),
        })
    }

    /// Whether connections to brokers are encrypted.
    #[must_use]
    pub const fn uses_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Whether the client logs in with SASL.
    #[must_use]
    pub const fn uses_sasl(&self) -> bool {
        self.credentials.is_some()
    }

    /// The path of the trusted certificates, if they are in a PEM file.
    #[must_use]
    pub fn ca_file(&self) -> Option<&str> {
        let Some(store) = self.properties.get("ssl.truststore.location") else {
            return self.properties.get("ssl.ca.location").filter(|path| *path != "probe");
        };
        let kind = self.properties.get("ssl.truststore.type").or_else(|| store.rsplit('.').next());
        kind.is_some_and(|kind| kind.eq_ignore_ascii_case("PEM")).then_some(store)
    }

    pub(crate) const fn tls(&self) -> Option<&Arc<rustls::ClientConfig>> {
        self.tls.as_ref()
    }

    pub(crate) const fn credentials(&self) -> Option<&Arc<Credentials>> {
        self.credentials.as_ref()
    }

    /// The TLS configuration, whatever `security.protocol` is.
    pub(super) fn https(&self) -> Result<Arc<rustls::ClientConfig>, SettingsError> {
        self.tls.clone().map_or_else(|| tls_config(&self.properties, FileValues::default()), Ok)
    }
}

/// Other logins over the same TLS settings, for a service that acts as its callers.
impl ClientSecurity {
    #[must_use]
    pub fn mechanism(&self) -> Option<Mechanism> {
        self.credentials.as_ref().map(|credentials| credentials.mechanism())
    }

    /// Logs in with SCRAM if `hash` is given, and otherwise with PLAIN. Returns `None` if the user
    /// or the password is empty or contains NUL, which separates PLAIN's fields.
    #[must_use]
    pub fn with_password(
        &self,
        hash: Option<ScramHash>,
        user: &str,
        secret: &Secret,
    ) -> Option<Self> {
        if [user, secret.expose()].iter().any(|text| text.is_empty() || text.contains('\0')) {
            return None;
        }
        let password = Password { user: user.to_owned(), secret: secret.clone() };
        Some(self.with_credentials(match hash {
            Some(hash) => Credentials::Scram { hash, password, is_token: false },
            None => Credentials::Plain(password),
        }))
    }

    /// Logs in with OAUTHBEARER. Returns `None` unless the token is printable ASCII.
    #[must_use]
    pub fn with_bearer(&self, token: &Secret) -> Option<Self> {
        let is_printable = token.expose().bytes().all(|byte| byte.is_ascii_graphic());
        let credentials = Credentials::OAuthBearer(OAuth::fixed(token.clone()).into());
        is_printable.then(|| self.with_credentials(credentials))
    }

    /// Logs in with a delegation token.
    #[must_use]
    pub fn with_token(&self, hash: ScramHash, token: &SharedToken) -> Self {
        self.with_credentials(Credentials::Token(hash, token.clone()))
    }

    /// Neither logs in nor presents a certificate. Returns `None` if these settings have no
    /// certificate either.
    #[must_use]
    pub fn without_identity(&self) -> Option<Self> {
        let tls = self.tls.as_ref().filter(|tls| tls.client_auth_cert_resolver.has_certs())?;
        let tls = Some(Arc::new(crate::tls::without_certificate(tls)));
        Some(Self { tls, ..Self::default() })
    }

    /// Does not log in, and presents the certificate only to a server that would accept it.
    ///
    /// # Errors
    /// If the `ssl.*` settings are unusable.
    pub fn with_optional_certificate(&self) -> Result<Self, SettingsError> {
        let tls = crate::tls::with_optional_certificate(&*self.https()?);
        Ok(Self { tls: Some(Arc::new(tls)), ..Self::default() })
    }

    fn with_credentials(&self, credentials: Credentials) -> Self {
        Self { credentials: Some(Arc::new(credentials)), ..self.clone() }
    }
}

impl fmt::Debug for ClientSecurity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mechanism = self.credentials.as_ref().map(|credentials| credentials.mechanism());
        f.debug_struct("ClientSecurity")
            .field("tls", &self.uses_tls())
            .field("sasl", &mechanism)
            .finish_non_exhaustive()
    }
}

pub(super) fn tls_config(
    properties: &Properties,
    files: FileValues,
) -> Result<Arc<rustls::ClientConfig>, SettingsError> {
    let files = librdkafka::tls_files(properties, files);
    crate::tls::reloading_client_config(&librdkafka::tls(properties)?, &files)
        .map_err(|error| SettingsError::Tls(error.into()))
}

/// Kafka would replace `${provider:…}` in a value. Sending it as a password would hide the cause.
fn reject_placeholders(properties: &Properties) -> Result<(), SettingsError> {
    const PROVIDERS: &str = "config.providers";
    let is_used = |provider: &&str| {
        properties.iter().any(|(_, value)| value.contains(&format!("${{{provider}:")))
    };
    if properties.list(PROVIDERS).iter().any(is_used) {
        let reason = "is not supported; replace each ${…} placeholder with its value";
        return Err(SettingsError::invalid(PROVIDERS, reason));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// SASL_PLAINTEXT with `lines`, which are separated by `|`.
    fn sasl(lines: &str) -> Result<ClientSecurity, SettingsError> {
        let lines = lines.split('|').filter_map(|line| line.split_once('='));
        ClientSecurity::from_settings([(PROTOCOL, "sasl_plaintext")].into_iter().chain(lines))
    }

    #[test]
    fn both_spellings_give_the_same_credentials_and_hide_them() {
        for lines in [
            "sasl.mechanism=SCRAM-SHA-512|sasl.jaas.config=M required username=a password=hunter2;",
            "sasl.mechanisms=SCRAM-SHA-512|sasl.username=a|sasl.password=hunter2",
        ] {
            let security = sasl(lines).unwrap();
            let credentials = &**security.credentials().unwrap();
            let Credentials::Scram { password, is_token: false, .. } = credentials else {
                panic!("{credentials:?}");
            };
            assert_eq!((&*password.user, password.secret.expose()), ("a", "hunter2"));
            assert!(!format!("{security:?} {credentials:?}").contains("hunter2"));
        }
    }

    #[test]
    fn unusable_settings_are_errors_that_name_the_key() {
        let oauth = "sasl.mechanism=OAUTHBEARER|sasl.oauthbearer.token.endpoint.url";
        for (lines, expected) in [
            ("security.protocol=TLS", "security.protocol must be PLAINTEXT, SSL"),
            ("", "sasl.mechanism is GSSAPI (the default)"),
            ("sasl.mechanism=AWS_MSK_IAM", "sasl.mechanism must be PLAIN"),
            ("sasl.mechanism=PLAIN|sasl.password=hunter2", "both sasl.username and sasl.password"),
            ("sasl.mechanism=PLAIN|sasl.jaas.config=M required password=hunter2;", "a username"),
            (
                "sasl.mechanism=PLAIN|sasl.jaas.config=M required password=\"hunter2",
                "closing quote",
            ),
            ("config.providers=env|sasl.password=${env:P}", "config.providers is not supported"),
            ("sasl.mechanism=OAUTHBEARER", "token.endpoint.url must be"),
            (&format!("{oauth}=http://a:hunter2@localhost/"), "without a user name"),
            (&format!("{oauth}=http://localhost/"), "client.id or the clientId option"),
            (&format!("{oauth}=file:///t|sasl.login.callback.handler.class=a.B"), "cannot load"),
            ("security.protocol=SSL|ssl.ca.location=/nonexistent", "cannot read ssl.ca.location"),
            ("security.protocol=SSL|enable.ssl.certificate.verification=false", "cannot be false"),
        ] {
            let message = sasl(lines).unwrap_err().to_string();
            assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
        }
    }
}
