//! `ottla tenant`, and what the clients of a tenant can and cannot do.

use std::{fs, os::unix::fs::PermissionsExt as _, sync::Arc};

use ottla_client::{
    Client, ClientConfig, ClientError, ClientSecurity, Consumer, ConsumerConfig, NewTopic,
    Partition, Producer, ProducerConfig, TcpConnect, TransactionFilter, WireError,
};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{process::Command, time::timeout};

use super::{requests::AUTHORIZER, sasl::serve_sasl};
use crate::{
    common::{LONG, TestNode, eventually, record, serve_with},
    remote_store::STORE_KEY,
};

const ADMIN: (&str, &str) = ("super.users", "User:ANONYMOUS;User:root");

/// A node whose plaintext listener is the administrator's. Tenants use the SASL listener.
struct Fixture {
    node: TestNode,
    directory: TempDir,
}

impl Fixture {
    async fn start() -> Self {
        Self::start_with(&[]).await
    }

    async fn start_with(settings: &[(&str, &str)]) -> Self {
        let common = [
            AUTHORIZER[0],
            ADMIN,
            ("group.initial.rebalance.delay.ms", "0"),
            ("offsets.topic.num.partitions", "1"),
            ("transaction.state.log.num.partitions", "1"),
        ];
        let node = serve_sasl(&[&common[..], settings].concat()).await;
        let directory = TempDir::new().unwrap();
        fs::write(directory.path().join("input"), "one\n").unwrap();
        Self { node, directory }
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    /// The option that points client settings at the SASL listener.
    fn listener(&self) -> String {
        format!("--client-bootstrap {}", self.node.address_of("OUTSIDE"))
    }

    /// Runs `tenant ARGUMENTS` and saves the client settings in the fixture's directory.
    async fn provision(&self, arguments: &str, code: i32, expected: &str) {
        let directory = self.directory.path().display();
        let line = format!("tenant {arguments} {} --settings-dir {directory}", self.listener());
        self.admin(&line, code, expected).await;
    }

    async fn admin(&self, line: &str, code: i32, expected: &str) {
        self.node.command(line).await.assert(code, expected);
    }

    async fn json(&self, line: &str) -> Value {
        let output = self.node.command(&format!("{line} -o json")).await;
        output.assert(0, "");
        serde_json::from_str(&output.text).unwrap()
    }

    /// Runs `ottla` with nothing but the tenant's Java settings.
    async fn tenant(&self, name: &str, line: &str, code: i32, expected: &str) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
        command.env("OTTLA_PROFILE", "").current_dir(&self.directory).kill_on_drop(true);
        command.args(line.split(' ')).arg("--command-config").arg(format!("{name}.properties"));
        let output = timeout(LONG, command.output()).await.unwrap().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && text.contains(expected), "{line}: {text}");
    }

    /// A client with the tenant's librdkafka settings.
    fn client(&self, name: &str) -> Client {
        let text = fs::read_to_string(self.path(&format!("{name}.kcat.conf"))).unwrap();
        client(&text.lines().filter_map(|line| line.split_once('=')).collect::<Vec<_>>())
    }
}

fn client(settings: &[(&str, &str)]) -> Client {
    let servers = settings.iter().find(|(key, _)| *key == "bootstrap.servers").unwrap().1;
    let config = ClientConfig {
        bootstrap: vec![servers.to_owned()],
        operation_timeout: LONG / 2,
        ..ClientConfig::default()
    };
    let security = ClientSecurity::from_settings(settings.iter().copied()).unwrap();
    Client::with_security(config, security, Arc::new(TcpConnect)).unwrap()
}

async fn topic_names(client: &Client) -> Result<Vec<String>, ClientError> {
    Ok(client.describe_topics(&[]).await?.iter().map(|topic| topic.name.to_string()).collect())
}

async fn create_topic(client: &Client, name: &str, partitions: i32) -> Result<(), ClientError> {
    let topic = NewTopic { name: name.into(), partitions: Some(partitions), ..NewTopic::default() };
    client.create_topic(&topic, false).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_cannot_list_read_or_write_the_resources_of_another() {
    let fixture = Fixture::start().await;
    fixture.node.create_topic("internal").await;
    // One name starts with the other.
    for name in ["team", "team2"] {
        fixture.provision(&format!("create {name}"), 0, "Created tenant").await;
        for (line, expected) in [
            (format!("topic create {name}.t --partitions 1"), ""),
            (format!("produce {name}.t --file input --transactional-id {name}.tx"), "committed"),
            (format!("consume {name}.t --group {name}.g --from-beginning -n 1"), "one"),
        ] {
            fixture.tenant(name, &line, 0, expected).await;
        }
    }

    let team = fixture.client("team");
    assert_eq!(topic_names(&team).await.unwrap(), ["team.t"]);
    team.refresh_all().await.unwrap();
    assert_eq!(team.view().topics.keys().map(|name| &**name).collect::<Vec<_>>(), ["team.t"]);
    let groups = team.list_groups().await.unwrap();
    assert_eq!(groups.iter().map(|one| &*one.group).collect::<Vec<_>>(), ["team.g"]);
    let ids = team.list_transactions(&TransactionFilter::default()).await.unwrap();
    assert_eq!(ids.iter().map(|one| &*one.transactional_id).collect::<Vec<_>>(), ["team.tx"]);

    for (line, resource) in [
        ("consume team2.t --from-beginning --until-end", "Topic"),
        ("produce team2.t --file input", "Topic"),
        ("topic describe team2.t", "Topic"),
        ("topic delete team2.t", "Topic"),
        ("topic create team2.new", "Topic"),
        ("topic create team_new", "Topic"),
        ("config set --topic team2.t retention.ms=1", "Topic"),
        ("produce team.t --file input --transactional-id team2.tx", "TransactionalId"),
        ("tenant list", "Cluster"),
        ("tenant alter team --partition-limit 999", "Cluster"),
    ] {
        fixture.tenant("team", line, 1, &format!("{resource}AuthorizationFailed")).await;
    }
    let denied = team.committed("team2.g", None).await.unwrap_err();
    assert_eq!(denied.wire(), Some(WireError::GroupAuthorizationFailed));

    let listed = fixture.json("tenant list").await;
    assert_eq!(listed.as_array().unwrap().len(), 2);
    for (row, name) in listed.as_array().unwrap().iter().zip(["team", "team2"]) {
        let fields = ["tenant", "status", "topics", "partitions", "partition_limit", "groups"];
        assert_eq!(json!(fields.map(|key| &row[key])), json!([name, "isolated", 1, 1, 100, 1]));
        assert!(row["bytes"].as_u64() > Some(0), "{row}");
        assert_eq!(row["quotas"]["producer_byte_rate"], json!(10_485_760.0));
    }
    fixture.admin("tenant describe team", 0, "team.g").await;
    fixture.admin("acl add team --operation read --topic team2.t", 0, "").await;
    fixture.admin("tenant describe team2", 0, "not-isolated").await;

    let configured = ["team.g", "team.unused", "team2.g"];
    for group in configured {
        let line = format!("config set --group {group} share.auto.offset.reset=earliest");
        fixture.admin(&line, 0, "").await;
    }

    // Deletion also stops a client that is logged in, and leaves the other tenant alone.
    fixture.admin("tenant delete team --delete-data", 0, "1 topic(s)").await;
    assert!(create_topic(&team, "team.late", 1).await.is_err());
    assert!(fixture.node.node.context().image().topic_by_name("team.t").is_none());
    let groups = fixture.node.client().list_groups().await.unwrap();
    assert_eq!(groups.iter().map(|one| &*one.group).collect::<Vec<_>>(), ["team2.g"]);
    for (group, value) in configured.into_iter().zip(["latest", "latest", "earliest"]) {
        let line = format!("config get --group {group} share.auto.offset.reset");
        assert_eq!(fixture.json(&line).await[0]["value"], value, "{group}");
    }
    assert_eq!(fixture.json("tenant describe team2").await["status"], "isolated");
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_is_throttled_at_its_quotas_and_another_is_not() {
    let fixture = Fixture::start().await;
    fixture.provision("create fast", 0, "10 MiB/s").await;
    let limits = "--producer-byte-rate 1KB --consumer-byte-rate 1KB";
    fixture.provision(&format!("create slow {limits}"), 0, "1 KB/s").await;
    let delays = || {
        ["producer_byte_rate", "consumer_byte_rate"].map(|quota| {
            let name = format!("ottla_quota_throttle_seconds_count{{quota=\"{quota}\"}}");
            fixture.node.metric(&name).unwrap_or(0.0) > 0.0
        })
    };
    for (name, is_throttled) in [("fast", false), ("slow", true)] {
        let topic = format!("{name}.t");
        create_topic(&fixture.client(name), &topic, 1).await.unwrap();
        let producer = Producer::new(fixture.client(name), ProducerConfig::default());
        let receipt = producer.send(&topic, Some(0), record("k", Some(vec![7; 3_000]), 1)).await;
        timeout(LONG, receipt.unwrap().delivered()).await.unwrap().unwrap();

        let mut consumer = Consumer::new(fixture.client(name), ConsumerConfig::default());
        consumer.assign([(Partition::new(topic.as_str(), 0), 0)]);
        assert!(consumer.poll(LONG).await.unwrap().is_some());
        eventually(name, || (delays() == [is_throttled; 2]).then_some(())).await;
    }
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_partition_limit_covers_creation_growth_and_automatic_creation() {
    let fixture = Fixture::start().await;
    fixture.provision("create shop --partition-limit 3", 0, "3 partitions").await;
    let shop = fixture.client("shop");
    create_topic(&shop, "shop.a", 2).await.unwrap();
    let message = "'shop' has 2 partition(s) and a limit of 3";
    fixture.tenant("shop", "topic create shop.b --partitions 2", 1, message).await;
    fixture.tenant("shop", "topic alter shop.a --partitions 4", 1, message).await;
    fixture.tenant("shop", "topic alter shop.a --config segment.ms=1", 1, "tenant cannot").await;
    fixture.admin("topic create shop.b --partitions 2", 1, message).await;
    shop.refresh(&["shop.fits", "shop.over"], true).await.unwrap();
    assert_eq!(shop.view().errors.get("shop.over"), Some(&WireError::PolicyViolation));
    assert_eq!(topic_names(&shop).await.unwrap(), ["shop.a", "shop.fits"]);

    // Removing the user's rates does not remove the tenant.
    fixture.admin("quota remove --user shop", 0, "").await;
    fixture.admin("tenant list", 0, "3/3").await;
    fixture.admin("tenant alter shop --partition-limit 1", 0, "more than its limit").await;
    fixture.admin("tenant alter shop --partition-limit 5", 0, "Updated").await;
    shop.create_partitions("shop.a", 4).await.unwrap();
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_is_printed_once_and_can_be_replaced() {
    let fixture = Fixture::start().await;
    let created = fixture.json(&format!("tenant create shop {}", fixture.listener())).await;
    let printed = created["client_settings"]["java"].as_object().unwrap();
    let printed: Vec<_> = printed.iter().map(|(k, v)| (k.as_str(), v.as_str().unwrap())).collect();
    topic_names(&client(&printed)).await.unwrap();

    fixture.provision("create shop", 1, "--new-password").await;
    fixture.provision("create shop --if-not-exists", 0, "already exists").await;
    topic_names(&client(&printed)).await.unwrap();

    fs::write(fixture.path("shop.properties"), "mine").unwrap();
    fixture.provision("alter shop --new-password", 1, "was not written by").await;
    fs::remove_file(fixture.path("shop.properties")).unwrap();
    fixture.provision("alter shop --new-password", 0, "shop.kcat.conf").await;
    let mode = fs::metadata(fixture.path("shop.kcat.conf")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    topic_names(&fixture.client("shop")).await.unwrap();
    assert!(topic_names(&client(&printed)).await.unwrap_err().authentication().is_some());

    fs::write(fixture.path("password"), "chosen-secret\n").unwrap();
    let line = format!("tenant alter shop --password-file {}", fixture.path("password"));
    let output = fixture.node.command(&line).await;
    output.assert(0, "sasl.password=<password>");
    assert!(!output.text.contains("chosen-secret"));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_resources_need_adoption_and_survive_deletion() {
    let fixture = Fixture::start().await;
    for topic in ["shop.orders", "shop_old"] {
        fixture.node.create_topic(topic).await;
    }
    fixture.provision("create shop", 1, "- topic shop.orders").await;
    fixture
        .admin(&format!("user create app --password-file {}", fixture.path("input")), 0, "")
        .await;
    fixture.provision("create app", 1, "user app has a password").await;
    assert_eq!(fixture.json("tenant list").await, json!([]));

    fixture.provision("create app --adopt", 0, "keeps its password").await;
    let kept = fs::read_to_string(fixture.path("app.kcat.conf")).unwrap();
    fs::write(fixture.path("app.kcat.conf"), kept.replace("<password>", "one")).unwrap();
    topic_names(&fixture.client("app")).await.unwrap();
    fixture.admin("quota set --default-user --request-percentage 50", 0, "").await;
    fixture.provision("create shop --adopt", 0, "from creating shop.old").await;
    assert_eq!(fixture.json("tenant describe shop").await["quotas"]["request_percentage"], 50.0);
    assert_eq!(topic_names(&fixture.client("shop")).await.unwrap(), ["shop.orders"]);

    fixture.admin("quota set --user shop --client-id etl --request-percentage 5", 0, "").await;
    fixture.admin("tenant delete shop", 0, "1 topic(s) under 'shop.' remain").await;
    assert!(fixture.node.node.context().image().topic_by_name("shop.orders").is_some());
    assert_eq!(fixture.json("quota list --user shop").await, json!([]));
    fixture.admin("acl remove shop --all", 1, "no such ACL").await;
    fixture.admin("user describe shop", 1, "does not exist").await;
    fixture.admin("tenant delete shop", 1, "tenant shop does not exist").await;
    fixture.admin("tenant delete shop --if-exists", 0, "does not exist").await;
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_creation_that_fails_halfway_grants_nothing_and_can_be_repeated() {
    let fixture = Fixture::start().await;
    // This administrator may set quotas, but may not change ACLs or users.
    let login = format!(
        "bootstrap.servers={}\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n\
         sasl.username=alice\nsasl.password=alice-secret\n",
        fixture.node.address_of("OUTSIDE")
    );
    fs::write(fixture.path("alice.properties"), login).unwrap();
    fixture.admin("acl add alice --cluster --operation describe,alter-configs", 0, "").await;
    let create = "tenant create shop --partition-limit 7 --settings-dir .";
    fixture.tenant("alice", create, 1, "only partly created").await;
    let partial = fixture.json("tenant describe shop").await;
    assert_eq!((&partial["status"], &partial["mechanisms"]), (&json!("incomplete"), &json!([])));

    fixture.admin("acl add alice --cluster --operation alter", 0, "").await;
    fixture.tenant("alice", create, 0, "Created tenant shop").await;
    create_topic(&fixture.client("shop"), "shop.t", 7).await.unwrap();
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenants_size_in_the_object_store_is_shown() {
    let bucket = TempDir::new().unwrap();
    let url = format!("file://{}", bucket.path().display());
    let settings =
        [("ottla.remote.url", &*url), STORE_KEY, ("ottla.remote.upload.interval.ms", "100")];
    let fixture = Fixture::start_with(&settings).await;
    let node = &fixture.node;
    fixture.provision("create shop", 0, "").await;
    node.create_topic("shop.a").await;
    assert!(!node.command("tenant list").await.text.contains("REMOTE"));
    node.create_topic_with("shop.b", &[("remote.storage.enable", "true"), ("retention.ms", "-1")])
        .await;
    node.produce("shop.b", [record("k", Some(vec![1]), 1_000)]).await.remove(0).unwrap();
    let stored =
        || node.metric("ottla_remote_stored_bytes{kind=\"tiered\"}").filter(|it| *it > 0.0);
    let stored = eventually("the record is uploaded", stored).await as u64;
    let tenant = fixture.json("tenant describe shop").await;
    let sizes = [&tenant, &tenant["topic_details"][0], &tenant["topic_details"][1]];
    assert_eq!(sizes.map(|it| it["remote_bytes"].as_u64()), [stored, 0, stored].map(Some));
    fixture.admin("tenant list", 0, "REMOTE").await;
    fixture.admin("tenant describe shop", 0, "remote size").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_tenant_is_created_unless_it_would_be_isolated() {
    for (settings, cause) in [
        (&[][..], "has no authorizer"),
        (AUTHORIZER, "allow.everyone.if.no.acl.found=true"),
        (&[AUTHORIZER[0], ADMIN][..], "no node enables SCRAM"),
    ] {
        let node = serve_with(settings).await;
        node.command("tenant create shop").await.assert(1, cause);
        node.command("tenant list -o json").await.assert(0, "[]");
        node.stop().await;
    }

    let fixture = Fixture::start().await;
    for name in ["a.b", "a_b", "Shop", "User:shop", "*"] {
        fixture.admin(&format!("tenant create {name}"), 2, "lower-case letters").await;
    }
    fixture.admin("tenant create shop --partition-limit 0", 2, "at least 1").await;
    fixture.admin("tenant alter shop", 2, "nothing to change").await;
    fixture.provision("create root --adopt", 1, "is a superuser").await;
    fixture.admin("acl add User:* --operation read --topic *", 0, "").await;
    fixture.provision("create shop --adopt", 1, "gives other tenants access").await;
    assert_eq!(fixture.json("quota list").await, json!([]));
    fixture.admin("acl remove User:* --all", 0, "").await;
    fixture.admin("tenant create shop --no-password", 0, "Created tenant").await;
    assert_eq!(fixture.json("user list").await, json!([]));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_storage_limit_is_set_reported_enforced_and_removed() {
    let fixture = Fixture::start().await;
    fixture
        .provision("create shop --storage-limit 1KiB", 0, "ottla.storage.limit       1.00 KiB")
        .await;
    fixture.admin("tenant alter shop --storage-limit 0", 2, "expected a positive size").await;
    fixture.node.create_topic("shop.t").await;
    let produce = || fixture.node.produce("shop.t", [record("key", Some(vec![7; 2_000]), 0)]);
    timeout(LONG, async { while produce().await[0].is_ok() {} }).await.unwrap();
    fixture.tenant("shop", "produce shop.t --file input", 1, "--storage-limit SIZE").await;
    assert_eq!(fixture.json("tenant describe shop").await["storage_limit"], json!(1_024));
    fixture.admin("tenant list", 0, "/1.00 KiB").await;
    fixture.admin("quota list --user shop", 0, "ottla.storage.limit").await;
    assert_eq!(fixture.json("quota list --user other").await, json!([]));

    fixture.admin("tenant alter shop --storage-limit none", 0, "unlimited").await;
    assert!(produce().await[0].is_ok());
    fixture.admin("tenant alter shop --storage-limit 1GiB", 0, "1.00 GiB").await;
    fixture.admin("tenant delete shop", 0, "Deleted").await;
    assert!(fixture.node.client().describe_quotas().await.unwrap().is_empty());
}
