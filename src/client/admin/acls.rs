//! Creates, lists and deletes ACLs. All three calls are idempotent, so they are retried.

use kafka_protocol::messages::{
    ApiKey, CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest,
    create_acls_request::AclCreation, delete_acls_request::DeleteAclsFilter,
};
use ottla_core::security::acl::{Acl, AclFilter, AclSet, ROLES_VERSION, ResourceType, WireAcl};

use super::{inspect, words};
use crate::{
    cluster::{Client, Lane, Target},
    error::ClientError,
    network::codec::text,
    retrying,
};

/// Fails rather than skip an ACL that this client does not understand, which could be a denial.
fn parse(api: ApiKey, wire: WireAcl<'_>) -> Result<Acl, ClientError> {
    Acl::try_from(wire).map_err(|error| {
        let message = format!("this client cannot read the ACL: {error}");
        ClientError::refused(
            api,
            wire.resource_name,
            crate::WireError::UnsupportedVersion,
            Some(&message),
        )
    })
}

impl Client {
    /// Creates ACLs.
    ///
    /// # Errors
    /// The first rejection, or the failure to reach a broker.
    pub async fn create_acls(&self, acls: &[Acl]) -> Result<(), ClientError> {
        let creations = acls.iter().map(|acl| {
            AclCreation::default()
                .with_resource_type(acl.resource_type.code())
                .with_resource_name(text(&acl.resource_name))
                .with_resource_pattern_type(acl.pattern_type.code())
                .with_principal(text(acl.principal.as_str()))
                .with_host(text(acl.hosts.as_str()))
                .with_operation(acl.operation.code())
                .with_permission_type(acl.permission.code())
        });
        let request = CreateAclsRequest::default().with_creations(creations.collect());
        retrying!(self, self.deadline(), async {
            let response = self.call(Target::Any, Lane::GENERAL, &request).await?;
            response.results.iter().zip(acls).try_for_each(|(result, acl)| {
                let message = words(&result.error_message);
                ClientError::check(ApiKey::CreateAcls, result.error_code, message, || {
                    acl.to_string()
                })
            })
        })
    }

    /// Returns the ACLs that a filter matches. A filter without a resource type also selects
    /// [`ResourceType::HIDDEN`], each with a request of its own.
    ///
    /// # Errors
    /// The broker's rejection, or the failure to reach it.
    pub async fn describe_acls(&self, filter: AclFilter<'_>) -> Result<Vec<Acl>, ClientError> {
        let mut acls = self.describe_matching(filter).await?;
        if filter.resource_type.is_some() {
            return Ok(acls);
        }
        for kind in ResourceType::HIDDEN {
            match self.describe_matching(AclFilter { resource_type: Some(kind), ..filter }).await {
                // Kafka has no such type.
                Err(error) if error.wire() == Some(crate::WireError::InvalidRequest) => {}
                described => acls.extend(described?),
            }
        }
        Ok(acls)
    }

    /// Deletes exactly these ACLs.
    ///
    /// # Errors
    /// The first rejection, or the failure to reach a broker.
    pub async fn delete_acls(&self, acls: &[Acl]) -> Result<(), ClientError> {
        let filters = acls.iter().map(|acl| {
            DeleteAclsFilter::default()
                .with_resource_type_filter(acl.resource_type.code())
                .with_resource_name_filter(Some(text(&acl.resource_name)))
                .with_pattern_type_filter(acl.pattern_type.code())
                .with_principal_filter(Some(text(acl.principal.as_str())))
                .with_host_filter(Some(text(acl.hosts.as_str())))
                .with_operation(acl.operation.code())
                .with_permission_type(acl.permission.code())
        });
        let request = DeleteAclsRequest::default().with_filters(filters.collect());
        retrying!(self, self.deadline(), async {
            let response = self.call(Target::Any, Lane::GENERAL, &request).await?;
            response.filter_results.iter().zip(acls).try_for_each(|(result, acl)| {
                let message = words(&result.error_message);
                ClientError::check(ApiKey::DeleteAcls, result.error_code, message, || {
                    acl.to_string()
                })
            })
        })
    }

    /// Whether the ACLs of groups and roles apply.
    ///
    /// # Errors
    /// The broker's rejection, or the failure to reach it.
    pub async fn has_roles(&self) -> Result<bool, ClientError> {
        let features = inspect::features(self).await?;
        Ok(features.iter().any(|feature| feature.name == ROLES_VERSION && feature.level > 0))
    }

    /// The ACLs that `filters` select, and the memberships if they apply.
    ///
    /// # Errors
    /// The broker's rejection, or the failure to reach it.
    pub async fn acl_set(&self, filters: &[AclFilter<'_>]) -> Result<AclSet, ClientError> {
        let has_roles = self.has_roles().await?;
        let members = has_roles.then(|| AclFilter::of_type(ResourceType::Role));
        let mut acls = Vec::new();
        for filter in filters.iter().chain(&members) {
            acls.extend(self.describe_acls(*filter).await?);
        }
        let mut acls = AclSet::from_iter(acls);
        acls.set_roles(has_roles);
        Ok(acls)
    }

    async fn describe_matching(&self, filter: AclFilter<'_>) -> Result<Vec<Acl>, ClientError> {
        let [resource_type, pattern_type, operation, permission] = filter.codes();
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(resource_type)
            .with_resource_name_filter(filter.resource_name.map(text))
            .with_pattern_type_filter(pattern_type)
            .with_principal_filter(filter.principal.map(text))
            .with_host_filter(filter.host.map(text))
            .with_operation(operation)
            .with_permission_type(permission);
        let api = ApiKey::DescribeAcls;
        retrying!(self, self.deadline(), async {
            let response = self.call(Target::Any, Lane::GENERAL, &request).await?;
            let message = words(&response.error_message);
            ClientError::check(api, response.error_code, message, || "ACLs".to_owned())?;
            let acls = response.resources.iter().flat_map(|resource| {
                resource.acls.iter().map(|entry| WireAcl {
                    resource_type: resource.resource_type,
                    pattern_type: resource.pattern_type,
                    resource_name: &resource.resource_name,
                    principal: &entry.principal,
                    host: &entry.host,
                    operation: entry.operation,
                    permission: entry.permission_type,
                })
            });
            acls.map(|wire| parse(api, wire)).collect::<Result<Vec<_>, _>>()
        })
    }
}
