//! Groups and roles: their clients, their commands, and a cluster that had their ACLs before.

use std::{fs, sync::Arc};

use kafka_protocol::messages::{
    CreateAclsRequest, DeleteAclsRequest, MetadataRequest, UpdateFeaturesRequest,
    update_features_request::FeatureUpdateKey,
};
use ottla_client::{
    Client, ClientConfig, ClientError, ClientSecurity, Consumer, ConsumerConfig, NewTopic,
    Partition, Producer, ProducerConfig, TcpConnect, WireError,
};
use ottla_core::security::Secret;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{net::TcpStream, process::Command, time::timeout};

use super::{
    audit::{TO_TOPIC, events, fields},
    oauth::{Key, jwks},
    requests::{AUTHORIZER, READ, TOPIC, all_acls, allow, any_acl, text},
};
use crate::common::{
    LONG, Machine, TestCluster, TestNode, call, record,
    secure::{authenticate, handshake},
};

/// A node with the topic `t`. Its plaintext listener is the administrator's.
struct Fixture {
    node: TestNode,
    key: Key,
    directory: TempDir,
    machine: Machine,
}

impl Fixture {
    async fn start() -> Self {
        let (key, directory, machine) =
            (Key::new("one"), TempDir::new().unwrap(), Machine::default());
        fs::write(directory.path().join("keys"), jwks(&[&key])).unwrap();
        let node = Self::serve(&machine, &directory).await;
        node.create_topic("t").await;
        Self { node, key, directory, machine }
    }

    /// A cluster that stores the ACLs of groups and roles without effect, as releases before 0.5.0 did.
    async fn without_roles() -> Self {
        let fixture = Self::start().await;
        assert_eq!(fixture.set_feature("ottla.roles.version", 0).await, None);
        fixture
    }

    async fn serve(machine: &Machine, directory: &TempDir) -> TestNode {
        let url = format!("file://{}/keys", directory.path().display());
        let settings = [
            AUTHORIZER[0],
            TO_TOPIC,
            ("super.users", "User:ANONYMOUS"),
            ("listeners", "PLAINTEXT://127.0.0.1:0,OUTSIDE://127.0.0.1:0"),
            ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,OUTSIDE:SASL_PLAINTEXT"),
            ("sasl.enabled.mechanisms", "OAUTHBEARER,SCRAM-SHA-256"),
            ("sasl.oauthbearer.jwks.endpoint.url", &url),
            ("sasl.oauthbearer.expected.issuer", "issuer"),
            ("sasl.oauthbearer.expected.audience", "kafka"),
            ("ottla.sasl.oauthbearer.groups.claim", "/groups"),
            ("connection.failed.authentication.delay.ms", "0"),
            ("delegation.token.secret.key", "a secret for tests"),
        ];
        TestCluster::standalone(machine, &settings).await
    }

    async fn restart(self) -> Self {
        self.node.stop().await;
        Self { node: Self::serve(&self.machine, &self.directory).await, ..self }
    }

    async fn admin(&self, lines: &[&str]) {
        for line in lines {
            self.expect(line, 0, "").await;
        }
    }

    async fn expect(&self, line: &str, code: i32, expected: &str) {
        self.node.command(line).await.assert(code, expected);
    }

    async fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.node.command(&format!("{line} -o json")).await.text).unwrap()
    }

    fn file(&self, name: &str, text: &str) -> String {
        let path = self.directory.path().join(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    fn token(&self, groups: &[&str]) -> String {
        self.key.token_with(&json!({ "groups": groups }))
    }

    fn client_with(&self, login: impl FnOnce(&ClientSecurity) -> ClientSecurity) -> Client {
        let bootstrap = vec![self.node.address_of("OUTSIDE").to_string()];
        let config = ClientConfig { bootstrap, operation_timeout: LONG, ..ClientConfig::default() };
        Client::with_security(config, login(&ClientSecurity::default()), Arc::new(TcpConnect))
            .unwrap()
    }

    /// A client of alice.
    fn client(&self, groups: &[&str]) -> Client {
        self.client_with(|base| base.with_bearer(&Secret::new(self.token(groups))).unwrap())
    }

    /// Runs `ottla` as alice.
    async fn as_alice(&self, groups: &[&str], line: &str, code: i32, expected: &str) {
        let settings = format!(
            "bootstrap.servers={}\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n\
             sasl.oauthbearer.token.endpoint.url=file://{}\n",
            self.node.address_of("OUTSIDE"),
            self.file("token", &self.token(groups)),
        );
        let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
        command.env("OTTLA_PROFILE", "").kill_on_drop(true).args(line.split(' '));
        command.arg("--command-config").arg(self.file("alice.properties", &settings));
        let output = timeout(LONG, command.output()).await.unwrap().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && text.contains(expected), "{line}: {text}");
    }

    /// Sets a feature as Kafka's tool does, and returns the error message.
    async fn set_feature(&self, name: &str, level: i16) -> Option<String> {
        let update =
            FeatureUpdateKey::default().with_feature(text(name)).with_max_version_level(level);
        let update = update.with_upgrade_type(if level == 0 { 3 } else { 1 });
        let request = UpdateFeaturesRequest::default().with_feature_updates(vec![update]);
        let response = call(&mut self.node.connect().await, &request, 1).await;
        response.error_message.map(|message| message.to_string())
    }
}

fn is_allowed<T>(outcome: Result<T, ClientError>) -> bool {
    use WireError::{ClusterAuthorizationFailed as Cluster, TopicAuthorizationFailed as Topic};
    let Err(error) = outcome else { return true };
    assert!(matches!(error.wire(), Some(Topic | Cluster)), "{error}");
    false
}

async fn writes(client: &Client) -> bool {
    let producer = Producer::new(client.clone(), ProducerConfig::default());
    is_allowed(
        async { producer.send("t", Some(0), record("k", None, 1)).await?.delivered().await }.await,
    )
}

async fn log_in(stream: &mut TcpStream, token: &str) -> Option<String> {
    assert_eq!(handshake(stream, "OAUTHBEARER").await.error_code, 0);
    let response = authenticate(stream, format!("n,,\x01auth=Bearer {token}\x01\x01")).await;
    response.error_message.map(|message| message.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deny_through_the_user_a_group_or_a_role_wins() {
    let fixture = Fixture::start().await;
    fixture
        .admin(&[
            "acl add Role:writers --operation write --topic t",
            "role add writers Group:/eng/pay",
        ])
        .await;
    assert!(!writes(&fixture.client(&["/eng", "pay"])).await);
    let client = fixture.client(&["/eng/pay", "guests"]);
    fixture
        .admin(&["role add own alice", "role add all User:*", "role add visitors Group:guests"])
        .await;
    for (holder, via) in [
        ("User:alice", json!([])),
        ("Group:guests", json!(["Group:guests"])),
        ("Role:own", json!(["Role:own"])),
        ("Role:all", json!(["Role:all"])),
        ("Role:visitors", json!(["Group:guests", "Role:visitors"])),
    ] {
        assert!(writes(&client).await, "before {holder}");
        let deny = format!("{holder} --deny --operation write --topic t");
        fixture.admin(&[&format!("acl add {deny}")]).await;
        assert!(!writes(&client).await, "{holder}");
        let check =
            "acl check alice --in-group /eng/pay --in-group guests --operation write --topic t";
        fixture.expect(check, 1, &format!("DENY WRITE to {holder}")).await;
        let output = fixture.node.command(&format!("{check} -o json")).await;
        let rows: Value =
            serde_json::Deserializer::from_str(&output.text).into_iter().next().unwrap().unwrap();
        assert_eq!(rows[0]["via"], via);
        fixture.admin(&[&format!("acl remove {deny}")]).await;
    }
    let check = "acl check alice --in-group /eng/pay --operation write --topic t";
    fixture.expect(check, 0, "through the member Group:/eng/pay").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_a_member_stops_an_open_consumer() {
    let fixture = Fixture::start().await;
    fixture
        .admin(&["acl add Role:readers --operation read --topic t", "role add readers alice bob"])
        .await;
    let mut consumer = Consumer::new(fixture.client(&[]), ConsumerConfig::default());
    consumer.assign([(Partition::new("t", 0), 0)]);
    fixture.node.produce("t", [record("k", None, 1)]).await;
    assert!(consumer.poll(LONG).await.unwrap().is_some());
    fixture.expect("role remove readers alice carol", 2, "User:carol is not a member").await;
    fixture.admin(&["role remove readers alice"]).await;
    assert!(!is_allowed(consumer.poll(LONG).await));
    let listed = fixture.json("role list").await;
    assert_eq!(listed, json!([{"role": "readers", "members": ["User:bob"], "acls": 1}]));
    fixture.expect("role add readers Role:other", 2, "never another role").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_change_at_reauthentication_and_an_overage_is_rejected() {
    let fixture = Fixture::start().await;
    fixture.admin(&["acl add Group:g199 --operation describe --topic t"]).await;
    let (stream, all) = (
        &mut fixture.node.connect_to("OUTSIDE").await,
        MetadataRequest::default().with_topics(None),
    );
    for (count, visible) in [(200, 1), (199, 0), (200, 1), (0, 0)] {
        let groups = Vec::from_iter((0..count).map(|index| format!("g{index}")));
        assert_eq!(
            log_in(stream, &fixture.key.token_with(&json!({ "groups": groups }))).await,
            None
        );
        assert_eq!(call(stream, &all, 12).await.topics.len(), visible, "{count} groups");
    }
    let overage = fixture.key.token_with(&json!({"_claim_names": {"groups": "src1"}}));
    let error = log_in(stream, &overage).await.unwrap();
    assert!(error.contains("groups overage"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delegation_token_has_the_roles_of_its_owner_and_escapes_no_deny() {
    use ottla_client::SharedToken;
    use ottla_core::security::scram::ScramHash;
    let fixture = Fixture::start().await;
    fixture
        .admin(&[
            "acl add Role:writers Group:g --operation write --topic t",
            "role add writers alice",
        ])
        .await;
    let owner = fixture.client(&["g"]);
    let renewers = [ottla_core::security::Principal::user("alice")];
    let token = owner.create_token(None, &renewers, None).await.unwrap();
    let delegate =
        fixture.client_with(|base| base.with_token(ScramHash::Sha256, &SharedToken::new(&token)));
    assert!(writes(&delegate).await);
    fixture.admin(&["role remove writers alice"]).await;
    assert!(writes(&owner).await && !writes(&delegate).await);
    fixture.admin(&["acl add alice --operation write --topic t", "role add barred alice"]).await;
    fixture.admin(&["acl add Role:barred --deny --operation write --topic t"]).await;
    assert!(!writes(&delegate).await);
    // The token is subject to that DENY, so it is no obstacle.
    owner.renew_token(&token, None).await.unwrap();

    fixture.admin(&["role add barred Group:g", "role remove barred alice"]).await;
    assert!(!writes(&delegate).await);
    owner.renew_token(&token, None).await.unwrap();

    // The token lacks a group that its owner joined later.
    fixture.admin(&["role add barred Group:later", "role remove barred Group:g"]).await;
    let owner = fixture.client(&["g", "later"]);
    let errors = [
        owner.describe_tokens(&[]).await.err(),
        owner.renew_token(&token, None).await.err(),
        owner.expire_token(&token, Some(LONG)).await.err(),
    ];
    let denied = Some(WireError::DelegationTokenAuthorizationFailed);
    assert_eq!(errors.map(|error| error?.wire()), [denied; 3]);
    owner.create_token(None, &[], None).await.unwrap();
    owner.expire_token(&token, None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_job_is_subject_to_a_later_deny_of_its_owners_groups() {
    use ottla_core::security::Principal;
    use ottla_service::security::Owner;
    let fixture = Fixture::start().await;
    fixture
        .admin(&[
            "acl add alice --operation create-tokens --user-principal User:bob",
            "acl add Group:g --operation write --topic t",
        ])
        .await;
    let login = ClientSecurity::default().with_bearer(&Secret::new(fixture.token(&[]))).unwrap();
    let service = super::services::access(&fixture.node, login, None);
    let mut jobs = Vec::new();
    for groups in [vec!["g".to_owned()], Vec::new()] {
        let owner = Owner { principal: Principal::user("bob"), is_user: false, groups };
        let clients = service.owner_clients(&owner).await.unwrap();
        jobs.push(clients.client("job").await.unwrap());
    }
    let (member, other) = (&jobs[0], &jobs[1]);
    assert!(!writes(member).await);
    fixture.admin(&["acl add bob --operation write --topic t"]).await;
    assert!(writes(member).await);
    fixture.admin(&["acl add Group:g --deny --operation write --topic t"]).await;
    assert!(!writes(member).await && writes(other).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_acls_of_groups_and_roles_grant_nothing_until_an_operator_has_seen_them() {
    let fixture = Fixture::without_roles().await;
    fixture
        .expect("acl add Group:g Role:r --operation write --topic t", 0, "are not enabled")
        .await;
    fixture.expect("export --only acls", 0, "would apply in a new cluster").await;

    let fixture = fixture.restart().await;
    fixture.expect("feature upgrade", 0, "review them with 'ottla role enable'").await;
    fixture.expect("feature upgrade ottla.roles.version=1", 1, "2 stored ACL(s)").await;
    assert!(
        fixture.set_feature("ottla.roles.version", 1).await.unwrap().contains("ottla role enable")
    );
    fixture.expect("role add r alice", 0, "are not enabled").await;
    let plan = fixture.json("role enable").await;
    let principals = Vec::from_iter(plan.as_array().unwrap().iter().map(|row| &row["principal"]));
    assert_eq!(principals, ["Group:g", "Role:r", "User:alice"]);
    let client = fixture.client(&["g"]);
    assert!(!writes(&client).await);

    fixture.expect("role enable --execute", 0, "Group:g").await;
    assert!(writes(&client).await);
    assert!(
        fixture.set_feature("ottla.roles.version", 0).await.unwrap().contains("delete them first")
    );
    let fixture = fixture.restart().await;
    assert!(writes(&fixture.client(&[])).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn kafkas_tools_see_the_acls_of_roles_but_no_membership() {
    let fixture = Fixture::start().await;
    let password = fixture.file("password", "secret\n");
    fixture
        .admin(&[
            &format!("user create alice --password-file {password}"),
            "acl add Group:g Role:r --operation read --topic t",
            "acl add Role:r --operation read --masked-topic t",
            "role add r alice Group:g",
        ])
        .await;
    let stream = &mut fixture.node.connect().await;
    let described = call(stream, &all_acls(), 3).await.resources;
    let acls = described
        .iter()
        .flat_map(|it| it.acls.iter().map(|acl| (it.resource_type, &*acl.principal)));
    assert_eq!(Vec::from_iter(acls), [(2, "Group:g"), (2, "Role:r")]);
    let deleted =
        call(stream, &DeleteAclsRequest::default().with_filters(vec![any_acl()]), 3).await;
    assert_eq!(deleted.filter_results[0].matching_acls.len(), 2);
    let listed = fixture.json("role list --member alice").await;
    assert_eq!(listed, json!([{"role": "r", "members": ["Group:g", "User:alice"], "acls": 1}]));

    super::revocation::delete_credential(&fixture.node, "alice").await;
    let details =
        Vec::from_iter(events(&fixture.node).await.iter().map(|it| fields(it, &["detail"])));
    assert!(details.contains(&"delete SCRAM-SHA-256, keeps_role=r".to_owned()), "{details:?}");
    fixture.expect("acl remove alice --all", 0, "ROLE").await;
    assert_eq!(fixture.json("role list --member alice").await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_log_names_the_group_or_role_of_a_decision() {
    let fixture = Fixture::start().await;
    fixture
        .admin(&[
            "acl add Role:r --operation create --topic new",
            "acl add Group:g --operation alter --cluster",
            "acl add Group:g --deny --operation create --topic secret",
            "role add r Group:g",
        ])
        .await;
    let client = fixture.client(&["g"]);
    for (name, expected) in [("new", true), ("secret", false)] {
        let topic = NewTopic { name: name.into(), ..NewTopic::default() };
        assert_eq!(is_allowed(client.create_topic(&topic, false).await), expected);
    }
    fixture.as_alice(&["g"], "role add q bob", 0, "added").await;
    let events = events(&fixture.node).await;
    let own = events.iter().filter(|event| event["principal"] == "User:alice");
    let own = Vec::from_iter(own.map(|event| fields(event, &["kind", "resource", "detail"])));
    for (start, end) in [
        ("login|", "group=g"),
        ("change|topic:new|", ", via=Group:g/Role:r"),
        ("denial|topic:secret|", "operation=CREATE, via=Group:g"),
        ("change|role:q|", ", via=Group:g"),
    ] {
        assert!(
            own.iter().any(|it| it.starts_with(start) && it.ends_with(end)),
            "{start} in {own:#?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_manages_memberships_and_counts_them_in_the_lockout_check() {
    let fixture = Fixture::start().await;
    let right = "- {principal: Role:admins, operations: [alter, describe-configs], cluster: true}\n\
                 - {principal: Role:support, operations: [read], masked_topic: orders., prefixed: true}\n";
    let member = "- {principal: Group:ops, role: admins}\n";
    let deny = "- {principal: Role:q, operations: [alter], cluster: true, deny: true}\n";
    let apply = |acls: &[&str]| {
        let path = fixture.file("acls.yaml", &format!("acls:\n{}", acls.concat()));
        format!("apply -f {path} --prune acls --execute")
    };
    fixture.admin(&[&apply(&[right, member, deny])]).await;
    let exported = fixture.node.command("export --only acls").await.text;
    assert!(exported.contains("role: admins") && exported.contains("masked_topic:"), "{exported}");
    let path = fixture.file("exported.yaml", &exported);
    fixture.expect(&format!("apply -f {path} --prune acls --check"), 0, "No changes").await;

    let (lost, ops) = ("would lose ALTER on the cluster", &["ops"]);
    fixture.as_alice(ops, &apply(&[right, deny]), 2, lost).await;
    fixture
        .as_alice(
            ops,
            &apply(&[right, member, deny, "- {principal: Group:ops, role: q}\n"]),
            2,
            lost,
        )
        .await;
    let other = apply(&["- {principal: bob, role: admins}\n"]);
    fixture.as_alice(ops, &format!("{other} --prefix admins"), 2, lost).await;
    fixture.as_alice(ops, &apply(&[right, "- {principal: alice, role: admins}\n"]), 0, "").await;
    fixture
        .expect(&apply(&["- {principal: bob, role: q, deny: true}\n"]), 2, "a membership allows")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenants_isolation_counts_groups_and_roles() {
    let fixture = Fixture::start().await;
    fixture
        .admin(&[
            "tenant create team --no-password",
            "tenant create other --no-password",
            "acl add Role:r --operation all --topic *",
        ])
        .await;
    for (change, status) in [
        ("role add r operator", "isolated"),
        ("role add r Group:admins", "unverified"),
        ("role add r team", "not-isolated"),
    ] {
        fixture.admin(&[change]).await;
        assert_eq!(fixture.json("tenant list").await[1]["status"], status);
    }
    fixture.admin(&["tenant delete team"]).await;
    assert_eq!(fixture.json("role list --member team").await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_reject_doubtful_names_and_warn_of_acls_that_start_to_apply() {
    let fixture = Fixture::start().await;
    for (principal, code, expected) in [
        ("Group:*", 2, "is no wildcard"),
        ("Role:*", 2, "is no wildcard"),
        ("group:/x", 2, "matches nobody"),
        ("Group: /x", 2, "a space around it"),
        ("User:/x", 2, "write Group:NAME"),
        ("Role:old", 0, "1 new ACL(s) of groups and roles apply immediately"),
    ] {
        let acl = format!("acls:\n- {{principal: '{principal}', operations: [read], topic: t}}\n");
        let apply = format!("apply -f {}", fixture.file("acl.yaml", &acl));
        fixture.expect(&apply, code, expected).await;
    }
    for (line, expected) in [
        ("acl add user:alice --deny --operation read --topic t", "matches nobody"),
        ("acl add alice --deny --operation read --topic orders*", "is not a pattern"),
        ("role add ban alice,bob", "is one name"),
        ("quota set --user * --producer-byte-rate 1MB", "is not a pattern"),
        ("user create *", "is not a pattern"),
    ] {
        fixture.expect(line, 2, expected).await;
    }

    // Kafka's tools can create a doubtful name, but no impossible one.
    let creations = ["user:alice", "User:alice,bob"]
        .map(|principal| allow("*", READ, TOPIC, "t").with_principal(text(principal)));
    let request = CreateAclsRequest::default().with_creations(creations.into());
    let results = call(&mut fixture.node.connect().await, &request, 3).await.results;
    let codes = Vec::from_iter(results.iter().map(|result| result.error_code));
    assert_eq!(codes, [WireError::InvalidRequest.code(), 0]);
    fixture.expect("acl remove alice,bob --operation read --topic t", 0, "Removed").await;

    fixture.admin(&["acl add Group:6f1c --deny --operation read --topic t"]).await;
    fixture.expect("role add ban 6f1c", 0, "User:6f1c is a user").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_explain_a_groups_deny() {
    let fixture = Fixture::start().await;
    fixture
        .admin(&[
            "acl add alice --operation read --topic t --topic other",
            "acl add Role:ban --deny --operation read --topic t",
            "role add ban Group:/ban",
        ])
        .await;
    for (options, code, expected) in [
        ("", 0, "with --in-group"),
        (" --in-group Group:/ban", 1, "DENY READ"),
        (" --in-group /eng,/ban", 2, "repeat --in-group"),
        (" --in-group cn=a,dc=b", 0, "allowed"),
    ] {
        let check = format!("acl check alice --operation read --topic t{options}");
        fixture.expect(&check, code, expected).await;
    }
    let unaffected = fixture.node.command("acl check alice --operation read --topic other").await;
    assert!(!unaffected.text.contains("--in-group"), "{}", unaffected.text);
    fixture.as_alice(&[], "token create", 0, "").await;
    fixture.as_alice(&["/ban"], "token list", 1, "a DENY applies through one of your groups").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_warns_that_the_dormant_acls_of_its_source_start_to_apply() {
    let source = Fixture::without_roles().await;
    let mirror = crate::links::Site::start(&Machine::with_seed(1_000), &[]).await;
    source.admin(&["acl add Role:old --operation read --topic t"]).await;
    let address = source.node.address_of("PLAINTEXT");
    let create = format!("link create l --source {address} --prefix old.");
    let warning = "even if they match nobody at the source";
    mirror.command(&format!("{create} --dry-run")).await.assert(0, warning);
    mirror.command(&format!("{create} --no-acls")).await.assert(0, "");
    mirror.command("link alter l --acls").await.assert(0, warning);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_link_reports_the_members_that_have_more_rights_than_at_its_source() {
    let source = Fixture::start().await;
    let settings = [AUTHORIZER[0], ("super.users", "User:ANONYMOUS")];
    let mirror = crate::links::Site::start(&Machine::with_seed(1_000), &settings).await;
    let bootstrap_servers = vec![source.node.address_of("PLAINTEXT").to_string()];
    mirror
        .create_link(ottla_core::link::LinkSpec {
            bootstrap_servers,
            sync_acls: true,
            ..mirror.as_source()
        })
        .await;
    source
        .admin(&[
            "role add temps alice bob",
            "role add readers carol",
            "acl add Role:readers --operation read --topic t",
            "acl add Role:temps --deny --operation read --topic t",
        ])
        .await;
    let reports = async |expected: &[&str]| {
        let poll = async || {
            let problems = mirror.status().await.problems.into_iter();
            let texts = problems.map(|it| format!("{}: {}", it.subject, it.message));
            let starts = texts.map(|it| it.split(", because").next().unwrap().to_owned());
            starts.eq(expected.iter().copied()).then_some(())
        };
        mirror.until("the link's problems are as expected", poll).await;
    };
    reports(&["role temps: its copied DENY does not apply to User:alice, User:bob"]).await;
    for line in ["role add temps alice bob", "role add readers carol"] {
        mirror.command(line).await.assert(0, "");
    }
    reports(&[]).await;
    source.admin(&["role remove readers carol"]).await;
    reports(&["role readers: its copied ALLOW also applies to User:carol"]).await;
}
