//! `dev --secure`: certificates, a superuser and client settings for a secured local cluster.
//!
//! Everything is stored in the data directory and reused by the next start.

use std::{
    collections::BTreeMap,
    fs::File,
    io::ErrorKind,
    path::{self, Path, PathBuf},
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use ottla_core::{
    base::{Clock as _, SystemClock, shell_word},
    config::{properties, read_password},
    security::{Properties, Secret, jaas, random_bytes},
};
use ottla_transport::cert::{self, Files};

use super::{dev_worker::Worker, services::Addresses};
use crate::common::{
    failure::Failure,
    private_file,
    settings::{BOOTSTRAP_KEY, HTTP_KEY, REGISTRY_KEY},
};

const USER: &str = "admin";
const MECHANISM: &str = "SCRAM-SHA-256";
const PASSWORD_FILE: &str = "admin.password";
const JAVA_FILE: &str = "client.properties";
const KCAT_FILE: &str = "kcat.conf";

/// The secrets of a secured development cluster.
#[derive(Debug)]
pub(crate) struct Secure {
    /// Absolute, so that the client settings work from any directory.
    directory: PathBuf,
    tls: Files,
    password: Secret,
}

impl Secure {
    /// Loads the certificates and the password in `directory`, and creates those that are missing.
    pub(crate) fn prepare(directory: &Path) -> Result<Self, Failure> {
        let directory = path::absolute(directory)?;
        let tls = cert::development_listener(&directory.join("tls"), SystemClock.wall_ms())?;
        let path = directory.join(PASSWORD_FILE);
        let password = match File::open(&path).and_then(read_password) {
            Ok(password) => password,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let password = BASE64_URL_SAFE_NO_PAD.encode(random_bytes::<24>());
                private_file::write(&path, &format!("{password}\n"))?;
                Secret::new(password)
            }
            Err(source) => return Err(Failure::File { path, source }),
        };
        Ok(Self { directory, tls, password })
    }

    /// Secures the plaintext settings of a node.
    pub(crate) fn apply(&self, settings: &mut BTreeMap<String, String>) {
        if let Some(listeners) = settings.get_mut("listeners") {
            *listeners = listeners.replace("PLAINTEXT://", "SASL_SSL://");
        }
        let password_file = self.directory.join(PASSWORD_FILE);
        let added = [
            ("ssl.keystore.location", &*self.tls.key.to_string_lossy()),
            ("sasl.enabled.mechanisms", "SCRAM-SHA-256,SCRAM-SHA-512,PLAIN"),
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("ottla.bootstrap.superuser.name", USER),
            ("ottla.bootstrap.superuser.password.file", &password_file.to_string_lossy()),
            ("ottla.http.tls.enable", "true"),
            ("ottla.registry.tls.enable", "true"),
        ];
        settings.extend(added.map(|(key, value)| (key.to_owned(), value.to_owned())));
    }

    pub(crate) fn ca_file(&self) -> String {
        self.tls.ca.to_string_lossy().into_owned()
    }

    /// The settings of a worker that logs in as the superuser and serves HTTPS.
    pub(crate) fn worker_settings(&self) -> Properties {
        let mut settings = self.java_settings();
        settings.insert("listeners.https.ssl.keystore.location", self.tls.key.to_string_lossy());
        settings.insert("listeners.https.ssl.truststore.location", self.ca_file());
        settings
    }

    /// The settings with which a SQL server logs in to the Schema Registry as the superuser.
    pub(crate) fn sql_registry_settings(&self) -> Properties {
        let user_info = format!("{USER}:{}", self.password.expose());
        Properties::from_iter([
            ("ksql.schema.registry.basic.auth.credentials.source", "USER_INFO"),
            ("ksql.schema.registry.basic.auth.user.info", &user_info),
            ("ksql.schema.registry.ssl.truststore.location", &self.ca_file()),
        ])
    }

    pub(super) fn java_settings(&self) -> Properties {
        let jaas = format!(
            "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"{USER}\" \
             password={};",
            jaas::quote(self.password.expose())
        );
        Properties::from_iter([
            ("security.protocol", "SASL_SSL"),
            ("sasl.mechanism", MECHANISM),
            ("sasl.jaas.config", &jaas),
            ("ssl.truststore.type", "PEM"),
            ("ssl.truststore.location", &self.tls.ca.to_string_lossy()),
        ])
    }

    /// Writes the client settings and returns the instructions for the user.
    pub(crate) fn write_client_files(
        &self,
        addresses: &Addresses,
        http: &str,
        workers: &[Worker],
    ) -> Result<String, Failure> {
        let servers = &addresses.servers.join(",");
        let (java, kcat) = (self.directory.join(JAVA_FILE), self.directory.join(KCAT_FILE));
        let header = "# Generated by `ottla dev --secure`; overwritten on every start.\n";
        let mut settings = self.java_settings();
        settings.insert(BOOTSTRAP_KEY, servers);
        settings.insert(HTTP_KEY, format!("https://{http}"));
        if !addresses.registry_urls.is_empty() {
            settings.insert(REGISTRY_KEY, addresses.registry_urls.join(","));
        }
        for (key, url) in workers.iter().map(Worker::client_setting) {
            settings.insert(key, url);
        }
        private_file::write(&java, &format!("{header}{}", properties::format(&settings)))?;
        // kcat rejects Java's keys and has no escapes.
        let text = format!(
            "{header}{BOOTSTRAP_KEY}={servers}\nsecurity.protocol=SASL_SSL\n\
             sasl.mechanism={MECHANISM}\nsasl.username={USER}\nsasl.password={}\n\
             ssl.ca.location={}\n",
            self.password.expose(),
            self.tls.ca.display()
        );
        private_file::write(&kcat, &text)?;
        let password_file = self.directory.join(PASSWORD_FILE);
        let [java, kcat, ca, password_file] = [&java, &kcat, &self.tls.ca, &password_file]
            .map(|path| shell_word(&path.to_string_lossy()));
        Ok(format!(
            "
Protocol:        SASL_SSL with SCRAM-SHA-256, SCRAM-SHA-512 or PLAIN
CA certificate:  {ca}
Superuser:       {USER}, with the password in {password_file}
HTTP endpoint:   https://{http}

Connect with:
  ottla --command-config {java} topic list
  kcat -F {kcat} -L
  kafka-topics.sh --bootstrap-server {servers} --command-config {java} --list
"
        ))
    }
}
