//! The keys that enable and tune the authorizer.

use crate::{
    config::{NodeConfig, Violation, definition::definitions},
    security::{Principal, PrincipalError, acl::Authorizer},
};

definitions! {
    DEFINITIONS:
    "authorizer.class.name" as CLASS: String = Some(""), Any, Low, ReadOnly,
        "Authorizer class, or none to allow all operations; empty allows them too, but stops the \
         start in a secured cluster";
    internal "super.users" as SUPER_USERS: String = Some(""), Any, Medium, ReadOnly,
        "Principals that the authorizer allows every operation, as User:NAME;…";
    internal "allow.everyone.if.no.acl.found" as ALLOW_IF_NO_ACL: Boolean =
        Some("false"), Any, Low, ReadOnly,
        "Let the authorizer allow access to resources that have no ACLs, if every broker with an \
         authorizer does";
}

/// The only authorizer that Ottla implements.
pub(in crate::config) const STANDARD_AUTHORIZER: &str =
    "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// The value of `authorizer.class.name` that turns the authorizer off. It is not the empty value,
/// which a template gives for an unset variable.
// Differs from Kafka, which would look for a class of this name.
pub const NO_AUTHORIZER: &str = "none";

/// Whether this value of `authorizer.class.name` enables an authorizer.
#[must_use]
pub fn names_authorizer(class: &str) -> bool {
    !["", NO_AUTHORIZER].contains(&class.trim())
}

/// Checks a value of `super.users`.
pub(in crate::config) fn check_super_users(text: &str) -> Result<(), PrincipalError> {
    Authorizer::new(text, false).map(drop)
}

/// Rejects the keys that restrict clients, if no authorizer would enforce them.
pub(in crate::config) fn check(config: &NodeConfig) -> Result<(), Violation> {
    let value = |key| config.settings.get(key).map_or("", |text: &String| text.trim());
    // A malformed list has its own error.
    let key = if !value(SUPER_USERS).is_empty() && check_super_users(value(SUPER_USERS)).is_ok() {
        SUPER_USERS
    } else if config.allows_if_no_acl() == Some(false) {
        ALLOW_IF_NO_ACL
    } else {
        return Ok(());
    };
    if config.omits_authorizer() { Err(Violation::WithoutAuthorizer { key }) } else { Ok(()) }
}

impl NodeConfig {
    /// Whether this is a broker that enforces no ACL only because `authorizer.class.name` is unset
    /// or empty.
    #[must_use]
    pub fn omits_authorizer(&self) -> bool {
        self.settings.get(CLASS).is_none_or(|class| class.trim().is_empty())
            && !self.is_controller_only()
    }

    /// `allow.everyone.if.no.acl.found`, if it is stated.
    #[must_use]
    pub fn allows_if_no_acl(&self) -> Option<bool> {
        self.settings.get(ALLOW_IF_NO_ACL).map(|text| text.trim().eq_ignore_ascii_case("true"))
    }

    /// The authorizer, or `None` if every operation is allowed.
    #[must_use]
    pub fn authorizer(&self) -> Option<Authorizer> {
        let value = |key| self.settings.get(key).map_or("", |text: &String| text.trim());
        let allow_if_no_acl = self.allows_if_no_acl() == Some(true);
        // Startup rejects an invalid list. If that check was bypassed, only ACLs grant rights.
        let authorizer = || {
            let listed = Authorizer::new(value(SUPER_USERS), allow_if_no_acl).unwrap_or_default();
            listed.with_super_users(self.bootstrap_superuser_name().map(Principal::user))
        };
        names_authorizer(value(CLASS)).then(authorizer)
    }
}
