//! Converts a submitted config to its stored form, and a stored config to what a task uses.
//!
//! On a secured cluster a stored config is signed together with its owner. Write access to the
//! config topic therefore suffices neither to choose an owner nor to move a secret. The keys of its tasks
//! are signed together with the config.

use std::sync::Arc;

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use futures::future::BoxFuture;
use ottla_connect_api::{
    Clients, Error, LossyModes, Prepared, Preparer, Problem, RETAINED_KEYS, RawConfig, Result,
    StoredConfig,
};
use ottla_core::security::{CallerIdentity, Principal};

use super::{
    NEEDS_KEY, Owner, Security,
    masking::{MASK, Masker, Redactor, changed_destination},
    providers::Resolved,
};
use crate::task::{self, NamedKey};

/// The entry of [`StoredConfig::sealed`] that holds the signature. No config key is empty.
const SIGNATURE: &str = "";
const NO_SECRET: &str = "the worker has no stored secret for this value";
const UNSIGNED: &str = "the stored config is not signed with this worker's ottla.connect.secret.key, \
                        so it must be replaced whole, with PUT or 'ottla connect apply'";
const CONVERTERS: [&str; 3] = ["key.converter", "value.converter", "header.converter"];

/// A config that a caller has submitted.
pub(crate) struct Submission {
    /// What responses show: secrets are masked, and references unresolved.
    pub(crate) masked: RawConfig,
    /// What plugins validate: it has the secrets and the resolved references.
    pub(crate) resolved: RawConfig,
    /// The masks that cannot be restored, and the references that cannot be resolved.
    pub(crate) errors: Vec<Problem>,
    /// The secrets that the worker has no key to encrypt. They only keep it from storing the config.
    pub(crate) unstorable: Vec<Problem>,
    pub(crate) redactor: Redactor,
    /// The unresolved values of the masked keys.
    secrets: RawConfig,
}

impl Security {
    /// Examines a config. A mask in it stands for the secret in `previous`, the stored config.
    pub(crate) fn submit(&self, config: RawConfig, previous: Option<&StoredConfig>) -> Submission {
        self.examine(config, previous, NO_SECRET)
    }

    /// Examines a config that replaces one that is not [authentic](Self::is_authentic). The caller
    /// cannot check a masked value, so none is restored.
    pub(crate) fn submit_over_unsigned(&self, config: RawConfig) -> Submission {
        self.examine(config, None, UNSIGNED)
    }

    /// `missing` is the reason for a mask that has no secret in `previous`.
    fn examine(
        &self,
        mut config: RawConfig,
        previous: Option<&StoredConfig>,
        missing: &str,
    ) -> Submission {
        let keys = self.keys(&config);
        let masker = Masker::new(&self.providers, &keys);
        let mut errors = self.restore(&masker, &mut config, previous, missing);
        let (mut masked, mut secrets) = (config.clone(), RawConfig::new());
        for (key, value) in &mut masked {
            if let Some(mask) = masker.mask(key, value) {
                secrets.insert(key.clone(), std::mem::replace(value, mask));
            }
        }
        let unstorable = secrets.keys().filter(|_| !self.keyring.has_key());
        let unstorable = unstorable.map(|key| Problem::new(key, cannot_encrypt(key))).collect();
        let Resolved { config: resolved, values, errors: failed } = self.providers.resolve(&config);
        let redactor = redactor(&masker, &config, values);
        errors.extend(failed);
        Submission { masked, resolved, errors, unstorable, redactor, secrets }
    }

    /// Replaces each mask by the stored secret, unless the secret would go to another destination.
    fn restore(
        &self,
        masker: &Masker<'_>,
        config: &mut RawConfig,
        previous: Option<&StoredConfig>,
        missing: &str,
    ) -> Vec<Problem> {
        let is_masked = |(key, value): &(&String, &String)| masker.is_masked(key, value);
        let masks: Vec<_> = config.iter().filter(is_masked).map(|(key, _)| key.clone()).collect();
        let name = config.get("name").cloned().unwrap_or_default();
        let (mut errors, mut restored) = (Vec::new(), Vec::new());
        let mut reject = |key: &str, reason: &str| {
            let message = format!("{key} contains {MASK}, but {reason}; send the secret itself");
            errors.push(Problem::new(key, message));
        };
        // Without its signature, a stored config may have a destination that no caller submitted.
        let is_trusted = |stored: &&StoredConfig| {
            !is_encrypted(stored) || self.signed_owner(&name, stored).is_some()
        };
        let previous = previous.filter(is_trusted);
        let old = previous.and_then(|stored| self.unseal(&name, stored).ok()).unwrap_or_default();
        for key in masks {
            let is_same = |stored: &StoredConfig| {
                stored.sealed.contains_key(&key) && stored.properties.get(&key) == config.get(&key)
            };
            match old.get(&key).filter(|_| previous.is_some_and(is_same)) {
                Some(secret) => restored.push((key, secret.clone())),
                None => reject(&key, missing),
            }
        }
        let mut complete = config.clone();
        complete.extend(restored.iter().cloned());
        for (key, secret) in restored {
            match changed_destination(&key, &old, &complete) {
                Some(changed) => reject(&key, &format!("{changed} has changed")),
                None => drop(config.insert(key, secret)),
            }
        }
        errors
    }

    /// Returns the form in which a valid config is stored. On a secured cluster, `caller` becomes
    /// its owner, and this fails unless the connector can run as that owner.
    pub(crate) async fn store(
        &self,
        name: &str,
        submission: &Submission,
        caller: &CallerIdentity,
        previous: Option<&StoredConfig>,
    ) -> Result<StoredConfig> {
        if let Some(stored) = previous
            && self.only_resyncs(name, submission, stored)
            && let Some(owner) = self.signed_owner(name, stored)
        {
            return self.seal(name, submission, owner.as_ref(), previous);
        }
        let owner = self.owner(caller).await?;
        if owner.is_some() {
            self.clients(owner.as_ref()).await?;
        }
        self.seal(name, submission, owner.as_ref(), previous)
    }

    /// Whether a submission only requests resyncs. Like a restart, that changes nothing that the
    /// connector may read or write, so its owner stays.
    fn only_resyncs(&self, name: &str, submission: &Submission, stored: &StoredConfig) -> bool {
        let Ok(old) = self.unseal(name, stored) else { return false };
        let mut new = submission.masked.clone();
        new.extend(submission.secrets.clone());
        let is_resync = |key: &String| key.starts_with("ottla.resync.");
        old != new
            && old.keys().chain(new.keys()).all(|it| is_resync(it) || old.get(it) == new.get(it))
    }

    /// Clients with the rights that a connector of `caller` would have.
    pub(crate) async fn clients_of(&self, caller: &CallerIdentity) -> Result<Arc<dyn Clients>> {
        self.clients(self.owner(caller).await?.as_ref()).await
    }

    /// `None` on an unsecured cluster. Fails if the owner would escape a DENY of the caller's groups.
    async fn owner(&self, caller: &CallerIdentity) -> Result<Option<Owner>> {
        if !self.access.is_secured().await? {
            return Ok(None);
        }
        if !self.runs_as_worker {
            self.access.check_groups(caller)?;
        }
        let principal = caller.principal.clone();
        let is_user =
            self.needs_token(&principal).await? && self.access.is_user(&principal).await?;
        Ok(Some(Owner { principal, is_user, groups: caller.groups.names() }))
    }

    pub(super) fn seal(
        &self,
        name: &str,
        submission: &Submission,
        owner: Option<&Owner>,
        previous: Option<&StoredConfig>,
    ) -> Result<StoredConfig> {
        let sealed = submission.secrets.iter().map(|(key, value)| {
            let stored = previous.and_then(|previous| previous.sealed.get(key));
            let sealed = self.keyring.seal([name, key], value, stored);
            sealed
                .map(|sealed| (key.clone(), sealed))
                .ok_or_else(|| Error::fatal(cannot_encrypt(key)))
        });
        // A deployment tool submits the same config again, which must not change a schema either.
        let retained = previous.into_iter().flat_map(|it| self.retained_defaults(it).into_keys());
        // A retained lossy mode applies beside those that the config lists.
        let retained =
            retained.filter(|key| key == LossyModes::KEY || !submission.masked.contains_key(key));
        let mut stored = StoredConfig {
            properties: submission.masked.clone(),
            sealed: sealed.collect::<Result<_>>()?,
            owner: owner.map(|owner| owner.principal.to_string()),
            retained: Some(retained.collect()),
        };
        let kind = kind_of(owner);
        if let Some(signature) = self.keyring.sign(&signed_parts(name, &kind, &stored)) {
            stored.sealed.insert(SIGNATURE.to_owned(), format!("{kind}:{signature}"));
        }
        Ok(stored)
    }

    /// Adds the lossy mode that `previous` retains to what plugins validate, because the task will run
    /// with it. Returns whether there is one.
    pub(crate) fn retain_lossy_mode(
        &self,
        submission: &mut Submission,
        previous: &StoredConfig,
    ) -> bool {
        let mut retained = task::retained_defaults(&self.catalog, &submission.resolved, previous);
        let Some((key, modes)) = retained.remove_entry(LossyModes::KEY) else { return false };
        submission.resolved.extend([(RETAINED_KEYS.to_owned(), key.clone()), (key, modes)]);
        true
    }

    /// The former defaults with which a connector runs, by key.
    pub(crate) fn retained_defaults(&self, stored: &StoredConfig) -> RawConfig {
        let mut config = stored.properties.clone();
        self.add_defaults(&mut config);
        task::retained_defaults(&self.catalog, &config, stored)
    }

    /// The owner of a config, if any. `None` unless the config has a valid signature.
    pub(super) fn signed_owner(&self, name: &str, stored: &StoredConfig) -> Option<Option<Owner>> {
        let (kind, signature) = stored.sealed.get(SIGNATURE)?.split_once(':')?;
        let principal = stored.owner.as_deref().map(str::parse).transpose().ok()?;
        let (word, groups) = kind.split_once(' ').unwrap_or((kind, ""));
        let groups = String::from_utf8(BASE64.decode(groups).ok()?).ok()?;
        let groups = groups.lines().map(str::to_owned).collect();
        let owner = principal.map(|principal| Owner { principal, is_user: word == "user", groups });
        self.keyring.verify(&signed_parts(name, kind, stored), signature).then_some(owner)
    }

    /// Whether parts of a stored config may enter a new one, which the worker then signs. On a
    /// secured cluster a missing signature counts as a wrong one, because it can be removed.
    pub(crate) async fn is_authentic(&self, name: &str, stored: &StoredConfig) -> Result<bool> {
        Ok(self.signed_owner(name, stored).is_some()
            || !is_encrypted(stored) && !self.access.is_secured().await?)
    }

    /// The config as it was submitted.
    fn unseal(&self, name: &str, stored: &StoredConfig) -> Result<RawConfig> {
        let mut config = stored.properties.clone();
        for (key, sealed) in stored.sealed.iter().filter(|(key, _)| *key != SIGNATURE) {
            let value = self.keyring.open([name, key], sealed).ok_or_else(|| {
                Error::fatal(format!(
                    "cannot decrypt {key}; give every worker the ottla.connect.secret.key that \
                     encrypted it, or submit the config again with its secrets"
                ))
            })?;
            config.insert(key.clone(), value);
        }
        Ok(config)
    }

    /// Removes a stored config's secrets from text that was derived from it.
    pub(crate) fn redactor(&self, name: &str, stored: &StoredConfig) -> Redactor {
        let config = self.unseal(name, stored).unwrap_or_else(|_| stored.properties.clone());
        let keys = self.keys(&config);
        let values = self.providers.resolve(&config).values;
        redactor(&Masker::new(&self.providers, &keys), &config, values)
    }

    fn keys(&self, config: &RawConfig) -> Vec<NamedKey> {
        task::check(&self.catalog, &self.environment, true, config).keys
    }

    /// As in Kafka Connect, a connector that names no converter gets the worker's with the worker's
    /// keys alone. It therefore cannot send the worker's registry password elsewhere.
    fn add_defaults(&self, config: &mut RawConfig) {
        for class in CONVERTERS {
            if config.get(class).is_none_or(|value| value.trim().is_empty()) {
                config.retain(|key, _| !key.starts_with(class));
                let own = self.defaults.iter().filter(|(key, _)| key.starts_with(class));
                config.extend(own.map(|(key, value)| (key.clone(), value.clone())));
            }
        }
        for (key, value) in self.defaults.iter().filter(|(key, _)| key.contains(".override.")) {
            config.entry(key.clone()).or_insert_with(|| value.clone());
        }
    }

    async fn needs_token(&self, owner: &Principal) -> Result<bool> {
        Ok(!self.runs_as_worker && !self.access.is_own(owner).await?)
    }

    async fn clients(&self, owner: Option<&Owner>) -> Result<Arc<dyn Clients>> {
        match owner {
            _ if self.runs_as_worker => Ok(self.access.own_clients(None)),
            Some(owner) => self.access.owner_clients(owner).await,
            None => Ok(self.access.own_clients(Some(no_owner()))),
        }
    }

    async fn prepare_config(&self, name: &str, stored: &StoredConfig) -> Result<Prepared> {
        let is_secured = self.access.is_secured().await?;
        if is_secured && !self.keyring.has_key() {
            return Err(Error::fatal(NEEDS_KEY));
        }
        let mut config = self.unseal(name, stored)?;
        let signed = self.signed_owner(name, stored);
        if signed.is_none() && (is_encrypted(stored) || is_secured && stored.owner.is_some()) {
            return Err(Error::fatal(
                "the connector's config is not signed with this worker's ottla.connect.secret.key; \
                 give every worker the same key, or submit the whole config again, with PUT or \
                 'ottla connect apply'",
            ));
        }
        let owner = signed.flatten().filter(|_| is_secured);
        if is_secured && owner.is_none() {
            return Err(no_owner());
        }
        let Resolved { config: mut resolved, values, errors } = self.providers.resolve(&config);
        if let Some(problem) = errors.first() {
            return Err(Error::fatal(&problem.message));
        }
        self.add_defaults(&mut resolved);
        self.add_defaults(&mut config);
        let keys = self.keys(&config);
        let redactor = redactor(&Masker::new(&self.providers, &keys), &config, values);
        let redact = Arc::new(move |message: &str| redactor.apply(message));
        Ok(Prepared { config: resolved, clients: self.clients(owner.as_ref()).await?, redact })
    }
}

impl Preparer for Security {
    fn prepare<'a>(
        &'a self,
        connector: &'a str,
        stored: &'a StoredConfig,
    ) -> BoxFuture<'a, Result<Prepared>> {
        Box::pin(self.prepare_config(connector, stored))
    }

    fn sign_tasks(
        &self,
        connector: &str,
        stored: &StoredConfig,
        keys: &[RawConfig],
    ) -> Option<String> {
        self.keyring.sign(&task_parts(connector, stored, keys))
    }

    fn trusts_tasks(
        &self,
        connector: &str,
        stored: &StoredConfig,
        keys: &[RawConfig],
        signature: Option<&str>,
    ) -> bool {
        let is_valid = |it| self.keyring.verify(&task_parts(connector, stored, keys), it);
        // Without a key, nothing protects the config either.
        !self.keyring.has_key() || signature.is_some_and(is_valid)
    }
}

/// What a signature states about the owner besides its name. The groups are part of this text,
/// because release 0.5.0 verifies it whatever it contains, but would not sign a new field.
fn kind_of(owner: Option<&Owner>) -> String {
    let word = if owner.is_some_and(|owner| owner.is_user) { "user" } else { "other" };
    match owner.filter(|owner| !owner.groups.is_empty()) {
        Some(owner) => format!("{word} {}", BASE64.encode(owner.groups.join("\n"))),
        None => word.to_owned(),
    }
}

fn is_encrypted(stored: &StoredConfig) -> bool {
    stored.sealed.values().any(|value| value.starts_with("v1:"))
}

/// The config's parts come in threes, as do the tasks', and the first of each names its section.
fn task_parts<'a>(name: &'a str, stored: &'a StoredConfig, keys: &'a [RawConfig]) -> Vec<&'a str> {
    let mut parts = vec!["tasks"];
    parts.extend(signed_parts(name, "", stored));
    for task in keys {
        parts.extend(["task", "", ""]);
        parts.extend(task.iter().flat_map(|(key, value)| ["key", key, value]));
    }
    parts
}

fn signed_parts<'a>(name: &'a str, kind: &'a str, stored: &'a StoredConfig) -> Vec<&'a str> {
    let mut parts = vec!["config", name, kind, stored.owner.as_deref().unwrap_or_default()];
    let sealed = stored.sealed.iter().filter(|(key, _)| *key != SIGNATURE);
    for (section, (key, value)) in
        stored.properties.iter().map(|it| ("property", it)).chain(sealed.map(|it| ("sealed", it)))
    {
        parts.extend([section, key, value]);
    }
    parts
}

/// `resolved` holds what the references in `config` resolve to.
fn redactor(masker: &Masker<'_>, config: &RawConfig, resolved: Vec<String>) -> Redactor {
    let literal = config.iter().flat_map(|(key, value)| {
        masker.secrets(key, value).into_iter().map(|range| value[range].to_owned())
    });
    Redactor::new(literal.chain(resolved))
}

fn cannot_encrypt(key: &str) -> String {
    format!(
        "{key} has a secret, but the worker has no key to encrypt it with; set the same \
         ottla.connect.secret.key on every worker, from `openssl rand -base64 32`, or refer to the \
         secret through a config provider"
    )
}

fn no_owner() -> Error {
    Error::fatal(
        "the connector has no owner, because it was created before the cluster was secured; \
         submit its whole config again as the user that it should run as, with PUT or \
         'ottla connect apply'",
    )
}
