//! The option that selects a Schema Registry.

use clap::Args;
use ottla_client::ClientSecurity;
use ottla_schema::client::RegistryClient;
use reqwest::Url;

use crate::{
    Shared,
    common::{failure::Failure, service_url::REGISTRY},
};

#[derive(Debug, Args)]
pub(crate) struct RegistryArgs {
    /// Schema Registry URLs, separated by commas (default: OTTLA_REGISTRY, schema.registry.url in
    /// the client settings, or http://127.0.0.1:8081)
    #[arg(long, global = true, value_name = "URL")]
    registry: Option<String>,
}

impl RegistryArgs {
    pub(super) const fn is_given(&self) -> bool {
        self.registry.is_some()
    }

    pub(crate) fn locate(&self, shared: &Shared) -> Result<(Vec<Url>, ClientSecurity), Failure> {
        REGISTRY.locate(self.registry.as_deref(), shared.settings()?)
    }

    pub(crate) fn client(&self, shared: &Shared) -> Result<RegistryClient, Failure> {
        let (urls, security) = self.locate(shared)?;
        Ok(RegistryClient::new(&urls, &security, shared.timeout)?)
    }
}
