//! Broker keys of TLS, SASL, tokens and authorization.

use crate::config::definition::definitions;
use crate::config::validator::Validator::{Any, List, OneOf};
use crate::config::validator::at_least;

definitions! {
    SECURITY:
    internal "allow.everyone.if.no.acl.found": Boolean = Some("false"), Any, Low, ReadOnly,
        "Let the authorizer allow access to resources that have no ACLs, if every broker with an \
         authorizer does";
    "authorizer.class.name": String = Some(""), Any, Low, ReadOnly,
        "Authorizer class, or none to allow all operations; empty allows them too, but stops the \
         start in a secured cluster";
    "connection.failed.authentication.delay.ms": Int = Some("100"), at_least(0), Low, ReadOnly,
        "Time a connection stays open after it failed to authenticate";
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
    "principal.builder.class": Class = Some("org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder"),
        Any, Medium, PerBroker,
        "Class that builds the principal of an authenticated connection";
    "sasl.client.callback.handler.class": Class = None, Any, Medium, ReadOnly,
        "SASL client callback handler class";
    "sasl.enabled.mechanisms": List = Some("GSSAPI"),
        List { may_be_empty: true }, Medium, PerBroker,
        "Enabled SASL mechanisms";
    "sasl.jaas.config": Password = None, Any, Medium, PerBroker,
        "SASL login modules, in JAAS format";
    "sasl.kerberos.kinit.cmd": String = Some("/usr/bin/kinit"), Any, Medium, PerBroker,
        "Path of kinit";
    "sasl.kerberos.min.time.before.relogin": Long = Some("60000"), Any, Medium, PerBroker,
        "Interval between Kerberos ticket renewal attempts";
    "sasl.kerberos.principal.to.local.rules": List = Some("DEFAULT"),
        List { may_be_empty: true }, Medium, PerBroker,
        "Rules that turn Kerberos principals into short names";
    "sasl.kerberos.service.name": String = None, Any, Medium, PerBroker,
        "Kerberos principal that the brokers run as";
    "sasl.kerberos.ticket.renew.jitter": Double = Some("0.05"), Any, Medium, PerBroker,
        "Random jitter added to the Kerberos ticket renewal time";
    "sasl.kerberos.ticket.renew.window.factor": Double = Some("0.8"), Any, Medium, PerBroker,
        "Fraction of a Kerberos ticket's lifetime after which it is renewed";
    "sasl.login.callback.handler.class": Class = None, Any, Medium, ReadOnly,
        "SASL login callback handler class";
    "sasl.login.class": Class = None, Any, Medium, ReadOnly,
        "SASL login class";
    "sasl.login.connect.timeout.ms": Int = None, Any, Low, ReadOnly,
        "Connection timeout for the authentication provider";
    "sasl.login.read.timeout.ms": Int = None, Any, Low, ReadOnly,
        "Read timeout for the authentication provider";
    "sasl.login.refresh.buffer.seconds": Short = Some("300"), Any, Medium, PerBroker,
        "Buffer time in seconds to keep before credential expiry when refreshing a login";
    "sasl.login.refresh.min.period.seconds": Short = Some("60"), Any, Medium, PerBroker,
        "Minimum seconds between login refreshes";
    "sasl.login.refresh.window.factor": Double = Some("0.8"), Any, Medium, PerBroker,
        "Fraction of a credential's lifetime after which the login is refreshed";
    "sasl.login.refresh.window.jitter": Double = Some("0.05"), Any, Medium, PerBroker,
        "Random jitter added to the login refresh time";
    "sasl.login.retry.backoff.max.ms": Long = Some("10000"), Any, Low, ReadOnly,
        "Maximum backoff between login attempts";
    "sasl.login.retry.backoff.ms": Long = Some("100"), Any, Low, ReadOnly,
        "Initial backoff between login attempts";
    "sasl.mechanism.controller.protocol": String = Some("GSSAPI"), Any, High, ReadOnly,
        "SASL mechanism for communication with controllers";
    "sasl.mechanism.inter.broker.protocol": String = Some("GSSAPI"), Any, Medium, PerBroker,
        "SASL mechanism between brokers";
    "sasl.server.callback.handler.class": Class = None, Any, Medium, ReadOnly,
        "SASL server callback handler class";
    "sasl.server.max.receive.size": Int = Some("524288"), Any, Medium, ReadOnly,
        "Maximum size of a SASL message before authentication";
    "security.inter.broker.protocol": String = Some("PLAINTEXT"),
        OneOf(&["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]), Medium, ReadOnly,
        "Security protocol between brokers, used if inter.broker.listener.name is not set";
    "security.providers": String = None, Any, Low, ReadOnly,
        "Classes that add security algorithms";
    "ssl.allow.dn.changes": Boolean = Some("false"), Any, Low, ReadOnly,
        "Allow a keystore update to change the distinguished name";
    "ssl.allow.san.changes": Boolean = Some("false"), Any, Low, ReadOnly,
        "Allow a keystore update to change the subject alternative names";
    "ssl.cipher.suites": List = Some(""), List { may_be_empty: true }, Medium, PerBroker,
        "Enabled cipher suites; empty uses the library's defaults";
    "ssl.client.auth": String = Some("none"),
        OneOf(&["required", "requested", "none"]), Medium, PerBroker,
        "Whether a client certificate is required, requested or not used";
    "ssl.enabled.protocols": List = Some("TLSv1.2,TLSv1.3"),
        List { may_be_empty: true }, Medium, PerBroker,
        "Enabled TLS versions";
    "ssl.endpoint.identification.algorithm": String = Some("https"), Any, Low, PerBroker,
        "Algorithm for verifying a server's host name; empty disables verification";
    "ssl.engine.factory.class": Class = None, Any, Low, PerBroker,
        "Factory class for TLS engines";
    "ssl.key.password": Password = None, Any, Medium, PerBroker,
        "Password of the private key";
    "ssl.keymanager.algorithm": String = Some("SunX509"), Any, Medium, PerBroker,
        "Algorithm of the key manager";
    "ssl.keystore.certificate.chain": Password = None, Any, Medium, PerBroker,
        "Certificate chain in PEM form";
    "ssl.keystore.key": Password = None, Any, Medium, PerBroker,
        "Private key in PEM form";
    "ssl.keystore.location": String = None, Any, Medium, PerBroker,
        "File with the private key and its certificates";
    "ssl.keystore.password": Password = None, Any, Medium, PerBroker,
        "Password of the key store";
    "ssl.keystore.type": String = Some("JKS"), Any, Medium, PerBroker,
        "Format of the key store", differs "the format is detected from the content";
    "ssl.principal.mapping.rules": String = Some("DEFAULT"), Any, Low, ReadOnly,
        "Rules that turn distinguished names into short names";
    "ssl.protocol": String = Some("TLSv1.3"), Any, Medium, PerBroker,
        "Preferred TLS version";
    "ssl.provider": String = None, Any, Medium, PerBroker,
        "Java provider of TLS";
    "ssl.secure.random.implementation": String = None, Any, Low, PerBroker,
        "Java random generator for TLS";
    "ssl.trustmanager.algorithm": String = Some("PKIX"), Any, Medium, PerBroker,
        "Algorithm of the trust manager";
    "ssl.truststore.certificates": Password = None, Any, Medium, PerBroker,
        "Trusted certificates in PEM form";
    "ssl.truststore.location": String = None, Any, Medium, PerBroker,
        "File with the trusted certificates";
    "ssl.truststore.password": Password = None, Any, Medium, PerBroker,
        "Password of the trust store";
    "ssl.truststore.type": String = Some("JKS"), Any, Medium, PerBroker,
        "Format of the trust store", differs "the format is detected from the content";
    internal "super.users": String = Some(""), Any, Medium, ReadOnly,
        "Principals that the authorizer allows every operation, as User:NAME;…";
}
