//! The identity of a client.

use std::{
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    str::FromStr,
    sync::Arc,
};

/// The types of the principals that a caller can have.
pub const USER: &str = "User";
pub const GROUP: &str = "Group";
pub const ROLE: &str = "Role";

/// Entra ID sends up to 200.
const GROUPS_MAX: usize = 512;
const GROUP_MAX_BYTES: usize = 512;

/// A principal in Kafka's form `Type:name`, such as `User:alice`. Cheap to clone.
// The principal of a login carries its groups, because the released interfaces pass nothing else.
// They are no part of its identity: comparisons, `Display` and `FromStr` ignore them.
// The same holds for the last field, which is the mark `Masked`.
#[derive(Clone)]
pub struct Principal(pub(super) Arc<str>, Groups, pub(super) bool);

/// The groups of a login, as sorted principals. Cheap to clone.
///
/// Two logins of one user can differ in them, so the key of anything that depends on rights must
/// contain them.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Groups(Option<Arc<GroupList>>);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct GroupList {
    groups: Vec<Principal>,
    denial: Option<String>,
}

/// Why a list of groups is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum GroupsError {
    #[error("there are more than {GROUPS_MAX} groups")]
    TooMany,
    #[error("a group's name must have 1 to {GROUP_MAX_BYTES} bytes and no control character")]
    Name,
}

impl Groups {
    /// Takes names without `Group:`.
    ///
    /// # Errors
    /// If they exceed a limit.
    pub fn new(names: impl IntoIterator<Item: AsRef<str>>) -> Result<Self, GroupsError> {
        let mut list = Vec::new();
        for name in names {
            let name = name.as_ref();
            if !(1..=GROUP_MAX_BYTES).contains(&name.len()) || name.contains(char::is_control) {
                return Err(GroupsError::Name);
            }
            if list.len() == GROUPS_MAX {
                return Err(GroupsError::TooMany);
            }
            list.push(Principal::new(GROUP, name));
        }
        list.sort_unstable();
        list.dedup();
        Ok(Self((!list.is_empty()).then(|| Arc::new(GroupList { groups: list, denial: None }))))
    }

    /// The groups that a principal carries.
    #[must_use]
    pub const fn of(principal: &Principal) -> &Self {
        &principal.1
    }

    /// Returns `user` with these groups instead of its own.
    #[must_use]
    pub fn attach(self, user: &Principal) -> Principal {
        Principal(Arc::clone(&user.0), self, user.2)
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Principal> {
        self.0.iter().flat_map(|list| &list.groups)
    }

    /// The inverse of [`Self::new`].
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.iter().map(|group| group.name().to_owned()).collect()
    }

    /// The form in which a broker reports the groups to a service. `denial` names the group or role
    /// with a DENY that a delegation token would escape.
    #[must_use]
    pub fn encode(&self, denial: Option<&str>) -> String {
        let names = self.names().join("\n");
        denial.map_or_else(|| names.clone(), |denial| format!("{names}\0{denial}"))
    }

    /// The inverse of [`Self::encode`].
    ///
    /// # Errors
    /// If the groups exceed a limit.
    pub fn decode(text: &str) -> Result<Self, GroupsError> {
        let mut parts = text.splitn(2, '\0');
        let mut groups = Self::new(parts.next().unwrap_or_default().lines())?;
        if let Some(list) = groups.0.as_mut().and_then(Arc::get_mut) {
            list.denial = parts.next().map(str::to_owned);
        }
        Ok(groups)
    }

    /// Checks that a job, which has no groups, would escape no DENY that the broker reported.
    ///
    /// # Errors
    /// The reason, in which `job` is a noun such as `connector`.
    pub fn check_job(&self, job: &str) -> Result<(), String> {
        self.denial().map_or(Ok(()), |holder| {
            Err(format!(
                "a {job} runs without its owner's groups, so it would escape a DENY that applies \
                 through {holder}; create it as another user, or move that DENY to a role that \
                 lists the user"
            ))
        })
    }

    /// See [`Self::encode`].
    #[must_use]
    pub fn denial(&self) -> Option<&str> {
        self.0.as_ref()?.denial.as_deref()
    }
}

/// A text that is not a principal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the principal {0:?} has no type; write it as User:NAME")]
pub struct PrincipalError(String);

impl Principal {
    pub(super) fn new(kind: &str, name: &str) -> Self {
        Self(format!("{kind}:{name}").into(), Groups::default(), false)
    }

    /// The principal `User:name`.
    #[must_use]
    pub fn user(name: &str) -> Self {
        Self::new(USER, name)
    }

    /// The principal `Service:name`. Every login yields a principal of the type `User`.
    #[must_use]
    pub fn service(name: &str) -> Self {
        Self::new("Service", name)
    }

    /// The principal of a client that did not authenticate.
    #[must_use]
    pub fn anonymous() -> Self {
        Self::user("ANONYMOUS")
    }

    /// The part before the first colon.
    #[must_use]
    pub fn kind(&self) -> &str {
        self.0.split_once(':').map_or("", |(kind, _)| kind)
    }

    /// The part after the first colon.
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.split_once(':').map_or("", |(_, name)| name)
    }

    /// The whole principal.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Principal {
    type Err = PrincipalError;

    fn from_str(text: &str) -> Result<Self, PrincipalError> {
        if !text.contains(':') {
            return Err(PrincipalError(text.into()));
        }
        Ok(Self(text.into(), Groups::default(), false))
    }
}

impl PartialEq for Principal {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl Eq for Principal {}

impl PartialOrd for Principal {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Principal {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.cmp(&other.0)
    }
}

impl Hash for Principal {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Principal").field(&self.0).finish()
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
