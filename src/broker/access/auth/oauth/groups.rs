//! Reads the groups from the claims of a verified token.
//!
//! A token whose groups cannot all be read is rejected, because a missing group may have a DENY.

use ottla_core::{
    base::error_text::GROUPS_CLAIM,
    security::acl::{Groups, GroupsError},
};
use serde_json::{Map, Value};

/// The place of the groups in a token.
#[derive(Debug, Clone)]
pub(super) struct GroupsClaim {
    /// The top-level claim.
    name: String,
    /// A JSON Pointer into its value.
    rest: String,
}

/// Why the groups of a token are unusable. The client sees the message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum GroupsClaimError {
    #[error(
        "the issuer left the groups out of the token because there are too many (groups overage); \
         have it send only the groups that are assigned to the application, or send app roles \
         instead of groups and point {GROUPS_CLAIM} at /roles"
    )]
    Overage,
    #[error("the claim at {GROUPS_CLAIM} is neither a string nor a list of strings")]
    Type,
    #[error("in the claim at {GROUPS_CLAIM}, {0}; have the issuer send only the relevant groups")]
    Limit(#[from] GroupsError),
}

impl GroupsClaim {
    /// `None` unless `pointer` is a JSON Pointer (RFC 6901) to a claim.
    pub(super) fn parse(pointer: &str) -> Option<Self> {
        let path = pointer.strip_prefix('/')?;
        let (name, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
        let is_valid = path.split('/').all(|part| !part.is_empty())
            && path.split('~').skip(1).all(|escaped| escaped.starts_with(['0', '1']));
        let name = name.replace("~1", "/").replace("~0", "~");
        is_valid.then(|| Self { name, rest: rest.to_owned() })
    }

    /// A missing claim means no groups, because issuers omit an empty one.
    pub(super) fn read(&self, claims: &Map<String, Value>) -> Result<Groups, GroupsClaimError> {
        // Entra ID marks an overage as a distributed claim of OpenID Connect, or with `hasgroups`.
        let is_elsewhere =
            |name: &str| claims.get("_claim_names").and_then(|it| it.get(name)).is_some();
        let lacks_groups =
            is_elsewhere("groups") || claims.get("hasgroups").is_some_and(|flag| flag != false);
        let names = match claims.get(&self.name).and_then(|claim| claim.pointer(&self.rest)) {
            None | Some(Value::Null) => &[],
            Some(Value::Array(names)) => &names[..],
            Some(name) => std::slice::from_ref(name),
        };
        // It can send the groups under any name, also instead of the app roles (`emit_as_roles`).
        // An overage omits all of them, so another claim is complete unless it is empty.
        if is_elsewhere(&self.name) || (lacks_groups && (self.name == "groups" || names.is_empty()))
        {
            return Err(GroupsClaimError::Overage);
        }
        let names: Option<Vec<_>> = names.iter().map(Value::as_str).collect();
        Ok(Groups::new(names.ok_or(GroupsClaimError::Type)?)?)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{GroupsClaimError::*, *};

    #[test]
    fn groups_are_read_completely_or_the_token_is_rejected() {
        let many = |count| Vec::from_iter((0..count).map(|index| format!("g{index:03}")));
        let overage = json!({"_claim_names": {"groups": "src1"}, "roles": ["r"]});
        let ok = |names: &[&str]| Ok(Vec::from_iter(names.iter().map(|name| (*name).to_owned())));
        for (pointer, claims, expected) in [
            ("/groups", json!({"groups": ["/eng/pay", "a,b", "a,b"]}), ok(&["/eng/pay", "a,b"])),
            ("/groups", json!({"groups": "a b"}), ok(&["a b"])),
            ("/groups", json!({}), ok(&[])),
            ("/realm_access/roles", json!({"realm_access": {"roles": ["r"]}}), ok(&["r"])),
            ("/https:~1~1x.example~1g", json!({"https://x.example/g": ["r"]}), ok(&["r"])),
            ("/roles", overage.clone(), ok(&["r"])),
            ("/groups", json!({"groups": many(512)}), Ok(many(512))),
            ("/groups", overage, Err(Overage)),
            ("/groups", json!({"hasgroups": true}), Err(Overage)),
            ("/roles", json!({"_claim_names": {"groups": "src1"}}), Err(Overage)),
            ("/roles", json!({"_claim_names": {"roles": "src1"}, "roles": ["r"]}), Err(Overage)),
            ("/teams", json!({"hasgroups": true, "teams": []}), Err(Overage)),
            ("/groups", json!({"groups": ["a", 1]}), Err(Type)),
            ("/groups", json!({"groups": {"a": "b"}}), Err(Type)),
            ("/groups", json!({"groups": many(513)}), Err(Limit(GroupsError::TooMany))),
            ("/groups", json!({"groups": ["a".repeat(513)]}), Err(Limit(GroupsError::Name))),
            ("/groups", json!({"groups": ["a\nb"]}), Err(Limit(GroupsError::Name))),
        ] {
            let groups = GroupsClaim::parse(pointer).unwrap().read(claims.as_object().unwrap());
            assert_eq!(groups.map(|groups| groups.names()), expected, "{pointer} in {claims}");
        }
        for pointer in ["groups", "$.groups", "/", "/groups/", "/a~b"] {
            assert!(GroupsClaim::parse(pointer).is_none(), "{pointer}");
        }
    }
}
