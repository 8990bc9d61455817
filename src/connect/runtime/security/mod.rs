//! The worker's security: its callers, its connectors' rights, and their secrets.
//!
//! The cluster is *secured* if the worker authenticates to it, or if it has an authorizer.
//!
//! Invariants:
//! - The REST API is open only while the cluster is known to be unsecured.
//! - On a secured cluster a connector has its owner's rights, unless the operator has opted out.
//! - No change is decided with a cached OAuth login, which can lack a new DENY of a group.
//! - A caller's credentials are never stored or forwarded.
//! - Neither a secret nor a resolved reference appears in a response, a status or a log.

mod callers;
mod configs;
mod keyring;
mod masking;
mod providers;

use std::{sync::Arc, time::Duration};

use ottla_client::{Client, ClientError};
use ottla_connect_api::{Catalog, Environment, RawConfig};
pub(crate) use ottla_service::security::{AccessSettings, ClusterAccess, Owner, Right, Service};

use self::keyring::Keyring;
pub(crate) use self::{
    callers::Forwarded, configs::Submission, masking::MASK, providers::Providers,
};
use crate::settings::Settings;

const NEEDS_KEY: &str = "the cluster has an authorizer, so the worker needs credentials for it \
                         and ottla.connect.secret.key; set them and restart the worker";

const CONNECT: Service = Service {
    owner_right: Right::Alter,
    process: "worker",
    job: "connector",
    sasl_key: "ottla.connect.sasl.bootstrap.servers",
    health_path: "/health",
    change_owner: "submit its config again as another user",
    without_tokens: ". To run connectors with the worker's own rights instead, set \
                     ottla.connect.run.as=worker on every worker",
};

/// Implements the REST API's `Guard` and the runtime's `Preparer`.
pub(crate) struct Security {
    catalog: Arc<Catalog>,
    environment: Environment,
    pub(crate) access: ClusterAccess,
    /// Only verifies credentials, and asks the cluster each time.
    pub(crate) uncached: ClusterAccess,
    keyring: Keyring,
    providers: Providers,
    /// The worker's converters and client settings.
    defaults: RawConfig,
    group: String,
    client_id: String,
    runs_as_worker: bool,
}

impl Security {
    /// Connects to nothing yet. Fails if a bootstrap address is malformed.
    pub(crate) fn new(
        settings: &Settings,
        catalog: Arc<Catalog>,
        environment: Environment,
    ) -> Result<Self, ClientError> {
        let access = AccessSettings {
            service: &CONNECT,
            bootstrap: settings.bootstrap(),
            sasl_bootstrap: settings.sasl_bootstrap(),
            client_id: settings.client_id().to_owned(),
            security: settings.client_security.clone(),
            authenticates: settings.authenticates(),
            client_auth: settings.https().0.get("ssl.client.auth").map(str::to_owned),
            interval: settings.authorization_interval(),
            token_lifetime: settings.token_lifetime(),
        };
        // It sees only admitted requests, whose certificate `access` has checked.
        let client_auth = Some("none".to_owned());
        let uncached = AccessSettings { interval: Duration::ZERO, client_auth, ..access.clone() };
        Ok(Self {
            catalog,
            environment,
            access: ClusterAccess::new(access)?,
            uncached: ClusterAccess::new(uncached)?,
            keyring: Keyring::new(settings.secret_key.as_ref(), settings.previous_key.as_ref()),
            providers: settings.providers.clone(),
            defaults: settings.connector_defaults(),
            group: settings.group_id().to_owned(),
            client_id: settings.client_id().to_owned(),
            runs_as_worker: settings.runs_as_worker(),
        })
    }

    /// A new client with the worker's own rights.
    pub(crate) fn worker_client(&self) -> Result<Client, ClientError> {
        self.access.own_client(&self.client_id)
    }
}

#[cfg(test)]
mod tests {
    //! Tests of how configs are stored and prepared. None of them connects to a cluster.

    use ottla_connect_api::{Preparer as _, StoredConfig};
    use ottla_core::{base::TokioClock, security::Principal};

    use super::*;

    pub(super) const KEY: &str = "ottla.connect.secret.key=0123456789abcdef0123456789abcdef";
    const AS_WORKER: &str = "ottla.connect.run.as=worker";

    pub(super) fn config(pairs: &[(&str, &str)]) -> RawConfig {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    /// The security of a worker that has not reached the cluster.
    fn starting(entries: &[&str]) -> Security {
        let environment =
            Environment { sandbox: Arc::default(), clock: TokioClock::starting_at(0) };
        Security::new(&Settings::of(entries).unwrap(), Arc::default(), environment).unwrap()
    }

    pub(super) fn security(entries: &[&str]) -> Security {
        let security = starting(entries);
        security.access.set_secured(false);
        security
    }

    fn original() -> RawConfig {
        config(&[
            ("name", "c"),
            ("db.host", "a"),
            ("db.password", "hunter2"),
            ("url", "x://u:swordfish@h"),
        ])
    }

    fn stored(security: &Security, owner: Option<&str>) -> StoredConfig {
        let owner = owner.map(|name| Owner {
            principal: Principal::user(name),
            is_user: true,
            groups: Vec::new(),
        });
        security.seal("c", &security.submit(original(), None), owner.as_ref(), None).unwrap()
    }

    /// What a worker of release 0.5.0 stored without a key.
    fn unencrypted() -> StoredConfig {
        let sealed = config(&[
            ("db.password", "plain:aHVudGVyMg=="),
            ("url", "plain:eDovL3U6c3dvcmRmaXNoQGg="),
        ]);
        StoredConfig { sealed, ..stored(&security(&[KEY]), None) }
    }

    async fn failure(security: &Security, name: &str, stored: &StoredConfig) -> String {
        security.prepare(name, stored).await.err().unwrap().to_string()
    }

    #[tokio::test]
    async fn secrets_are_stored_masked_and_reach_the_task() {
        let (keyed, keyless) = (security(&[KEY]), security(&[]));
        let (encrypted, former) = (stored(&keyed, None), unencrypted());
        for (security, stored) in [(&keyed, &encrypted), (&keyed, &former), (&keyless, &former)] {
            assert_eq!(stored.properties["db.password"], MASK);
            assert_eq!(stored.properties["url"], "x://u:[hidden]@h");
            let prepared = security.prepare("c", stored).await.unwrap();
            assert!(original().iter().all(|(key, value)| prepared.config[key] == *value));
            assert_eq!((prepared.redact)("hunter2 or swordfish"), "[hidden] or [hidden]");
        }
    }

    #[test]
    fn a_capture_of_the_last_release_keeps_its_lossy_mode_when_a_config_lists_others() {
        const MODES: &str = "ottla.lossy.modes";
        let environment =
            Environment { sandbox: Arc::default(), clock: TokioClock::starting_at(0) };
        let catalog = Arc::new(ottla_connect_plugins::catalog());
        let security = Security::new(&Settings::of(&[KEY]).unwrap(), catalog, environment).unwrap();
        let class = ("connector.class", "MySqlConnector");
        let former = StoredConfig { properties: config(&[class]), ..StoredConfig::default() };
        for (previous, expected) in
            [(Some(&former), Some("drop_zones,drop_cascades")), (None, None)]
        {
            let mut submission = security.submit(config(&[class, (MODES, "drop_zones")]), previous);
            let stored = security.seal("c", &submission, None, previous).unwrap();
            assert_eq!(stored.properties[MODES], "drop_zones");
            assert_eq!(
                security.retained_defaults(&stored).get(MODES).map(String::as_str),
                expected
            );
            assert_eq!(security.retain_lossy_mode(&mut submission, &stored), expected.is_some());
            assert_eq!(submission.resolved[MODES], expected.unwrap_or("drop_zones"));
        }
    }

    #[test]
    fn a_worker_without_a_key_stores_only_configs_without_secrets() {
        let security = security(&[]);
        let submission = security.submit(original(), None);
        let keys: Vec<_> = submission.unstorable.iter().map(|it| it.key.as_str()).collect();
        assert_eq!(keys, ["db.password", "url"]);
        let error = security.seal("c", &submission, None, None).unwrap_err().to_string();
        assert!(error.contains("ottla.connect.secret.key"), "{error}");

        let public = security.submit(config(&[("name", "c"), ("db.password", "")]), None);
        assert_eq!(public.unstorable, []);
        assert!(security.seal("c", &public, None, None).unwrap().sealed.is_empty());
    }

    #[test]
    fn an_unencrypted_secret_is_encrypted_when_its_mask_is_sent_back() {
        let (security, former) = (security(&[KEY]), unencrypted());
        let submission = security.submit(former.properties.clone(), Some(&former));
        assert_eq!((&submission.resolved, submission.unstorable.len()), (&original(), 0));
        let stored = security.seal("c", &submission, None, Some(&former)).unwrap();
        assert!(["db.password", "url"].iter().all(|key| stored.sealed[*key].starts_with("v1:")));
    }

    #[test]
    fn a_mask_keeps_the_secret_only_for_the_same_destination() {
        let security = security(&[KEY]);
        let stored = stored(&security, None);
        let submit = |changes: &[(&str, &str)]| {
            let changed = stored.properties.clone().into_iter().chain(config(changes)).collect();
            security.submit(changed, Some(&stored))
        };
        assert_eq!(security.seal("c", &submit(&[]), None, Some(&stored)).unwrap(), stored);
        for harmless in [("tasks.max", "2"), ("url", "x://u:swordfish@h"), ("note", MASK)] {
            let submission = submit(&[harmless]);
            assert_eq!(
                (&*submission.resolved["db.password"], submission.errors),
                ("hunter2", vec![])
            );
        }
        for (change, expected) in [
            (("db.host", "b"), "but db.host has changed"),
            (("db.port", "1"), "but db.port has changed"),
            (("url", "x://u:[hidden]@other"), "no stored secret"),
            (("name", "other"), "no stored secret"),
        ] {
            let submission = submit(&[change]);
            assert!(submission.errors[0].message.contains(expected), "{:?}", submission.errors);
            let resolved = format!("{:?}", submission.resolved);
            assert!(!resolved.contains("hunter2") && !resolved.contains("swordfish"), "{resolved}");
        }
        assert_eq!(security.submit(stored.properties.clone(), None).errors.len(), 2);
    }

    #[tokio::test]
    async fn a_config_that_was_changed_in_the_topic_does_not_run() {
        let security = security(&[KEY, AS_WORKER]);
        security.access.set_secured(true);
        let genuine = stored(&security, Some("alice"));
        assert!(security.prepare("c", &genuine).await.is_ok());
        let (mut moved, mut stolen, mut unsigned) =
            (genuine.clone(), genuine.clone(), genuine.clone());
        moved.properties.insert("db.host".into(), "b".into());
        stolen.owner = Some("User:admin".into());
        unsigned.sealed.clear();
        for changed in [&moved, &stolen, &unsigned] {
            assert!(failure(&security, "c", changed).await.contains("is not signed"));
        }
        assert_eq!(security.submit(moved.properties.clone(), Some(&moved)).errors.len(), 2);
        assert!(failure(&security, "other", &genuine).await.contains("cannot decrypt db.password"));
    }

    #[test]
    fn an_owner_keeps_its_groups_and_they_are_signed() {
        let (security, groups) = (security(&[KEY]), vec!["a b".to_owned(), "c:d".to_owned()]);
        let owner = Owner { principal: Principal::user("alice"), is_user: true, groups };
        let mut stored =
            security.seal("c", &security.submit(original(), None), Some(&owner), None).unwrap();
        assert_eq!(security.signed_owner("c", &stored), Some(Some(owner)));

        let (kind, signature) = stored.sealed[""].split_once(':').unwrap();
        assert_eq!(kind, "user YSBiCmM6ZA==");
        let without_groups = format!("user:{signature}");
        stored.sealed.insert(String::new(), without_groups);
        assert_eq!(security.signed_owner("c", &stored), None);
    }

    #[tokio::test]
    async fn a_connector_without_an_owner_stops_when_the_cluster_becomes_secured() {
        let security = security(&[KEY]);
        let stored = stored(&security, None);
        let prepared = security.prepare("c", &stored).await.unwrap();
        security.access.set_secured(true);
        assert!(prepared.clients.revoked().await.to_string().contains("has no owner"));
        assert!(failure(&security, "c", &stored).await.contains("has no owner"));
    }

    #[tokio::test(start_paused = true)]
    async fn the_api_is_open_only_if_the_cluster_is_known_to_be_unsecured() {
        use ottla_core::http::{Guard as _, Policy};
        for (entries, is_secured, expected) in [
            (&[][..], Some(false), Some(Policy::Open)),
            (&[], None, None),
            (&[], Some(true), None),
            (&[KEY], Some(true), Some(Policy::Authenticated)),
        ] {
            let security = starting(entries);
            if let Some(is_secured) = is_secured {
                security.access.set_secured(is_secured);
            }
            assert_eq!(security.policy(Right::Describe).await.ok(), expected);
        }
    }

    #[tokio::test]
    async fn the_workers_converter_keys_never_mix_with_a_connectors() {
        let security =
            security(&["value.converter.user.info=u:swordfish", "value.converter.url=own"]);
        let prepare = async |pairs| {
            let stored = StoredConfig { properties: config(pairs), ..StoredConfig::default() };
            security.prepare("c", &stored).await.unwrap()
        };
        let inherited = prepare(&[("value.converter.url", "other")]).await;
        assert_eq!(inherited.config["value.converter.url"], "own");
        assert_eq!((inherited.redact)("u:swordfish"), MASK);
        let own = prepare(&[("value.converter", "X"), ("value.converter.url", "other")]).await;
        assert!(!own.config.contains_key("value.converter.user.info"));
        assert!(own.config["key.converter"].ends_with("JsonConverter"));
    }

    #[tokio::test]
    async fn only_an_authentic_config_is_the_base_of_a_new_one() {
        let keyless = unencrypted();
        let security = security(&[KEY, AS_WORKER]);
        let genuine = stored(&security, Some("alice"));
        let (mut moved, mut stripped) = (genuine.clone(), genuine.clone());
        moved.properties.insert("db.host".into(), "b".into());
        (stripped.owner, stripped.sealed) = Default::default();
        for (stored, expected) in [
            (genuine, [true, true]),
            (moved, [false; 2]),
            (stripped, [true, false]),
            (keyless, [true, false]),
        ] {
            for (is_secured, expected) in [false, true].into_iter().zip(expected) {
                security.access.set_secured(is_secured);
                assert_eq!(security.is_authentic("c", &stored).await, Ok(expected), "{stored:?}");
            }
        }
    }

    #[test]
    fn a_mask_over_an_unsigned_config_is_rejected_with_the_next_step() {
        let masked = unencrypted().properties;
        let security = security(&[KEY]);
        let errors = security.submit_over_unsigned(masked).errors;
        assert_eq!(errors.len(), 2);
        assert!(
            errors.iter().all(|it| it.message.contains("not signed") && it.message.contains("PUT"))
        );
        assert_eq!(security.submit_over_unsigned(original()).errors, []);
    }

    #[test]
    fn a_task_signature_covers_the_connector_its_config_and_every_task() {
        let keyless = security(&[]);
        let security = security(&[KEY]);
        let (stored, other) = (stored(&security, Some("alice")), stored(&security, Some("bob")));
        let [a, b] = ["a", "b"].map(|table| config(&[("task.tables", table)]));
        let keys = [a.clone(), RawConfig::new()];
        let signature = security.sign_tasks("c", &stored, &keys);
        let trusts = |name, stored, keys: &[_]| {
            security.trusts_tasks(name, stored, keys, signature.as_deref())
        };
        assert!(trusts("c", &stored, &keys));
        assert!(!trusts("d", &stored, &keys) && !trusts("c", &other, &keys));
        for forged in [&[b, RawConfig::new()][..], &[RawConfig::new(), a], &keys[..1]] {
            assert!(!trusts("c", &stored, forged));
        }
        assert!(!security.trusts_tasks("c", &stored, &keys, None));
        assert!(keyless.trusts_tasks("c", &stored, &keys, None));
    }
}
