//! Checks a user's rights on subjects before the server uses the registry for that user.
//!
//! The registry accepts no delegation token, so every request has the server's login. Each is
//! preceded by the check that the registry would make: a subject needs the right on itself and on
//! its alias's target, and a schema ID needs READ on one of its subjects and on its references.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use ottla_core::security::Operation;
use ottla_data::converter::registry::classify;
use ottla_schema::{
    client::{Definition, RegistryError, VersionName},
    format::limits,
    subject::{context_of, qualify},
    wire::{Frame, SchemaId},
};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Connection, Registry, converted, subject};
use crate::{
    format::Part,
    model::{Error, ErrorKind, Result},
};

/// How many rejected schema IDs a reader remembers, and for how long.
const REJECTED_IDS: usize = 1024;
const REJECTION_TTL: Duration = Duration::from_secs(10);

/// An operation that a user must be allowed on at least one of some subjects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SubjectNeed {
    pub operation: Operation,
    pub subjects: Vec<String>,
    /// For errors, such as `subject 'orders-value'`. It reveals no name that the user did not give.
    pub object: String,
}

/// One user's rights on subjects.
#[async_trait]
pub(crate) trait SubjectRights: Send + Sync {
    /// False on an unsecured cluster.
    async fn are_enforced(&self) -> Result<bool>;

    async fn authorize(&self, need: &SubjectNeed) -> Result<()>;
}

/// The rights of a reader whose results outlive its query. It records what it was allowed, so that a
/// later query notices a revocation.
pub(crate) struct RecordedNeeds {
    user: Arc<dyn SubjectRights>,
    needs: Mutex<BTreeSet<Arc<SubjectNeed>>>,
}

impl RecordedNeeds {
    #[must_use]
    pub(crate) fn new(user: Arc<dyn SubjectRights>) -> Self {
        Self { user, needs: Mutex::default() }
    }

    /// Checks that `user` could still read everything that was read so far.
    pub(crate) async fn check(&self, user: &dyn SubjectRights) -> Result<()> {
        let needs = self.needs.lock().clone();
        for need in needs {
            user.authorize(&need).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl SubjectRights for RecordedNeeds {
    async fn are_enforced(&self) -> Result<bool> {
        self.user.are_enforced().await
    }

    async fn authorize(&self, need: &SubjectNeed) -> Result<()> {
        self.user.authorize(need).await?;
        self.needs.lock().insert(Arc::new(need.clone()));
        Ok(())
    }
}

/// Checks the schema ID of a record before a converter fetches it. Like a consumer, a reader keeps
/// a schema that it was once allowed to fetch.
pub(in crate::format) struct IdGuard {
    /// `None` if there is nothing to check.
    connection: Option<Arc<Connection>>,
    /// Only IDs that exist.
    allowed: BTreeSet<SchemaId>,
    /// Data errors, with their times.
    rejected: BTreeMap<SchemaId, (Instant, Error)>,
    /// The subject that is named after the topic.
    subject: String,
}

impl IdGuard {
    pub(in crate::format) fn new(registry: &Registry, topic: &str, part: Part) -> Self {
        Self {
            connection: registry.0.clone(),
            allowed: BTreeSet::new(),
            rejected: BTreeMap::new(),
            subject: subject(topic, part),
        }
    }

    /// The ID of `bytes`, if it must be passed to [`check`](Self::check) first.
    pub(in crate::format) fn unchecked(
        &self,
        header: Option<&Bytes>,
        bytes: &[u8],
    ) -> Option<SchemaId> {
        self.connection.as_ref()?;
        let frame = Frame::read(header.map(|header| &**header), bytes).ok()?;
        Some(frame.id).filter(|id| !self.allowed.contains(id))
    }

    pub(in crate::format) async fn check(&mut self, id: SchemaId) -> Result<()> {
        let Some(connection) = &self.connection else { return Ok(()) };
        if connection.enforced_rights().await?.is_none() {
            self.connection = None;
            return Ok(());
        }
        if let Some((at, error)) = self.rejected.get(&id)
            && at.elapsed() < REJECTION_TTL
        {
            return Err(error.clone());
        }
        let result = Box::pin(connection.require_record(id, &self.subject)).await;
        match &result {
            Ok(()) => drop(self.allowed.insert(id)),
            Err(error) if error.kind == ErrorKind::Data => {
                if self.rejected.len() >= REJECTED_IDS {
                    self.rejected.clear();
                }
                self.rejected.insert(id, (Instant::now(), error.clone()));
            }
            Err(_) => {}
        }
        result
    }
}

fn failed(error: &RegistryError) -> Error {
    converted(classify(error))
}

impl Connection {
    async fn enforced_rights(&self) -> Result<Option<&dyn SubjectRights>> {
        let Some(rights) = &self.rights else { return Ok(None) };
        Ok(rights.are_enforced().await?.then_some(&**rights))
    }

    pub(super) async fn require(&self, operation: Operation, subject: &str) -> Result<()> {
        self.require_as(operation, subject, format!("subject '{subject}'")).await
    }

    async fn require_as(&self, operation: Operation, subject: &str, object: String) -> Result<()> {
        let Some(rights) = self.enforced_rights().await? else { return Ok(()) };
        let need = SubjectNeed { operation, subjects: vec![subject.to_owned()], object };
        rights.authorize(&need).await?;
        let config = self.client.config(subject).await.map_err(|error| failed(&error))?;
        let alias = config.as_ref().and_then(|config| config.get("alias")?.as_str());
        let Some(alias) = alias.filter(|alias| !alias.is_empty()) else { return Ok(()) };
        let subjects = vec![qualify(context_of(subject), alias)];
        let object = format!("the alias target of {}", need.object);
        rights.authorize(&SubjectNeed { operation, subjects, object }).await
    }

    /// Another subject's schema is a fault of the record if the user may read the topic's `subject`.
    /// Any other denial may be a revocation, which must stop the query instead of skipping records.
    async fn require_record(&self, id: SchemaId, subject: &str) -> Result<()> {
        let denial = match self.require_named(id).await {
            Err(error) if error.kind == ErrorKind::Forbidden => error,
            other => return other,
        };
        let (id, _) = self.client.resolve("", id).await.map_err(|error| failed(&error))?;
        let subjects = self.client.subjects_of(id).await.map_err(|error| failed(&error))?;
        if subjects.iter().any(|it| it == subject) {
            return Err(denial);
        }
        match self.require(Operation::Read, subject).await {
            Ok(()) => Err(Error::data(denial.message)),
            Err(error) if error.kind == ErrorKind::Forbidden => Err(denial),
            Err(error) => Err(error),
        }
    }

    /// Fails with a data error if the schema does not exist.
    pub(super) async fn require_id(&self, id: i32) -> Result<()> {
        self.require_named(SchemaId::Id(id)).await
    }

    async fn require_named(&self, named: SchemaId) -> Result<()> {
        let Some(rights) = self.enforced_rights().await? else { return Ok(()) };
        let (id, definition) =
            self.client.resolve("", named).await.map_err(|error| failed(&error))?;
        let subjects = self.client.subjects_of(id).await.map_err(|error| failed(&error))?;
        let object = format!("a subject of schema {id}");
        let mut needs = vec![subjects];
        if named != SchemaId::Id(id)
            && self.client.schema("", id).await.map_err(|error| failed(&error))? != definition
        {
            // A mirrored record gave the ID a second schema, which may be that of any of its subjects.
            needs.extend(needs[0].clone().into_iter().map(|subject| vec![subject]));
        }
        for subjects in needs {
            let object = object.clone();
            rights.authorize(&SubjectNeed { operation: Operation::Read, subjects, object }).await?;
        }
        let references = |context: &str, definition: Definition| {
            let all = definition.references.into_iter();
            Vec::from_iter(all.map(|it| (qualify(context, &it.subject), it.version)))
        };
        let (mut pending, mut seen) = (references("", definition), BTreeSet::new());
        while let Some((subject, version)) = pending.pop() {
            if !seen.insert((subject.clone(), version)) {
                continue;
            }
            if seen.len() > limits::REFERENCES {
                let limit = limits::REFERENCES;
                return Err(Error::data(format!("schema {id} has more than {limit} references")));
            }
            let object = format!("every subject that schema {id} references");
            self.require_as(Operation::Read, &subject, object).await?;
            let found = self.client.version(&subject, VersionName::Number(version), true).await;
            let definition = found.map_err(|error| failed(&error))?.definition;
            pending.extend(references(context_of(&subject), definition));
        }
        Ok(())
    }
}
