//! The security model that the broker, the client and the command line share: principals,
//! resources, ACLs and the messages of the SASL mechanisms. It does no I/O.

pub mod acl;
pub mod jaas;
mod mechanism;
pub mod oauth;
pub mod plain;
mod principal;
mod properties;
pub mod quota;
mod resource;
pub mod scram;
mod secret;
pub mod tenant;

pub use mechanism::{Mechanism, UnknownMechanism};
pub use principal::{Principal, PrincipalError};
pub use properties::{Properties, PropertyError};
pub use resource::{CLUSTER_NAME, Operation, Resource, ResourceType};
pub use secret::{Secret, constant_time_eq, random_bytes};

/// Defines an enum whose variants have Kafka's wire codes and names.
macro_rules! wire_enum {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $code:literal $text:literal),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name {
            $($variant = $code),*
        }

        impl $name {
            /// Every variant, in the order of the codes.
            pub const VARIANTS: &[Self] = &[$(Self::$variant),*];

            /// The code in Kafka's protocol.
            #[must_use]
            pub const fn code(self) -> i8 {
                self as i8
            }

            /// The variant with this code. Kafka's `UNKNOWN` and `ANY` have none.
            #[must_use]
            pub const fn from_code(code: i8) -> Option<Self> {
                match code {
                    $($code => Some(Self::$variant),)*
                    _ => None,
                }
            }

            /// Kafka's name for it.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $text),*
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}
use wire_enum;
