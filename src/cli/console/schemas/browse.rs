//! Reads subjects and versions. Without a quorum, it returns this node's copy with a warning.

use std::{sync::Arc, time::Duration};

use ottla_console::tools::{
    SchemaReference, SubjectDetail, SubjectList, SubjectQuery, SubjectSummary, SubjectVersion,
    VersionDetail,
};
use ottla_core::{
    http::Caller,
    security::{Operation, Resource},
};
use ottla_registry::{
    catalog::Catalog,
    state::{State, Version},
};
use ottla_schema::{
    error::{ApiError, code},
    subject::{context_of, qualify},
};
use tokio::time::timeout;

pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// The listed versions that refer to a version.
const REFERRERS_MAX: usize = 100;

pub(super) fn timed_out() -> ApiError {
    let message = "The registry cannot confirm its latest state; check the cluster's health";
    ApiError::new(code::UNAVAILABLE, message)
}

/// The registry as one caller may see it.
struct View {
    catalog: Catalog,
    caller: Caller,
    state: Arc<State>,
    warnings: Vec<String>,
}

impl View {
    async fn open(catalog: &Catalog, caller: &Caller) -> Result<Self, ApiError> {
        let latest = timeout(READ_TIMEOUT, catalog.latest()).await;
        let (state, warnings) = match latest.unwrap_or_else(|_| Err(timed_out())) {
            Ok(state) => (state, Vec::new()),
            Err(error) => {
                let warning = format!("This node's copy may lack recent changes. {error}.");
                (catalog.store().local().map_err(|_| error)?, vec![warning])
            }
        };
        Ok(Self { catalog: catalog.clone(), caller: caller.clone(), state, warnings })
    }

    fn allows(&self, operation: Operation, subject: &str) -> bool {
        self.catalog.is_allowed(&self.caller, operation, subject)
    }

    /// Checks a right on a subject and, if that is an alias, on its target. Returns a live version,
    /// by default the latest.
    fn select(
        &self,
        operation: Operation,
        subject: &str,
        version: Option<i32>,
    ) -> Result<&Version, ApiError> {
        self.catalog.authorize(&self.caller, operation, subject)?;
        let target = self.state.resolve_alias(subject);
        if target != subject {
            self.catalog.authorize(&self.caller, operation, &target)?;
        }
        match version {
            Some(version) => self.state.select(&target, version, false),
            None => self.state.latest(&target).ok_or_else(|| ApiError::subject_not_found(&target)),
        }
    }

    fn level(&self, scope: &str) -> String {
        self.state.effective_level(scope).to_string()
    }

    fn summary(&self, latest: &Version) -> SubjectSummary {
        let name = &*latest.subject;
        let shows_level = self.allows(Operation::DescribeConfigs, name);
        let own_level = self.state.own_level(name);
        SubjectSummary {
            name: name.to_owned(),
            format: self.allows(Operation::Read, name).then(|| latest.schema.format.name()),
            latest_version: latest.version,
            compatibility: shows_level.then(|| self.level(name)),
            compatibility_inherited: shows_level.then_some(own_level.is_none()),
        }
    }

    fn list(&self, query: &SubjectQuery) -> SubjectList {
        let search = query.search.trim().to_lowercase();
        let matching = self.state.subjects_with_prefix("").filter(|name| {
            name.to_lowercase().contains(&search) && self.allows(Operation::Describe, name)
        });
        let latest: Vec<_> = matching.filter_map(|name| self.state.latest(name)).collect();
        let page = latest.iter().skip(query.offset).take(query.limit);
        let host = self.catalog.host();
        let shows_default =
            host.is_allowed(&self.caller, Operation::DescribeConfigs, Resource::CLUSTER);
        SubjectList {
            subjects: page.map(|latest| self.summary(latest)).collect(),
            total: latest.len(),
            default_compatibility: shows_default.then(|| self.level("")),
            warnings: self.warnings.clone(),
        }
    }

    fn detail(&self, found: &Version) -> VersionDetail {
        let references = found.schema.references.iter().map(|reference| SchemaReference {
            name: reference.name.clone(),
            subject: qualify(context_of(&found.subject), &reference.subject),
            version: reference.version,
        });
        let referrers = self
            .state
            .referrers(found)
            .filter(|other| !other.deleted && self.allows(Operation::Read, &other.subject))
            .map(|it| SubjectVersion { subject: it.subject.to_string(), version: it.version });
        VersionDetail {
            subject: found.subject.to_string(),
            version: found.version,
            id: found.id,
            format: found.schema.format.name(),
            schema: found.schema.text.to_string(),
            timestamp_ms: found.timestamp_ms,
            references: references.collect(),
            referenced_by: referrers.take(REFERRERS_MAX).collect(),
            warnings: self.warnings.clone(),
        }
    }
}

pub(super) async fn subjects(
    catalog: &Catalog,
    caller: &Caller,
    query: SubjectQuery,
) -> Result<SubjectList, ApiError> {
    let view = View::open(catalog, caller).await?;
    catalog.run(move || view.list(&query)).await
}

pub(super) async fn subject(
    catalog: &Catalog,
    caller: &Caller,
    subject: String,
) -> Result<SubjectDetail, ApiError> {
    let view = View::open(catalog, caller).await?;
    let latest = view.select(Operation::Describe, &subject, None)?;
    let live = view.state.versions(&latest.subject).filter(|found| !found.deleted);
    Ok(SubjectDetail {
        subject: view.summary(latest),
        versions: live.map(|found| found.version).collect(),
        warnings: view.warnings.clone(),
    })
}

pub(super) async fn version(
    catalog: &Catalog,
    caller: &Caller,
    subject: String,
    version: Option<i32>,
) -> Result<VersionDetail, ApiError> {
    let view = View::open(catalog, caller).await?;
    catalog.run(move || Ok(view.detail(view.select(Operation::Read, &subject, version)?))).await?
}
