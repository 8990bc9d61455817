//! The `sasl.oauthbearer.*` settings of one listener.

use std::{io, time::Duration};

use jsonwebtoken::Algorithm;
use ottla_core::{
    base::error_text::GROUPS_CLAIM,
    security::{Properties, PropertyError},
    tls::TlsError,
};

use super::{cache::Schedule, groups::GroupsClaim, provider::ALGORITHMS, token::Policy};

pub(super) const JWKS_URL: &str = "sasl.oauthbearer.jwks.endpoint.url";
const ISSUER: &str = "sasl.oauthbearer.expected.issuer";
const AUDIENCE: &str = "sasl.oauthbearer.expected.audience";
const ANY_ISSUER: &str = "sasl.oauthbearer.allow.unverified.issuer";
const ANY_AUDIENCE: &str = "sasl.oauthbearer.allow.unverified.audience";
const ALLOWED_ALGORITHMS: &str = "ottla.sasl.oauthbearer.allowed.algorithms";

const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer.";

/// The keys that name a Java class, and the classes in [`PACKAGE`] whose behaviour is built in.
/// Kafka 3 had its handlers in the subpackage `secured`.
const CLASSES: [(&str, &[&str]); 4] = [
    (
        "sasl.server.callback.handler.class",
        &["OAuthBearerValidatorCallbackHandler", "secured.OAuthBearerValidatorCallbackHandler"],
    ),
    ("sasl.oauthbearer.jwt.validator.class", &["DefaultJwtValidator", "BrokerJwtValidator"]),
    // A Kafka broker uses the last two to log in to other brokers, which Ottla does not do.
    (
        "sasl.login.callback.handler.class",
        &[
            "OAuthBearerLoginCallbackHandler",
            "secured.OAuthBearerLoginCallbackHandler",
            "internals.unsecured.OAuthBearerUnsecuredLoginCallbackHandler",
        ],
    ),
    ("sasl.login.class", &["internals.OAuthBearerRefreshingLogin"]),
];

/// The validators of Kafka that do not verify a signature.
const UNSECURED: [&str; 2] =
    ["internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler", "ClientJwtValidator"];

/// Keeps a setting of zero from turning the refresh into a busy loop.
const MIN_BACKOFF: Duration = Duration::from_millis(10);
/// Keeps deadlines from overflowing.
const MAX_INTERVAL: Duration = Duration::from_secs(365 * 24 * 3600);

/// Why OAUTHBEARER cannot be enabled.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OAuthConfigError {
    #[error(
        "set {JWKS_URL} to the URL of the issuer's keys; Ottla does not accept unsigned tokens"
    )]
    NoJwks,
    #[error("{JWKS_URL} must be an https:, http: or absolute file: URL")]
    Url,
    #[error("cannot load {path}, which {JWKS_URL} names: {cause}")]
    File { path: String, cause: io::Error },
    #[error("set {expected}, or set {opt_out}=true to accept tokens with any value")]
    Unpinned { expected: &'static str, opt_out: &'static str },
    #[error("{ALLOWED_ALGORITHMS} contains {0:?}; choose from {ALGORITHMS:?}")]
    Algorithm(String),
    #[error(
        "{key} names a class that does not verify signatures; remove the key and set {JWKS_URL}"
    )]
    Unsecured { key: &'static str },
    #[error("{key} names {class}, but Ottla cannot load Java classes; remove the key")]
    UnknownClass { key: &'static str, class: String },
    #[error("{GROUPS_CLAIM} must be a JSON Pointer, such as /groups or /realm_access/roles")]
    GroupsClaim,
    #[error(transparent)]
    Property(#[from] PropertyError),
    #[error("the ssl.* options in sasl.jaas.config are invalid: {0}")]
    Tls(#[from] TlsError),
    #[error("cannot create the HTTP client for {JWKS_URL}: {0}")]
    HttpClient(#[from] reqwest::Error),
}

pub(super) fn check_classes(properties: &Properties) -> Result<(), OAuthConfigError> {
    for (key, built_in) in CLASSES {
        let Some(class) = properties.get(key) else { continue };
        match class.strip_prefix(PACKAGE) {
            Some(name) if built_in.contains(&name) => {}
            Some(name) if UNSECURED.contains(&name) => {
                return Err(OAuthConfigError::Unsecured { key });
            }
            _ => return Err(OAuthConfigError::UnknownClass { key, class: class.to_owned() }),
        }
    }
    Ok(())
}

pub(super) fn policy(properties: &Properties) -> Result<Policy, OAuthConfigError> {
    for (expected, opt_out) in [(ISSUER, ANY_ISSUER), (AUDIENCE, ANY_AUDIENCE)] {
        let opts_out = properties.get(opt_out).is_some_and(|on| on.eq_ignore_ascii_case("true"));
        if properties.list(expected).is_empty() && !opts_out {
            return Err(OAuthConfigError::Unpinned { expected, opt_out });
        }
    }
    let audiences = properties.list(AUDIENCE).into_iter().map(str::to_owned).collect();
    let mut policy = Policy::new(properties.get(ISSUER).map(str::to_owned), audiences);

    let names = properties.list(ALLOWED_ALGORITHMS);
    if !names.is_empty() {
        policy.algorithms = names.into_iter().map(algorithm).collect::<Result<_, _>>()?;
    }
    if let Some(claim) = properties.get("sasl.oauthbearer.sub.claim.name") {
        claim.clone_into(&mut policy.subject_claim);
    }
    if let Some(seconds) = properties.parse::<u32>("sasl.oauthbearer.clock.skew.seconds")? {
        policy.clock_skew_ms = i64::from(seconds) * 1000;
    }
    Ok(policy)
}

pub(super) fn groups_claim(
    properties: &Properties,
) -> Result<Option<GroupsClaim>, OAuthConfigError> {
    let parse = |pointer| GroupsClaim::parse(pointer).ok_or(OAuthConfigError::GroupsClaim);
    properties.get(GROUPS_CLAIM).map(parse).transpose()
}

fn algorithm(name: &str) -> Result<Algorithm, OAuthConfigError> {
    let algorithm = name.parse().ok().filter(|algorithm| ALGORITHMS.contains(algorithm));
    algorithm.ok_or_else(|| OAuthConfigError::Algorithm(name.to_owned()))
}

pub(super) fn schedule(properties: &Properties) -> Result<Schedule, PropertyError> {
    let duration = |key, default_ms| {
        let ms = properties.parse(key)?.unwrap_or(default_ms);
        Ok::<_, PropertyError>(Duration::from_millis(ms).clamp(MIN_BACKOFF, MAX_INTERVAL))
    };
    let max_backoff = duration("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", 10_000)?;
    Ok(Schedule {
        interval: duration("sasl.oauthbearer.jwks.endpoint.refresh.ms", 3_600_000)?,
        backoff: duration("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms", 100)?.min(max_backoff),
        max_backoff,
    })
}
