//! Guards the REST API, and vouches for callers between workers.
//!
//! A worker that forwards a request signs its caller's principal, groups and right instead of passing
//! the credentials on, which also works for a caller with a client certificate.

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use ottla_core::{
    http::{Caller, Credentials, Event, Guard, HttpError, LoginError, Policy},
    security::{CallerIdentity, LoginFactors, acl::Groups},
};

use super::{Right, Security};

/// How far the time of a forwarded request may be from the receiver's clock.
const FORWARD_WINDOW_MS: u64 = 60_000;

/// The part of a request that a forwarding worker signs.
#[derive(Clone, Copy)]
pub(crate) struct Forwarded<'a> {
    pub(crate) method: &'a str,
    /// With the query.
    pub(crate) path: &'a str,
    pub(crate) body: &'a [u8],
}

impl<'a> Forwarded<'a> {
    fn message(self, group: &'a str, claim: &'a str) -> [&'a [u8]; 6] {
        let [a, b, c, d] = [group, claim, self.method, self.path].map(str::as_bytes);
        [b"forward", a, b, c, d, self.body]
    }
}

impl Security {
    /// The group or role with a DENY for `caller` that connectors are not subject to.
    pub(crate) fn escaped_denial<'a>(&self, caller: &'a CallerIdentity) -> Option<&'a str> {
        caller.groups.denial().filter(|_| !self.runs_as_worker)
    }

    /// Vouches for the caller of a request that this worker has authorized with `right`.
    pub(crate) fn sign_caller(
        &self,
        caller: &CallerIdentity,
        right: Right,
        request: Forwarded<'_>,
    ) -> Option<String> {
        let (now, principal) =
            (self.environment.clock.wall_ms(), BASE64.encode(caller.principal.as_str()));
        let (mut claim, groups) = (format!("{now} {right:?} {principal}"), &caller.groups);
        if !groups.is_empty() {
            claim = format!("{claim} {}", BASE64.encode(groups.encode(groups.denial())));
        }
        let signature = self.keyring.sign(&request.message(&self.group, &claim))?;
        Some(format!("{claim} {signature}"))
    }

    /// Returns the caller that another worker vouches for, if it has at least `right`.
    pub(crate) fn verify_caller(
        &self,
        header: &str,
        request: Forwarded<'_>,
    ) -> Option<CallerIdentity> {
        let (claim, signature) = header.rsplit_once(' ')?;
        if !self.keyring.verify(&request.message(&self.group, claim), signature) {
            return None;
        }
        let mut parts = claim.split(' ');
        let (time, right, principal) = (parts.next()?, parts.next()?, parts.next()?);
        if self.environment.clock.wall_ms().abs_diff(time.parse().ok()?) > FORWARD_WINDOW_MS {
            return None;
        }
        let text = |part: &str| String::from_utf8(BASE64.decode(part).ok()?).ok();
        let groups = Groups::decode(&text(parts.next().unwrap_or_default())?).ok()?;
        let caller = CallerIdentity::new(text(principal)?.parse().ok()?, groups);
        let right =
            [Right::Describe, Right::Alter].into_iter().find(|it| format!("{it:?}") == right)?;
        self.access.accept_right(&caller, right);
        Some(caller)
    }
}

impl Guard for Security {
    type Right = Right;

    async fn policy(&self, right: Right) -> Result<Policy, HttpError> {
        match self.access.policy(right).await? {
            Policy::Authenticated if !self.keyring.has_key() => {
                Err(HttpError::unavailable(super::NEEDS_KEY))
            }
            policy => Ok(policy),
        }
    }

    fn login_factors(&self) -> LoginFactors {
        self.access.login_factors()
    }

    async fn authenticate(&self, credentials: &Credentials) -> Result<CallerIdentity, LoginError> {
        self.access.authenticate(credentials).await
    }

    fn authorize(&self, caller: &Caller, right: Right) -> Result<(), HttpError> {
        self.access.authorize(caller, right)
    }

    fn audit(&self, event: Event) {
        self.access.audit(event);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::security::tests::{KEY, security};

    const REQUEST: Forwarded<'_> = Forwarded { method: "PUT", path: "/a?b", body: b"{}" };

    #[tokio::test(start_paused = true)]
    async fn a_signed_caller_is_valid_for_one_request_key_group_and_minute() {
        let (worker, alice) = (security(&[KEY]), CallerIdentity::user("CN=a b"));
        let header = worker.sign_caller(&alice, Right::Describe, REQUEST).unwrap();
        let caller = Caller { identity: alice.clone(), address: ([127, 0, 0, 1], 1).into() };
        let status = |right| worker.authorize(&caller, right).err().map(|it| it.status().as_u16());
        for other in [
            Forwarded { method: "DELETE", ..REQUEST },
            Forwarded { path: "/a", ..REQUEST },
            Forwarded { body: b"", ..REQUEST },
        ] {
            assert_eq!(worker.verify_caller(&header, other), None);
        }
        assert_eq!(worker.verify_caller(&header.replace("Describe", "Alter"), REQUEST), None);
        for stranger in
            [security(&[]), security(&[&format!("{KEY}2")]), security(&[KEY, "group.id=b"])]
        {
            assert_eq!(stranger.verify_caller(&header, REQUEST), None);
        }
        assert_eq!(status(Right::Describe), Some(503));

        assert_eq!(worker.verify_caller(&header, REQUEST), Some(alice));
        assert_eq!((status(Right::Describe), status(Right::Alter)), (None, Some(403)));
        tokio::time::advance(Duration::from_secs(61)).await;
        assert_eq!(worker.verify_caller(&header, REQUEST), None);
        assert_eq!(status(Right::Describe), Some(503));
    }

    #[tokio::test(start_paused = true)]
    async fn a_signed_caller_keeps_its_groups_and_their_denial() {
        let (worker, groups) = (security(&[KEY]), Groups::decode("g\0Group:g").unwrap());
        let member = CallerIdentity { groups, ..CallerIdentity::user("a") };
        let header = worker.sign_caller(&member, Right::Alter, REQUEST).unwrap();
        let verified = worker.verify_caller(&header, REQUEST).unwrap();
        assert_eq!(verified, member);

        worker.access.set_secured(true);
        let error = worker.clients_of(&verified).await.err().unwrap();
        assert!(error.to_string().contains("would escape a DENY"), "{error}");
    }
}
