//! The node's Schema Registry for the console, with the rights of the registry's REST API.
//!
//! If an external registry is configured, records use only that one, because the same ID means
//! different schemas in different registries.

mod browse;
mod decode;
mod external;

use std::sync::{Arc, OnceLock};

use axum::http::StatusCode;
use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_console::{
    ApiError,
    tools::{
        Decoded, Proposal, Registration, SchemaReference, Schemas, SubjectDetail, SubjectList,
        SubjectQuery, VersionDetail,
    },
};
use ottla_core::{config::NodeConfig, http::Caller, service::Host};
use ottla_registry::{catalog::Catalog, service::Registry, state::SchemaRequest};
use ottla_schema::{
    error::ApiError as RegistryError,
    format::plain::JsonStyle,
    subject::{DEFAULT_CONTEXT, Reference, qualify},
};

use self::{decode::Decoder, external::ExternalRegistry};
use crate::common::failure::Failure;

#[derive(Debug)]
pub(crate) struct Registries {
    /// Empty unless this node has started a registry.
    local: OnceLock<Arc<Registry>>,
    decoder: Decoder,
    external: Option<Arc<ExternalRegistry>>,
}

impl Registries {
    pub(crate) fn new(config: &NodeConfig) -> Result<Self, Failure> {
        let external = ExternalRegistry::configure(config)?.map(Arc::new);
        Ok(Self { local: OnceLock::new(), decoder: Decoder::default(), external })
    }

    /// `host` is the console's.
    pub(crate) fn attach(&self, host: Arc<dyn Host>) {
        if let Some(external) = &self.external {
            external.attach(host);
        }
    }

    pub(crate) fn set_local(&self, registry: Arc<Registry>) {
        self.local.get_or_init(|| registry);
    }

    /// Runs an operation on the local registry, or fails with 501 if there is none.
    fn with<'a, T, F>(
        &'a self,
        operation: impl FnOnce(&'a Catalog) -> F + Send + 'a,
    ) -> BoxFuture<'a, Result<T, ApiError>>
    where
        F: Future<Output = Result<T, RegistryError>> + Send + 'a,
    {
        Box::pin(async move {
            let registry = self.local.get().ok_or_else(|| {
                ApiError::new(
                    StatusCode::NOT_IMPLEMENTED,
                    "this node runs no Schema Registry: set ottla.registry.enabled=true and \
                     restart it, or use a node that runs one; ottla.console.registry.urls decodes \
                     records with an external one",
                )
            })?;
            operation(registry.catalog()).await.map_err(|error| {
                let status = match error.status() {
                    StatusCode::UNPROCESSABLE_ENTITY => StatusCode::BAD_REQUEST,
                    StatusCode::INTERNAL_SERVER_ERROR => StatusCode::SERVICE_UNAVAILABLE,
                    status => status,
                };
                ApiError::new(status, error)
            })
        })
    }
}

fn qualified(subject: &str) -> String {
    qualify(DEFAULT_CONTEXT, subject)
}

/// The qualified subject and the request of a proposal.
fn to_request(proposal: Proposal) -> (String, SchemaRequest) {
    let references = proposal.references.into_iter();
    let request = SchemaRequest {
        schema: Some(proposal.schema),
        schema_type: Some(proposal.format),
        references: references
            .map(|SchemaReference { name, subject, version }| Reference { name, subject, version })
            .collect(),
        ..SchemaRequest::default()
    };
    (qualified(&proposal.subject), request)
}

impl Schemas for Registries {
    fn is_enabled(&self) -> bool {
        self.local.get().is_some()
    }

    fn can_encode(&self) -> bool {
        self.is_enabled() || self.external.is_some()
    }

    fn decode<'a>(
        &'a self,
        caller: &'a Caller,
        data: Bytes,
    ) -> BoxFuture<'a, Result<Option<Decoded>, ApiError>> {
        self.decode_as(caller, None, data, JsonStyle::Standard)
    }

    fn decode_as<'a>(
        &'a self,
        caller: &'a Caller,
        header: Option<Bytes>,
        data: Bytes,
        style: JsonStyle,
    ) -> BoxFuture<'a, Result<Option<Decoded>, ApiError>> {
        if let Some(external) = &self.external {
            return Box::pin(external.decode(caller, header, data, style));
        }
        self.with(move |catalog| self.decoder.decode(catalog, caller, header, data, style))
    }

    fn encode<'a>(
        &'a self,
        caller: &'a Caller,
        subject: &'a str,
        json: &'a str,
    ) -> BoxFuture<'a, Result<Bytes, ApiError>> {
        let encoded = self.encode_as(caller, subject, json, JsonStyle::Standard);
        Box::pin(async move { encoded.await.map(|(bytes, _)| bytes) })
    }

    fn encode_as<'a>(
        &'a self,
        caller: &'a Caller,
        subject: &'a str,
        json: &'a str,
        style: JsonStyle,
    ) -> BoxFuture<'a, Result<(Bytes, Option<String>), ApiError>> {
        if let Some(external) = &self.external {
            return Box::pin(external.encode(caller, subject, json, style));
        }
        self.with(move |catalog| async move {
            catalog.encode(caller, &qualified(subject), json, style).await
        })
    }

    fn subjects<'a>(
        &'a self,
        caller: &'a Caller,
        query: SubjectQuery,
    ) -> BoxFuture<'a, Result<SubjectList, ApiError>> {
        self.with(move |catalog| browse::subjects(catalog, caller, query))
    }

    fn subject<'a>(
        &'a self,
        caller: &'a Caller,
        subject: &'a str,
    ) -> BoxFuture<'a, Result<SubjectDetail, ApiError>> {
        self.with(move |catalog| browse::subject(catalog, caller, qualified(subject)))
    }

    fn version<'a>(
        &'a self,
        caller: &'a Caller,
        subject: &'a str,
        version: Option<i32>,
    ) -> BoxFuture<'a, Result<VersionDetail, ApiError>> {
        self.with(move |catalog| browse::version(catalog, caller, qualified(subject), version))
    }

    fn check<'a>(
        &'a self,
        caller: &'a Caller,
        proposal: Proposal,
    ) -> BoxFuture<'a, Result<Vec<String>, ApiError>> {
        let (subject, request) = to_request(proposal);
        self.with(move |catalog| async move { catalog.check(caller, &subject, request).await })
    }

    fn register<'a>(
        &'a self,
        caller: &'a Caller,
        proposal: Proposal,
    ) -> BoxFuture<'a, Result<Registration, ApiError>> {
        let (subject, request) = to_request(proposal);
        self.with(move |catalog| async move {
            let found = catalog.register(caller, &subject, request, false).await?;
            let subject = found.subject.to_string();
            Ok(Registration { subject, version: found.version, id: found.id })
        })
    }

    fn set_compatibility<'a>(
        &'a self,
        caller: &'a Caller,
        subject: &'a str,
        level: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        self.with(move |catalog| async move {
            let level = level.map(str::parse).transpose()?;
            catalog.set_level(caller, qualified(subject), level).await
        })
    }

    fn delete<'a>(
        &'a self,
        caller: &'a Caller,
        subject: &'a str,
        version: Option<i32>,
    ) -> BoxFuture<'a, Result<Vec<i32>, ApiError>> {
        self.with(move |catalog| async move {
            catalog.soft_delete(caller, &qualified(subject), version).await
        })
    }
}
