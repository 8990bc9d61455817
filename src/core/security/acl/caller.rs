//! A caller as authorization sees it: its principal, its groups and its masked mark.

use std::sync::Arc;

use super::{GROUP, Principal};

/// Entra ID sends up to 200.
const GROUPS_MAX: usize = 512;
const GROUP_MAX_BYTES: usize = 512;

/// Everything besides the address on which a caller's rights depend. Cheap to clone.
///
/// Two callers with one principal can differ in their rights. So authorization takes this type, and
/// it is the key of anything that holds rights or what was read with them. It has no conversion from
/// a [`Principal`], because a caller that loses its groups escapes their DENY.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallerIdentity {
    pub principal: Principal,
    pub groups: Groups,
    /// Whether the console masks the records that it reads for this caller. No login sets it.
    pub is_masked: bool,
}

impl CallerIdentity {
    /// The identity that a login yields.
    #[must_use]
    pub const fn new(principal: Principal, groups: Groups) -> Self {
        Self { principal, groups, is_masked: false }
    }

    /// For credentials that have no groups: all but an OAuth token.
    #[must_use]
    pub const fn without_groups(principal: Principal) -> Self {
        Self::new(principal, Groups(None))
    }

    /// `User:name` without groups.
    #[must_use]
    pub fn user(name: &str) -> Self {
        Self::without_groups(Principal::user(name))
    }

    /// A client that did not authenticate.
    #[must_use]
    pub fn anonymous() -> Self {
        Self::without_groups(Principal::anonymous())
    }
}

/// The groups of a login, as sorted principals. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Groups(Option<Arc<GroupList>>);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct GroupList {
    groups: Vec<Principal>,
    /// See [`Groups::only_denying`].
    only_denies: bool,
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
        let list = GroupList { groups: list, only_denies: false, denial: None };
        Ok(Self((!list.groups.is_empty()).then(|| Arc::new(list))))
    }

    /// The groups of a delegation token. Their DENY rules apply, but they allow nothing, because the
    /// token's owner may have left them. Only the authorizer sees them.
    ///
    /// # Errors
    /// If they exceed a limit.
    pub fn only_denying(names: &[String]) -> Result<Self, GroupsError> {
        let mut groups = Self::new(names)?;
        if let Some(list) = groups.0.as_mut().and_then(Arc::get_mut) {
            list.only_denies = true;
        }
        Ok(groups)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Principal> {
        self.0.iter().filter(|list| !list.only_denies).flat_map(|list| &list.groups)
    }

    /// The groups whose DENY rules apply.
    pub(super) fn denying(&self) -> impl Iterator<Item = &Principal> {
        self.0.iter().flat_map(|list| &list.groups)
    }

    /// The inverse of [`Self::new`].
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.iter().map(|group| group.name().to_owned()).collect()
    }

    /// The form in which a broker reports the groups to a service. `denial` names the group or role
    /// with a DENY that a job would escape.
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

    /// Checks that a job whose tokens lack the groups would escape no DENY that the broker reported.
    ///
    /// # Errors
    /// The reason, in which `job` is a noun such as `connector`.
    pub fn check_job(&self, job: &str) -> Result<(), String> {
        self.denial().map_or(Ok(()), |holder| {
            Err(format!(
                "a {job} would escape a DENY that applies through {holder} if it ran without its \
                 owner's groups; create it as another user, or move that DENY to a role that \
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
