//! Creates, lists and deletes ACLs. All three calls are idempotent, so they are retried.

use kafka_protocol::messages::{
    ApiKey, CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest,
    create_acls_request::AclCreation, delete_acls_request::DeleteAclsFilter,
};
use ottla_core::security::acl::{ObjectType, ROLES_VERSION, Rule, RuleAdmin, RuleFilter, RuleSet};

use super::{inspect, words};
use crate::{
    cluster::{Client, Lane, Target},
    error::ClientError,
    network::codec::text,
    retrying,
    security::acl::{Acl, AclFilter, WireAcl},
};

/// Fails rather than skip an ACL that this client does not understand, which could be a denial.
fn parse(api: ApiKey, wire: WireAcl<'_>) -> Result<Rule, ClientError> {
    Rule::try_from(wire).map_err(|error| {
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
        self.create_rules(&Vec::from_iter(acls.iter().map(Rule::from))).await
    }

    /// Returns the ACLs that a filter matches.
    ///
    /// # Errors
    /// The broker's rejection, or the failure to reach it.
    pub async fn describe_acls(&self, filter: AclFilter<'_>) -> Result<Vec<Acl>, ClientError> {
        let rules = self.describe_with(filter.into(), &[ObjectType::Subject]).await?;
        // The filters select no other types.
        Ok(rules.iter().filter_map(|rule| rule.released().ok()).collect())
    }

    /// Deletes exactly these ACLs.
    ///
    /// # Errors
    /// The first rejection, or the failure to reach a broker.
    pub async fn delete_acls(&self, acls: &[Acl]) -> Result<(), ClientError> {
        self.delete_rules(&Vec::from_iter(acls.iter().map(Rule::from))).await
    }

    /// A broker lists the ACLs of a hidden type only for a filter with that type.
    async fn describe_with(
        &self,
        filter: RuleFilter<'_>,
        hidden: &[ObjectType],
    ) -> Result<Vec<Rule>, ClientError> {
        let mut rules = self.describe_matching(filter).await?;
        for kind in if filter.resource_type.is_none() { hidden } else { &[] } {
            match self.describe_matching(RuleFilter { resource_type: Some(*kind), ..filter }).await
            {
                // Kafka or an earlier release, which has no such type.
                Err(error) if error.wire() == Some(crate::WireError::InvalidRequest) => {}
                described => rules.extend(described?),
            }
        }
        Ok(rules)
    }

    async fn describe_matching(&self, filter: RuleFilter<'_>) -> Result<Vec<Rule>, ClientError> {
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

impl RuleAdmin for Client {
    type Error = ClientError;

    async fn create_rules(&self, acls: &[Rule]) -> Result<(), ClientError> {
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

    async fn describe_rules(&self, filter: RuleFilter<'_>) -> Result<Vec<Rule>, ClientError> {
        self.describe_with(filter, &ObjectType::HIDDEN).await
    }

    async fn has_roles(&self) -> Result<bool, ClientError> {
        let features = inspect::features(self).await?;
        Ok(features.iter().any(|feature| feature.name == ROLES_VERSION && feature.level > 0))
    }

    async fn rule_set(&self, filters: &[RuleFilter<'_>]) -> Result<RuleSet, ClientError> {
        let has_roles = self.has_roles().await?;
        let members = has_roles.then(|| RuleFilter::of_type(ObjectType::Role));
        let mut rules = Vec::new();
        for filter in filters.iter().chain(&members) {
            rules.extend(self.describe_rules(*filter).await?);
        }
        let mut rules = RuleSet::from_iter(rules);
        rules.set_roles(has_roles);
        Ok(rules)
    }

    async fn delete_rules(&self, acls: &[Rule]) -> Result<(), ClientError> {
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
}
