//! Checks that the caller has ALTER on the cluster if the plan needs it, and still has it afterwards.
//!
//! That right suffices to regain any other.

use std::net::IpAddr;

use ottla_client::{Client, Lane, Target, retrying};
use ottla_core::{
    protocol::messages::DescribeClusterRequest,
    security::{
        CallerIdentity, Operation, Resource,
        acl::{Acl, AclFilter, Authorizer, Decision, Groups, ResourceType, Session, Source},
    },
};
use serde::Deserialize;

use super::{
    error::Problem,
    file::Declared,
    plan::{Plan, Request},
};
use crate::common::{failure::Failure, requests};

/// The caller, as a broker sees it.
#[derive(Deserialize)]
struct Caller {
    principal: String,
    #[serde(default)]
    groups: Vec<String>,
    address: IpAddr,
    is_superuser: bool,
    is_allowed_without_acls: bool,
}

pub(super) async fn check_current(client: &Client, plan: &mut Plan) -> Result<(), Failure> {
    let Some(step) = plan.steps.iter().find(|step| {
        matches!(
            step.request,
            Request::CreateAcls(_) | Request::DeleteAcls(_) | Request::ChangeFactors(_)
        )
    }) else {
        return Ok(());
    };
    let request =
        DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
    let response =
        retrying!(client, client.deadline(), client.call(Target::Any, Lane::GENERAL, &request))?;
    let bits = response.cluster_authorized_operations;
    if bits != i32::MIN && bits & (1 << Operation::Alter.code()) == 0 {
        let message = "changing ACLs or a replication factor needs ALTER on the cluster";
        plan.problems.push(Problem::new(step.changes[0].line, message));
    }
    Ok(())
}

pub(super) async fn check_lockout(
    client: &Client,
    file: &Declared,
    plan: &mut Plan,
) -> Result<(), Failure> {
    let matters =
        |acl: &&Acl| matches!(acl.resource_type, ResourceType::Cluster | ResourceType::Role);
    let (mut created, mut deleted) = (Vec::new(), Vec::new());
    for step in &plan.steps {
        match &step.request {
            Request::CreateAcls(acls) => created.extend(acls.iter().filter(matters)),
            Request::DeleteAcls(acls) => deleted.extend(acls.iter().filter(matters)),
            _ => {}
        }
    }
    if created.is_empty() && deleted.is_empty() {
        return Ok(());
    }
    // The state lacks what is outside --prefix.
    let mut acls = client.acl_set(&[AclFilter::of_type(ResourceType::Cluster)]).await?;
    created.iter().for_each(|acl| acls.insert((*acl).clone()));
    deleted.iter().for_each(|acl| acls.remove(acl));
    let mut line = created.iter().filter_map(|acl| file.acls.get(*acl)).min().copied();
    let reply = retrying!(client, client.deadline(), requests::diagnostic(client, "caller", None))?;
    let caller = reply.ok().and_then(|json| {
        let caller: Caller = serde_json::from_str(&json).ok()?;
        let authorizer = Authorizer::new("", caller.is_allowed_without_acls).ok()?;
        let groups = Groups::new(&caller.groups).ok()?;
        Some((CallerIdentity::new(caller.principal.parse().ok()?, groups), authorizer, caller))
    });
    let message = if let Some((identity, authorizer, caller)) = caller {
        let verdict = Session::default()
            .access(&authorizer, &acls, &identity, Source::Address(caller.address))
            .decide(Operation::Alter, Resource::CLUSTER);
        if caller.is_superuser || verdict.is_allowed() {
            return Ok(());
        }
        if let Decision::Acl { acl: denial, .. } = verdict {
            line = file.acls.get(denial).copied().or(line);
        }
        let principal = identity.principal;
        format!(
            "you ({principal}) would lose ALTER on the cluster, and could not change ACLs again; \
             allow it in the file, or pass --allow-lockout"
        )
    } else {
        "the plan changes ACLs of the cluster, and the broker's release does not report your \
         principal; check that you keep ALTER on the cluster, and pass --allow-lockout"
            .to_owned()
    };
    plan.problems.push(Problem::new(line, message));
    Ok(())
}
