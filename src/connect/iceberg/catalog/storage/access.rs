//! The properties and credentials for a table's files, which its catalog may renew.

use std::{collections::BTreeMap, fmt, sync::Arc};

use futures::future::BoxFuture;
use object_store::{CredentialProvider, Error as StoreError};
use ottla_connect_api::{Problem, Result, Sandbox};

use crate::catalog::properties::Properties;

/// The properties for a table's files, by the prefix of their locations. One prefix is empty.
pub(crate) struct Access(pub(crate) BTreeMap<String, Properties>);

impl Access {
    /// The entry with the longest matching prefix.
    pub(super) fn find(&self, location: &str) -> (&str, &Properties) {
        let found = self.0.iter().rfind(|(prefix, _)| location.starts_with(*prefix));
        found.map(|(prefix, it)| (&**prefix, it)).expect("the empty prefix matches everything")
    }
}

pub(crate) trait AccessSource: Send + Sync {
    /// Renews credentials that expire soon.
    fn access(&self) -> BoxFuture<'_, Result<Arc<Access>>>;
}

/// Credentials that are never renewed.
impl AccessSource for Arc<Access> {
    fn access(&self) -> BoxFuture<'_, Result<Arc<Access>>> {
        Box::pin(async { Ok(self.clone()) })
    }
}

/// What the client of one bucket or container is created from.
pub(super) struct Target<'a> {
    pub(super) location: &'a str,
    /// The part of the location between its scheme and its path.
    pub(super) authority: &'a str,
    pub(super) properties: &'a Properties,
    pub(super) source: &'a Arc<dyn AccessSource>,
    pub(super) http: &'a reqwest::Client,
    pub(super) sandbox: &'a Sandbox,
}

type Provider<T> = Arc<dyn CredentialProvider<Credential = T>>;

impl Target<'_> {
    /// Gives each request what `read` finds in the latest properties. `None` if it finds nothing now.
    pub(super) fn credentials<T: Send + Sync + 'static>(
        &self,
        read: impl Fn(&Properties) -> Result<Option<T>, Problem> + Send + Sync + 'static,
    ) -> Result<Option<Provider<T>>, Problem> {
        if read(self.properties)?.is_none() {
            return Ok(None);
        }
        let (source, location) = (self.source.clone(), self.location.into());
        Ok(Some(Arc::new(CurrentKeys { source, location, read: Box::new(read) })))
    }
}

type ReadKeys<T> = dyn Fn(&Properties) -> Result<Option<T>, Problem> + Send + Sync;

struct CurrentKeys<T> {
    source: Arc<dyn AccessSource>,
    location: String,
    read: Box<ReadKeys<T>>,
}

impl<T> fmt::Debug for CurrentKeys<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CurrentKeys")
    }
}

impl<T: Send + Sync> CredentialProvider for CurrentKeys<T> {
    type Credential = T;

    fn get_credential<'a, 'future>(&'a self) -> BoxFuture<'future, object_store::Result<Arc<T>>>
    where
        'a: 'future,
        Self: 'future,
    {
        let failed = |why: String| StoreError::Generic { store: "Iceberg", source: why.into() };
        Box::pin(async move {
            let access = self.source.access().await.map_err(|it| failed(it.to_string()))?;
            let keys = (self.read)(access.find(&self.location).1);
            let keys = keys.map_err(|problem| failed(problem.message))?;
            keys.map(Arc::new).ok_or_else(|| failed("the catalog no longer vends keys".into()))
        })
    }
}
