//! Broker keys of TLS, SASL, tokens and authorization.

use crate::config::definition::definitions;

definitions! {
    SECURITY:
    "principal.builder.class": Class = Some("org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder"),
        Any, Medium, PerBroker,
        "Class that builds the principal of an authenticated connection";
    "sasl.client.callback.handler.class": Class = None, Any, Medium, ReadOnly,
        "SASL client callback handler class";
    "sasl.kerberos.kinit.cmd": String = Some("/usr/bin/kinit"), Any, Medium, PerBroker,
        "Path of kinit";
    "sasl.kerberos.min.time.before.relogin": Long = Some("60000"), Any, Medium, PerBroker,
        "Interval between Kerberos ticket renewal attempts";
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
    "sasl.server.max.receive.size": Int = Some("524288"), Any, Medium, ReadOnly,
        "Maximum size of a SASL message before authentication";
    "security.inter.broker.protocol": String = Some("PLAINTEXT"),
        OneOf(&["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]), Medium, ReadOnly,
        "Security protocol between brokers, used if inter.broker.listener.name is not set";
    "security.providers": String = None, Any, Low, ReadOnly,
        "Classes that add security algorithms";
    "ssl.endpoint.identification.algorithm": String = Some("https"), Any, Low, PerBroker,
        "Algorithm for verifying a server's host name; empty disables verification";
    "ssl.engine.factory.class": Class = None, Any, Low, PerBroker,
        "Factory class for TLS engines";
    "ssl.keymanager.algorithm": String = Some("SunX509"), Any, Medium, PerBroker,
        "Algorithm of the key manager";
    "ssl.keystore.type": String = Some("JKS"), Any, Medium, PerBroker,
        "Format of the key store", differs "the format is detected from the content";
    "ssl.protocol": String = Some("TLSv1.3"), Any, Medium, PerBroker,
        "Preferred TLS version";
    "ssl.provider": String = None, Any, Medium, PerBroker,
        "Java provider of TLS";
    "ssl.secure.random.implementation": String = None, Any, Low, PerBroker,
        "Java random generator for TLS";
    "ssl.trustmanager.algorithm": String = Some("PKIX"), Any, Medium, PerBroker,
        "Algorithm of the trust manager";
    "ssl.truststore.type": String = Some("JKS"), Any, Medium, PerBroker,
        "Format of the trust store", differs "the format is detected from the content";
}
