//! Finds and reads the JAAS file that `-Djava.security.auth.login.config` names, and turns its
//! sections into values of `sasl.jaas.config`.
//!
//! Errors name the file and never quote an option's value.

use std::{
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use reqwest::Url;

use super::SystemProperties;
use crate::{
    base::text::{Encoding, decode_file},
    config::{jvm, subsystems::sasl::JAAS_CONFIG},
    security::{
        Mechanism, Properties,
        jaas::{Sections, SyntaxError, format_entry},
    },
};

/// The key that takes precedence over the file.
pub const KEY: &str = JAAS_CONFIG;

pub(in crate::config) const PROPERTY: &str = "java.security.auth.login.config";
pub(in crate::config) const PLAIN_MODULE: &str =
    "org.apache.kafka.common.security.plain.PlainLoginModule";
const SCRAM_MODULE: &str = "org.apache.kafka.common.security.scram.ScramLoginModule";
const CLIENT_SECTION: &str = "KafkaClient";

/// The limit for a file, and for the text that system properties add to one section.
const MAX_BYTES: usize = 1 << 20;

/// A JAAS file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot use the JAAS file {}: {cause}", path.display())]
pub struct JaasFileError {
    path: PathBuf,
    cause: Cause,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("{0}; check -D{PROPERTY}")]
    Io(#[from] io::Error),
    #[error("it is larger than 1 MiB")]
    TooLarge,
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    #[error(
        "{0} has a ${{…}} reference to an unknown system property; define it with -D in KAFKA_OPTS"
    )]
    Undefined(String),
    #[error(
        "section {0} has a login module that is not one of Kafka's, and Ottla cannot load Java \
         classes; remove the module"
    )]
    LoginModule(String),
    #[error(
        "it has no section {CLIENT_SECTION} with a PLAIN or SCRAM login; add one, or set {KEY}"
    )]
    NoClientLogin,
}

/// A login module with its expanded options.
pub(in crate::config) struct Module {
    pub(in crate::config) class: &'static str,
    pub(in crate::config) options: Properties,
}

/// A parsed JAAS file.
pub struct JaasFile {
    pub(in crate::config) path: PathBuf,
    pub(in crate::config) sections: Sections,
    properties: SystemProperties,
}

/// The value of [`KEY`] for a client that uses SASL and has no login in its `settings`. `lookup`
/// returns the value of a variable. Reads the file only for such a client.
///
/// # Errors
/// If a JVM option names a file that cannot be used.
pub fn client_entry(
    settings: &Properties,
    lookup: impl Fn(&str) -> Option<String>,
) -> Result<Option<String>, JaasFileError> {
    const LOGINS: [&str; 6] = [
        KEY,
        "sasl.username",
        "sasl.kerberos.keytab",
        "sasl.kerberos.principal",
        "sasl.oauthbearer.client.id",
        "sasl.oauthbearer.config",
    ];
    let protocol = settings.get("security.protocol").unwrap_or_default().to_ascii_uppercase();
    if !protocol.starts_with("SASL_") || LOGINS.iter().any(|key| settings.get(key).is_some()) {
        return Ok(None);
    }
    let mechanism = settings.get("sasl.mechanism").or(settings.get("sasl.mechanisms"));
    // The client reports an unknown mechanism.
    let Ok(mechanism) = mechanism.map_or(Ok(Mechanism::Gssapi), str::parse) else {
        return Ok(None);
    };
    let properties = jvm::system_properties(lookup);
    let Some(location) = properties.get(PROPERTY) else { return Ok(None) };
    JaasFile::read(&location.value, &properties)?.client_entry(mechanism)
}

impl JaasFile {
    /// `location` is a path or a `file:` URL.
    pub(in crate::config) fn read(
        location: &str,
        properties: &SystemProperties,
    ) -> Result<Self, JaasFileError> {
        // A second `=` tells Java to read no other JAAS file.
        let location = jvm::trim_quotes(location.strip_prefix('=').unwrap_or(location));
        let mut budget = MAX_BYTES;
        let location = expand(location, "its path", properties, &mut budget)
            .map_err(|cause| JaasFileError { path: location.into(), cause })?;
        let url = Url::parse(&location).ok().filter(|_| location.starts_with("file:/"));
        let path = url.and_then(|url| url.to_file_path().ok());
        let path = path.unwrap_or_else(|| location.trim_start_matches("file:").into());
        let mut bytes = Vec::new();
        File::open(&path)
            .and_then(|file| file.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes))
            .map_err(|error| JaasFileError { path: path.clone(), cause: error.into() })?;
        Ok(Self { properties: properties.clone(), ..Self::parse(&path, &bytes)? })
    }

    /// Parses the contents of the file at `path`.
    ///
    /// # Errors
    /// If they are malformed or larger than 1 MiB.
    pub fn parse(path: &Path, bytes: &[u8]) -> Result<Self, JaasFileError> {
        let parse = || {
            if bytes.len() > MAX_BYTES {
                return Err(Cause::TooLarge);
            }
            let text = match decode_file(bytes) {
                // Java replaces invalid UTF-8, such as that of a comment in Latin-1.
                Err(_) if Encoding::detect(bytes) == Ok((Encoding::Utf8, 0)) => {
                    String::from_utf8_lossy(bytes).into_owned()
                }
                decoded => decoded?,
            };
            Ok(Sections::parse(&text)?)
        };
        let sections = parse().map_err(|cause| JaasFileError { path: path.to_owned(), cause })?;
        Ok(Self { path: path.to_owned(), sections, properties: SystemProperties::new() })
    }

    /// The first module of the `KafkaClient` section that can log in with `mechanism`.
    ///
    /// # Errors
    /// If the section is unusable, or if the mechanism needs a password and the file has none.
    pub fn client_entry(&self, mechanism: Mechanism) -> Result<Option<String>, JaasFileError> {
        // Kafka's clients accept either of these modules for both mechanisms.
        let has_password = |class| [PLAIN_MODULE, SCRAM_MODULE].contains(&class);
        let wanted = login_module(mechanism);
        let fits =
            |it: &Module| it.class == wanted || has_password(it.class) && has_password(wanted);
        match self.modules(CLIENT_SECTION)?.into_iter().find(fits) {
            None if has_password(wanted) => Err(self.error(Cause::NoClientLogin)),
            module => Ok(module.map(|module| format_entry(wanted, module.options.iter()))),
        }
    }

    /// The modules of a section; none if it is absent.
    pub(in crate::config) fn modules(&self, section: &str) -> Result<Vec<Module>, JaasFileError> {
        let (mut modules, mut budget) = (Vec::new(), MAX_BYTES);
        for entry in self.sections.get(section).unwrap_or_default() {
            let mut classes = Mechanism::ALL.into_iter().map(login_module);
            let class = classes.find(|class| *class == entry.login_module());
            let class = class.ok_or_else(|| self.error(Cause::LoginModule(section.to_owned())))?;
            let mut options = Properties::default();
            for (name, value) in entry.options() {
                let place = format!("option {}", name.escape_debug());
                let value = expand(value, &place, &self.properties, &mut budget);
                options.insert(name, value.map_err(|cause| self.error(cause))?);
            }
            modules.push(Module { class, options });
        }
        Ok(modules)
    }

    fn error(&self, cause: Cause) -> JaasFileError {
        JaasFileError { path: self.path.clone(), cause }
    }
}

pub(in crate::config) const fn login_module(mechanism: Mechanism) -> &'static str {
    match mechanism {
        Mechanism::Plain => PLAIN_MODULE,
        Mechanism::Scram(_) => SCRAM_MODULE,
        Mechanism::OAuthBearer => {
            "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule"
        }
        Mechanism::Gssapi => "com.sun.security.auth.module.Krb5LoginModule",
    }
}

/// Replaces each `${NAME}` with a system property, and subtracts the added bytes from `budget`.
/// As in Java, `${{…}}` and an unclosed reference stay as they are.
fn expand(
    mut text: &str,
    place: &str,
    properties: &SystemProperties,
    budget: &mut usize,
) -> Result<String, Cause> {
    let mut result = String::new();
    while let Some((before, after)) = text.split_once("${") {
        let end = if after.starts_with('{') { "}}" } else { "}" };
        let Some((name, rest)) = after.split_once(end) else { break };
        result.push_str(before);
        if name.starts_with('{') {
            result.extend(["${", name, end]);
        } else {
            let value = properties.get(name).map(|property| property.value.clone());
            let value = value.or_else(|| jvm::built_in(name));
            let value = value.ok_or_else(|| Cause::Undefined(place.into()))?;
            *budget = budget.checked_sub(value.len()).ok_or(Cause::TooLarge)?;
            result.push_str(&value);
        }
        text = rest;
    }
    Ok(result + text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::jaas::JaasEntry;

    /// The password that a PLAIN client gets. `FILE` in `options` stands for the file's path.
    fn password(
        file: &[u8],
        options: &str,
        more: &[(&str, &str)],
    ) -> Result<Option<String>, String> {
        let directory = tempfile::TempDir::new().unwrap();
        let path = directory.path().join("client.conf");
        std::fs::write(&path, file).unwrap();
        let options = options.replace("FILE", path.to_str().unwrap());
        let common = [("security.protocol", "sasl_ssl"), ("sasl.mechanism", "PLAIN")];
        let settings = common.iter().chain(more).copied().collect();
        let entry = client_entry(&settings, |name| (name == "KAFKA_OPTS").then(|| options.clone()));
        let entry = entry.map_err(|error| error.to_string())?;
        Ok(entry.map(|text| JaasEntry::parse(&text).unwrap().option("password").unwrap().into()))
    }

    fn file(password: &str) -> Vec<u8> {
        let section =
            format!("KafkaClient {{ {SCRAM_MODULE} required password=\"{password}\"; }};");
        [b"// caf\xe9\n", section.as_bytes()].concat()
    }

    #[test]
    fn the_last_option_names_the_file_as_a_path_or_a_url() {
        for location in ["FILE", "=FILE", "file:FILE", "file://FILE", "\"FILE\"", "${a} -Da=FILE"] {
            let options = format!("-D{PROPERTY}=missing -Xmx1G\n-D{PROPERTY}={location}");
            assert_eq!(password(&file("p"), &options, &[]), Ok(Some("p".into())), "{location}");
        }
        assert_eq!(password(&file("p"), "-Xmx1G", &[]), Ok(None));
    }

    #[test]
    fn a_client_reads_the_file_only_if_it_lacks_a_login() {
        let options = format!("-D{PROPERTY}=FILE");
        for own in [(KEY, "M required;"), ("sasl.username", "a"), ("security.protocol", "SSL")] {
            assert_eq!(password(b"{", &options, &[own]), Ok(None));
        }
        assert!(password(b"{", &options, &[]).unwrap_err().contains("client.conf: line 1"));
        assert!(password(b"", &options, &[]).unwrap_err().contains("no section KafkaClient"));
        assert_eq!(password(&file("p"), &options, &[("sasl.mechanism", "OAUTHBEARER")]), Ok(None));
    }

    #[test]
    fn the_accounts_properties_need_no_variable() {
        let expanded = |text| password(&file(text), &format!("-D{PROPERTY}=FILE"), &[]).ok()?;
        let directory = std::env::current_dir().unwrap();
        assert_eq!(expanded("${user.dir}").as_deref(), directory.to_str());
        // The account may have no name, as in some containers.
        let id = std::process::Command::new("id").arg("-un").output().unwrap();
        let name = String::from_utf8(id.stdout).unwrap().trim().to_owned();
        let accounts = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
        let is_listed = accounts.lines().any(|line| line.starts_with(&format!("{name}:")));
        assert_eq!(expanded("${user.name}"), is_listed.then_some(name));
    }

    #[test]
    fn system_properties_expand_once_and_within_the_limit() {
        let options = format!("-D{PROPERTY}=FILE -Da=${{b}}\" -Db={}", "x".repeat(1 << 10));
        let expanded = password(&file("${a}${/}${{a}}${a"), &options, &[]);
        assert_eq!(expanded, Ok(Some("${b}\"/${{a}}${a".into())));
        let large = password(&file(&"${b}".repeat(1_025)), &options, &[]);
        assert!(large.unwrap_err().contains("larger than 1 MiB"));
    }
}
