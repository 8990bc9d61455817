//! Reads and raises the cluster's feature levels (KIP-584).

use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, UpdateFeaturesRequest,
    update_features_request::FeatureUpdateKey,
};

use super::words;
use crate::{
    cluster::{Client, Lane, Target},
    error::ClientError,
    network::codec::text,
    retrying,
};

const TRANSACTION_VERSION: &str = "transaction.version";
const GROUP_VERSION: &str = "group.version";

/// A feature, as one broker reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Feature {
    /// Its name, such as `ottla.metadata.version`.
    pub name: String,
    /// The cluster's finalized level; 0 if the feature is disabled.
    pub level: i16,
    /// The lowest level that the broker supports.
    pub min_supported: i16,
    /// The highest level that the broker supports.
    pub max_supported: i16,
}

fn finalized_level(response: &ApiVersionsResponse, name: &str) -> i16 {
    let found = response.finalized_features.iter().find(|feature| &*feature.name == name);
    found.map_or(0, |feature| feature.max_version_level)
}

impl Client {
    async fn api_versions(&self, target: Target) -> Result<ApiVersionsResponse, ClientError> {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(text("ottla"))
            .with_client_software_version(text(env!("CARGO_PKG_VERSION")));
        retrying!(self, self.deadline(), async {
            let response = self.call(target, Lane::GENERAL, &request).await?;
            let subject = || "the broker's features".to_owned();
            ClientError::check(ApiKey::ApiVersions, response.error_code, None, subject)?;
            Ok(response)
        })
    }

    /// The finalized `transaction.version`. Fails if the cluster has no transactions.
    pub(crate) async fn transaction_version(&self) -> Result<i16, ClientError> {
        let response = self.api_versions(Target::Any).await?;
        // Kafka serves transactions at level 0, and Ottla does not.
        let is_ottla = response.supported_features.iter().any(|f| f.name.starts_with("ottla."));
        match finalized_level(&response, TRANSACTION_VERSION) {
            0 if is_ottla => Err(ClientError::FeatureDisabled { feature: TRANSACTION_VERSION }),
            level => Ok(level),
        }
    }

    /// Fails unless the cluster serves the KIP-848 group protocol.
    pub(crate) async fn require_consumer_groups(&self) -> Result<(), ClientError> {
        match finalized_level(&self.api_versions(Target::Any).await?, GROUP_VERSION) {
            0 => Err(ClientError::FeatureDisabled { feature: GROUP_VERSION }),
            _ => Ok(()),
        }
    }

    /// The features that broker `node` supports, with their finalized levels.
    ///
    /// # Errors
    /// If the broker is unreachable or rejects the request.
    pub async fn describe_features(&self, node: i32) -> Result<Vec<Feature>, ClientError> {
        self.features_at(Target::Node(node)).await
    }

    pub(crate) async fn features_at(&self, target: Target) -> Result<Vec<Feature>, ClientError> {
        let response = self.api_versions(target).await?;
        let features = response.supported_features.iter().map(|supported| Feature {
            name: supported.name.to_string(),
            level: finalized_level(&response, &supported.name),
            min_supported: supported.min_version,
            max_supported: supported.max_version,
        });
        Ok(features.collect())
    }

    /// Raises the finalized levels of features in one request, or only checks that they can be
    /// raised. List a feature before those that depend on it.
    ///
    /// # Errors
    /// If the controller is unreachable, a registered broker does not support a level, or a level
    /// is below the current one.
    pub async fn upgrade_features(
        &self,
        levels: &[(&str, i16)],
        validate_only: bool,
    ) -> Result<(), ClientError> {
        // The default upgrade type permits no downgrade.
        let updates = levels.iter().map(|(name, level)| {
            FeatureUpdateKey::default().with_feature(text(name)).with_max_version_level(*level)
        });
        let names = levels.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
        let request = UpdateFeaturesRequest::default()
            .with_timeout_ms(self.broker_timeout_ms())
            .with_validate_only(validate_only)
            .with_feature_updates(updates.collect());
        retrying!(self, self.deadline(), async {
            let response = self.call(Target::Controller, Lane::GENERAL, &request).await?;
            let check = |code, message| {
                ClientError::check(ApiKey::UpdateFeatures, code, message, || names.clone())
            };
            check(response.error_code, words(&response.error_message))?;
            let mut results = response.results.iter();
            results.try_for_each(|result| check(result.error_code, words(&result.error_message)))
        })
    }
}
