//! The endpoints that create a connector or change its config.

use axum::{
    Json,
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use ottla_connect_api::{Error, Problem, RETAINED_KEYS, RawConfig, StoredConfig, TargetState};
use ottla_service::rest::escape;
use serde_json::{Map, Value};
use tracing::warn;

use super::{ApiError, Reply, call::Call, connectors::info_json};
use crate::{
    distributed::{ConnectorInfo, Herder, HerderError},
    security::Submission,
    task::Checked,
    validate::validate,
};

const KEYS_MAX: usize = 2000;
/// The name is part of topic keys, group IDs and transactional IDs.
const NAME_MAX_BYTES: usize = 255;
/// Proxies commonly allow 4 KiB for a response's headers.
const WARNING_HEADERS_MAX: usize = 10;
const WARNING_MAX_BYTES: usize = 300;

/// A config in a request.
#[derive(Clone, Default)]
pub(super) struct Posted {
    pub(super) values: RawConfig,
    /// The keys whose value is `null`.
    nulls: Vec<String>,
}

impl Posted {
    /// As in Kafka Connect, a number or a boolean stands for its text.
    pub(super) fn parse(object: Map<String, Value>) -> Result<Self, ApiError> {
        if object.len() > KEYS_MAX || object.contains_key("") {
            let message = format!("a config may have at most {KEYS_MAX} keys, and no empty one");
            return Err(ApiError::bad_request(message));
        }
        let mut posted = Self::default();
        for (key, value) in object {
            match value {
                Value::Null => posted.nulls.push(key),
                Value::String(text) => drop(posted.values.insert(key, text)),
                Value::Bool(_) | Value::Number(_) => {
                    drop(posted.values.insert(key, value.to_string()));
                }
                Value::Array(_) | Value::Object(_) => {
                    let hint =
                        if key == "config" { "; send only the object inside it" } else { "" };
                    return Err(ApiError::bad_request(format!(
                        "the value of {key} must be a string, a number or a boolean{hint}"
                    )));
                }
            }
        }
        Ok(posted)
    }

    fn with_name(mut self, name: &str) -> Result<Self, ApiError> {
        let own = self.values.entry("name".to_owned()).or_insert_with(|| name.to_owned());
        if own != name {
            return Err(ApiError::bad_request(format!(
                "Connector name configuration ({own}) doesn't match connector name in the URL ({name})"
            )));
        }
        // A client would remove such a segment from the connector's URL.
        if name.len() > NAME_MAX_BYTES || [".", ".."].contains(&name) {
            return Err(ApiError::bad_request(format!(
                "a connector's name may have at most {NAME_MAX_BYTES} bytes, and cannot be . or .."
            )));
        }
        Ok(self)
    }

    /// Validates the config. A mask in it stands for the secret in `previous`.
    pub(super) async fn validate(
        self,
        call: &Call,
        previous: Option<&StoredConfig>,
    ) -> Result<(Submission, Checked), ApiError> {
        let app = &call.app;
        let name = self.values.get("name").map_or("", String::as_str);
        let is_unsigned = match previous {
            Some(stored) => !is_authentic(call, name, stored).await?,
            None => false,
        };
        let shared = shared_resource(call, &self.values).await?;
        let mut submission = match is_unsigned {
            true => app.security.submit_over_unsigned(self.values),
            false => app.security.submit(self.values, previous),
        };
        let retains_mode =
            previous.is_some_and(|it| app.security.retain_lossy_mode(&mut submission, it));
        let mut checked =
            validate(&app.catalog, &app.environment, app.exactly_once, &submission).await;
        if checked.kind.is_none() {
            let first = checked.validation.errors.first();
            return Err(ApiError::bad_request(first.map_or("", |problem| &problem.message)));
        }
        // The caller has not submitted this key.
        checked.validation.warnings.retain(|it| !(retains_mode && it.key == RETAINED_KEYS));
        checked.validation.errors.extend(shared);
        let null = "Null value can not be supplied as the configuration value.";
        checked.validation.errors.extend(self.nulls.into_iter().map(|key| Problem::new(key, null)));
        Ok((submission, checked))
    }

    /// Returns the stored form of the config if it is valid, and its warnings as headers.
    async fn accept(
        self,
        call: &Call,
        name: &str,
        previous: Option<&StoredConfig>,
    ) -> Result<(StoredConfig, HeaderMap), ApiError> {
        let (submission, Checked { validation, .. }) = self.validate(call, previous).await?;
        if !validation.errors.is_empty() {
            let list: String =
                validation.errors.iter().flat_map(|it| ["\n", &it.message]).collect();
            return Err(ApiError::bad_request(format!(
                "Connector configuration is invalid and contains the following {} error(s):{list}\n\
                 You can also find the above list of errors at the endpoint \
                 `/connector-plugins/{{connectorType}}/config/validate`",
                validation.errors.len()
            )));
        }
        for Problem { message, .. } in &validation.warnings {
            warn!(connector = name, warning = message, "a connector's config has a warning");
        }
        let stored = call.app.security.store(name, &submission, &call.caller, previous).await;
        stored.map(|stored| (stored, warning_headers(&validation.warnings))).map_err(|error| {
            match error {
                Error::Retriable(_) => ApiError::unavailable(error),
                _ => ApiError::bad_request(error),
            }
        })
    }
}

/// Kafka's response has no field for warnings, and its Java clients reject unknown fields.
fn warning_headers(warnings: &[Problem]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let rest = warnings.len().saturating_sub(WARNING_HEADERS_MAX);
    let rest = (rest > 0).then(|| format!("the validation endpoint lists {rest} more warnings"));
    let messages = warnings.iter().take(WARNING_HEADERS_MAX).map(|warning| &warning.message);
    for message in messages.chain(&rest) {
        let mut text = message.replace(|c| !matches!(c, ' '..='~'), "?");
        if text.len() > WARNING_MAX_BYTES {
            text.truncate(WARNING_MAX_BYTES);
            text += "... (the validation endpoint has the rest)";
        }
        let text = text.replace('\\', r"\\").replace('"', r#"\""#);
        if let Ok(value) = HeaderValue::try_from(format!("299 - \"{text}\"")) {
            headers.append(header::WARNING, value);
        }
    }
    headers
}

async fn is_authentic(call: &Call, name: &str, stored: &StoredConfig) -> Result<bool, ApiError> {
    call.app.security.is_authentic(name, stored).await.map_err(ApiError::unavailable)
}

/// The error for a config that uses what another connector needs for itself, even while paused.
async fn shared_resource(call: &Call, config: &RawConfig) -> Result<Option<Problem>, ApiError> {
    let resource = |config: &RawConfig| {
        let kind = call.app.catalog.connector(config.get("connector.class")?.trim())?;
        kind.connector().exclusive_resource(config)
    };
    let (Some(name), Some(own)) = (config.get("name"), resource(config)) else { return Ok(None) };
    let others = call.app.herder().await?.connectors().await?;
    let mut others = others.iter().filter(|other| other.name != *name);
    let found = others.find(|other| resource(&other.config.properties).as_ref() == Some(&own));
    let (key, resource) = &own;
    Ok(found.map(|ConnectorInfo { name, .. }| {
        let message = format!(
            "the connector '{name}' uses {resource}, and sharing it loses data; set {key} to \
             another name, or delete that connector"
        );
        Problem::new(*key, message)
    }))
}

pub(super) async fn find(herder: &Herder, name: &str) -> Result<Option<ConnectorInfo>, ApiError> {
    match herder.connector(name).await {
        Err(HerderError::UnknownConnector(_)) => Ok(None),
        found => Ok(Some(found?)),
    }
}

fn created(call: &Call, info: &ConnectorInfo) -> Response {
    let location = [(header::LOCATION, format!("/connectors/{}", escape(&info.name)))];
    (StatusCode::CREATED, location, Json(info_json(&call.app, info))).into_response()
}

pub(super) async fn create(call: Call) -> Reply {
    let mut body = call.object()?;
    let name = match body.remove("name") {
        Some(Value::String(name)) => name.trim().to_owned(),
        Some(Value::Number(name)) => name.to_string(),
        _ => String::new(),
    };
    let state = body.remove("initial_state").filter(|state| !state.is_null());
    let state = state.map(|state| state.as_str().unwrap_or_default().to_ascii_uppercase());
    let target = match state.as_deref() {
        None | Some("RUNNING") => TargetState::Started,
        Some("PAUSED") => TargetState::Paused,
        Some("STOPPED") => TargetState::Stopped,
        _ => return Err(ApiError::bad_request("initial_state must be RUNNING, PAUSED or STOPPED")),
    };
    let Some(Value::Object(config)) = body.remove("config") else {
        return Err(ApiError::bad_request(r#"the body must be {"name": …, "config": {…}}"#));
    };
    let (call, name, posted) = (&call, &name, &Posted::parse(config)?.with_name(&name)?);
    call.on_leader(|herder| async move {
        // Before the validation, which can fail because the existing connector holds a resource.
        if find(&herder, name).await?.is_some() {
            return Err(HerderError::AlreadyExists(name.clone()).into());
        }
        let (stored, warnings) = posted.clone().accept(call, name, None).await?;
        Ok((warnings, created(call, &herder.create(name, stored, target).await?)).into_response())
    })
    .await
}

pub(super) async fn put(call: Call) -> Reply {
    let (call, name) = (&call, call.name());
    let posted = &Posted::parse(call.object()?)?.with_name(name)?;
    call.on_leader(|herder| async move {
        let previous = find(&herder, name).await?.map(|info| info.config);
        let (stored, warnings) = posted.clone().accept(call, name, previous.as_ref()).await?;
        let response = match herder.put(name, stored).await? {
            (info, true) => created(call, &info),
            (info, false) => Json(info_json(&call.app, &info)).into_response(),
        };
        Ok((warnings, response).into_response())
    })
    .await
}

/// KIP-477: `null` removes a key.
pub(super) async fn patch(call: Call) -> Reply {
    const ATTEMPTS: usize = 3;
    let (call, name, changes) = (&call, call.name(), &Posted::parse(call.object()?)?);
    call.on_leader(|herder| async move {
        for _ in 0..ATTEMPTS {
            let previous = herder.connector(name).await?;
            if !is_authentic(call, name, &previous.config).await? {
                return Err(ApiError::bad_request(
                    "the stored config is not signed with this worker's ottla.connect.secret.key, \
                     so it is older than the key or was changed in the config topic; check it, and \
                     submit the whole config with its secrets, with PUT or 'ottla connect apply'",
                ));
            }
            let mut values = previous.config.properties.clone();
            values.extend(changes.values.clone());
            values.retain(|key, _| !changes.nulls.contains(key));
            let posted = Posted { values, nulls: Vec::new() }.with_name(name)?;
            let (stored, warnings) = posted.accept(call, name, Some(&previous.config)).await?;
            match herder.replace_if(name, previous.revision, stored).await {
                Err(HerderError::Conflict(_)) => {}
                info => return Ok((warnings, Json(info_json(&call.app, &info?))).into_response()),
            }
        }
        Err(HerderError::Conflict(name.to_owned()).into())
    })
    .await
}
