//! A user's rights on the Schema Registry's subjects.
//!
//! No Kafka request reports the authorized operations of a subject, so the server runs the
//! authorizer itself. It errs towards denial: a DENY applies whatever its host is, an ALLOW only if
//! it is for every host, and `allow.everyone.if.no.acl.found` is ignored. If no ACL applies, only an
//! administrator is allowed, who is a superuser or could add the ACL.

use ottla_client::{Client, ClientError, WireError, inspect};
use ottla_core::security::{
    CallerIdentity, Operation,
    acl::{AclFilter, AclSet, Authorizer, Decision, Resource, ResourceType, Session, Source},
};

use super::client_error;
use crate::model::{ErrorKind, Result};

/// The ACLs of all subjects, and the members of roles.
pub(super) struct SubjectAcls {
    /// `Topic` on Apache Kafka, which has no subject ACLs. A topic's ACLs then apply to its subjects.
    kind: ResourceType,
    rules: AclSet,
}

impl SubjectAcls {
    /// `server` needs DESCRIBE on the cluster.
    pub(super) async fn describe(server: &Client) -> Result<Self> {
        Self::try_describe(server).await.map_err(|error| {
            // The server's denial must not be reported as the user's, which some callers ignore.
            let mut error = client_error(&error).context("the server cannot describe ACLs");
            if error.kind == ErrorKind::Forbidden {
                error.kind = ErrorKind::Fatal;
            }
            error
        })
    }

    async fn try_describe(server: &Client) -> Result<Self, ClientError> {
        // Kafka returns no error for an unknown resource type.
        let features = inspect::features(server).await?;
        let is_ottla = features.iter().any(|feature| feature.name.starts_with("ottla."));
        let kind = if is_ottla { ResourceType::Subject } else { ResourceType::Topic };
        let rules = match server.acl_set(&[AclFilter::of_type(kind)]).await {
            // Without an authorizer, every user is an administrator.
            Err(error) if error.wire() == Some(WireError::SecurityDisabled) => AclSet::default(),
            described => described?,
        };
        Ok(Self { kind, rules })
    }

    /// Returns true if the operation is allowed on one of `subjects`, and false if it is denied on all
    /// of them. Otherwise it returns `None`, because one of them has no ACL for the caller.
    pub(super) fn allow_any(
        &self,
        caller: &CallerIdentity,
        operation: Operation,
        subjects: &[String],
    ) -> Option<bool> {
        let (mut session, mut verdict) = (Session::default(), Some(false));
        let mut access =
            session.access(&Authorizer::default(), &self.rules, caller, Source::Anywhere);
        for subject in subjects {
            let topic = subject.strip_suffix("-key").or_else(|| subject.strip_suffix("-value"));
            let name = topic.filter(|_| self.kind == ResourceType::Topic).unwrap_or(subject);
            match access.decide(operation, Resource { kind: self.kind, name }) {
                decision if decision.is_allowed() => return Some(true),
                Decision::Acl { .. } => {}
                _ => verdict = None,
            }
        }
        verdict
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::security::acl::{Acl, Groups, PatternType, Permission, Principal};

    use super::*;

    #[test]
    fn a_subject_is_allowed_only_if_that_is_certain() {
        use {Operation::*, Permission::*};
        let rules = |kind| {
            let acl = |(name, host, operation, permission): (&str, &str, _, _)| Acl {
                resource_type: kind,
                pattern_type: if name.ends_with('.') {
                    PatternType::Prefixed
                } else {
                    PatternType::Literal
                },
                resource_name: name.into(),
                principal: match permission {
                    Deny => "Role:r".parse().unwrap(),
                    Allow => Principal::user("a"),
                },
                hosts: host.parse().unwrap(),
                operation,
                permission,
            };
            let acls = [
                ("own.", "*", All, Allow),
                ("own.secret.", "10.0.0.1", Read, Deny),
                ("shared", "*", Read, Allow),
                ("local", "10.0.0.1", Read, Allow),
            ];
            let mut rules = AclSet::from_iter(acls.map(acl));
            rules.insert(Acl::membership("r", "Group:g".parse().unwrap()));
            rules.set_roles(true);
            SubjectAcls { kind, rules }
        };
        let caller = CallerIdentity::new(Principal::user("a"), Groups::new(["g"]).unwrap());
        let (ottla, kafka) = (rules(ResourceType::Subject), rules(ResourceType::Topic));
        for (acls, operation, subjects, expected) in [
            (&ottla, Delete, "own.a-value", Some(true)),
            (&ottla, Read, "own.secret.a-value", Some(false)),
            (&ottla, Write, "own.secret.a-value", Some(true)),
            (&ottla, Read, "own.secret.a-value other shared", Some(true)),
            (&ottla, Read, "other own.secret.a-value", None),
            (&ottla, Write, "shared", None),
            (&ottla, Read, "local", None),
            (&ottla, Read, "", Some(false)),
            (&ottla, Read, "shared-value", None),
            (&kafka, Read, "shared-value", Some(true)),
            (&kafka, Write, "shared-key", None),
        ] {
            let subjects = Vec::from_iter(subjects.split_whitespace().map(str::to_owned));
            assert_eq!(
                acls.allow_any(&caller, operation, &subjects),
                expected,
                "{operation} {subjects:?}"
            );
        }
    }
}
