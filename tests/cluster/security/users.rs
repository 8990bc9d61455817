//! SCRAM users: their APIs and commands, and the bootstrap superuser.

use std::{fs, process::Stdio};

use kafka_protocol::messages::{
    alter_user_scram_credentials_request::{ScramCredentialDeletion, ScramCredentialUpsertion},
    describe_user_scram_credentials_request::UserName,
    *,
};
use ottla_core::{
    protocol::ResponseError,
    security::scram::ScramHash::{self, Sha256, Sha512},
};
use ottla_metadata::Release;
use tempfile::NamedTempFile;
use tokio::{io::AsyncWriteExt as _, net::TcpStream, process::Command, time::timeout};

use super::requests::*;
use crate::common::{LONG, Machine, TestCluster, TestNode, call, secure::scram_login};

/// Makes the harness's listener require SCRAM.
pub(super) const SCRAM: &[(&str, &str)] = &[
    ("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT"),
    ("sasl.enabled.mechanisms", "SCRAM-SHA-256,SCRAM-SHA-512"),
    ("connection.failed.authentication.delay.ms", "0"),
];

pub(super) fn password_file(password: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, format!("{password}\n")).unwrap();
    file
}

/// The settings of the superuser `admin`.
pub(super) fn superuser(file: &NamedTempFile) -> [(&str, &str); 2] {
    [
        ("ottla.bootstrap.superuser.name", "admin"),
        ("ottla.bootstrap.superuser.password.file", file.path().to_str().unwrap()),
    ]
}

pub(super) async fn log_in(
    node: &TestNode,
    hash: ScramHash,
    user: &str,
    password: &str,
) -> Option<TcpStream> {
    let mut stream = node.connect().await;
    (scram_login(&mut stream, hash, user, password, false).await.error_code == 0).then_some(stream)
}

/// Sets a user's SCRAM-SHA-256 password.
pub(super) async fn set_password(
    stream: &mut TcpStream,
    user: &str,
    password: &str,
) -> Vec<ResponseError> {
    let upsertion = ScramCredentialUpsertion::default()
        .with_name(text(user))
        .with_mechanism(Sha256.code())
        .with_iterations(4_096)
        .with_salt("salt".into())
        .with_salted_password(Sha256.salted_password(password, b"salt", 4_096).into());
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]);
    errors(&call(stream, &request, 0).await)
}

/// Each described user with its error code and its mechanisms.
async fn describe(stream: &mut TcpStream, users: &[&str]) -> Vec<(String, i16, Vec<i8>)> {
    let users = users.iter().map(|user| UserName::default().with_name(text(user))).collect();
    let request = DescribeUserScramCredentialsRequest::default().with_users(Some(users));
    let results = call(stream, &request, 0).await.results.into_iter().map(|result| {
        let mechanisms = result.credential_infos.iter().map(|info| info.mechanism).collect();
        (result.user.to_string(), result.error_code, mechanisms)
    });
    results.collect()
}

/// Everything that a node's metadata store holds.
pub(super) fn stored_bytes(node: &TestNode) -> Vec<u8> {
    node.node.context().image().writes().flat_map(|(_, value)| value.unwrap()).collect()
}

pub(super) fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[tokio::test]
async fn the_superuser_is_created_once_and_then_needs_no_file() {
    let (machine, file) = (Machine::default(), password_file("first"));
    let settings = [SCRAM, &[AUTHORIZER[0]], &superuser(&file)].concat();
    fs::remove_file(&file).unwrap();
    let failed = TestCluster::try_standalone(Release::THIS, &machine, &settings).await;
    let error = failed.err().unwrap().to_string();
    assert!(error.contains("ottla.bootstrap.superuser.password.file"), "{error}");

    fs::write(&file, "first\n").unwrap();
    let node = TestCluster::standalone(&machine, &settings).await;
    assert!(log_in(&node, Sha256, "admin", "first").await.is_some());
    let admin = &mut log_in(&node, Sha512, "admin", "first").await.unwrap();
    assert_eq!(set_password(admin, "admin", "second").await, []);
    let deletion = ScramCredentialDeletion::default().with_name(text("admin")).with_mechanism(2);
    let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]);
    assert_eq!(errors(&call(admin, &request, 0).await), []);
    node.stop().await;

    fs::remove_file(&file).unwrap();
    let node = TestCluster::standalone(&machine, &settings).await;
    for hash in ScramHash::ALL {
        assert!(log_in(&node, hash, "admin", "first").await.is_none());
    }
    assert!(log_in(&node, Sha256, "admin", "second").await.is_some());
    node.stop().await;
}

#[tokio::test]
async fn users_are_described_by_name_and_only_derived_keys_are_stored() {
    let node = TestCluster::standalone(&Machine::default(), &[]).await;
    let stream = &mut node.connect().await;
    for user in ["alice", "bob"] {
        assert_eq!(set_password(stream, user, "secret").await, []);
    }
    let expected = [
        ("alice".to_owned(), 0, vec![1]),
        ("bob".to_owned(), ResponseError::DuplicateResource.code(), vec![]),
        ("carol".to_owned(), ResponseError::ResourceNotFound.code(), vec![]),
    ];
    assert_eq!(describe(stream, &["bob", "carol", "alice", "bob"]).await, expected);
    let stored = stored_bytes(&node);
    assert!(contains(&stored, b"alice"));
    assert!(!contains(&stored, &Sha256.salted_password("secret", b"salt", 4_096)));
    node.stop().await;
}

#[tokio::test]
async fn the_command_line_manages_users() {
    let machine = Machine::default();
    let node = TestCluster::standalone(&machine, &[]).await;
    let (file, empty) = (password_file("first"), password_file(""));
    let from = |file: &NamedTempFile| format!("--password-file {}", file.path().display());
    let create = |user| format!("user create {user} {}", from(&file));
    node.command(&create("alice --iterations 5000")).await.assert(0, "created");
    node.command(&create("alice")).await.assert(1, "already exists");
    node.command(&create("alice --if-not-exists")).await.assert(0, "exists");
    node.command(&create("User:bob")).await.assert(2, "without its principal type");
    node.command(&format!("user create bob {}", from(&empty))).await.assert(1, "it is empty");
    node.command(&create("bob")).await.assert(0, "created");
    node.command("user list").await.assert(0, "SCRAM-SHA-256,SCRAM-SHA-512");
    node.command("user delete bob").await.assert(0, "deleted");
    node.command("user describe bob").await.assert(1, "does not exist");
    node.command("user delete bob --if-exists").await.assert(0, "not found");

    let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
    command.args(["-b", &node.address.to_string(), "user", "set-password", "alice"]);
    command.args(["--mechanism", "scram-sha-512"]).stdin(Stdio::piped()).stdout(Stdio::null());
    let mut child = command.kill_on_drop(true).spawn().unwrap();
    child.stdin.take().unwrap().write_all(b"with spaces \n").await.unwrap();
    assert!(timeout(LONG, child.wait()).await.unwrap().unwrap().success());
    node.command("user describe alice -o json").await.assert(0, "\"iterations\": 5000");
    node.stop().await;

    let node = TestCluster::standalone(&machine, SCRAM).await;
    assert!(log_in(&node, Sha512, "alice", "with spaces ").await.is_some());
    assert!(log_in(&node, Sha256, "alice", "first").await.is_none());
    assert!(log_in(&node, Sha512, "bob", "first").await.is_none());
    node.stop().await;
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn users_and_acls_reach_a_new_node_in_a_snapshot() {
        let (cluster, file) = (TestCluster::new(2), password_file("admin-secret"));
        let settings = [SCRAM, &superuser(&file), &AUTHORIZER[..1]].concat();
        let first = cluster.start_with(1, &Machine::default(), &[1], &settings);
        first.bootstrap(&[1]).await.unwrap();
        let first = first.serves().await;
        let admin = &mut log_in(&first, Sha256, "admin", "admin-secret").await.unwrap();
        for user in ["alice", "bob"] {
            assert_eq!(set_password(admin, user, "secret").await, []);
        }
        let acl = allow("*", DESCRIBE, CLUSTER, "kafka-cluster").with_principal(text("User:alice"));
        let request = CreateAclsRequest::default().with_creations(vec![acl]);
        assert_eq!(errors(&call(admin, &request, 3).await), []);

        // Fills the log until those records have been truncated from it.
        let context = first.node.context();
        let last = context.image().applied_index();
        let filler = (0..100).map(|n| allow("10.0.0.1", READ, TOPIC, &format!("{n:04000}")));
        let create = CreateAclsRequest::default().with_creations(filler.collect());
        let filter = any_acl().with_host_filter(Some(text("10.0.0.1")));
        let delete = DeleteAclsRequest::default().with_filters(vec![filter]);
        while context.quorum.status().log_start_index <= last {
            assert_eq!(call(admin, &create, 3).await.results[0].error_code, 0);
            assert_eq!(call(admin, &delete, 3).await.filter_results[0].matching_acls.len(), 100);
        }

        let second = cluster.start_with(2, &Machine::default(), &[1], &settings).serves().await;
        let denied = vec![ResponseError::ClusterAuthorizationFailed];
        for (user, expected) in [("alice", vec![]), ("bob", denied)] {
            let stream = &mut log_in(&second, Sha256, user, "secret").await.unwrap();
            let response = call(stream, &DescribeUserScramCredentialsRequest::default(), 0).await;
            assert_eq!(errors(&response), expected, "{user}");
        }
    }
}
