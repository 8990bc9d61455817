//! The keys of SASL logins: mechanisms, delegation tokens, Kerberos and OAuth.

use crate::config::definition::definitions;

definitions! {
    DEFINITIONS:
    "connections.max.reauth.ms": Long = Some("0"), Any, Medium, ReadOnly,
        "Maximum session lifetime before a client must re-authenticate; 0 for no limit";
    "delegation.token.expiry.check.interval.ms": Long = Some("3600000"), at_least(1), Low, ReadOnly,
        "Interval between checks for expired delegation tokens";
    "delegation.token.expiry.time.ms": Long = Some("86400000"), at_least(1), Medium, ReadOnly,
        "Validity period of a delegation token before it must be renewed";
    "delegation.token.max.lifetime.ms": Long = Some("604800000"), at_least(1), Medium, ReadOnly,
        "Maximum lifetime of a delegation token, including renewals";
    "delegation.token.secret.key": Password = None, Any, Medium, ReadOnly,
        "Secret key for generating delegation tokens; must be the same on all brokers";
    "sasl.enabled.mechanisms" as MECHANISMS: List =
        Some("GSSAPI"), List { may_be_empty: true }, Medium, PerBroker,
        "Enabled SASL mechanisms";
    "sasl.jaas.config" as JAAS_CONFIG: Password = None, Any, Medium, PerBroker,
        "SASL login modules, in JAAS format";
    "sasl.kerberos.principal.to.local.rules": List = Some("DEFAULT"),
        List { may_be_empty: true }, Medium, PerBroker,
        "Rules that turn Kerberos principals into short names";
    "sasl.oauthbearer.allow.unverified.audience": Boolean = Some("false"), Any, Low, ReadOnly,
        "Accept a token without checking its audience";
    "sasl.oauthbearer.allow.unverified.issuer": Boolean = Some("false"), Any, Low, ReadOnly,
        "Accept a token without checking its issuer";
    "sasl.oauthbearer.clock.skew.seconds": Int = Some("30"), Any, Low, ReadOnly,
        "Allowed clock skew in seconds when validating a token";
    "sasl.oauthbearer.expected.audience": List = Some(""),
        List { may_be_empty: true }, High, ReadOnly,
        "Expected audiences; a token must match one of them";
    "sasl.oauthbearer.expected.issuer": String = None, Any, High, ReadOnly,
        "Expected issuer of a token";
    "sasl.oauthbearer.jwks.endpoint.refresh.ms": Long = Some("3600000"), Any, Low, ReadOnly,
        "Interval between refreshes of the provider's keys (JWKS)";
    "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms": Long = Some("10000"), Any, Low, ReadOnly,
        "Maximum backoff between attempts to fetch the provider's keys (JWKS)";
    "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms": Long = Some("100"), Any, Low, ReadOnly,
        "Initial backoff between attempts to fetch the provider's keys (JWKS)";
    "sasl.oauthbearer.jwks.endpoint.url": String = None, Any, Medium, ReadOnly,
        "URL of the provider's keys (JWKS)";
    "sasl.oauthbearer.jwt.validator.class": Class = Some("org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator"),
        Any, Medium, ReadOnly,
        "Class that validates tokens";
    "sasl.oauthbearer.sub.claim.name": String = Some("sub"), Any, Low, ReadOnly,
        "Name of the subject claim";
    "ottla.sasl.oauthbearer.allowed.algorithms": List =
        Some("RS256,RS384,RS512,PS256,PS384,PS512,ES256,ES384,EdDSA"), Any, Medium, ReadOnly,
        "Signature algorithms that an OAuth token may use; a subset of the default";
    "ottla.sasl.oauthbearer.groups.claim": String = Some(""), Any, Medium, ReadOnly,
        "JSON Pointer to the groups in an OAuth token, such as /groups; empty ignores them";
    "sasl.server.callback.handler.class": Class = None, Any, Medium, ReadOnly,
        "SASL server callback handler class";
}
