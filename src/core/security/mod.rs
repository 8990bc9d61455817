//! The security model that the broker, the client and the command line share: principals,
//! resources, ACLs and the messages of the SASL mechanisms. It does no I/O.

pub mod acl;
pub mod first_users;
pub mod jaas;
mod login_factors;
pub mod masking;
mod mechanism;
pub mod oauth;
pub mod plain;
mod properties;
pub mod quota;
pub mod scram;
mod secret;
pub mod tenant;

pub use acl::{
    CLUSTER_NAME, CallerIdentity, Operation, Principal, PrincipalError, Resource, ResourceType,
};
pub use login_factors::LoginFactors;
pub use mechanism::{Mechanism, UnknownMechanism};
pub use properties::{Properties, PropertyError};
pub use secret::{Secret, constant_time_eq, random_bytes};
