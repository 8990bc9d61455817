//! Tenants. The logic is that of `ottla tenant`, which the binary lends as a tool.

use axum::Json;
use ottla_core::security::{quota::Quotas, tenant};
use serde::{Deserialize, Serialize};

use super::{Listing, users};
use crate::{
    ApiError,
    call::{self, Call, Input, Params},
    tools::{
        NewTenant, TenantChange, TenantChanged, TenantDescription, TenantGroup, TenantReport,
        TenantSummary, TenantTopic,
    },
};

/// The topics, groups and findings that a description lists, of each.
const LISTED_MAX: usize = 500;

fn check_name(name: &str) -> Result<(), ApiError> {
    if tenant::is_valid_name(name) { Ok(()) } else { Err(ApiError::bad_request(tenant::NAME_RULE)) }
}

fn missing(name: &str) -> ApiError {
    ApiError::not_found(format!("tenant {name} does not exist"))
}

#[derive(Debug, Serialize)]
struct Tenant {
    #[serde(flatten)]
    summary: TenantSummary,
    /// The limit on the size of all replicas.
    storage_limit_bytes: Option<u64>,
}

impl Tenant {
    fn new(summary: TenantSummary, quotas: &Quotas) -> Self {
        Self { storage_limit_bytes: quotas.storage_limit(&summary.name), summary }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Tenants {
    tenants: Vec<Tenant>,
    total: usize,
    warnings: Vec<String>,
}

pub(super) async fn list(
    call: Call,
    Params(listing): Params<Listing>,
) -> Result<Json<Tenants>, ApiError> {
    let client = call.client()?;
    let quotas = client.describe_quotas().await?;
    let mut names: Vec<_> = quotas.tenants().map(str::to_owned).collect();
    names.retain(|name| listing.search.matches(name));
    let (names, total) = listing.page(names)?;
    let TenantReport { tenants, warnings } = if names.is_empty() {
        TenantReport::default()
    } else {
        call.shared.tools.security.describe_tenants(&client, &names).await?
    };
    let tenants = tenants.into_iter().map(|tenant| Tenant::new(tenant.summary, &quotas)).collect();
    Ok(Json(Tenants { tenants, total, warnings }))
}

#[derive(Debug, Deserialize)]
pub(super) struct Named {
    name: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Detail {
    tenant: Tenant,
    /// The SCRAM mechanisms of the tenant's user.
    mechanisms: Vec<&'static str>,
    topics: Vec<TenantTopic>,
    groups: Vec<TenantGroup>,
    findings: Vec<String>,
    warnings: Vec<String>,
}

pub(super) async fn describe(
    call: Call,
    Params(Named { name }): Params<Named>,
) -> Result<Json<Detail>, ApiError> {
    check_name(&name)?;
    let (client, names) = (call.client()?, std::slice::from_ref(&name));
    let TenantReport { mut tenants, mut warnings } =
        call.shared.tools.security.describe_tenants(&client, names).await?;
    let TenantDescription { summary, mut topics, mut groups, mut findings } =
        tenants.pop().ok_or_else(|| missing(&name))?;
    if topics.len().max(groups.len()).max(findings.len()) > LISTED_MAX {
        warnings.push(format!(
            "only {LISTED_MAX} topics, groups and findings are listed; `ottla tenant describe \
             {name}` lists all"
        ));
    }
    topics.sort_by(|one, other| (other.size_bytes, &one.name).cmp(&(one.size_bytes, &other.name)));
    topics.truncate(LISTED_MAX);
    groups.truncate(LISTED_MAX);
    findings.truncate(LISTED_MAX);
    let credentials = users::credentials(&client, &name).await?;
    let mechanisms = credentials.iter().map(|(hash, _)| hash.name()).collect();
    let tenant = Tenant::new(summary, &client.describe_quotas().await?);
    Ok(Json(Detail { tenant, mechanisms, topics, groups, findings, warnings }))
}

pub(super) async fn create(
    call: Call,
    Input(tenant): Input<NewTenant>,
) -> Result<Json<TenantChanged>, ApiError> {
    check_name(&tenant.name)?;
    let (client, blocking) = (call.client()?, call.shared.host.blocking());
    call.shared.tools.security.create_tenant(&client, blocking, &tenant).await.map(Json)
}

pub(super) async fn alter(
    call: Call,
    Input(change): Input<TenantChange>,
) -> Result<Json<TenantChanged>, ApiError> {
    check_name(&change.name)?;
    let (client, blocking) = (call.client()?, call.shared.host.blocking());
    call.shared.tools.security.alter_tenant(&client, blocking, &change).await.map(Json)
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StorageLimit {
    name: String,
    /// Required, so that an omission does not remove the limit.
    #[serde(deserialize_with = "Option::deserialize")]
    bytes: Option<u64>,
}

pub(super) async fn limit_storage(
    call: Call,
    Input(limit): Input<StorageLimit>,
) -> Result<Json<StorageLimit>, ApiError> {
    check_name(&limit.name)?;
    let client = call.client()?;
    if !client.describe_quotas().await?.tenants().any(|name| name == limit.name) {
        return Err(missing(&limit.name));
    }
    let change = (tenant::STORAGE_LIMIT, limit.bytes.map(|bytes| bytes as f64));
    client.alter_quota_keys(&tenant::entity(&limit.name), &[change]).await?;
    Ok(Json(limit))
}

#[derive(Debug, Deserialize)]
pub(super) struct Deletion {
    name: String,
    #[serde(default)]
    delete_data: bool,
    confirm: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Deleted {
    name: String,
    topics_deleted: usize,
    topics_kept: usize,
}

pub(super) async fn delete(
    call: Call,
    Params(Deletion { name, delete_data, confirm }): Params<Deletion>,
) -> Result<Json<Deleted>, ApiError> {
    check_name(&name)?;
    call::confirm(&name, confirm.as_deref())?;
    let client = call.client()?;
    let topics = call.shared.tools.security.delete_tenant(&client, &name, delete_data).await?;
    let (topics_deleted, topics_kept) = if delete_data { (topics, 0) } else { (0, topics) };
    Ok(Json(Deleted { name, topics_deleted, topics_kept }))
}
