//! Iceberg's REST catalog. The reference is `open-api/rest-catalog-open-api.yaml` of Apache Iceberg.

mod entry;

use std::{fmt::Write, sync::Arc};

use ottla_connect_api::{Error, Problem, Result, Sandbox};
use ottla_connect_s3::client::plain_url;
use reqwest::{StatusCode, Url};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use tokio::sync::OnceCell;

use self::entry::Entry;
use super::{
    Failure, MAX_LISTED, Table, TableName, check_store_keys,
    client::Client,
    properties::{PREFIX, Properties},
    storage::{LocalFiles, ObjectFiles},
    too_many_tables,
};
use crate::spec::TableMetadata;

const URI: &str = "iceberg.catalog.uri";

pub(super) struct Rest {
    client: Client,
    uri: Url,
    configured: Properties,
    sandbox: Arc<Sandbox>,
    session: OnceCell<Session>,
}

/// The settings after the catalog's defaults and overrides.
struct Session {
    properties: Properties,
    /// The URL of all namespaces.
    namespaces: String,
    /// What joins a namespace's levels in a URL.
    separator: String,
}

impl Session {
    fn levels(&self, namespace: &[String]) -> String {
        Vec::from_iter(namespace.iter().map(|level| escape(level))).join(&self.separator)
    }

    fn url(&self, rest: &str) -> Result<Url> {
        parse(&format!("{}{rest}", self.namespaces))
    }

    fn namespace_url(&self, namespace: &[String], rest: &str) -> Result<Url> {
        self.url(&format!("/{}{rest}", self.levels(namespace)))
    }
}

fn parse(url: &str) -> Result<Url> {
    url.parse().map_err(|error| Error::fatal(format!("a catalog URL is invalid: {error}")))
}

/// Makes text a single path segment or query value.
fn escape(text: &str) -> String {
    text.bytes().fold(String::new(), |mut escaped, byte| {
        match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            true => escaped.push(byte.into()),
            false => _ = write!(escaped, "%{byte:02X}"),
        }
        escaped
    })
}

impl Rest {
    pub(super) fn new(configured: Properties, sandbox: &Sandbox) -> Result<Self, Problem> {
        let uri = plain_url(configured.required("uri")?, URI, sandbox)?;
        check_store_keys(&configured, sandbox)?;
        let client = Client::new(&configured, &uri, sandbox)?;
        Ok(Self {
            client,
            uri,
            configured,
            sandbox: sandbox.clone().into(),
            session: OnceCell::new(),
        })
    }

    async fn session(&self) -> Result<&Session> {
        let fetch = || async {
            let warehouse = self.configured.get("warehouse");
            let query =
                warehouse.map(|it| format!("?warehouse={}", escape(it))).unwrap_or_default();
            let url =
                parse(&format!("{}/v1/config{query}", self.uri.as_str().trim_end_matches('/')))?;
            let response = self.client.send(&url, None, None).await?;
            if matches!(response.status.as_u16(), 300..=400 | 404) {
                return Err(Error::fatal(format!(
                    "{}; check {URI} and {PREFIX}warehouse",
                    response.error
                )));
            }
            let json = response.success()?;
            let [defaults, overrides] =
                ["defaults", "overrides"].map(|it| Properties::of_json(&json[it]));
            let properties = defaults.overlay(&self.configured).overlay(&overrides);
            // The catalog has encoded its prefix and its separator.
            let prefix = properties.get("prefix").map(|it| format!("/{}", it.trim_matches('/')));
            let uri = properties.get("uri").unwrap_or_default().trim_end_matches('/');
            let namespaces = format!("{uri}/v1{}/namespaces", prefix.unwrap_or_default());
            let checked = plain_url(&namespaces, "the URL that the catalog names", &self.sandbox);
            let namespaces = checked.map_err(|problem| Error::fatal(problem.message))?.into();
            let separator = properties.get("namespace-separator").unwrap_or("%1F").into();
            Ok(Session { properties, namespaces, separator })
        };
        self.session.get_or_try_init(fetch).await
    }

    pub(super) async fn check(&self) -> Result<()> {
        self.session().await.map(drop)
    }

    /// The namespace's properties, or `None` if it does not exist. A user who may not read them may
    /// still create tables, so a denial counts as a namespace without any.
    async fn namespace(&self, namespace: &[String]) -> Result<Option<Properties>> {
        let url = self.session().await?.namespace_url(namespace, "")?;
        let response = self.client.send(&url, None, None).await?;
        Ok(match response.status {
            StatusCode::NOT_FOUND => None,
            StatusCode::FORBIDDEN => Some(Properties::default()),
            _ => Some(Properties::of_json(&response.success()?["properties"])),
        })
    }

    pub(super) async fn namespace_exists(&self, namespace: &[String]) -> Result<bool> {
        Ok(self.namespace(namespace).await?.is_some())
    }

    /// Also creates its parents.
    pub(super) async fn create_namespace(&self, namespace: &[String]) -> Result<()> {
        let url = self.session().await?.url("")?;
        for levels in (1..=namespace.len()).map(|length| &namespace[..length]) {
            if self.namespace_exists(levels).await? {
                continue;
            }
            let body = json!({"namespace": levels, "properties": {}});
            let response = self.client.send(&url, Some(&body), None).await?;
            if !response.status.is_success() && !self.namespace_exists(levels).await? {
                let name = levels.join(".");
                return Err(response.error.context(format!("cannot create the namespace {name}")));
            }
        }
        Ok(())
    }

    pub(super) async fn list_tables(&self) -> Result<Vec<TableName>> {
        let session = self.session().await?;
        let (mut tables, mut pending, mut budget) = (Vec::new(), vec![Vec::new()], MAX_LISTED);
        while let Some(namespace) = pending.pop() {
            let mut children = session.url("")?;
            if !namespace.is_empty() {
                children = session.url(&format!("?parent={}", session.levels(&namespace)))?;
                let url = session.namespace_url(&namespace, "/tables")?;
                for table in self.pages(&url, "identifiers", &mut budget).await? {
                    let name = table["name"].as_str().map(String::from);
                    tables
                        .extend(name.map(|name| TableName { namespace: namespace.clone(), name }));
                }
            }
            let children = match self.pages(&children, "namespaces", &mut budget).await {
                // A catalog with one level of namespaces may reject the parent.
                Err(failure) if !namespace.is_empty() && failure.is_bad_request() => {
                    continue;
                }
                children => children?,
            };
            let children =
                children.iter().filter_map(|child| Vec::<String>::deserialize(child).ok());
            pending.extend(children.filter(|child| child.len() > namespace.len()));
        }
        Ok(tables)
    }

    async fn pages(
        &self,
        first: &Url,
        field: &str,
        budget: &mut usize,
    ) -> Result<Vec<Json>, Failure> {
        let (mut items, mut url) = (Vec::new(), first.clone());
        loop {
            let page = self.client.send(&url, None, None).await?.checked()?;
            let listed = page[field].as_array().map_or(&[][..], Vec::as_slice);
            *budget = budget.checked_sub(listed.len().max(1)).ok_or_else(too_many_tables)?;
            items.extend_from_slice(listed);
            let token = page["next-page-token"].as_str().filter(|token| !token.is_empty());
            let Some(token) = token else { return Ok(items) };
            url = first.clone();
            url.query_pairs_mut().append_pair("pageToken", token);
        }
    }

    pub(super) async fn load_table(
        self: &Arc<Self>,
        name: &TableName,
    ) -> Result<Option<Table>, Failure> {
        let rest = format!("/tables/{}", escape(&name.name));
        let url = self.session().await?.namespace_url(&name.namespace, &rest)?;
        let entry = Arc::new(Entry::new(self.clone(), url));
        let Some(metadata) = entry.fetch().await? else { return Ok(None) };
        let local = LocalFiles(self.sandbox.clone());
        let files = ObjectFiles::new(entry.clone(), self.client.http.clone(), local);
        Ok(Some(Table::new(name, metadata, entry, Arc::new(files))))
    }

    /// It is no error if the table exists.
    pub(super) async fn create_table(
        self: &Arc<Self>,
        name: &TableName,
        table: &TableMetadata,
    ) -> Result<()> {
        // Some catalogs would create a table in a namespace that does not exist.
        let Some(namespace) = self.namespace(&name.namespace).await? else {
            let namespace = name.namespace.join(".");
            return Err(Error::fatal(format!(
                "the namespace {namespace} does not exist; create it, or correct the table's name"
            )));
        };
        let mut body = json!({
            "name": name.name, "schema": table.schema(), "partition-spec": table.spec(),
            "properties": table.properties,
        });
        body["properties"]["format-version"] = table.format_version().to_string().into();
        let url = self.session().await?.namespace_url(&name.namespace, "/tables")?;
        let mut response = self.client.send(&url, Some(&body), None).await?;
        // Glue requires a location. Other catalogs choose one, and may reject the client's.
        if response.status == StatusCode::BAD_REQUEST {
            let Some(parent) = namespace.get("location") else {
                return Err(Error::fatal(format!(
                    "{}. If the catalog requires a location, set the namespace's property location",
                    response.error
                )));
            };
            body["location"] = format!("{}/{}", parent.trim_end_matches('/'), name.name).into();
            let context = format!("{}. With a location in the namespace's", response.error);
            response = self.client.send(&url, Some(&body), None).await?;
            response.error = response.error.context(context);
        }
        // Catalogs also return this status for a table that they will never accept.
        if response.status == StatusCode::CONFLICT {
            if self.load_table(name).await?.is_some() {
                return Ok(());
            }
            if response.json["error"]["type"] == "AlreadyExistsException" {
                return Err(Error::retriable(response.error));
            }
        }
        response.success().map(drop)
    }
}
