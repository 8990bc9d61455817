//! The config keys of the HTTP sink.

use std::ops::RangeInclusive;

use ottla_connect_api::{
    Config, ConfigDef,
    Importance::Medium,
    Key,
    KeyType::{Boolean, Int, Password, String as Text},
    Problem, ignored_keys,
};

pub(super) const DECIMAL_FORMAT: &str = "json.decimal.format";
const HOUR_MS: i64 = 3_600_000;

pub(super) fn definition() -> ConfigDef {
    (ConfigDef::default().group("Request", request()).group("Batching", batching()))
        .group("Authentication", authentication())
        .group("TLS", tls())
        .group("Retries", retries())
        .tuning(&["confluent.*", "reporter.*", "report.errors.as", "retry.backoff.policy"])
        .tuning(&["regex.separator", "https.ssl.provider", "https.ssl.protocol"])
        .unsupported("regex.*", &[], "change values with a transform")
        .unsupported("http.proxy.*", &["0"], "the connector connects directly")
        .unsupported("oauth2.jwt.enabled", &["false"], "use a client ID and a secret")
        .unsupported("https.ssl.*", &[], "use the trust store and key store keys")
}

/// Warns about the keys, and the parts of values, that have no effect in this config.
pub(super) fn ignored(config: &Config) -> Vec<Problem> {
    let mut warnings = Vec::new();
    let mut ignore = |is_ignored: bool, patterns: &[&str], reason: &str| {
        if is_ignored {
            warnings.extend(ignored_keys(config, patterns, reason));
        }
    };
    let is_json = config.choice("request.body.format") == "json";
    let is_batched = config.count("batch.max.size") > 1;
    let auth = config.choice("auth.type");
    let is_https = |key| config.text(key).to_ascii_lowercase().starts_with("https:");
    let uses_tls = is_https("http.api.url") || auth == "OAUTH2" && is_https("oauth2.token.url");
    ignore(
        is_json,
        &["batch.prefix", "batch.separator", "batch.suffix"],
        "request.body.format is json; to frame JSON text, use the format string and StringConverter",
    );
    ignore(!is_json, &["batch.json.as.array", DECIMAL_FORMAT], "request.body.format is not json");
    ignore(
        is_json && is_batched && !config.flag("batch.json.as.array"),
        &["batch.json.as.array"],
        "batch.max.size is above 1, so every body is an array",
    );
    ignore(!is_batched, &["batch.key.pattern"], "batch.max.size is 1");
    ignore(!is_batched && !is_json, &["batch.separator"], "batch.max.size is 1");
    ignore(auth != "BASIC", &["connection.user", "connection.password"], "auth.type is not BASIC");
    ignore(auth != "OAUTH2", &["oauth2.client.*", "oauth2.token.*"], "auth.type is not OAUTH2");
    ignore(!uses_tls, &["https.*"], "no URL starts with https");
    ignore(
        config.count("max.retries") == 0,
        &["retry.backoff.ms", "retry.on.status.codes"],
        "max.retries is 0",
    );

    let mut warn =
        |key: &str, text: &str| warnings.push(Problem::new(key, format!("{key} {text}")));
    let pattern = config.text("batch.key.pattern").replace("${topic}", "").replace("${key}", "");
    if is_batched && pattern.contains("${") {
        warn("batch.key.pattern", "has a placeholder that is ignored; use ${topic} or ${key}");
    }
    let headers = config.text("headers");
    if headers.contains("${") {
        warn("headers", "has a placeholder, which is sent as it is; only the URL may have one");
    }
    let mut names =
        headers.split(config.text("header.separator")).filter_map(|it| it.split_once(':'));
    if auth != "NONE" && names.any(|(name, _)| name.trim().eq_ignore_ascii_case("authorization")) {
        warn("headers", "has an Authorization header, which auth.type replaces; remove one");
    }
    warnings
}

/// A value in which white space matters, and which may be empty.
pub(super) fn untrimmed<'a>(config: &'a Config, key: &str) -> &'a str {
    config.raw().get(key).map_or_else(|| config.text(key), String::as_str)
}

/// Parses a list such as `404,408-429,500-`.
pub(super) fn status_ranges(text: &str) -> Result<Vec<RangeInclusive<u16>>, String> {
    let range = |item: &str| {
        let bound = |text: &str, open| match text.trim() {
            "" => Some(open),
            digits => digits.parse().ok(),
        };
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        Some(bound(first, 0)?..=bound(last, u16::MAX)?).filter(|range| !range.is_empty())
    };
    let ranges = text.split(',').filter(|item| !item.trim().is_empty()).map(range);
    ranges.collect::<Option<_>>().ok_or_else(|| "Expected a list such as 404,408-429,500-".into())
}

fn request() -> [Key; 7] {
    [
        Key::new("http.api.url", Text, "The URL. It may contain ${topic} and ${key}.").required(),
        Key::new("request.method", Text, "The HTTP method.")
            .default("POST")
            .choices(&["POST", "PUT", "PATCH"])
            .importance(Medium),
        Key::new("request.body.format", Text, "How values are written.")
            .default("string")
            .choices(&["string", "json"])
            .importance(Medium),
        Key::new(DECIMAL_FORMAT, Text, "The form of decimals in JSON. BASE64 omits the scale.")
            .default("NUMERIC")
            .choices(&["BASE64", "NUMERIC"]),
        Key::new("headers", Password, "Headers, as name:value|name:value.").importance(Medium),
        Key::new("header.separator", Text, "Separates the headers.").default("|"),
        Key::new("behavior.on.null.values", Text, "What a record without a value causes.")
            .default("ignore")
            .choices(&["ignore", "delete", "log", "fail"]),
    ]
}

fn batching() -> [Key; 6] {
    [
        Key::new("batch.max.size", Int, "The most records in one request.")
            .default("1")
            .range(1..=i32::MAX as i64),
        Key::new("batch.key.pattern", Text, "Splits batches by ${topic} or ${key}."),
        Key::new("batch.prefix", Text, "Starts a body in the string format."),
        Key::new("batch.suffix", Text, "Ends a body in the string format."),
        Key::new("batch.separator", Text, "Separates values in the string format.").default(","),
        Key::new("batch.json.as.array", Boolean, "Uses an array even if batch.max.size is 1.")
            .default("true"),
    ]
}

fn authentication() -> [Key; 11] {
    [
        Key::new("auth.type", Text, "The authentication method.")
            .default("NONE")
            .choices(&["NONE", "BASIC", "OAUTH2"])
            .importance(Medium),
        Key::new("connection.user", Text, "The user for BASIC."),
        Key::new("connection.password", Password, "The password for BASIC."),
        Key::new("oauth2.token.url", Text, "The token endpoint."),
        Key::new("oauth2.client.id", Text, "The client ID."),
        Key::new("oauth2.client.secret", Password, "The client secret."),
        Key::new("oauth2.client.scope", Text, "The scope to request.").default("any"),
        Key::new("oauth2.client.auth.mode", Text, "Sends the secret in a header, or in the form.")
            .default("header")
            .choices(&["header", "url"]),
        Key::new("oauth2.token.property", Text, "The token's field in the response.")
            .default("access_token"),
        Key::new("oauth2.client.headers", Password, "Headers of the token request."),
        Key::new("oauth2.client.header.separator", Text, "Separates those headers.").default("|"),
    ]
}

pub(super) fn tls() -> Vec<Key> {
    let verifier = Key::new("https.host.verifier.enabled", Boolean, "Checks the server's name.");
    crate::tls_keys!("https.").into_iter().chain([verifier.default("true")]).collect()
}

fn retries() -> [Key; 6] {
    let millis = |name, doc, default| Key::new(name, Int, doc).default(default).range(1..=HOUR_MS);
    [
        Key::new("max.retries", Int, "Retries of a request.").default("10").range(0..=100_000),
        millis("retry.backoff.ms", "The pause before a retry.", "3000").range(0..=HOUR_MS),
        Key::new("retry.on.status.codes", Text, "The statuses to retry, such as 408,429,500-.")
            .default("400-")
            .check(|text| status_ranges(text).map(drop)),
        Key::new("behavior.on.error", Text, "What an error status causes after the retries.")
            .default("fail")
            .choices(&["fail", "log", "ignore"]),
        millis("http.connect.timeout.ms", "The time limit for a connection.", "30000"),
        millis("http.request.timeout.ms", "The time limit for a request.", "30000"),
    ]
}
