//! SCRAM credentials, the bootstrap superuser and delegation tokens.

use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest,
    alter_user_scram_credentials_request::{ScramCredentialDeletion, ScramCredentialUpsertion},
};
use ottla_core::security::scram::{ScramCredential, ScramHash};
use ottla_metadata::records::{DelegationTokenRecord, UserScramCredentialRecord};

use super::*;
use crate::{
    BootstrapSuperuserRequest, DelegationTokenRequest, TokenChange, TokenExpiry,
    principals::tokens::TOKENS_PER_REQUESTER_MAX,
};

fn upsertion(user: &str) -> ScramCredentialUpsertion {
    ScramCredentialUpsertion::default()
        .with_name(text(user))
        .with_mechanism(1)
        .with_iterations(4_096)
        .with_salt("salt".into())
        .with_salted_password(vec![7; 32].into())
}

fn deletion(user: &str) -> ScramCredentialDeletion {
    ScramCredentialDeletion::default().with_name(text(user)).with_mechanism(1)
}

/// A token of alice that expires at 100 and can be renewed until 1,000.
fn token(id: &str) -> DelegationTokenRecord {
    DelegationTokenRecord {
        token_id: id.to_owned(),
        owner: "User:alice".to_owned(),
        requester: "User:service".to_owned(),
        renewers: vec!["User:bob".to_owned()],
        max_timestamp_ms: 1_000,
        expiry_timestamp_ms: 100,
        ..DelegationTokenRecord::default()
    }
}

fn set_expiry(id: &str, user: &str, period_ms: i64, is_renewal: bool) -> TokenChange {
    let (token_id, principal) = (id.to_owned(), format!("User:{user}"));
    TokenChange::SetExpiry(TokenExpiry { token_id, principal, period_ms, is_renewal })
}

impl World {
    /// Returns the error of each user, in the order of their names.
    fn alter_users(
        &mut self,
        deletions: Vec<ScramCredentialDeletion>,
        upsertions: Vec<ScramCredentialUpsertion>,
    ) -> Vec<Option<ResponseError>> {
        let request = AlterUserScramCredentialsRequest::default()
            .with_deletions(deletions)
            .with_upsertions(upsertions);
        let response = self.submit(Request::AlterUserScramCredentials(request));
        let Response::AlterUserScramCredentials(response) = response else { panic!() };
        response.results.iter().map(|one| ResponseError::try_from_code(one.error_code)).collect()
    }

    fn bootstrap_superuser(&mut self, name: &str, salt: &[u8]) -> i32 {
        let hash = ScramHash::Sha256;
        let credential = ScramCredential::from_salted_password(hash, &[1; 32], salt, 4_096);
        let credentials = vec![UserScramCredentialRecord::new(name, hash, Some(&credential))];
        let request = BootstrapSuperuserRequest { name: name.to_owned(), credentials };
        let response = self.submit(Request::BootstrapSuperuser(request));
        let Response::BootstrapSuperuser(response) = response else { panic!() };
        response.error_code
    }

    fn salt(&self, user: &str) -> Option<&[u8]> {
        self.image.scram_credential(user, ScramHash::Sha256).map(|found| &found.salt[..])
    }

    fn change_token(&mut self, now_ms: i64, change: TokenChange) -> Result<i64, ResponseError> {
        let request = DelegationTokenRequest { now_ms, change: Some(change), user: None };
        let response = self.submit(Request::DelegationToken(request));
        let Response::DelegationToken(response) = response else { panic!() };
        let error = ResponseError::try_from_code(response.error_code.try_into().unwrap());
        error.map_or(Ok(response.expiry_timestamp_ms), Err)
    }

    /// One step of the random test.
    pub(super) fn change_credentials(&mut self, name: &str, action: u8) {
        let now_ms = i64::try_from(self.now_ms / 100).unwrap();
        match action % 7 {
            0 => drop(self.alter_users(Vec::new(), vec![upsertion(name)])),
            1 => drop(self.alter_users(vec![deletion(name)], Vec::new())),
            2 => assert_eq!(self.bootstrap_superuser(name, b"first"), 0),
            3 => _ = self.change_token(now_ms, TokenChange::Create(token(name))),
            4 => _ = self.change_token(now_ms, set_expiry(name, "bob", 2_000, true)),
            5 => _ = self.change_token(now_ms, set_expiry(name, "alice", -1, false)),
            _ => _ = self.change_token(now_ms, TokenChange::RemoveExpired(())),
        }
    }
}

#[test]
fn each_user_of_a_request_is_validated_separately() {
    use ResponseError::*;
    let mut world = World::new();
    let long = "x".repeat(4_097);
    let cases = [
        (upsertion(""), Some(UnacceptableCredential)),
        (upsertion("a"), None),
        (upsertion("b").with_iterations(16_384), None),
        (upsertion("c").with_iterations(16_385), Some(UnacceptableCredential)),
        (upsertion("d").with_iterations(4_095), Some(UnacceptableCredential)),
        (upsertion("e").with_iterations(-1), Some(UnacceptableCredential)),
        (upsertion("f").with_mechanism(0), Some(UnsupportedSaslMechanism)),
        (upsertion("g").with_mechanism(2), Some(UnacceptableCredential)),
        (upsertion("h").with_salted_password("".into()), Some(UnacceptableCredential)),
        (upsertion("i").with_salt(vec![0; 1_025].into()), Some(UnacceptableCredential)),
        (upsertion(&long), Some(UnacceptableCredential)),
    ];
    let (upsertions, expected): (Vec<_>, Vec<_>) = cases.into_iter().unzip();
    assert_eq!(world.alter_users(Vec::new(), upsertions), expected);
    assert_eq!(world.image.scram_users().collect::<Vec<_>>(), ["a", "b"]);

    let deletions = vec![deletion("a"), deletion("b"), deletion("c")];
    let upsertions = vec![upsertion("a"), upsertion("c"), upsertion("d"), upsertion("d")];
    let expected = [Some(DuplicateResource), None, Some(ResourceNotFound), Some(DuplicateResource)];
    assert_eq!(world.alter_users(deletions, upsertions), expected);
    world.fail_over();
    assert_eq!(world.image.scram_users().collect::<Vec<_>>(), ["a"]);
}

#[test]
fn the_bootstrap_superuser_is_created_once_and_replaces_no_user() {
    let mut world = World::new();
    assert_eq!(world.bootstrap_superuser("admin", b"first"), 0);
    assert_eq!(world.bootstrap_superuser("admin", b"second"), 0);
    assert_eq!(world.salt("admin"), Some(&b"first"[..]));
    world.alter_users(Vec::new(), vec![upsertion("ops")]);
    world.bootstrap_superuser("ops", b"second");
    assert_eq!(world.salt("ops"), Some(&b"salt"[..]));

    world.alter_users(vec![deletion("admin"), deletion("ops")], Vec::new());
    world.fail_over();
    for name in ["admin", "ops"] {
        assert_eq!(world.bootstrap_superuser(name, b"third"), 0);
        assert_eq!(world.salt(name), None);
    }
}

#[test]
fn a_token_is_renewed_by_its_owner_or_a_renewer_until_it_expires() {
    use ResponseError::{
        DelegationTokenExpired as Expired, DelegationTokenNotFound as NotFound,
        DelegationTokenOwnerMismatch as Mismatch,
    };
    let mut world = World::new();
    for (now_ms, change, expected) in [
        (0, TokenChange::Create(token("a")), Ok(100)),
        (0, TokenChange::Create(token("a")), Err(ResponseError::DuplicateResource)),
        (0, set_expiry("b", "alice", 5, true), Err(NotFound)),
        (0, set_expiry("a", "service", 5, true), Err(Mismatch)),
        (0, set_expiry("a", "mallory", -1, false), Err(Mismatch)),
        (100, set_expiry("a", "bob", 200, true), Ok(300)),
        (300, set_expiry("a", "alice", i64::MAX, true), Ok(1_000)),
        (400, set_expiry("a", "bob", 0, false), Ok(400)),
        (401, set_expiry("a", "alice", 5, true), Err(Expired)),
        (401, set_expiry("a", "alice", 5, false), Err(Expired)),
        (401, set_expiry("a", "mallory", 5, true), Err(Expired)),
        (401, set_expiry("a", "mallory", 5, false), Err(Mismatch)),
        (402, set_expiry("a", "alice", -1, false), Ok(402)),
        (402, set_expiry("a", "alice", -1, false), Err(NotFound)),
    ] {
        assert_eq!(world.change_token(now_ms, change.clone()), expected, "{now_ms} {change:?}");
        world.fail_over();
    }
}

#[test]
fn tokens_are_limited_per_requester_and_expired_ones_are_removed() {
    let mut world = World::new();
    let records = (0..TOKENS_PER_REQUESTER_MAX).map(|n| token(&n.to_string()).into());
    world.apply(&[Batch::new(records.collect())]);
    let mut create = |token| world.change_token(0, TokenChange::Create(token));
    assert_eq!(create(token("a")), Err(ResponseError::PolicyViolation));
    let requester = "User:other".to_owned();
    let other = DelegationTokenRecord { requester, expiry_timestamp_ms: 101, ..token("a") };
    let large = DelegationTokenRecord { renewers: vec!["x".repeat(8 << 10)], ..other.clone() };
    assert_eq!(create(large), Err(ResponseError::PolicyViolation));
    let shared = DelegationTokenRecord { renewers: vec![String::new(); 17], ..other.clone() };
    assert_eq!(create(shared), Err(ResponseError::PolicyViolation));
    assert_eq!(create(other), Ok(101));

    world.change_token(101, TokenChange::RemoveExpired(())).unwrap();
    world.fail_over();
    assert_eq!(world.image.delegation_tokens().keys().map(|id| &**id).collect::<Vec<_>>(), ["a"]);
}

#[test]
fn the_last_credential_of_a_user_takes_its_tokens_along() {
    let mut world = World::new();
    let sha_512 = upsertion("alice").with_mechanism(2).with_salted_password(vec![7; 64].into());
    world.alter_users(Vec::new(), ["alice", "bob", "service"].map(upsertion).into());
    world.alter_users(Vec::new(), vec![sha_512]);
    let (carol, dave) = ("User:carol".to_owned(), "User:dave".to_owned());
    let requested = DelegationTokenRecord { owner: carol.clone(), ..token("requested") };
    let renewed = DelegationTokenRecord { owner: carol, requester: dave, ..token("renewed") };
    for token in [token("owned"), requested, renewed] {
        world.change_token(0, TokenChange::Create(token)).unwrap();
    }
    for (deletion, remaining) in [
        (deletion("alice"), "owned renewed requested"),
        (deletion("alice").with_mechanism(2), "renewed requested"),
        (deletion("service"), "renewed"),
        (deletion("bob"), "renewed"),
    ] {
        assert_eq!(world.alter_users(vec![deletion], Vec::new()), [None]);
        world.fail_over();
        let ids: Vec<_> = world.image.delegation_tokens().keys().map(|id| &**id).collect();
        assert_eq!(ids.join(" "), remaining);
    }
    let renewal = world.change_token(0, set_expiry("renewed", "bob", 5, true));
    assert_eq!(renewal, Err(ResponseError::DelegationTokenOwnerMismatch));

    // A creation that was in flight during the deletion.
    let change = Some(TokenChange::Create(token("late")));
    let request = DelegationTokenRequest { now_ms: 0, change, user: Some("alice".to_owned()) };
    world.submit(Request::DelegationToken(request));
    assert!(!world.image.delegation_tokens().contains_key("late"));
}
