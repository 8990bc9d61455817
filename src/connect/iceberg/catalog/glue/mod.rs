//! AWS Glue's own API as a catalog. The references are that API's model and Iceberg's `GlueCatalog`.

mod entry;
mod table_input;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use ottla_connect_api::{Error, Problem, Result, Sandbox};
use ottla_connect_s3::client::plain_url;
use reqwest::Url;
use serde_json::{Value as Json, json};

use self::entry::Entry;
use super::{
    Failure, MAX_LISTED, Outcome, Storage, Table, TableName, check_store_keys,
    client::{Client, Signer},
    properties::{PREFIX, Properties},
    storage::{Access, LocalFiles, ObjectFiles, access_keys, region},
    too_many_tables,
};
use crate::spec::TableMetadata;

const NOT_FOUND: &str = "EntityNotFoundException";
const EXISTS: &str = "AlreadyExistsException";
const CONCURRENT: &str = "ConcurrentModificationException";
const DENIED: &str = "AccessDeniedException";
/// Glue returns these with the status 400, although a later request can succeed.
const TRANSIENT: [&str; 6] = [
    CONCURRENT,
    "ExpiredTokenException",
    "FederationSourceRetryableException",
    "OperationTimeoutException",
    "ResourceNotReadyException",
    "ThrottlingException",
];
const WRONG_KEYS: [&str; 3] = [DENIED, "InvalidSignatureException", "UnrecognizedClientException"];
const ADVICE: &str = "the access keys, client.region, glue.id and glue.endpoint";

pub(super) struct Glue {
    client: Client,
    endpoint: Url,
    properties: Properties,
    sandbox: Arc<Sandbox>,
}

/// A request that failed. `exception` is empty unless Glue has named one.
struct Rejection {
    exception: String,
    error: Error,
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        rejection.error
    }
}

impl Glue {
    pub(super) fn new(mut properties: Properties, sandbox: &Sandbox) -> Result<Self, Problem> {
        // As in PyIceberg, the keys of all clients also serve the store.
        if access_keys(&properties, "client")?.is_some()
            && access_keys(&properties, "s3")?.is_none()
        {
            for name in ["access-key-id", "secret-access-key", "session-token"] {
                let value = properties.get(&format!("client.{name}")).map(String::from);
                properties.0.extend(value.map(|value| (format!("s3.{name}"), value)));
            }
        }
        check_store_keys(&properties, sandbox)?;
        for key in ["glue.skip-archive", "glue.skip-name-validation"] {
            properties.choice(key, &["true", "false"])?;
        }
        let region = region(&properties, &["glue.region", "client.region"])?;
        let region = region.map_or_else(|| properties.required("client.region"), Ok)?;
        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        let default = format!("https://glue.{region}.{domain}");
        let endpoint = properties.get("glue.endpoint").unwrap_or(&default);
        let endpoint = plain_url(endpoint, &format!("{PREFIX}glue.endpoint"), sandbox)?;
        let client = Client::for_aws(&properties, sandbox, ADVICE, |http| {
            Signer::new(&properties, &["glue", "client", "s3"], ("glue", region), http, sandbox)
        })?;
        Ok(Self { client, endpoint, properties, sandbox: sandbox.clone().into() })
    }

    /// Sends one request, and never repeats it.
    async fn call(&self, operation: &str, mut body: Json) -> Result<Json, Rejection> {
        if let Some(id) = self.properties.get("glue.id") {
            body["CatalogId"] = id.into();
        }
        let response =
            self.client.call(&self.endpoint, &format!("AWSGlue.{operation}"), &body).await;
        let response = response.map_err(|error| Rejection { exception: String::new(), error })?;
        if response.status.is_success() {
            return Ok(response.json);
        }
        // The protocol allows a namespace before the name, and a URL after it.
        let name = response.json["__type"].as_str().and_then(|it| it.split(':').next());
        let exception = name.and_then(|it| it.rsplit('#').next()).unwrap_or_default();
        let error = match response.error {
            error if TRANSIENT.contains(&exception) => Error::retriable(error),
            error if WRONG_KEYS.contains(&exception) && response.status.as_u16() == 400 => {
                self.client.denial(&error)
            }
            error => error,
        };
        let context = format!("Glue's {operation} failed {exception:.100}");
        Err(Rejection { exception: exception.into(), error: error.context(context.trim_end()) })
    }

    /// The member `field` of the response, or `None` if the database or table does not exist.
    async fn get(&self, field: &str, body: Json) -> Result<Option<Json>> {
        match self.call(&format!("Get{field}"), body).await {
            Ok(mut json) if json[field].is_object() => Ok(Some(json[field].take())),
            Ok(_) => Err(Error::fatal(format!(
                "the response to Get{field} is not Glue's; check {PREFIX}glue.endpoint"
            ))),
            Err(rejection) if rejection.exception == NOT_FOUND => Ok(None),
            Err(rejection) => Err(rejection.error),
        }
    }

    /// A sink need not have the right to list databases, and a denial shows that the keys are valid.
    pub(super) async fn check(&self) -> Result<()> {
        match self.call("GetDatabases", json!({"MaxResults": 1})).await {
            Err(rejection) if rejection.exception != DENIED => Err(rejection.error),
            _ => Ok(()),
        }
    }

    /// Checks the name, and returns its database.
    fn database<'a>(&self, table: &'a TableName) -> Result<&'a str> {
        let is_valid = |name: &str| {
            self.properties.flag("glue.skip-name-validation")
                || name.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'_'))
        };
        match &table.namespace[..] {
            [database] if is_valid(database) && is_valid(&table.name) => Ok(database),
            [_] => Err(Error::fatal(format!(
                "names in Glue have only lower-case letters, digits and underscores; rename the \
                 table, or set {PREFIX}glue.skip-name-validation=true"
            ))),
            _ => Err(Error::fatal("Glue has no nested namespaces; name the table DATABASE.TABLE")),
        }
    }

    async fn namespace(&self, table: &TableName) -> Result<Option<Json>> {
        self.get("Database", json!({"Name": self.database(table)?})).await
    }

    pub(super) async fn namespace_exists(&self, table: &TableName) -> Result<bool> {
        Ok(self.namespace(table).await?.is_some())
    }

    pub(super) async fn create_namespace(&self, table: &TableName) -> Result<()> {
        let body = json!({"DatabaseInput": {"Name": self.database(table)?}});
        match self.call("CreateDatabase", body).await {
            Err(rejection) if rejection.exception != EXISTS => Err(rejection.error),
            _ => Ok(()),
        }
    }

    pub(super) async fn list_tables(&self) -> Result<Vec<TableName>> {
        let (mut tables, mut budget) = (Vec::new(), MAX_LISTED);
        for database in self.names("Database", json!({}), &mut budget, |_| true).await? {
            let body = json!({"DatabaseName": database});
            let names =
                self.names("Table", body, &mut budget, entry::is_iceberg).await?.into_iter();
            tables.extend(names.map(|name| TableName { namespace: vec![database.clone()], name }));
        }
        Ok(tables)
    }

    /// Lists databases or tables.
    async fn names(
        &self,
        kind: &str,
        mut body: Json,
        budget: &mut usize,
        is_wanted: fn(&Json) -> bool,
    ) -> Result<Vec<String>> {
        let mut names = Vec::new();
        loop {
            let page = self.call(&format!("Get{kind}s"), body.clone()).await?;
            let listed = page[format!("{kind}List")].as_array().map_or(&[][..], Vec::as_slice);
            *budget = budget.checked_sub(listed.len().max(1)).ok_or_else(too_many_tables)?;
            let wanted = listed.iter().filter(|it| is_wanted(it));
            names.extend(wanted.filter_map(|it| it["Name"].as_str().map(String::from)));
            let token = page["NextToken"].as_str().filter(|token| !token.is_empty());
            let Some(token) = token else { return Ok(names) };
            body["NextToken"] = token.into();
        }
    }

    fn entry(self: &Arc<Self>, name: &TableName) -> Result<Entry> {
        let access = Arc::new(Access([(String::new(), self.properties.clone())].into()));
        let local = LocalFiles(self.sandbox.clone());
        let files: Arc<dyn Storage> =
            Arc::new(ObjectFiles::new(Arc::new(access), self.client.http.clone(), local));
        Ok(Entry::new(self.clone(), self.database(name)?, &name.name, files))
    }

    pub(super) async fn load_table(
        self: &Arc<Self>,
        name: &TableName,
    ) -> Result<Option<Table>, Failure> {
        let entry = self.entry(name).map_err(Failure::bad_request)?;
        let Some(metadata) = entry.metadata().await? else { return Ok(None) };
        let files = entry.files.clone();
        Ok(Some(Table::new(name, metadata, Arc::new(entry), files)))
    }

    /// Where a new table in this database is stored.
    fn location(&self, name: &TableName, namespace: &Json) -> Result<String> {
        let (database, own) = (self.database(name)?, namespace["LocationUri"].as_str());
        match (own.filter(|it| !it.is_empty()), self.properties.get("warehouse")) {
            (Some(own), _) => Ok(format!("{}/{}", own.trim_end_matches('/'), name.name)),
            (_, Some(root)) => {
                Ok(format!("{}/{database}.db/{}", root.trim_end_matches('/'), name.name))
            }
            _ => {
                let advice = format!("give it one, or set {PREFIX}warehouse");
                Err(Error::fatal(format!("the database {database} has no location; {advice}")))
            }
        }
    }

    pub(super) async fn check_location(&self, name: &TableName) -> Result<()> {
        if self.properties.get("warehouse").is_some() {
            return Ok(());
        }
        self.location(name, &self.namespace(name).await?.unwrap_or_default()).map(drop)
    }

    /// It is no error if the table exists.
    pub(super) async fn create_table(
        self: &Arc<Self>,
        name: &TableName,
        mut table: TableMetadata,
    ) -> Result<()> {
        let database = self.database(name)?;
        let namespace = self.namespace(name).await?.ok_or_else(|| {
            Error::fatal(format!(
                "the namespace {database} does not exist; create it, or correct the table's name"
            ))
        })?;
        table.location = self.location(name, &namespace)?;
        match self.entry(name)?.publish(None, table).await? {
            Outcome::Unknown(error) => Err(Error::retriable(error)),
            Outcome::Applied(_) | Outcome::Conflict => Ok(()),
        }
    }
}
