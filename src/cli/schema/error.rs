//! The failures of the commands that use the Schema Registry.

use ottla_client::AuthenticationError;
use ottla_schema::{client::RegistryError, error::code};

use crate::common::failure::Failure;

#[derive(Debug, thiserror::Error)]
pub(crate) enum SchemaFailure {
    #[error("{0}")]
    Registry(Box<RegistryError>),
    #[error("the schema is incompatible with subject {0:?}")]
    Incompatible(String),
    #[error("the import is incomplete: {0}")]
    PartialImport(Box<Failure>),
    #[error("{0} record(s) could not be decoded and were printed as they are")]
    Undecoded(u64),
}

impl From<RegistryError> for Failure {
    fn from(error: RegistryError) -> Self {
        Self::Schema(SchemaFailure::Registry(error.into()))
    }
}

impl SchemaFailure {
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::Registry(error) if error.is_temporary() => 3,
            Self::PartialImport(cause) => cause.exit_code(),
            _ => 1,
        }
    }

    pub(crate) fn next_step(&self) -> Option<&'static str> {
        match self {
            Self::Registry(error) => registry_step(error),
            Self::Incompatible(_) => Some(INCOMPATIBLE),
            Self::PartialImport(_) => {
                Some("remove the cause and repeat the command; it skips what is already imported")
            }
            Self::Undecoded(_) => Some("--output json shows the cause for each record"),
        }
    }
}

const INCOMPATIBLE: &str =
    "change the schema, or register it with another level by passing --compatibility";

fn registry_step(error: &RegistryError) -> Option<&'static str> {
    Some(match error {
        RegistryError::Unreachable { .. } | RegistryError::UnexpectedResponse { .. } => {
            "check --registry and that the node sets ottla.registry.enabled; 'ottla dev' prints \
             its registry's URL"
        }
        RegistryError::Tls { source: AuthenticationError::TlsNotEnabled, .. } => {
            "use an http:// URL, or set ottla.registry.tls.enable on the node"
        }
        RegistryError::Tls { source, .. } => source.next_step(),
        RegistryError::NotExported(_) => "run 'ottla schema list' and check your ACLs",
        RegistryError::Conflict { .. } => {
            "import into an empty registry, or delete that version permanently"
        }
        _ => match error.code()? {
            code::UNAUTHENTICATED | 40101 => {
                "pass --command-config or --profile with SASL credentials, a client certificate \
                 or basic.auth.user.info"
            }
            code::FORBIDDEN | 403 => "have an administrator grant that right with 'ottla acl add'",
            code::SUBJECT_NOT_FOUND => "run 'ottla schema list' to see the existing subjects",
            code::VERSION_NOT_FOUND => "run 'ottla schema list SUBJECT' to see its versions",
            code::INCOMPATIBLE_SCHEMA | 40901 => INCOMPATIBLE,
            _ if error.is_temporary() => {
                "check the cluster with 'ottla doctor', or raise --timeout"
            }
            _ => return None,
        },
    })
}
