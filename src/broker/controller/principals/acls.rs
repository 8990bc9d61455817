//! CreateAcls and DeleteAcls.
//!
//! The ACLs that one filter matches are deleted atomically. Creating an ACL that exists succeeds.

use kafka_protocol::{
    ResponseError,
    messages::{
        CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
        create_acls_request::AclCreation,
        create_acls_response::AclCreationResult,
        delete_acls_request::DeleteAclsFilter,
        delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl},
    },
};
use ottla_core::security::acl::{Acl, AclError, AclFilter, WireAcl};
use ottla_metadata::records::AccessControlEntryRecord;

use crate::{
    Decision, Refusal, View,
    draft::{Draft, wire},
};

/// The most ACLs that the filters of one request may match together, as in Kafka.
const MATCHES_MAX: usize = 10_000;
/// The most ACLs that the filters of one request may scan, because the controller decides nothing
/// else meanwhile. A filter that names a principal scans only that principal's ACLs.
const SCANS_MAX: usize = 50_000_000;

fn invalid(error: AclError) -> Refusal {
    Refusal::new(ResponseError::InvalidRequest, error.to_string())
}

pub(crate) fn create(view: &View<'_>, request: &CreateAclsRequest) -> Decision<CreateAclsResponse> {
    let mut draft = Draft::within_budgets(view);
    let results = request.creations.iter().map(|creation| {
        let created = create_one(&mut draft, creation);
        let (code, message) = wire(&created);
        AclCreationResult::default().with_error_code(code).with_error_message(message)
    });
    let response = CreateAclsResponse::default().with_results(results.collect());
    draft.decide(response)
}

fn create_one(draft: &mut Draft, creation: &AclCreation) -> Result<(), Refusal> {
    let acl = Acl::try_from(WireAcl {
        resource_type: creation.resource_type,
        pattern_type: creation.resource_pattern_type,
        resource_name: &creation.resource_name,
        principal: &creation.principal,
        host: &creation.host,
        operation: creation.operation,
        permission: creation.permission_type,
    })
    .map_err(invalid)?;
    acl.check().map_err(|reason| Refusal::new(ResponseError::InvalidRequest, reason))?;
    if draft.image().acls().contains(&acl) {
        return Ok(());
    }
    // Differs from Kafka: it stores such an ACL, and a DENY then silently denies nothing.
    acl.principal.check_matches().map_err(|error| {
        Refusal::new(ResponseError::InvalidRequest, format!("the principal {error}"))
    })?;
    draft.add(vec![AccessControlEntryRecord::new(&acl, false).into()])
}

pub(crate) fn delete(view: &View<'_>, request: &DeleteAclsRequest) -> Decision<DeleteAclsResponse> {
    let mut draft = Draft::new(view.image);
    let mut budget = Budget { matches: MATCHES_MAX, scans: SCANS_MAX };
    let results = request.filters.iter().map(|filter| {
        let deleted = delete_matching(view, &mut draft, &mut budget, filter);
        let (code, message) = wire(&deleted);
        DeleteAclsFilterResult::default()
            .with_error_code(code)
            .with_error_message(message)
            .with_matching_acls(deleted.unwrap_or_default().into_iter().map(matching).collect())
    });
    let response = DeleteAclsResponse::default().with_filter_results(results.collect());
    draft.decide(response)
}

/// The work that the remaining filters of a request may cause.
struct Budget {
    matches: usize,
    scans: usize,
}

/// Every filter is matched against the ACLs before the request, so two filters can report one ACL.
fn delete_matching<'a>(
    view: &View<'a>,
    draft: &mut Draft,
    budget: &mut Budget,
    filter: &'a DeleteAclsFilter,
) -> Result<Vec<&'a Acl>, Refusal> {
    let codes = AclFilter::from_codes(
        filter.resource_type_filter,
        filter.pattern_type_filter,
        filter.operation,
        filter.permission_type,
    );
    let filter = AclFilter {
        resource_name: filter.resource_name_filter.as_deref(),
        principal: filter.principal_filter.as_deref(),
        host: filter.host_filter.as_deref(),
        ..codes.map_err(invalid)?
    };
    let too_large = || {
        let message = format!(
            "One request may delete at most {MATCHES_MAX} ACLs and scan {SCANS_MAX}. Send fewer or \
             narrower filters."
        );
        Refusal::new(ResponseError::InvalidRequest, message)
    };
    let mut matched = Vec::new();
    for acl in view.image.acls().scan(filter.principal) {
        budget.scans = budget.scans.checked_sub(1).ok_or_else(too_large)?;
        if filter.matches(acl) {
            budget.matches = budget.matches.checked_sub(1).ok_or_else(too_large)?;
            matched.push(acl);
        }
    }
    let remaining = matched.iter().filter(|acl| draft.image().acls().contains(acl));
    let records = remaining.map(|acl| AccessControlEntryRecord::new(acl, true).into()).collect();
    draft.add(records).map_err(|refusal| {
        Refusal::new(refusal.error, "The matching ACLs exceed 1 MiB. Send narrower filters.")
    })?;
    Ok(matched)
}

fn matching(acl: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(acl.resource_type.code())
        .with_resource_name(acl.resource_name.to_string().into())
        .with_pattern_type(acl.pattern_type.code())
        .with_principal(acl.principal.to_string().into())
        .with_host(acl.hosts.as_str().to_owned().into())
        .with_operation(acl.operation.code())
        .with_permission_type(acl.permission.code())
}
