//! A private tagged field of DescribeLogDirs, for `ottla debug bundle` and `ottla apply`.
//!
//! The request's field names an item: `log`, `metrics` or `caller`. The response's field is the byte
//! 0 followed by the item, or 1 followed by the reason for its absence. Unlike the operator
//! endpoint, a Kafka listener has an address that the cluster advertises.

use bytes::Bytes;
use ottla_core::security::{
    Operation, Resource,
    acl::{AclSet, Decision, Session, Source},
};
use serde_json::json;

use crate::pipeline::request::RequestContext;

const METRICS_MAX_BYTES: usize = 16 << 20;

/// The response's field. The pipeline has checked DESCRIBE on the cluster.
pub(super) async fn encoded(context: &RequestContext, item: &[u8]) -> Bytes {
    let text = match item {
        b"log" => log(context),
        b"metrics" => metrics(context).await,
        b"caller" => caller(context),
        _ => Err("the node's release does not report this item"),
    };
    match text {
        Ok(text) => format!("\0{text}").into(),
        Err(reason) => format!("\x01{reason}").into(),
    }
}

/// The log names the topics, groups and users of all tenants, so a read-only right is not enough.
fn log(context: &RequestContext) -> Result<String, &'static str> {
    context
        .authorize(Operation::AlterConfigs, Resource::CLUSTER)
        .map_err(|_| "reading the log needs ALTER_CONFIGS on the cluster")?;
    let log = context.log_level.as_ref();
    Ok(log.ok_or("the application that embeds this node owns its log")?.recent_lines())
}

async fn metrics(context: &RequestContext) -> Result<String, &'static str> {
    match super::node_report::metrics(context).await {
        Some(text) if text.len() <= METRICS_MAX_BYTES => Ok(text),
        Some(_) => Err("the metrics exceed 16 MiB; scrape /metrics instead"),
        None => Err("the node did not render its metrics in time"),
    }
}

/// What the caller needs to predict its own rights under other ACLs.
fn caller(context: &RequestContext) -> Result<String, &'static str> {
    let authorizer = context.authorizer().ok_or("the node has no authorizer")?;
    let (identity, no_acls) = (&context.caller.identity, AclSet::default());
    let decision = Session::default()
        .access(authorizer, &no_acls, identity, Source::Unknown)
        .decide(Operation::Alter, Resource::CLUSTER);
    let caller = json!({
        "principal": identity.principal.as_str(),
        "groups": identity.groups.names(),
        "address": context.caller.address.ip().to_canonical(),
        "is_superuser": decision == Decision::SuperUser,
        "is_allowed_without_acls": decision.is_allowed(),
    });
    Ok(caller.to_string())
}
