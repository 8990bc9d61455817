//! The sessions of this node, in memory.
//!
//! A session keeps the credentials of its login and has them verified again while it is in use. It
//! therefore ends when the password changes, the user is deleted or the token expires. It also keeps
//! the version of the password, so an idle session does not return with a password that is set again.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ottla_core::{
    http::Credentials,
    security::{CallerIdentity, Principal, Secret, random_bytes},
};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tokio::time::Instant;

/// At either limit, a login replaces the least recently used session.
const SESSIONS: usize = 1_024;
const SESSIONS_PER_USER: usize = 16;
/// How long a verification of a session's credentials holds.
pub(super) const VERIFICATION_INTERVAL: Duration = Duration::from_secs(2);

/// The hash of a session ID. The ID itself is not kept, and a lookup's timing does not reveal it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SessionKey([u8; 32]);

impl SessionKey {
    pub(super) fn of(id: &str) -> Self {
        let mut key = [0; 32];
        key.copy_from_slice(digest(&SHA256, id.as_bytes()).as_ref());
        Self(key)
    }
}

/// The cause of a request. Only the user's own extend the idle timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Activity {
    User,
    Background,
}

/// The result of a verification. A session lasts while that stays the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Login {
    pub(super) identity: CallerIdentity,
    /// Empty for a token.
    pub(super) password_version: Vec<u8>,
}

#[derive(Debug)]
struct Session {
    login: Login,
    credentials: Credentials,
    started: Instant,
    used: Instant,
    verified: Instant,
}

type Table = BTreeMap<SessionKey, Session>;

#[derive(Debug)]
pub(super) struct Sessions {
    idle_timeout: Duration,
    lifetime: Duration,
    table: Mutex<Table>,
}

impl Sessions {
    pub(super) fn new(idle_timeout: Duration, lifetime: Duration) -> Self {
        Self { idle_timeout, lifetime, table: Mutex::default() }
    }

    /// Starts a session with credentials that have just been verified, and returns its ID.
    pub(super) fn start(&self, login: Login, credentials: Credentials) -> Secret {
        self.remove_expired();
        let (id, now) = (URL_SAFE_NO_PAD.encode(random_bytes::<32>()), Instant::now());
        let mut table = self.table.lock();
        evict(&mut table, SESSIONS_PER_USER, |session| {
            session.login.identity.principal == login.identity.principal
        });
        evict(&mut table, SESSIONS, |_| true);
        let session = Session { login, credentials, started: now, used: now, verified: now };
        table.insert(SessionKey::of(&id), session);
        Secret::new(id)
    }

    /// Returns the session's user, or `None` if the session has ended. `verify` returns the login
    /// that credentials currently give.
    pub(super) async fn resume<F: Future<Output = Option<Login>>>(
        &self,
        key: SessionKey,
        activity: Activity,
        verify: impl FnOnce(Credentials) -> F,
    ) -> Option<CallerIdentity> {
        let now = Instant::now();
        let (login, credentials) = {
            let mut table = self.table.lock();
            let session = table.get_mut(&key).filter(|session| self.is_live(session))?;
            if activity == Activity::User {
                session.used = now;
            }
            if session.verified.elapsed() < VERIFICATION_INTERVAL {
                return Some(session.login.identity.clone());
            }
            (session.login.clone(), session.credentials.clone())
        };
        if verify(credentials).await.as_ref() != Some(&login) {
            self.end(key);
            return None;
        }
        // The user may have logged out in the meantime.
        self.table.lock().get_mut(&key)?.verified = now;
        Some(login.identity)
    }

    /// The credentials of a session's login, if the session has not ended.
    pub(super) fn credentials(&self, key: SessionKey) -> Option<Credentials> {
        let table = self.table.lock();
        table.get(&key).filter(|session| self.is_live(session)).map(|it| it.credentials.clone())
    }

    /// Returns the session's user, if the session existed.
    pub(super) fn end(&self, key: SessionKey) -> Option<Principal> {
        self.table.lock().remove(&key).map(|session| session.login.identity.principal)
    }

    /// Drops the credentials of expired sessions.
    pub(super) fn remove_expired(&self) {
        self.table.lock().retain(|_, session| self.is_live(session));
    }

    fn is_live(&self, session: &Session) -> bool {
        session.used.elapsed() < self.idle_timeout && session.started.elapsed() < self.lifetime
    }
}

/// If `limit` sessions match, removes the least recently used of them.
fn evict(table: &mut Table, limit: usize, matches: impl Fn(&Session) -> bool) {
    let matching = || table.iter().filter(|(_, session)| matches(session));
    if matching().count() >= limit
        && let Some((&oldest, _)) = matching().min_by_key(|(_, session)| session.used)
    {
        table.remove(&oldest);
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use ottla_core::security::acl::Groups;
    use tokio::time::advance;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn sessions() -> Sessions {
        Sessions::new(3 * MINUTE, 7 * MINUTE)
    }

    fn login(user: &str) -> Login {
        Login { identity: CallerIdentity::user(user), password_version: vec![1] }
    }

    fn start(sessions: &Sessions, user: &str) -> SessionKey {
        let id = sessions.start(login(user), Credentials::Bearer(Secret::new(user)));
        SessionKey::of(id.expose())
    }

    /// A token is its user's name.
    async fn is_valid(sessions: &Sessions, key: SessionKey, activity: Activity) -> bool {
        let verify = |credentials| match credentials {
            Credentials::Bearer(token) => ready(Some(login(token.expose()))),
            Credentials::Basic { .. } => ready(None),
        };
        sessions.resume(key, activity, verify).await.is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn polls_do_not_extend_the_idle_timeout_and_nothing_extends_the_lifetime() {
        let sessions = sessions();
        let (polled, used) = (start(&sessions, "alice"), start(&sessions, "alice"));
        for expected in [(true, true), (false, true), (false, true), (false, false)] {
            advance(2 * MINUTE).await;
            let polled = is_valid(&sessions, polled, Activity::Background).await;
            assert_eq!((polled, is_valid(&sessions, used, Activity::User).await), expected);
        }
        sessions.remove_expired();
        assert!(sessions.table.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_ends_permanently_when_its_credentials_stop_identifying_its_user() {
        let member = CallerIdentity::new(Principal::user("alice"), Groups::new(["g"]).unwrap());
        let member = Login { identity: member, ..login("alice") };
        let set_again = Login { password_version: vec![2], ..login("alice") };
        for verified in [None, Some(login("bob")), Some(member), Some(set_again)] {
            let sessions = sessions();
            let key = start(&sessions, "alice");
            let resume = || sessions.resume(key, Activity::User, |_| ready(verified.clone()));
            assert_eq!(resume().await, Some(CallerIdentity::user("alice")));
            advance(VERIFICATION_INTERVAL).await;
            assert_eq!(resume().await, None);
            assert!(!is_valid(&sessions, key, Activity::User).await);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_user_cannot_displace_the_sessions_of_others() {
        let sessions = sessions();
        let (alice, first) = (start(&sessions, "alice"), start(&sessions, "bob"));
        advance(MINUTE).await;
        for _ in 0..SESSIONS {
            start(&sessions, "bob");
        }
        assert_eq!(sessions.table.lock().len(), SESSIONS_PER_USER + 1);
        assert!(is_valid(&sessions, alice, Activity::User).await);
        assert!(!is_valid(&sessions, first, Activity::User).await);
        for user in 0..SESSIONS {
            start(&sessions, &user.to_string());
        }
        assert_eq!(sessions.table.lock().len(), SESSIONS);
    }
}
