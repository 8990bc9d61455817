//! Variables that name no key. Each stops the start only if a listener lacks what it requests.

use super::*;

const OPEN: &str = "LISTENERS=PLAINTEXT://h:1";
const TLS: &str = "LISTENERS=SSL://h:1";
const MUTUAL: &str = "LISTENERS=SSL://h:1 SSL_CLIENT_AUTH=required";
const PLAIN: &str = "LISTENERS=SASL_SSL://h:1 SASL_ENABLED_MECHANISMS=PLAIN";
const SCRAM: &str = "LISTENERS=SASL_SSL://h:1 SASL_ENABLED_MECHANISMS=SCRAM-SHA-512";

/// Loads `NAME=VALUE` words, each with the prefix `KAFKA_`.
fn with(setup: &str, variable: &str) -> Result<Loaded, String> {
    let words = Vec::from_iter(setup.split(' ').chain([variable]).map(|it| format!("KAFKA_{it}")));
    environment(&Vec::from_iter(words.iter().map(|word| word.split_once('=').unwrap())))
}

fn name(variable: &str) -> &str {
    variable.split_once('=').unwrap().0
}

#[track_caller]
fn assert_ignored(setup: &str, variable: &str) {
    let loaded = with(setup, variable).unwrap();
    assert_warns(&loaded, &[name(variable), "ignored"]);
    assert_eq!(loaded.config.settings, with(setup, "OTHER=1").unwrap().config.settings);
}

#[test]
fn a_request_stops_the_start_only_if_the_listeners_do_not_meet_it() {
    let plus = |setup, more| format!("{setup} {more}");
    let own_auth = plus(PLAIN, "LISTENER_NAME_SASL__SSL_SSL_CLIENT_AUTH=required");
    let common_auth = plus(PLAIN, "SSL_CLIENT_AUTH=required");
    let trust = plus(MUTUAL, "SSL_TRUSTSTORE_LOCATION=/ca");
    let newest = plus(TLS, "SSL_ENABLED_PROTOCOLS=TLSv1.3");
    let acls = plus(TLS, "AUTHORIZER_CLASS_NAME=a.B");
    let mixed = "LISTENERS=SSL://h:1,PLAINTEXT://h:2";
    let both = "LISTENERS=INSIDE://h:1,OUTSIDE://h:2 LISTENER_SECURITY_PROTOCOL_MAP=INSIDE:SSL";
    let [closed, open] = ["SSL", "PLAINTEXT"].map(|protocol| format!("{both},OUTSIDE:{protocol}"));
    for (variable, meets, lacks) in [
        ("SSL_ENABLED_MECHANISMS=PLAIN,SSL", TLS, OPEN),
        ("SSL_ENABLED_MECHANISMS=PLAIN,SSL", PLAIN, OPEN),
        ("SSL_ENABLED_MECHANISMS=PLAIN,SSL", SCRAM, OPEN),
        ("SASL_ENABLED_MECHANISM=SCRAM-SHA-512", SCRAM, PLAIN),
        ("LISTENER_NAME_SASL_SSL_SASL_ENABLED_MECHANISMS=SCRAM-SHA-512", SCRAM, PLAIN),
        ("ENABLE_SSL=true", TLS, OPEN),
        ("OUTSIDE_SSL_ENABLED=true", &closed, &open),
        ("OUTSIDE_SECURITY_PROTOCOL=SSL", &closed, &open),
        ("LISTENER_OUTSIDE_SECURITY_PROTOCOL=SSL", &closed, &open),
        ("USE_SASL=yes", PLAIN, TLS),
        ("ENABLE_SCRAM=true", SCRAM, PLAIN),
        ("AUTH_ENABLED=true", MUTUAL, TLS),
        ("SECURITY_MODE=SASL_SSL", PLAIN, TLS),
        ("INTER_BROKER_LISTENER=SSL", TLS, OPEN),
        ("LISTENER=SSL://:1,SSL://:2", TLS, mixed),
        ("REQUIRE_TLS=true", TLS, mixed),
        ("SSL_CLIENT_AUTHENTICATION=required", MUTUAL, TLS),
        ("SSL_CLEINT_AUTH=required", MUTUAL, TLS),
        ("MTLS=true", MUTUAL, TLS),
        ("LISTENER_NAME_SASL_SSL_SSL_CLIENT_AUTH=required", &own_auth, &common_auth),
        ("SSL_CA_FILE=/ca", TLS, MUTUAL),
        ("SSL_TRUSTSTORE_DIR=/", &trust, MUTUAL),
        ("LISTENER_NAME_SSL_SSL_TRUSTSTORE_FILENAME=own", TLS, &trust),
        ("SSL_ENABLED_PROTOCOL=TLSv1.3", &newest, TLS),
        ("JAAS_FILE=/a", SCRAM, PLAIN),
        ("ACL_ENABLE=true", &acls, TLS),
        ("AUTHORISER_CLASS_NAME=a.B", &acls, TLS),
    ] {
        assert_ignored(meets, variable);
        assert_rejected(with(lacks, variable), name(variable));
    }
}

#[test]
fn a_variable_that_requests_no_protection_only_warns() {
    for variable in [
        "ALLOW_EVERYONE_IF_NO_ACLS_FOUND=true",
        "AUTHORIZER_LOG_LEVEL=DEBUG",
        "KEYSTORE_PATH=/a",
        "LISTENER_NAME_CONTROLLER_SSL_TRUSTSTORE_FILENAME=a",
        "LISTENER_NAME_SASL_SSL_SSL_CLIENT_AUTH=none",
        "SSL_CERTS_DIR=/etc/ssl",
        "SSL_DEBUG=true",
        "SSL_KEYSTORE_PASS=hunter2",
        "SSL_PORT=9093",
        "SUPERUSERS=User:ann",
    ] {
        for setup in [OPEN, MUTUAL, PLAIN] {
            assert_ignored(setup, variable);
        }
    }
    assert_ignored(SCRAM, "LISTENER_NAME_SASL_SSL_SCRAM_SHA_512_SASL_JAAS_CONFIG=hunter2");
}

#[test]
fn tls_and_sasl_do_not_excuse_a_restriction_that_would_be_lost() {
    for variable in [
        "ENABLE_FIPS=true",
        "EXTRA_FLAGS=--override ssl.client.auth=required",
        "LDAP_USER_SEARCH_BASE=a",
        "LISTENER_NAME_OTTLA_HTTP_TLS=true",
        "LISTENER_NAME_SASL_SSL_PLAIN_SASL_JAAS_CONFIG=hunter2",
        "OTTLA_HTTP_TLS_ENABLED=true",
        "SASL_OAUTH_AUDIENCE=a",
        "SSL_CIPHERS=a",
        "SSL_CRL_FILE=/a",
        "SSL_DISABLE_TLS12=true",
        "SSL_PRINCIPAL_MAPPING_RULE=a",
        "SSL_TWO_WAY=true",
        "TLS_PROTOCOL=TLSv1.3",
    ] {
        assert_rejected(with(PLAIN, variable), name(variable));
    }
    let own = ("OTTLA_HTTP_USE_TLS", "true");
    assert_rejected(environment(&[("KAFKA_LISTENERS", "SSL://h:1"), own]), own.0);
}

#[test]
fn a_permission_that_bitnami_does_not_read_is_ignored() {
    let setup = "CFG_LISTENERS=SSL://h:1,SASL_SSL://h:2";
    for variable in [
        "ALLOW_EVERYONE_IF_NO_ACL_FOUND=true",
        "LISTENER_NAME_SSL_SSL_CLIENT_AUTH=none",
        "SSL_CLIENT_AUTH=requested",
        "SUPER_USERS=User:ANONYMOUS",
    ] {
        assert_ignored(setup, variable);
    }
    assert_ignored(&format!("{setup} TLS_CLIENT_AUTH=requested"), "SSL_CLIENT_AUTH=none");

    let key = "listener.name.sasl_ssl.ssl.client.auth";
    let variables = [
        ("KAFKA_CFG_LISTENERS", "SASL_SSL://h:1"),
        ("KAFKA_LISTENER_NAME_SASL__SSL_SSL_CLIENT_AUTH", "none"),
    ];
    let outcome = load("a.properties", format!("{key}=required"), sources(&variables, &[NODE_ID]));
    assert_rejected(outcome, "image does not read");
}
