//! DescribeAcls, CreateAcls and DeleteAcls. The node answers the first from its image, and the
//! controller decides the other two.
//!
//! References: KIP-140, KIP-801.

use std::collections::BTreeMap;

use kafka_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResponse,
    describe_acls_response::{AclDescription, DescribeAclsResource},
};
use ottla_core::{protocol::ResponseError, security::acl::AclFilter};

use crate::pipeline::{error::WireError, reject::Reject, request::RequestContext};

fn security_disabled() -> WireError {
    WireError::new(
        ResponseError::SecurityDisabled,
        "No authorizer is configured; set authorizer.class.name on every node.",
    )
}

/// DescribeAcls 1–3.
pub(crate) async fn describe_acls(
    context: &RequestContext,
    request: DescribeAclsRequest,
) -> DescribeAclsResponse {
    if context.authorizer().is_none() {
        return request.reject(context.version, &security_disabled());
    }
    let codes = AclFilter::from_codes(
        request.resource_type_filter,
        request.pattern_type_filter,
        request.operation,
        request.permission_type,
    );
    let filter = match codes {
        Ok(codes) => AclFilter {
            resource_name: request.resource_name_filter.as_deref(),
            principal: request.principal_filter.as_deref(),
            host: request.host_filter.as_deref(),
            ..codes
        },
        Err(error) => {
            let error = WireError::new(ResponseError::InvalidRequest, error.to_string());
            return request.reject(context.version, &error);
        }
    };
    let image = context.image();
    let mut by_pattern = BTreeMap::<_, Vec<_>>::new();
    for acl in image.acls().select(filter) {
        let entry = AclDescription::default()
            .with_principal(acl.principal.to_string().into())
            .with_host(acl.hosts.as_str().to_owned().into())
            .with_operation(acl.operation.code())
            .with_permission_type(acl.permission.code());
        let pattern = (acl.resource_type, &*acl.resource_name, acl.pattern_type);
        by_pattern.entry(pattern).or_default().push(entry);
    }
    let resources = by_pattern.into_iter().map(|((kind, name, pattern), acls)| {
        DescribeAclsResource::default()
            .with_resource_type(kind.code())
            .with_resource_name(name.to_owned().into())
            .with_pattern_type(pattern.code())
            .with_acls(acls)
    });
    DescribeAclsResponse::default().with_resources(resources.collect())
}

/// CreateAcls 1–3.
pub(crate) async fn create_acls(
    context: &RequestContext,
    request: CreateAclsRequest,
) -> CreateAclsResponse {
    if context.authorizer().is_none() {
        return request.reject(context.version, &security_disabled());
    }
    context.forward(request, context.broker_config().request_timeout_ms).await
}

/// DeleteAcls 1–3.
pub(crate) async fn delete_acls(
    context: &RequestContext,
    request: DeleteAclsRequest,
) -> DeleteAclsResponse {
    if context.authorizer().is_none() {
        return request.reject(context.version, &security_disabled());
    }
    context.forward(request, context.broker_config().request_timeout_ms).await
}
