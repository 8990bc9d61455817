//! `tenant create`, `alter` and `delete`.
//!
//! The partition limit marks a user as a tenant, so `create` sets it first and `delete` removes it
//! last. Either command therefore recognizes its own unfinished work.

use std::path::Path;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use ottla_client::{Client, ClientError, ClientSecurity, PerElement, TransactionFilter, WireError};
use ottla_core::security::{
    Principal, Secret,
    acl::AclFilter,
    quota::{Entity, Name, QuotaKind, Quotas},
    random_bytes,
    scram::{ITERATIONS_MIN, ScramHash},
    tenant,
};
use serde_json::json;

use super::{
    Alter, Create, DEFAULT_LIMITS, Delete, StorageLimit, TenantError,
    client_settings::{ClientOptions, ClientSettings, Endpoint},
    credentials, group_configs,
    isolation::{Finding, Policies, Severity, quota_entities, tenant_acls},
    require_tenant, token_count,
};
use crate::{
    common::{
        failure::Failure,
        output::{Out, warn},
    },
    security::{
        acl::{DELETE_BATCH, strictness},
        password, quota,
    },
};

type QuotaChanges = Vec<(QuotaKind, Option<f64>)>;

/// What differs between the command line and the console.
pub(super) trait Frontend {
    fn warn(&self, text: &str);

    /// Reports that a change failed after its first step. `result` is a word such as `created`.
    fn unfinished(&self, name: &str, result: &str);

    /// The listener that the tenant's clients use.
    fn endpoint(&self, options: &ClientOptions, policies: &Policies) -> Result<Endpoint, Failure>;

    async fn set_credential(
        &self,
        client: &Client,
        name: &str,
        hash: ScramHash,
        password: &Secret,
        iterations: u32,
    ) -> Result<(), ClientError>;
}

/// The command line.
pub(super) struct Terminal<'a> {
    pub(super) security: &'a ClientSecurity,
}

impl Frontend for Terminal<'_> {
    fn warn(&self, text: &str) {
        warn(text);
    }

    fn unfinished(&self, name: &str, result: &str) {
        warn(&format!(
            "tenant {name} is only partly {result}; run the same command again to finish"
        ));
    }

    fn endpoint(&self, options: &ClientOptions, policies: &Policies) -> Result<Endpoint, Failure> {
        options.endpoint(policies, self.security)
    }

    async fn set_credential(
        &self,
        client: &Client,
        name: &str,
        hash: ScramHash,
        password: &Secret,
        iterations: u32,
    ) -> Result<(), ClientError> {
        client.set_scram_credential(name, hash, password, iterations).await
    }
}

/// The result of `create` or `alter`.
pub(super) struct Changed {
    result: &'static str,
    /// The limits that were set.
    pub(super) limits: QuotaChanges,
    storage_limit: Option<StorageLimit>,
    pub(super) login: Option<Login>,
}

impl Changed {
    pub(super) fn print(&self, name: &str, out: &mut Out) -> Result<(), Failure> {
        report(name, self.result, &self.limits, self.storage_limit, self.login.as_ref(), out)
    }
}

/// The credentials that a command sets or keeps, and the client settings for them.
pub(super) struct Login {
    pub(super) settings: ClientSettings,
    /// `None` keeps the current password.
    password: Option<Secret>,
    is_generated: bool,
}

impl Login {
    fn new(settings: ClientSettings, file: Option<&Path>) -> Result<Self, Failure> {
        let password = match file {
            Some(_) => password::read_new(file)?,
            None => Secret::new(BASE64_URL_SAFE_NO_PAD.encode(random_bytes::<24>())),
        };
        Ok(Self { settings, password: Some(password), is_generated: file.is_none() })
    }

    /// Saves the settings before it sets the password, so that a failure to save loses nothing.
    async fn apply(
        &self,
        client: &Client,
        name: &str,
        current: &[(ScramHash, u32)],
        frontend: &impl Frontend,
    ) -> Result<(), Failure> {
        self.settings.save(self.password.as_ref())?;
        let Some(password) = &self.password else { return Ok(()) };
        for hash in ScramHash::ALL {
            let iterations = current.iter().find(|one| one.0 == hash);
            let iterations = iterations.map_or(ITERATIONS_MIN, |one| one.1);
            frontend.set_credential(client, name, hash, password, iterations).await?;
        }
        Ok(())
    }

    /// A password from a file is not repeated on standard output.
    pub(super) fn printed_password(&self) -> Option<&Secret> {
        self.password.as_ref().filter(|_| self.is_generated)
    }
}

pub(super) async fn create(
    args: &Create,
    client: &Client,
    frontend: &impl Frontend,
) -> Result<Changed, Failure> {
    let (name, given) = (args.name.as_str(), args.limits.given()?);
    let policies = Policies::read(client).await?;
    let current = credentials(client, name).await?;
    let is_started = policies.quotas.partition_limit(name).is_some();
    if is_started && policies.has_acls_of(name) && (args.no_password || !current.is_empty()) {
        if !args.if_not_exists {
            return Err(TenantError::Exists(name.to_owned()).into());
        }
        return Ok(Changed {
            result: "exists",
            limits: Vec::new(),
            storage_limit: None,
            login: None,
        });
    }

    let findings = policies.review(name);
    let texts = |severity| -> Vec<String> {
        let selected = findings.iter().filter(|finding| finding.severity == severity);
        selected.map(|finding| finding.text.clone()).collect()
    };
    let causes = texts(Severity::Breach);
    if !causes.is_empty() {
        return Err(TenantError::NotIsolated { name: name.to_owned(), causes }.into());
    }
    if !args.adopt && !is_started {
        let mut uses = existing(client, name, &policies.quotas, !current.is_empty()).await?;
        uses.extend(texts(Severity::InUse));
        if !uses.is_empty() {
            return Err(TenantError::InUse { name: name.to_owned(), uses }.into());
        }
    }

    let settings = |hashes: &[ScramHash]| {
        ClientSettings::new(name, hashes, &args.clients, &policies, frontend)
    };
    let login = if args.no_password {
        None
    } else if current.is_empty() || args.password_file.is_some() {
        Some(Login::new(settings(&ScramHash::ALL)?, args.password_file.as_deref())?)
    } else {
        let hashes: Vec<_> = current.iter().map(|one| one.0).collect();
        Some(Login { settings: settings(&hashes)?, password: None, is_generated: false })
    };
    let limits = initial_limits(&given, &policies.quotas, name);
    for Finding { text, .. } in &findings {
        frontend.warn(text);
    }
    warn_about_topics(client, name, &limits, frontend).await?;

    let storage_limit = args.limits.storage_limit;
    set_limits(client, name, &limits, storage_limit).await?;
    let granted = async {
        client.create_acls(&tenant_acls(name)).await?;
        match &login {
            Some(login) => login.apply(client, name, &current, frontend).await,
            None => Ok(()),
        }
    };
    granted.await.inspect_err(|_| frontend.unfinished(name, "created"))?;
    Ok(Changed { result: "created", limits, storage_limit, login })
}

/// Changes the limits atomically.
async fn set_limits(
    client: &Client,
    name: &str,
    limits: &[(QuotaKind, Option<f64>)],
    storage_limit: Option<StorageLimit>,
) -> Result<(), ClientError> {
    let storage = storage_limit.map(|StorageLimit(bytes)| (tenant::STORAGE_LIMIT, bytes));
    let changes = limits.iter().map(|(kind, value)| (kind.key(), *value)).chain(storage);
    client.alter_quota_keys(&tenant::entity(name), &changes.collect::<Vec<_>>()).await
}

/// What a new tenant would take over, apart from ACLs.
async fn existing(
    client: &Client,
    name: &str,
    quotas: &Quotas,
    has_credentials: bool,
) -> Result<Vec<String>, Failure> {
    let mut uses = Vec::new();
    if has_credentials {
        uses.push(format!("user {name} has a password"));
    }
    if quota_entities(quotas, name).contains(&tenant::entity(name)) {
        uses.push(format!("user {name} has quotas"));
    }
    if token_count(client, name).await? > 0 {
        uses.push(format!("user {name} owns delegation tokens"));
    }
    let prefix = tenant::prefix(name);
    uses.extend(topics(client, &prefix).await?.iter().map(|topic| format!("topic {topic}")));
    uses.extend(groups(client, &prefix).await?.iter().map(|group| format!("group {group}")));
    let transactions = match client.list_transactions(&TransactionFilter::default()).await {
        Err(ClientError::FeatureDisabled { .. }) => Vec::new(),
        listed => listed?,
    };
    let ids = transactions.iter().map(|listing| &listing.transactional_id);
    uses.extend(
        ids.filter(|id| id.starts_with(&prefix)).map(|id| format!("transactional id {id}")),
    );
    Ok(uses)
}

async fn topics(client: &Client, prefix: &str) -> Result<Vec<String>, Failure> {
    let names = client.describe_topics(&[]).await?.into_iter().map(|topic| topic.name.to_string());
    Ok(names.filter(|name| name.starts_with(prefix)).collect())
}

async fn groups(client: &Client, prefix: &str) -> Result<Vec<String>, Failure> {
    let ids = client.list_groups().await?.into_iter().map(|listing| listing.group);
    Ok(ids.filter(|id| id.starts_with(prefix)).collect())
}

/// Each limit comes from its option, the user's quota, the default user's quota or
/// [`DEFAULT_LIMITS`]. All are set for the user, because only that level covers every client id.
fn initial_limits(given: &[(QuotaKind, Option<f64>)], quotas: &Quotas, name: &str) -> QuotaChanges {
    let default_user = Entity::Client { user: Some(Name::Default), client_id: None };
    let limit = |(kind, built_in): (QuotaKind, f64)| {
        let value = given.iter().find(|one| one.0 == kind).and_then(|one| one.1);
        let value = value.or_else(|| quotas.get(&tenant::entity(name), kind));
        (kind, value.or_else(|| quotas.get(&default_user, kind)).or(Some(built_in)))
    };
    DEFAULT_LIMITS.map(limit).into()
}

/// Warns if existing topics exceed a new partition limit, or block names under the prefix.
async fn warn_about_topics(
    client: &Client,
    name: &str,
    limits: &[(QuotaKind, Option<f64>)],
    frontend: &impl Frontend,
) -> Result<(), Failure> {
    let limit = limits.iter().find(|one| one.0 == QuotaKind::PartitionLimit);
    let Some(limit) = limit.and_then(|one| one.1) else { return Ok(()) };
    let all = client.describe_topics(&[]).await?;
    let owned = all.iter().filter(|topic| tenant::owner(&topic.name) == Some(name));
    let used: usize = owned.map(|topic| topic.partitions.len()).sum();
    if used as f64 > limit {
        frontend.warn(&format!(
            "tenant {name} has {used} partitions, more than its limit of {limit}; they remain, but \
             it cannot add any"
        ));
    }
    let lookalike = format!("{name}_");
    if let Some(topic) = all.iter().find(|topic| topic.name.starts_with(&lookalike)) {
        let (topic, blocked) = (&topic.name, topic.name.replacen('_', ".", 1));
        frontend.warn(&format!(
            "topic {topic} is outside the prefix, and keeps the tenant from creating {blocked}: \
             topic names must differ in more than '.' and '_'"
        ));
    }
    Ok(())
}

pub(super) async fn alter(
    args: &Alter,
    client: &Client,
    frontend: &impl Frontend,
) -> Result<Changed, Failure> {
    let (name, limits) = (args.name.as_str(), args.limits.given()?);
    let sets_password = args.new_password || args.password_file.is_some();
    if !sets_password && args.clients.is_given() {
        return Err(Failure::usage("client settings need --new-password or --password-file"));
    }
    let storage_limit = args.limits.storage_limit;
    let sets_limits = !limits.is_empty() || storage_limit.is_some();
    if !sets_password && !sets_limits {
        return Err(Failure::usage("nothing to change: pass a limit or --new-password"));
    }
    let policies = Policies::read(client).await?;
    require_tenant(&policies.quotas, name)?;
    let mut login = None;
    if sets_password {
        let settings =
            ClientSettings::new(name, &ScramHash::ALL, &args.clients, &policies, frontend)?;
        login = Some(Login::new(settings, args.password_file.as_deref())?);
    }
    if sets_limits {
        warn_about_topics(client, name, &limits, frontend).await?;
        set_limits(client, name, &limits, storage_limit).await?;
    }
    if let Some(login) = &login {
        let (current, tokens) =
            (credentials(client, name).await?, token_count(client, name).await?);
        login
            .apply(client, name, &current, frontend)
            .await
            .inspect_err(|_| frontend.unfinished(name, "updated"))?;
        if tokens > 0 {
            frontend.warn(&format!(
                "the {tokens} delegation token(s) of {name} work until they expire"
            ));
        }
    }
    Ok(Changed { result: "updated", limits, storage_limit, login })
}

/// Returns the number of topics under the prefix, which are deleted if `with_data` is set.
pub(super) async fn delete(
    name: &str,
    with_data: bool,
    client: &Client,
    frontend: &impl Frontend,
) -> Result<usize, Failure> {
    let quotas = client.describe_quotas().await?;
    require_tenant(&quotas, name)?;
    let (principal, prefix) = (Principal::user(name), tenant::prefix(name));
    let filter = AclFilter { principal: Some(principal.as_str()), ..AclFilter::default() };
    let mut acls = client.describe_acls(filter).await?;
    // An interruption must not leave an ALLOW without the DENY that restricts it.
    acls.sort_by_key(|acl| std::cmp::Reverse(strictness(acl)));

    let deleted = async {
        // First, because this also stops the clients that are already logged in.
        for batch in acls.chunks(DELETE_BATCH) {
            client.delete_acls(batch).await?;
        }
        for hash in ScramHash::ALL {
            client.delete_scram_credential(name, hash).await?;
        }
        let topics = topics(client, &prefix).await?;
        if with_data {
            delete_data(client, &topics, &prefix).await?;
            match group_configs::delete(client, &prefix).await {
                Err(error) if group_configs::is_denied(&error) => frontend.warn(&format!(
                    "group configs under '{prefix}' may remain: {error}; remove them with 'ottla \
                     config unset --group'"
                )),
                result => result?,
            }
        }
        delete_quotas(client, name, &quotas).await?;
        Ok::<_, Failure>(topics.len())
    };
    deleted.await.inspect_err(|_| frontend.unfinished(name, "deleted"))
}

pub(super) async fn run_delete(
    args: &Delete,
    client: &Client,
    terminal: &Terminal<'_>,
    out: &mut Out,
) -> Result<(), Failure> {
    let (name, prefix) = (args.name.as_str(), tenant::prefix(&args.name));
    let topics = match delete(name, args.delete_data, client, terminal).await {
        Err(Failure::Tenant(TenantError::NotFound(_))) if args.if_exists => {
            return report(name, "absent", &[], None, None, out);
        }
        topics => topics?,
    };
    let (deleted, kept) = if args.delete_data { (topics, 0) } else { (0, topics) };
    if out.is_json() {
        return out.json(&json!({
            "tenant": name, "result": "deleted", "prefix": prefix,
            "topics_deleted": deleted, "topics_kept": kept,
        }));
    }
    out.note(&if args.delete_data {
        format!("Deleted tenant {name} with its groups and {deleted} topic(s).")
    } else {
        format!("Deleted tenant {name}. Its groups and {kept} topic(s) under '{prefix}' remain.")
    })
}

async fn delete_data(client: &Client, topics: &[String], prefix: &str) -> Result<(), Failure> {
    let check = |results: PerElement<()>, missing: WireError| {
        let mut errors = results.into_iter().filter_map(|(_, result)| result.err());
        errors.find(|error| error.wire() != Some(missing)).map_or(Ok(()), Err)
    };
    if !topics.is_empty() {
        check(client.delete_topics(topics).await?, WireError::UnknownTopicOrPartition)?;
    }
    // Each deletion is a request of its own, and a batch is in flight concurrently.
    for batch in groups(client, prefix).await?.chunks(32) {
        check(client.delete_groups(batch).await, WireError::GroupIdNotFound)?;
    }
    Ok(())
}

async fn delete_quotas(client: &Client, name: &str, quotas: &Quotas) -> Result<(), Failure> {
    if quotas.storage_limit(name).is_some() {
        set_limits(client, name, &[], Some(StorageLimit(None))).await?;
    }
    let own = tenant::entity(name);
    let mut with_client_id = quota_entities(quotas, name);
    with_client_id.remove(&own);
    for entity in with_client_id.into_iter().chain([&own]) {
        let mut removals: QuotaChanges = QuotaKind::VARIANTS.map(|kind| (kind, None)).into();
        removals.retain(|(kind, _)| quotas.get(entity, *kind).is_some());
        client.alter_quotas(entity, &removals).await?;
    }
    Ok(())
}

/// Prints the result, the limits that were set and the client settings.
fn report(
    name: &str,
    result: &str,
    limits: &[(QuotaKind, Option<f64>)],
    storage_limit: Option<StorageLimit>,
    login: Option<&Login>,
    out: &mut Out,
) -> Result<(), Failure> {
    let prefix = tenant::prefix(name);
    let limits = limits.iter().filter_map(|(kind, value)| Some((*kind, (*value)?)));
    if out.is_json() {
        let storage = storage_limit.map(|limit| (tenant::STORAGE_LIMIT.to_owned(), json!(limit.0)));
        let limits = limits.map(|(kind, value)| (kind.key().to_owned(), json!(value)));
        let limits: serde_json::Map<_, _> = limits.chain(storage).collect();
        return out.json(&json!({
            "tenant": name, "result": result, "prefix": prefix, "quotas": limits,
            "client_settings": login.map(|login| login.settings.to_json(login.printed_password())),
        }));
    }
    out.note(&match result {
        "created" => format!(
            "Created tenant {name}. Its topics, groups and transactional ids start with '{prefix}'."
        ),
        "exists" => format!("Tenant {name} already exists."),
        "absent" => format!("Tenant {name} does not exist."),
        _ => format!("Updated tenant {name}."),
    })?;
    for (kind, value) in limits {
        out.note(&format!("  {:<26}{}", kind.key(), quota::format_value(kind, value)))?;
    }
    if let Some(StorageLimit(bytes)) = storage_limit {
        let value = super::report::limit_cell(bytes.map(|bytes| bytes as u64));
        out.note(&format!("  {:<26}{value}", tenant::STORAGE_LIMIT))?;
    }
    let Some(login) = login else { return Ok(()) };
    let advice = match (&login.password, login.is_generated) {
        (None, _) => "The user keeps its password; add it to these settings.",
        (Some(_), true) => "The password cannot be shown again; keep these settings secret.",
        (Some(_), false) => "The password is the one in --password-file.",
    };
    out.text(&format!("\n{advice}\n\n{}", login.settings.to_text(login.printed_password())))
}
