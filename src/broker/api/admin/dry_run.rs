//! Authorizes the steps of a dry run, and forwards it to the controller.

use kafka_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse};
use ottla_core::{
    protocol::dry_run::{self, Rejection, Step},
    security::{Operation, Resource},
};

use crate::{
    pipeline::{error::WireError, request::RequestContext},
    security::access::configured,
};

pub(super) async fn forward(
    context: &RequestContext,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let authorized = dry_run::steps(&request).and_then(|steps| {
        steps.iter().enumerate().try_for_each(|(index, step)| {
            authorize(context, step).map_err(|error| rejection(Some(index), &error))
        })
    });
    if let Err(denial) = authorized {
        return dry_run::response(Some(denial));
    }
    let timeout_ms = request.timeout_ms;
    let response = context.try_forward(request, timeout_ms).await;
    response.unwrap_or_else(|error| dry_run::response(Some(rejection(None, &error))))
}

/// A step needs the right of its real request, because its result reveals as much.
fn authorize(context: &RequestContext, step: &Step) -> Result<(), WireError> {
    let (operation, resource) = match step {
        Step::AlterConfigs { kind, name, .. } => (Operation::AlterConfigs, configured(*kind, name)),
        Step::CreateTopic { name, .. } => (Operation::Create, Resource::topic(name)),
        Step::AddPartitions { name, .. } => (Operation::Alter, Resource::topic(name)),
        Step::DeleteTopic(name) => (Operation::Delete, Resource::topic(name)),
        Step::AlterQuotas { .. } => (Operation::AlterConfigs, Resource::CLUSTER),
        Step::Reassign(_) | Step::CreateAcls(_) | Step::DeleteAcls(_) => {
            (Operation::Alter, Resource::CLUSTER)
        }
    };
    if matches!(operation, Operation::Create | Operation::Delete)
        && context.may(operation, Resource::CLUSTER)
        && !context.image().belongs_to_service(resource)
    {
        return Ok(());
    }
    context.authorize(operation, resource)
}

fn rejection(step: Option<usize>, error: &WireError) -> Rejection {
    Rejection::new(step, error.code, error.message.as_deref().unwrap_or_default())
}
