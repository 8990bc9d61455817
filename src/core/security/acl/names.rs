//! Checks the names in new ACLs, users and quotas. Stored ones are never checked, so they still load
//! and can be deleted.
//!
//! The broker rejects only a principal that can never match. Ottla's commands and pages also reject a
//! name that is probably a mistake, such as a list or a pattern. Kafka's tools can create those.

use super::{Acl, GROUP, Groups, PatternType, Principal, ROLE, ResourceType, USER, WILDCARD};
use crate::security::quota::{Entity, Name};

/// A name that would not do what was meant.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{name:?} {reason}")]
pub struct NameError {
    name: String,
    reason: &'static str,
}

fn reject(name: &str, reason: Option<&'static str>) -> Result<(), NameError> {
    reason.map_or(Ok(()), |reason| Err(NameError { name: name.to_owned(), reason }))
}

/// Why a name of any kind is doubtful. A distinguished name may have commas and asterisks.
fn doubt(name: &str, may_have_commas: bool) -> Option<&'static str> {
    let is_distinguished = name.contains('=');
    if name != name.trim() || name.contains(char::is_control) {
        Some("has a space around it or a control character; names are compared exactly")
    } else if name.contains('*') && !is_distinguished {
        Some("is not a pattern, because * is part of the name; give an exact name or a prefix")
    } else if name.contains(',') && !is_distinguished && !may_have_commas {
        Some("is one name, because commas are part of it; give each name separately")
    } else {
        None
    }
}

fn user_doubt(name: &str) -> Option<&'static str> {
    let is_type = |kind: &str| [USER, GROUP, ROLE].iter().any(|one| one.eq_ignore_ascii_case(kind));
    if name.split_once(':').is_some_and(|(kind, _)| is_type(kind)) {
        Some("has a type in its name; give the user's name without its principal type")
    } else if name.starts_with('/') && !name.contains('=') {
        Some("is a user; write Group:NAME for a group")
    } else {
        doubt(name, false)
    }
}

/// Checks the name of a new user.
///
/// # Errors
/// If it is probably a mistake.
pub fn check_user_name(name: &str) -> Result<(), NameError> {
    reject(name, user_doubt(name))
}

impl Entity {
    /// Checks the names that a person has typed for a new quota.
    ///
    /// # Errors
    /// If one is probably a mistake.
    pub fn check_names(&self) -> Result<(), NameError> {
        let Self::Client { user, client_id } = self else { return Ok(()) };
        if let Some(Name::Exact(id)) = client_id {
            reject(id, doubt(id, true))?;
        }
        if let Some(Name::Exact(user)) = user { check_user_name(user) } else { Ok(()) }
    }
}

impl Principal {
    /// Checks that a caller can have this principal.
    ///
    /// # Errors
    /// If none can.
    pub fn check_matches(&self) -> Result<(), NameError> {
        let reason = match (self.kind(), self.name()) {
            (USER | GROUP | ROLE, "") => Some("has an empty name; write it as TYPE:NAME"),
            (GROUP | ROLE, WILDCARD) => Some("is no wildcard; only User:* is one"),
            (GROUP, name) if Groups::new([name]).is_err() => {
                Some("is too long for a group, or has a control character; check the name")
            }
            (ROLE, name) if name.starts_with("Role:") => Some("has its type twice; remove one"),
            (USER | GROUP | ROLE, _) => None,
            _ => Some("matches nobody; start it with exactly 'User:', 'Group:' or 'Role:'"),
        };
        reject(self.as_str(), reason)
    }

    /// Like [`Self::check_matches`], for what a person has typed.
    ///
    /// # Errors
    /// Also if it is probably a mistake.
    pub fn check_name(&self) -> Result<(), NameError> {
        self.check_matches()?;
        let reason = match (self.kind(), self.name()) {
            (USER, WILDCARD) => None,
            (USER, name) => user_doubt(name),
            // The identity provider chooses the names of groups.
            (kind, name) => doubt(name, kind == GROUP),
        };
        reject(self.as_str(), reason)
    }
}

impl Acl {
    /// Checks the principal and the resource name that a person has typed for a new ACL.
    ///
    /// # Errors
    /// If one is probably a mistake.
    pub fn check_names(&self) -> Result<(), NameError> {
        self.principal.check_name()?;
        let name = &*self.resource_name;
        if name == WILDCARD && self.pattern_type == PatternType::Literal {
            return Ok(());
        }
        let is_topic =
            matches!(self.resource_type, ResourceType::Topic | ResourceType::MaskedTopic);
        let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        let illegal = (is_topic && !name.chars().all(is_legal))
            .then_some("matches no topic; use only ASCII letters, digits, '.', '_' and '-'");
        reject(name, doubt(name, false).or(illegal))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_is_impossible_doubtful_or_fine() {
        let impossible =
            ["user:alice", "role:billing", "User:", "Group:*", "Role:*", "Role:Role:r"];
        let doubtful = ["Role: billing", "User:a ", "User:alice, bob", "User:a*", "User:User:a"];
        let fine = ["User:*", "User:svc:etl", "User:CN=*.a,O=b", "Group:/eng/Sales, EMEA"];
        for (texts, expected) in [
            (&impossible[..], (false, false)),
            (&doubtful[..], (true, false)),
            (&fine[..], (true, true)),
        ] {
            for text in texts {
                let principal: Principal = text.parse().unwrap();
                let found = (principal.check_matches().is_ok(), principal.check_name().is_ok());
                assert_eq!(found, expected, "{text}");
            }
        }
        assert!(check_user_name(" ").is_err() && check_user_name("*").is_err());
    }

    #[test]
    fn a_resource_name_is_no_pattern_and_no_list() {
        use PatternType::{Literal, Prefixed};
        use ResourceType::{Group, Role, Topic};
        for (resource_type, pattern_type, name, is_fine) in [
            (Topic, Literal, "*", true),
            (Topic, Prefixed, "*", false),
            (Topic, Literal, "orders*", false),
            (Topic, Literal, "my orders", false),
            (Group, Literal, "my group", true),
            (Group, Literal, "a,b", false),
            (Role, Literal, " billing", false),
        ] {
            let acl =
                Acl { resource_type, pattern_type, ..Acl::membership(name, Principal::user("a")) };
            assert_eq!(acl.check_names().is_ok(), is_fine, "{acl}");
        }
    }
}
