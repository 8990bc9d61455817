//! Kafka clients that act as a caller, kept between that caller's requests.

use std::{sync::Arc, time::Duration};

use ottla_client::{Client, ClientConfig, Connect, HostConnect};
use ottla_core::{
    http::Caller,
    service::{Actor, Host},
};
use ottla_service::CallerCache;

use crate::ApiError;

const CLIENT_ID: &str = "ottla-console";
/// The cached clients. A further one replaces the least recently used.
const CLIENTS: usize = 32;
/// The bound on each Kafka operation, with its retries.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Debug)]
pub(crate) struct Clients {
    host: Arc<dyn Host>,
    cache: CallerCache<Client>,
}

impl Clients {
    pub(crate) fn new(host: Arc<dyn Host>) -> Self {
        Self { host, cache: CallerCache::new(CLIENTS) }
    }

    pub(crate) fn create(&self, caller: &Caller) -> Result<Client, ApiError> {
        let config = ClientConfig {
            bootstrap: self.host.bootstrap_servers(),
            client_id: CLIENT_ID.to_owned(),
            seed: self.host.random(),
            operation_timeout: OPERATION_TIMEOUT,
            request_timeout: OPERATION_TIMEOUT / 2,
            // Another node may have just created the topic.
            unknown_topic_patience: Duration::from_millis(300),
            ..ClientConfig::default()
        };
        Ok(Client::new(config, self.connector(caller))?)
    }

    pub(crate) fn connector(&self, caller: &Caller) -> Arc<dyn Connect> {
        Arc::new(HostConnect::new(&self.host, Actor::Caller(caller.clone())))
    }

    pub(crate) fn cached(&self, caller: &Caller) -> Result<Client, ApiError> {
        self.cache.get_or_create(caller, || self.create(caller), Client::clone)
    }
}
