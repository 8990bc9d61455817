//! Errors of single settings, printed as `SOURCE: KEY: REASON`.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

use super::Origin;
use crate::config::{ProblemReason, jaas_file::JaasFileError};

/// An invalid setting, or a line that is not a setting.
#[derive(Debug)]
pub struct SettingError {
    source: Option<String>,
    /// The order in which errors are listed: by source, then by line.
    position: (u8, usize),
    key: Option<String>,
    reason: Reason,
    hint: Option<String>,
}

/// Why a setting is rejected.
#[derive(Debug, thiserror::Error)]
pub(super) enum Reason {
    #[error(transparent)]
    Problem(#[from] ProblemReason),
    #[error("not valid TOML: {0}")]
    Toml(String),
    #[error(
        "unknown key, not shown because the line may be part of a password; 'ottla config explain' \
         lists all keys. Start a comment with #; to continue a value, end the previous line with a \
         backslash and nothing after it"
    )]
    NotASetting,
    #[error(
        "expected a key, but found a cluster secret; set it as ottla.cluster.secret, and separate \
         two secrets with a comma"
    )]
    SecretAsKey,
    #[error("expected a path, but found a cluster secret; set it as ottla.cluster.secret")]
    SecretAsPath,
    #[error(
        "is below [{}], which TOML adds to its name; move the line above the first [table]",
        .0.escape_debug()
    )]
    InTable(String),
    #[error("the quotes would be part of the value; remove them")]
    Quoted,
    #[error("the comment would be part of the value; move it to a line of its own")]
    Comment,
    #[error("the value is not valid UTF-8")]
    NotUnicode,
    #[error(
        "names no key, so this security setting would not apply; write an underscore in a \
         listener's name as __ and a dash as ___"
    )]
    ListenerVariable,
    #[error(
        "Ottla has no such key, so this security setting would not apply; correct the name, or \
         remove it if the node may run without it"
    )]
    Unprotected,
    #[error(
        "this security setting would not apply, because only OTTLA_* variables override a TOML \
         file; set the same value in the file, or unset the variable"
    )]
    IgnoredWithToml,
    #[error(
        "this security setting would not apply, because it matches no listener that uses {0}; \
         change listeners or listener.security.protocol.map, or remove it"
    )]
    NoListenerWith(&'static str),
    #[error(
        "Ottla has no JVM, so this restriction of TLS would not apply; remove the option, and use \
         ssl.enabled.protocols, ssl.cipher.suites or ACLs instead"
    )]
    JvmRestriction,
    #[error(
        "{}: Kafka's image would read this file, but its settings would not apply; pass it to \
         'ottla server', or remove it",
        .0.display()
    )]
    MountedFile(PathBuf),
    #[error(
        "differs from {0}, and the images disagree on which one applies; remove one of the two"
    )]
    Differs(Origin),
    #[error(
        "Kafka ignores this key, because its prefix is not in lower case; remove it to admit the \
         same clients as Kafka, or write {} to apply it",
        .0.escape_debug()
    )]
    UpperCasePrefix(String),
    #[error(
        "Bitnami's image does not read this variable, and it could admit more clients; remove it, \
         or set the key with the prefix KAFKA_CFG_. If the setup is for another image, remove its \
         KAFKA_CFG_* variables and Bitnami's own instead"
    )]
    Stray,
    #[error(
        "is empty, which would lift the restriction of {0}; give it a value, or remove one of the \
         two"
    )]
    EmptyReplaces(Origin),
    #[error("is empty, so Kafka would reject every certificate; set it to DEFAULT or list rules")]
    NoRules,
    #[error(r"has an invalid \uXXXX escape; write a literal backslash as \\")]
    Escape,
    #[error(
        "Kafka would read only the first line of this value; end every line but the last with a \
         backslash"
    )]
    MoreLines,
    #[error(
        "Bitnami's image may unescape this value once or twice, which gives different principals; \
         write the rule without doubling its backslashes, in a variable with the prefix OTTLA_"
    )]
    AmbiguousEscapes,
    #[error("must be JKS or PEM")]
    StoreType,
    #[error("must have one password for each user in KAFKA_CLIENT_USERS")]
    PasswordCount,
    #[error(
        "a SCRAM user from a variable cannot have '=' in its name, or a comma in its name or \
         password; create it with 'ottla user create'"
    )]
    ScramSeparator,
    #[error(transparent)]
    JaasFile(#[from] JaasFileError),
    #[error(
        "this configuration is for a ZooKeeper-based broker, and Ottla uses no ZooKeeper. Change \
         these settings:\n  {}",
        .0.join("\n  ")
    )]
    ZooKeeper(Vec<String>),
    #[error("is set both directly and with .file; remove one of the two")]
    ValueAndFile,
    #[error("cannot read {}: {cause}", .path.escape_debug())]
    Unreadable { path: String, cause: io::Error },
    #[error("config provider {} has no value for {}", .alias.escape_debug(), .name.escape_debug())]
    NotProvided { alias: String, name: String },
    #[error("config provider {} does not allow {}", .alias.escape_debug(), .name.escape_debug())]
    NotAllowed { alias: String, name: String },
    #[error(
        "Ottla cannot load Java classes; set config.providers.{}.class to Kafka's \
         FileConfigProvider, DirectoryConfigProvider or EnvVarConfigProvider",
        .0.escape_debug()
    )]
    ProviderClass(String),
    #[error("is not a valid regular expression")]
    Pattern,
    #[error("the value is larger than 4 MiB after its references are resolved")]
    TooLarge,
    #[error("must be a list of {0}")]
    NotListOf(&'static str),
    #[error(
        "names other nodes, and nodes always authenticate each other. Create a secret with `ottla \
         cert secret` and set it as ottla.cluster.secret on every node, or set \
         ottla.cluster.tls.ca, cert and key"
    )]
    NoCredentials,
}

impl SettingError {
    pub(super) fn new(origin: &Origin, key: Option<&str>, reason: impl Into<Reason>) -> Self {
        Self {
            source: Some(origin.to_string()),
            position: (origin.precedence(), origin.line().unwrap_or(0)),
            key: key.map(str::to_owned),
            reason: reason.into(),
            hint: None,
        }
    }

    /// An error whose reason names its sources.
    pub(super) fn general(reason: Reason) -> Self {
        Self { source: None, position: (0, 0), key: None, reason, hint: None }
    }

    /// An error about a key that no source sets. `is_empty` is whether `file` has no settings.
    pub(super) fn unset(
        file: Option<&Path>,
        key: &str,
        reason: ProblemReason,
        is_empty: bool,
    ) -> Self {
        let hint = match reason {
            ProblemReason::Missing if is_empty => Some("the file has no settings"),
            ProblemReason::Missing => {
                Some("set it in a file, with OTTLA_NODE_ID or with --override")
            }
            _ => None,
        };
        Self {
            source: file.map(|path| path.display().to_string()),
            position: (u8::MAX, 0),
            key: Some(key.to_owned()),
            reason: reason.into(),
            hint: hint.map(str::to_owned),
        }
    }

    pub(super) fn with_hint(self, hint: Option<String>) -> Self {
        Self { hint, ..self }
    }

    pub(super) fn concerns(&self, key: &str) -> bool {
        self.key.as_deref() == Some(key)
            || key == "node.id" && matches!(self.reason, Reason::ZooKeeper(_))
    }

    pub(super) fn position(&self) -> (u8, usize) {
        self.position
    }
}

impl fmt::Display for SettingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(source) = &self.source {
            write!(f, "{source}: ")?;
        }
        if let Some(key) = &self.key {
            write!(f, "{}: ", key.escape_debug())?;
        }
        write!(f, "{}", self.reason)?;
        match (&self.hint, &self.reason) {
            (Some(hint), _) => write!(f, " ({hint})"),
            (None, Reason::Problem(ProblemReason::Unknown { nearest: None })) => {
                f.write_str("; 'ottla config explain' lists all keys")
            }
            _ => Ok(()),
        }
    }
}
