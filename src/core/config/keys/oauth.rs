//! Broker keys of SASL/OAUTHBEARER.

use crate::config::definition::definitions;

definitions! {
    OAUTH:
    "sasl.oauthbearer.assertion.algorithm": String = Some("RS256"),
        OneOfAnyCase(&["ES256", "RS256"]), Medium, ReadOnly,
        "Algorithm that signs the client's assertion";
    "sasl.oauthbearer.assertion.claim.aud": String = None, Any, Medium, ReadOnly,
        "Audience claim of the client's assertion";
    "sasl.oauthbearer.assertion.claim.exp.seconds": Int = Some("300"),
        Between(0, 86_400), Low, ReadOnly,
        "Seconds until the client's assertion expires";
    "sasl.oauthbearer.assertion.claim.iss": String = None, Any, Medium, ReadOnly,
        "Issuer claim of the client's assertion";
    "sasl.oauthbearer.assertion.claim.jti.include": Boolean = Some("false"), Any, Medium, ReadOnly,
        "Include a unique id (jti claim) in each client assertion";
    "sasl.oauthbearer.assertion.claim.nbf.seconds": Int = Some("60"),
        Between(0, 3600), Low, ReadOnly,
        "Seconds before the current time at which the client's assertion becomes valid";
    "sasl.oauthbearer.assertion.claim.sub": String = None, Any, Medium, ReadOnly,
        "Subject claim of the client's assertion";
    "sasl.oauthbearer.assertion.file": String = None, Any, Medium, ReadOnly,
        "File with a pre-generated client assertion";
    "sasl.oauthbearer.assertion.private.key.file": String = None, Any, Medium, ReadOnly,
        "File with the key that signs the client's assertion";
    "sasl.oauthbearer.assertion.private.key.passphrase": Password = None, Any, Medium, ReadOnly,
        "Passphrase of the key that signs the client's assertion";
    "sasl.oauthbearer.assertion.template.file": String = None, Any, Medium, ReadOnly,
        "File with header and claims of the client's assertion";
    "sasl.oauthbearer.client.credentials.client.id": String = None, Any, Medium, ReadOnly,
        "Client id for the client-credentials grant";
    "sasl.oauthbearer.client.credentials.client.secret": Password = None, Any, Medium, ReadOnly,
        "Client secret for the client-credentials grant";
    "sasl.oauthbearer.jwt.retriever.class": Class = Some("org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever"),
        Any, Medium, ReadOnly,
        "Class that fetches tokens";
    "sasl.oauthbearer.scope": String = None, Any, Medium, ReadOnly,
        "Scope to request for a token";
    "sasl.oauthbearer.scope.claim.name": String = Some("scope"), Any, Low, ReadOnly,
        "Name of the scope claim";
    "sasl.oauthbearer.token.endpoint.url": String = None, Any, Medium, ReadOnly,
        "URL of the token endpoint";
}
