//! The console and a SQL server call services that need a client certificate.

use rcgen::ExtendedKeyUsagePurpose;

use super::*;

/// A node, with a Connect worker and a SQL server on its SASL listener.
struct Site<'a> {
    ca: &'a TestCa,
    /// The settings of every node.
    settings: Vec<(&'static str, String)>,
    sql_url: String,
    _processes: (Server<'a>, Child, Child),
}

async fn start_service(ca: &TestCa, name: &str, settings: &str) -> (Child, String) {
    let (file, log) = (format!("{name}.properties"), ca.directory().join(format!("{name}.log")));
    fs::write(ca.directory().join(&file), settings).unwrap();
    let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_ottla")).with_file_name(name));
    command.arg(file).current_dir(ca.directory()).kill_on_drop(true);
    let process = command.stdout(Stdio::piped()).stderr(fs::File::create(&log).unwrap()).spawn();
    let mut process = process.expect("run `cargo build --workspace --bins`, or use scripts/test");
    let mut lines = BufReader::new(process.stdout.as_mut().unwrap()).lines();
    let line = timeout(LONG, lines.next_line()).await.unwrap().unwrap();
    let line = line.unwrap_or_else(|| panic!("{name} exited: {:?}", fs::read_to_string(log)));
    (process, line.rsplit(' ').next().unwrap().to_owned())
}

async fn start_node<'a>(ca: &'a TestCa, id: u32, settings: &[(&str, String)]) -> Server<'a> {
    let settings = Vec::from_iter(settings.iter().map(|(key, value)| (*key, value.as_str())));
    let mut server = Server::start(ca.directory(), id, &settings).await;
    server.url = server.url.replace("http:", "https:");
    server.until_ready().await;
    server
}

impl<'a> Site<'a> {
    /// The arguments are the `ssl.client.auth` of the SASL listener and of the services.
    async fn start(ca: &'a TestCa, of_cluster: &str, of_services: &str) -> Self {
        run(ottla(ca.directory()).args(["cert", "secret", "--file", "secret"])).await;
        let (key_store, trust_store) = (ca.key_store("server"), ca.trust_store());
        let settings = [
            ("listeners", "SASL_SSL://127.0.0.1:0"),
            ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
            ("ottla.bootstrap.scram.users", "admin=admin-secret,alice=alice-secret"),
            ("listener.name.sasl_ssl.ssl.client.auth", of_cluster),
            ("listener.name.ottla_http.ssl.client.auth", "requested"),
            ("ssl.keystore.location", &key_store),
            ("ssl.truststore.location", &trust_store),
            ("ottla.http.tls.enable", "true"),
            ("ottla.cluster.secret.file", "secret"),
            ("delegation.token.secret.key", "the key of the tokens"),
            ("offsets.topic.num.partitions", "1"),
            ("transaction.state.log.num.partitions", "1"),
            ("group.initial.rebalance.delay.ms", "0"),
            AUTHORIZER,
            // A request that the services' certificate identified would succeed.
            ("super.users", "User:admin;User:alice;User:CN=alice;User:CN=server"),
        ];
        let mut settings = settings.map(|(key, value)| (key, value.to_owned())).to_vec();
        let first = [&settings[..], &[("ottla.bootstrap.voters", "1".to_owned())]].concat();
        let node = start_node(ca, 1, &first).await;

        let common = format!(
            "bootstrap.servers={}\nsecurity.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-256\n\
             sasl.username=admin\nsasl.password=admin-secret\nlisteners=https://127.0.0.1:0\n\
             ssl.keystore.location={key_store}\nssl.truststore.location={trust_store}\n\
             ssl.client.auth={of_services}",
            node.kafka
        );
        let key = "secret.key=the key of this test has enough characters";
        let own = "offset.storage.partitions=1\nstatus.storage.partitions=1";
        let own = format!("{common}\nottla.connect.{key}\n{own}");
        let (worker, worker_url) = start_service(ca, "ottla-connect", &own).await;
        let own = format!(
            "{common}\nottla.sql.{key}\nstate.dir=state\nksql.connect.url={worker_url}\n\
             ksql.connect.ssl.truststore.location={trust_store}"
        );
        let (sql, sql_url) = start_service(ca, "ottla-sql", &own).await;
        settings.extend([
            ("ottla.seeds", node.logged_address("listening for other nodes").await),
            ("ottla.console.connect.urls", worker_url),
            ("ottla.console.sql.urls", sql_url.clone()),
            ("ottla.console.connect.ca.file", trust_store.clone()),
            ("ottla.console.sql.ca.file", trust_store),
        ]);
        Self { ca, settings, sql_url, _processes: (node, worker, sql) }
    }

    /// Starts a node whose console knows the services.
    async fn console(&self, id: u32, more: Settings<'_>) -> Server<'a> {
        let mut settings = self.settings.clone();
        settings.extend(more.iter().map(|(key, value)| (*key, (*value).to_owned())));
        let server = start_node(self.ca, id, &settings).await;
        server.logged("started the console").await;
        server
    }

    /// Sends a request as Alice. Returns the body of an error, and waits while a service starts.
    async fn send(&self, factors: Factors, url: &str, body: Option<Value>) -> Result<(), String> {
        let key_store = (factors != Factors::Password).then(|| self.ca.key_store("alice"));
        let client = client(self.ca, key_store.as_deref());
        let served = async {
            loop {
                let mut request = match &body {
                    Some(body) => client.post(url).body(body.to_string()),
                    None => client.get(url),
                };
                if factors != Factors::Certificate {
                    request = request.basic_auth("alice", Some("alice-secret"));
                }
                let response = request.header("content-type", "application/json").send().await;
                let response = response.unwrap();
                let (status, text) = (response.status(), response.text().await.unwrap());
                if status != 503 && !text.contains("has not reached") && !text.contains("starting")
                {
                    return if status == 200 { Ok(()) } else { Err(text) };
                }
            }
        };
        timeout(LONG, served).await.unwrap()
    }

    /// The results of the console's requests to the worker and to the SQL server.
    async fn through(&self, console: &Server<'_>, factors: Factors) -> [Result<(), String>; 2] {
        let url = |path| format!("{}/api/v1/{path}", console.url);
        let of_worker = self.send(factors, &url("connector-plugins"), None).await;
        [of_worker, self.send(factors, &url("sql/queries"), None).await]
    }

    async fn statement(&self, factors: Factors) -> Result<(), String> {
        let body = json!({ "ksql": "SHOW CONNECTOR PLUGINS;" });
        self.send(factors, &format!("{}/ksql", self.sql_url), Some(body)).await
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Factors {
    Password,
    Certificate,
    Both,
}

#[track_caller]
fn assert_rejected(results: impl IntoIterator<Item = Result<(), String>>, part: &str) {
    for result in results {
        assert!(result.as_ref().is_err_and(|text| text.contains(part)), "{part}: {result:?}");
    }
}

#[tokio::test]
async fn a_forwarded_password_counts_only_if_its_user_has_presented_a_certificate() {
    let ca = TestCa::new();
    let site = Site::start(&ca, "required", "requested").await;
    let console = site.console(2, &[]).await;
    assert_eq!(site.through(&console, Factors::Both).await, [Ok(()), Ok(())]);
    site.statement(Factors::Both).await.unwrap();

    let lenient = site.console(3, &[("listener.name.ottla_http.ssl.client.auth", "none")]).await;
    assert_rejected(site.through(&lenient, Factors::Password).await, "your own client certificate");
}

#[tokio::test]
async fn the_certificate_of_a_service_never_identifies_its_caller() {
    const KEY_STORE: &str = "ottla.console.client.keystore.file";
    let ca = TestCa::new();
    let site = Site::start(&ca, "none", "required").await;
    let server_only = ca.key_store_with("listener", |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    });
    let listener = ("ssl.keystore.location", &*server_only);
    let console = site.console(2, &[listener, (KEY_STORE, "server.pem")]).await;
    assert_eq!(site.through(&console, Factors::Both).await, [Ok(()), Ok(())]);
    assert_rejected(site.through(&console, Factors::Certificate).await, "instead of a certificate");
    assert_rejected(site.through(&console, Factors::Password).await, "is available");
    site.statement(Factors::Both).await.unwrap();
    assert_rejected([site.statement(Factors::Certificate).await], "401 Unauthorized");
}
