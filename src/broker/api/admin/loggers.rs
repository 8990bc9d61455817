//! The `BROKER_LOGGER` config resource: the log levels of this node, which are not stored (KIP-412).

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    describe_configs_response::DescribeConfigsResourceResult,
    incremental_alter_configs_request::AlterConfigsResource,
};
use ottla_core::{
    config::Operation,
    protocol::{ResponseError, StrBytes},
};
use ottla_observability::{LOGGER_LEVELS, LogLevel, ROOT_LOGGER, logger_level};
use tracing::info;

use crate::{Context, pipeline::error::WireError};

/// `DYNAMIC_BROKER_LOGGER_CONFIG`.
const SOURCE: i8 = 6;

/// Every logger of the broker `name`, with its level.
pub(crate) fn describe(
    context: &Context,
    name: &str,
) -> Result<Vec<DescribeConfigsResourceResult>, WireError> {
    let entries = log_of(context, name)?.loggers().into_iter().map(|(logger, level)| {
        DescribeConfigsResourceResult::default()
            .with_name(logger.into())
            .with_value(Some(StrBytes::from_static_str(level)))
            .with_config_source(SOURCE)
    });
    Ok(entries.collect())
}

/// Applies all changes of a resource, or none.
pub(crate) fn alter(
    context: &Context,
    resource: &AlterConfigsResource,
    validate_only: bool,
) -> Result<(), WireError> {
    let log = log_of(context, &resource.resource_name)?;
    let (loggers, mut seen, mut changes) = (log.loggers(), BTreeSet::new(), Vec::new());
    for config in &resource.configs {
        let logger = config.name.as_str();
        if !seen.insert(logger) {
            return Err(invalid_request(format!("Logger {logger} is specified twice")));
        }
        let level = match (Operation::from_wire(config.config_operation), &config.value) {
            (Some(Operation::Set), Some(level)) => Some(level.as_str()),
            (Some(Operation::Delete), _) if logger != ROOT_LOGGER => None,
            (Some(Operation::Delete), _) => {
                return Err(invalid_request(
                    "The root logger's level cannot be removed".to_owned(),
                ));
            }
            _ => {
                let message = format!("Logger {logger} can only be set to a level, or deleted");
                return Err(invalid_request(message));
            }
        };
        if !loggers.contains_key(logger) {
            let message =
                format!("Logger {logger} does not exist; describe the loggers to list them");
            return Err(WireError::new(ResponseError::InvalidConfig, message));
        }
        let level = level.map(|name| logger_level(name).ok_or_else(|| unknown_level(name)));
        changes.push((logger, level.transpose()?));
    }
    if !validate_only && !changes.is_empty() {
        log.set_loggers(&changes).map_err(|error| {
            WireError::new(ResponseError::UnknownServerError, error.to_string())
        })?;
        info!(directives = log.current(), "the log level was changed");
    }
    Ok(())
}

fn log_of<'a>(context: &'a Context, broker: &str) -> Result<&'a LogLevel, WireError> {
    let id = context.node_id();
    if broker.parse() != Ok(id.0) {
        return Err(invalid_request(format!(
            "This node has only the loggers of broker {id}, not of '{broker}': send the request to \
             that broker"
        )));
    }
    context.log_level.as_ref().ok_or_else(|| {
        invalid_request("The application that embeds this node controls its log levels".to_owned())
    })
}

fn unknown_level(name: &str) -> WireError {
    let known = LOGGER_LEVELS.map(|(known, _)| known).join(", ");
    WireError::new(ResponseError::InvalidConfig, format!("{name} is not a log level: use {known}"))
}

fn invalid_request(message: String) -> WireError {
    WireError::new(ResponseError::InvalidRequest, message)
}
