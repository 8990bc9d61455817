//! Derives what HTTP logins need from the client listeners, which are the configured way in.

use crate::{
    config::{BrokerLayers, Listener, ListenerSet, SecurityProtocol},
    security::{LoginFactors, Mechanism},
};

impl BrokerLayers<'_> {
    /// The combinations that these listeners require. Without client certificates there are none.
    #[must_use]
    pub fn login_factors(&self) -> LoginFactors {
        let listeners = ListenerSet::resolve(*self).unwrap_or_default().listeners;
        let client_auth_is = |listener: &Listener, value: &str| {
            let properties = self.listener_tls_properties(listener).unwrap_or_default();
            properties.get("ssl.client.auth").is_some_and(|own| own.eq_ignore_ascii_case(value))
        };
        let accepts_certificate_alone = listeners.iter().any(|one| {
            one.protocol == SecurityProtocol::Ssl
                && (client_auth_is(one, "required") || client_auth_is(one, "requested"))
        });
        let with_sasl = listeners.iter().filter(|one| one.protocol.has_sasl());
        let (strict, lenient): (Vec<&Listener>, Vec<&Listener>) =
            with_sasl.partition(|one| client_auth_is(one, "required"));
        let (with_certificate, alone) = (self.mechanisms(&strict), self.mechanisms(&lenient));
        let accepts_password_alone =
            alone.iter().any(|one| matches!(one, Mechanism::Plain | Mechanism::Scram(_)));
        LoginFactors {
            // HTTP also accepts SCRAM users if no listener enables SCRAM.
            password_needs_certificate: (accepts_certificate_alone || !strict.is_empty())
                && !accepts_password_alone,
            token_needs_certificate: with_certificate.contains(&Mechanism::OAuthBearer)
                && !alone.contains(&Mechanism::OAuthBearer),
            certificate_needs_login: !strict.is_empty() && !accepts_certificate_alone,
        }
    }

    fn mechanisms(&self, listeners: &[&Listener]) -> Vec<Mechanism> {
        let mut mechanisms = Vec::new();
        for listener in listeners {
            let properties = self.listener_properties(&listener.name, None);
            let names = properties.list("sasl.enabled.mechanisms");
            mechanisms.extend(names.into_iter().filter_map(|name| name.parse::<Mechanism>().ok()));
        }
        mechanisms
    }
}

#[cfg(test)]
mod tests {
    use crate::config::NodeConfig;

    #[test]
    fn a_login_needs_a_second_factor_unless_some_listener_accepts_it_alone() {
        let strict = "listener.name.sasl_ssl.ssl.client.auth = 'required'";
        let mutual = "ssl.client.auth = 'required'";
        let only_tokens = "listener.name.sasl_plaintext.sasl.enabled.mechanisms = 'OAUTHBEARER'";
        // For a password, a token and a certificate.
        for (listeners, lines, expected) in [
            ("PLAINTEXT://h:1,SSL://h:2", vec![], [false, false, false]),
            ("SASL_SSL://h:1", vec![mutual], [false, false, false]),
            ("SASL_SSL://h:1", vec![strict], [true, true, true]),
            ("PLAINTEXT://h:1,SSL://h:2", vec![mutual], [true, false, false]),
            ("SSL://h:1,SASL_SSL://h:2", vec![mutual], [false, false, false]),
            ("SSL://h:1,SASL_SSL://h:2", vec![mutual, strict], [true, true, false]),
            ("SASL_SSL://h:1,SASL_PLAINTEXT://h:2", vec![strict, only_tokens], [true, false, true]),
        ] {
            let file = format!(
                "node.id = 1\nlisteners = '{listeners}'\n\
                 sasl.enabled.mechanisms = 'PLAIN,OAUTHBEARER'\n{}",
                lines.join("\n")
            );
            let factors = NodeConfig::from_toml(&file).unwrap().layers(&(), &()).login_factors();
            let found = [
                factors.password_needs_certificate,
                factors.token_needs_certificate,
                factors.certificate_needs_login,
            ];
            assert_eq!(found, expected, "{file}");
        }
    }
}
