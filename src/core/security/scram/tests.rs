use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use proptest::prelude::*;

use super::*;
use crate::security::Secret;

const HASH: ScramHash = ScramHash::Sha256;
// The example of RFC 7677, section 3.
const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
const PROOF: &str = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
const VERIFIER: &str = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";

fn example(password: &str) -> (ClientExchange, ServerExchange, Vec<u8>) {
    static CREDENTIAL: std::sync::LazyLock<ScramCredential> = std::sync::LazyLock::new(|| {
        let salt = BASE64.decode(SALT).unwrap();
        let salted = HASH.salted_password("pencil", &salt, 4096);
        ScramCredential::from_salted_password(HASH, &salted, &salt, 4096)
    });
    let (client, first) =
        ClientExchange::with_nonce(HASH, "user", Secret::new(password), false, CLIENT_NONCE.into());
    let first = ClientFirst::parse(&first).unwrap();
    let (server, challenge) =
        ServerExchange::with_nonce(HASH, first, CREDENTIAL.clone(), SERVER_NONCE);
    (client, server, challenge)
}

fn example_final() -> Vec<u8> {
    format!("c=biws,r={CLIENT_NONCE}{SERVER_NONCE},p={PROOF}").into_bytes()
}

#[test]
fn both_sides_reproduce_the_rfc_example() {
    let (mut client, server, challenge) = example("pencil");
    assert_eq!(client.prove(&challenge).unwrap(), example_final());
    assert_eq!(server.finish(&example_final()).unwrap(), VERIFIER.as_bytes());
    client.finish(VERIFIER.as_bytes()).unwrap();
    assert_eq!(client.finish(b"v=AAAA"), Err(ScramError::ServerSignature));
    assert!(server.credential().matches_password(HASH, "pencil"));
    assert!(!server.credential().matches_password(HASH, "pencil "));
}

#[test]
fn a_wrong_password_and_a_replayed_proof_fail() {
    let (mut client, server, challenge) = example("crayon");
    assert_eq!(server.finish(&client.prove(&challenge).unwrap()), Err(ScramError::Proof));
    let first = ClientFirst::parse(format!("n,,n=user,r={CLIENT_NONCE}").as_bytes()).unwrap();
    let (fresh, _) = ServerExchange::start(HASH, first, server.credential().clone());
    assert_eq!(fresh.finish(&example_final()), Err(ScramError::Nonce));
}

#[test]
fn a_client_rejects_a_weak_or_costly_challenge() {
    for count in [1, 4095, 16385] {
        let challenge = format!("r={CLIENT_NONCE}x,s={SALT},i={count}");
        let result = example("pencil").0.prove(challenge.as_bytes());
        assert_eq!(result, Err(ScramError::Iterations(count)));
    }
    assert_eq!(example("pencil").0.finish(b""), Err(ScramError::ServerSignature));
}

#[test]
fn a_first_message_cannot_request_another_identity() {
    assert_eq!(ClientFirst::parse(b"n,a=admin,n=eve,r=1"), Err(ScramError::Impersonation));
    assert_eq!(ClientFirst::parse(b"n,a=eve,n=eve,r=1").unwrap().user, "eve");
    for message in ["p=tls-unique,,n=eve,r=1", "n,,n=,r=1", "n,,n=e=ve,r=1", "n,,m=x,n=eve,r=1"] {
        let result = ClientFirst::parse(message.as_bytes());
        assert!(matches!(result, Err(ScramError::Malformed(_))), "{message}");
    }
}

#[test]
fn a_decoy_keeps_its_salt() {
    let salt = |user| ScramCredential::decoy(HASH, b"seed", user).salt;
    assert_eq!(salt("eve"), salt("eve"));
    assert_ne!(salt("eve"), salt("mallory"));
}

#[test]
fn salts_have_the_form_that_kafkas_tools_give_them() {
    assert_eq!(salt_from(&[0xff; 17]), b"1omfro7zwmumr3umxudzyj6scf");
    for salt in [random_salt(), ScramCredential::decoy(HASH, b"seed", "eve").salt] {
        assert!(salt.iter().all(|byte| byte.is_ascii_digit() || byte.is_ascii_lowercase()));
    }
}

proptest! {
    #[test]
    fn any_user_name_survives_the_first_message(user in "[a=,2C3Dé]{1,12}", is_token: bool) {
        let (_, message) = ClientExchange::start(HASH, &user, Secret::new("p"), is_token);
        let first = ClientFirst::parse(&message).unwrap();
        prop_assert_eq!((first.user, first.is_token), (user, is_token));
    }

    #[test]
    fn an_accepted_first_message_has_a_user(message in "[ny],(a=a)?,[nra=,é2C]{0,16}") {
        if let Ok(first) = ClientFirst::parse(message.as_bytes()) {
            prop_assert!(!first.user.is_empty());
        }
    }

    #[test]
    fn a_changed_final_message_is_rejected(at: prop::sample::Index, byte: u8, truncate: bool) {
        let mut message = example_final();
        let at = at.index(message.len());
        if truncate { message.truncate(at) } else { message[at] = byte }
        let is_accepted = example("pencil").1.finish(&message).is_ok();
        prop_assert_eq!(is_accepted, message == example_final());
    }
}
