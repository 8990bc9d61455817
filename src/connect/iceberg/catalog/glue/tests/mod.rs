//! The Glue catalog against a mock that checks each signature and `VersionId`. Files are local.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Write,
    path::Path,
};

use axum::{
    Router,
    http::{HeaderMap, StatusCode},
};
use parking_lot::Mutex;
use ring::{digest, hmac};
use tempfile::TempDir;

use super::*;
use crate::{
    catalog::{
        Catalog,
        tests::{check_commits, check_lost_responses, serve},
        unused_keys,
    },
    commit::tests::fixtures::{create, properties, schema},
    spec::{Change, Field, Type, Update},
};

const SECRET: &str = "the-secret";

/// What happens to an update.
#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    LostResponse,
    /// It times out, and stays in flight.
    Delayed,
    /// A proxy sends it twice, and returns the second response.
    Repeated,
    /// The requests in flight arrive first.
    Overtaken,
    Rejected(&'static str),
}

#[derive(Default)]
struct State {
    databases: BTreeMap<String, Json>,
    tables: BTreeMap<(String, String), Json>,
    faults: VecDeque<Fault>,
    in_flight: Vec<Json>,
    last_update: Json,
}

/// One item on each page.
fn page(field: &str, items: &[&Json], body: &Json) -> Json {
    let at = body["NextToken"].as_str().map_or(0, |it| it.parse().unwrap());
    let next = (at + 1 < items.len()).then(|| (at + 1).to_string());
    json!({field: Vec::from_iter(items.get(at)), "NextToken": next})
}

impl State {
    fn apply(&mut self, operation: &str, body: &Json) -> Result<Json, &'static str> {
        let text = |json: &Json| json.as_str().unwrap_or_default().to_owned();
        let (database, input) = (text(&body["DatabaseName"]), &body["TableInput"]);
        let name = text(input.get("Name").unwrap_or(&body["Name"]));
        let key = (database.clone(), name.clone());
        let version = match (operation, self.tables.get(&key)) {
            ("GetDatabases", _) => {
                return Ok(page("DatabaseList", &Vec::from_iter(self.databases.values()), body));
            }
            ("GetTables", _) => {
                let own = self.tables.iter().filter(|it| it.0.0 == database).map(|it| it.1);
                return Ok(page("TableList", &Vec::from_iter(own), body));
            }
            ("GetDatabase", _) => {
                return Ok(json!({"Database": self.databases.get(&name).ok_or(NOT_FOUND)?}));
            }
            ("CreateDatabase", _) => {
                let input = &body["DatabaseInput"];
                let is_new = !self.databases.contains_key(&text(&input["Name"]));
                self.databases.entry(text(&input["Name"])).or_insert_with(|| input.clone());
                return is_new.then(|| json!({})).ok_or(EXISTS);
            }
            ("GetTable", Some(table)) => return Ok(json!({"Table": table})),
            ("CreateTable", Some(_)) => return Err(EXISTS),
            ("CreateTable", None) => 0,
            ("UpdateTable", Some(table)) if table["VersionId"] == body["VersionId"] => {
                self.last_update = body.clone();
                text(&body["VersionId"]).parse::<u32>().unwrap() + 1
            }
            ("UpdateTable", Some(_)) => return Err(CONCURRENT),
            _ => return Err(NOT_FOUND),
        };
        let mut table = input.clone();
        table["VersionId"] = version.to_string().into();
        self.tables.insert(key, table);
        Ok(json!({}))
    }

    fn handle(&mut self, operation: &str, body: &Json) -> Result<Json, &'static str> {
        let fault = if operation == "UpdateTable" { self.faults.pop_front() } else { None };
        match fault.unwrap_or(Fault::None) {
            Fault::None => {}
            Fault::LostResponse => {
                return self.apply(operation, body).and(Err("InternalServiceException"));
            }
            Fault::Delayed => {
                self.in_flight.push(body.clone());
                return Err("OperationTimeoutException");
            }
            Fault::Repeated => drop(self.apply(operation, body)),
            Fault::Overtaken => {
                for earlier in std::mem::take(&mut self.in_flight) {
                    drop(self.apply(operation, &earlier));
                }
            }
            Fault::Rejected(exception) => return Err(exception),
        }
        self.apply(operation, body)
    }
}

/// Follows AWS's "Create a signed AWS API request".
fn is_signed(headers: &HeaderMap, body: &str) -> bool {
    let hex = |bytes: &[u8]| {
        bytes.iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").unwrap();
            text
        })
    };
    let hash = |text: &str| hex(digest::digest(&digest::SHA256, text.as_bytes()).as_ref());
    let header = |name: &str| headers[name].to_str().unwrap();
    let part =
        |name| header("authorization").split([' ', ',']).find_map(|it| it.strip_prefix(name));
    let (names, time) = (part("SignedHeaders=").unwrap(), header("x-amz-date"));
    let scope = format!("{}/eu-west-1/glue/aws4_request", &time[..8]);
    let lines = Vec::from_iter(names.split(';').map(|name| format!("{name}:{}\n", header(name))));
    let request = format!("POST\n/\n\n{}\n{names}\n{}", lines.concat(), hash(body));
    let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hash(&request));
    let sign = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
    };
    let signature = scope.split('/').chain([&*text]).fold(format!("AWS4{SECRET}").into(), sign);
    part("Credential=") == Some(&*format!("key/{scope}"))
        && part("Signature=") == Some(&*hex(&signature))
        && ["host", "x-amz-target"].iter().all(|name| names.split(';').any(|it| it == *name))
}

struct Mock {
    url: String,
    state: Arc<Mutex<State>>,
    root: TempDir,
}

impl Mock {
    async fn new() -> Self {
        let state = Arc::new(Mutex::new(State::default()));
        let shared = state.clone();
        let handle = async move |headers: HeaderMap, body: String| {
            assert_eq!(headers["content-type"], "application/x-amz-json-1.1");
            let target = headers["x-amz-target"].to_str().unwrap();
            let json: Json = serde_json::from_str(&body).unwrap();
            let result = match target.strip_prefix("AWSGlue.").unwrap() {
                _ if !is_signed(&headers, &body) => Err("InvalidSignatureException"),
                _ if json["CatalogId"] != "123" => Err(DENIED),
                operation => shared.lock().handle(operation, &json),
            };
            let (status, json) = match result {
                Ok(json) => (200, json),
                Err(name) => (
                    if name == "InternalServiceException" { 500 } else { 400 },
                    json!({"__type": format!("com.amazonaws.glue#{name}"), "Message": format!(
                        "the reason, {:?}", headers.get("x-amz-security-token")
                    )}),
                ),
            };
            (StatusCode::from_u16(status).unwrap(), json.to_string())
        };
        let url = serve(Router::new().fallback(handle)).await;
        Self { url, state, root: tempfile::tempdir().unwrap() }
    }

    fn keys(&self, pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        let keys = [
            ("catalog-impl", "org.apache.iceberg.aws.glue.GlueCatalog"),
            ("glue.endpoint", &*self.url),
            ("s3.endpoint", &*self.url),
            ("glue.id", "123"),
            ("client.region", "eu-west-1"),
            ("s3.access-key-id", "key"),
            ("s3.secret-access-key", SECRET),
            ("warehouse", self.root.path().to_str().unwrap()),
        ];
        properties(&[&keys[..], pairs].concat())
    }

    fn catalog(&self, pairs: &[(&str, &str)]) -> Catalog {
        let sandbox = Sandbox { directories: vec![self.root.path().into()], ..Sandbox::default() };
        Catalog::new(&self.keys(pairs), &sandbox).unwrap()
    }

    fn edit(&self, edit: impl FnOnce(&mut Json)) {
        edit(self.state.lock().tables.get_mut(&("db".into(), "t".into())).unwrap());
    }

    fn metadata_files(&self) -> usize {
        let files = self.root.path().join("db.db/t/metadata").read_dir().unwrap();
        files.filter(|it| it.as_ref().unwrap().path().is_file()).count()
    }
}

fn name(text: &str) -> TableName {
    TableName::parse(text).unwrap()
}

fn set(table: &Table, key: &str, value: &str) -> Change {
    let updates = vec![Update::SetProperties { updates: properties(&[(key, value)]) }];
    Change { updates, ..Change::new(&table.metadata) }
}

#[tokio::test]
async fn tasks_commit_in_parallel_and_few_metadata_files_remain() {
    let mock = Mock::new().await;
    let catalog = mock.catalog(&[]);
    for other in ["a.t", "db.a"] {
        create(&catalog, other, &[]).await;
    }
    check_commits(&catalog, "db.t").await;
    assert_eq!(mock.metadata_files(), 3);
    mock.edit(|table| table["Parameters"]["table_type"] = "DELTA".into());
    assert_eq!(catalog.list_tables().await, Ok(vec![name("a.t"), name("db.a")]));
    let error = catalog.load_table(&name("db.t")).await.err().unwrap();
    assert!(error.to_string().contains("not an Iceberg table"), "{error}");
}

#[tokio::test]
async fn lost_delayed_and_repeated_updates_keep_each_row_once() {
    let mock = Mock::new().await;
    let faults = [
        Fault::LostResponse,
        Fault::Delayed,
        Fault::Overtaken,
        Fault::Repeated,
        Fault::Rejected("ThrottlingException"),
        Fault::None,
    ];
    mock.state.lock().faults = faults.repeat(4).into();
    check_lost_responses(&mock.catalog(&[]), &mock.catalog(&[]), "db.t").await;
    assert!(mock.state.lock().faults.is_empty());
}

#[tokio::test]
async fn a_failed_update_keeps_its_file_while_the_entry_can_name_it() {
    let mock = Mock::new().await;
    let mut table = create(&mock.catalog(&[]), "db.t", &[]).await;
    for (fault, value) in [(Fault::LostResponse, "1"), (Fault::Repeated, "2")] {
        mock.state.lock().faults.push_back(fault);
        assert_eq!(table.commit(&set(&table, "k", value)).await, Ok(true));
    }
    mock.state.lock().faults.extend([Fault::Delayed, Fault::Overtaken, Fault::Rejected(DENIED)]);
    assert!(matches!(table.commit(&set(&table, "k", "3")).await, Err(Error::Retriable(_))));
    assert_eq!(table.commit(&set(&table, "k", "4")).await, Ok(false));
    let loaded = mock.catalog(&[]).load_table(table.name()).await.unwrap().unwrap();
    assert_eq!((&*loaded.metadata.properties["k"], mock.metadata_files()), ("3", 4));
    let denied = table.commit(&set(&table, "k", "5")).await.unwrap_err();
    assert!(matches!(&denied, Error::Fatal(it) if it.contains("the user's rights")), "{denied}");
    mock.edit(|table| table["VersionId"] = Json::Null);
    assert!(table.refresh().await.unwrap_err().to_string().contains("no VersionId"));
}

#[tokio::test]
async fn the_entry_has_the_columns_and_keeps_what_users_have_set() {
    let mock = Mock::new().await;
    let own = mock.root.path().join("own/");
    mock.state.lock().databases.insert("db".into(), json!({"Name": "db", "LocationUri": own}));
    let keys = [("write.metadata.compression-codec", "gzip")];
    let mut table = create(&mock.catalog(&[]), "db.t", &keys).await;
    assert_eq!(Path::new(&table.metadata.location), own.join("t"));
    mock.edit(|table| {
        table["Description"] = "orders".into();
        table["Parameters"]["team"] = "shop".into();
        table["StorageDescriptor"]["Columns"][0]["Comment"] = "typed in".into();
    });
    let mut next = schema();
    let price = Field::new(0, "element", true, Type::Decimal { precision: 9, scale: 2 });
    let members = vec![
        Field::new(0, "at", true, Type::Timestamptz),
        Field::new(0, "prices", true, Type::List(price.into())),
    ];
    next.fields[1] = Field::new(0, "nested", false, Type::Struct(members));
    next.fields[1].doc = Some("a\n".repeat(200));
    assert_eq!(table.update_schema(next).await, Ok(true));

    let update = mock.state.lock().last_update.clone();
    let (input, parameters) = (&update["TableInput"], &update["TableInput"]["Parameters"]);
    assert_eq!(
        json!([update["SkipArchive"], input["Description"], parameters["team"]]),
        json!([true, "orders", "shop"])
    );
    for (key, number) in [("previous_metadata_location", "00000"), ("metadata_location", "00001")] {
        let file = parameters[key].as_str().unwrap();
        assert!(
            file.contains(&format!("/metadata/{number}-")) && file.ends_with(".gz.metadata.json")
        );
    }
    let describe = |it: &Json| {
        json!([it["Name"], it["Type"], it["Comment"], it["Parameters"]["iceberg.field.current"]])
    };
    let nested = "struct<at:timestamp,prices:array<decimal(9,2)>>";
    assert_eq!(
        Json::from_iter(
            input["StorageDescriptor"]["Columns"].as_array().unwrap().iter().map(describe)
        ),
        json!([
            ["partition", "bigint", "typed in", "true"],
            ["nested", nested, "a ".repeat(200)[..255], "true"],
            ["offset", "bigint", null, "false"],
        ])
    );
    let archiving = mock.catalog(&[("glue.skip-archive", "false")]);
    let mut table = archiving.load_table(table.name()).await.unwrap().unwrap();
    assert_eq!(table.commit(&set(&table, "k", "v")).await, Ok(true));
    assert_eq!(mock.state.lock().last_update["SkipArchive"], false);
}

#[tokio::test]
async fn wrong_keys_and_names_are_explained() {
    let mock = Mock::new().await;
    for group in ["glue", "client"] {
        let [id, secret, token] = ["access-key-id", "secret-access-key", "session-token"]
            .map(|it| format!("{group}.{it}"));
        let wrong = [(&*id, "key"), (&*secret, "wrong"), (&*token, "the-token")];
        assert_eq!(unused_keys(&mock.keys(&wrong)), []);
        let error = mock.catalog(&wrong).check().await.unwrap_err();
        let is_clear = |it: &str| {
            it.contains(ADVICE) && it.contains("the reason") && !it.contains("the-token")
        };
        assert!(matches!(&error, Error::Fatal(text) if is_clear(text)), "{error}");
    }
    let denied = mock.catalog(&[("glue.id", "other")]);
    assert_eq!(denied.check().await, Ok(()));
    assert!(matches!(denied.load_table(&name("db.t")).await, Err(Error::Fatal(_))));

    let catalog = mock.catalog(&[("warehouse", "")]);
    for (table, advice) in [("db.a-b", "skip-name-validation"), ("a.b.c", "nested")] {
        let failure = catalog.try_load_table(&name(table)).await.err().unwrap();
        assert!(failure.is_bad_request() && failure.error.to_string().contains(advice));
    }
    create(&mock.catalog(&[("glue.skip-name-validation", "true")]), "db.a-b", &[]).await;
    for (table, advice) in [("db.t", "has no location"), ("other.t", "does not exist; create it")] {
        let error =
            catalog.create_table(&name(table), schema(), &[], [].into()).await.err().unwrap();
        assert!(error.to_string().contains(advice), "{error}");
    }

    let no_keys = [("s3.access-key-id", ""), ("s3.secret-access-key", "")];
    for (pairs, key) in [
        (&no_keys[..], "glue.access-key-id"),
        (&[("client.region", "")], "client.region"),
        (&[("glue.region", "a/b")], "glue.region"),
        (&[("glue.endpoint", "http://user@127.0.0.1:1")], "glue.endpoint"),
        (&[("glue.skip-archive", "no")], "glue.skip-archive"),
        (&[("glue.lakeformation-enabled", "true")], "glue.lakeformation-enabled"),
        (&[("lock-impl", "org.apache.iceberg.aws.dynamodb.DynamoDbLockManager")], "lock-impl"),
    ] {
        let problem = Catalog::new(&mock.keys(pairs), &Sandbox::default()).err().unwrap();
        assert_eq!(problem.key, format!("{PREFIX}{key}"));
    }
    assert_eq!(unused_keys(&mock.keys(&[("uri", &mock.url), ("token", "a")])).len(), 2);
}

#[tokio::test]
async fn a_new_table_can_have_format_version_3() {
    use crate::spec::{Field, Schema, Type};
    let (mock, table) = (Mock::new().await, name("db.t"));
    let (catalog, keys) = (mock.catalog(&[]), properties(&[("format-version", "3")]));
    catalog.create_namespace(&table).await.unwrap();
    let schema = Schema::new(vec![Field::new(0, "id", false, Type::Long)]);
    catalog.create_table(&table, schema, &[], keys).await.unwrap();
    let metadata = mock.catalog(&[]).load_table(&table).await.unwrap().unwrap().metadata;
    assert_eq!((metadata.format_version(), metadata.next_row_id()), (3, Some(0)));
}

#[tokio::test]
async fn a_table_without_a_location_is_known_before_its_creation() {
    let mock = Mock::new().await;
    let own = json!({"Name": "own", "LocationUri": "s3://bucket/own"});
    mock.state.lock().databases.extend([("own".into(), own), ("db".into(), json!({"Name": "db"}))]);
    let catalog = mock.catalog(&[("warehouse", "")]);
    for (table, has_location) in [("own.t", true), ("db.t", false), ("absent.t", false)] {
        assert_eq!(catalog.check_location(&name(table)).await.is_ok(), has_location, "{table}");
        mock.catalog(&[]).check_location(&name(table)).await.unwrap();
    }
}
