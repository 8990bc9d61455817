//! The client's first message of SASL/OAUTHBEARER (RFC 7628), with extensions (KIP-342).

use std::fmt;

/// Keeps the parsed message small, because its sender has not logged in.
const EXTENSIONS_MAX: usize = 64;
/// Ends the GS2 header, each key-value pair and the message.
const SEPARATOR: char = '\u{1}';

/// A client's first message. `Debug` omits the token and the extensions.
#[derive(Clone)]
pub struct ClientFirst<'a> {
    /// The identity that the client requests, unescaped.
    pub authorization_id: Option<String>,
    /// The bearer token, not validated.
    pub token: &'a str,
    /// The other key-value pairs, in the order of the message.
    pub extensions: Vec<(&'a str, &'a str)>,
}

impl fmt::Debug for ClientFirst<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientFirst")
            .field("authorization_id", &self.authorization_id)
            .finish_non_exhaustive()
    }
}

/// Why a message is not a valid first message. No variant quotes the message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    #[error("the OAUTHBEARER message is not UTF-8")]
    Encoding,
    #[error("the OAUTHBEARER message must start with `n,,` or `n,a=NAME,`")]
    Header,
    #[error("the OAUTHBEARER message lacks a 0x01 separator")]
    Separator,
    #[error("an OAUTHBEARER extension needs a name of ASCII letters and a printable ASCII value")]
    Extension,
    #[error("the OAUTHBEARER message has more than {EXTENSIONS_MAX} extensions")]
    Extensions,
    #[error("the OAUTHBEARER message needs exactly one `auth=Bearer TOKEN`")]
    Auth,
    #[error("the bearer token is empty or has an invalid character, such as a trailing newline")]
    Token,
}

/// Parses `n,[a=NAME],^Aauth=Bearer TOKEN^A[KEY=VALUE^A]…^A`.
pub fn parse_client_first(message: &[u8]) -> Result<ClientFirst<'_>, MessageError> {
    let text = str::from_utf8(message).map_err(|_| MessageError::Encoding)?;
    let (identity, rest) = text
        .strip_prefix("n,")
        .and_then(|rest| rest.split_once(','))
        .ok_or(MessageError::Header)?;
    let authorization_id = match identity {
        "" => None,
        _ => Some(identity.strip_prefix("a=").and_then(unescape).ok_or(MessageError::Header)?),
    };
    let pairs = rest
        .strip_prefix(SEPARATOR)
        .and_then(|rest| rest.strip_suffix(SEPARATOR)?.strip_suffix(SEPARATOR))
        .ok_or(MessageError::Separator)?;

    let (mut token, mut extensions) = (None, Vec::new());
    for pair in pairs.split(SEPARATOR) {
        match pair.split_once('=') {
            Some(("auth", _)) if token.is_some() => return Err(MessageError::Auth),
            Some(("auth", value)) => token = Some(bearer_token(value)?),
            _ if extensions.len() == EXTENSIONS_MAX => return Err(MessageError::Extensions),
            Some((key, value)) if is_extension(key, value) => extensions.push((key, value)),
            _ => return Err(MessageError::Extension),
        }
    }
    Ok(ClientFirst { authorization_id, token: token.ok_or(MessageError::Auth)?, extensions })
}

/// Decodes a `saslname` of RFC 5801, in which `=2C` is a comma and `=3D` an equals sign.
fn unescape(name: &str) -> Option<String> {
    let mut parts = name.split('=');
    let mut unescaped = parts.next()?.to_owned();
    for part in parts {
        let (escape, rest) = part.split_at_checked(2)?;
        unescaped.push(match escape {
            "2C" => ',',
            "3D" => '=',
            _ => return None,
        });
        unescaped.push_str(rest);
    }
    (!unescaped.is_empty() && !unescaped.contains('\0')).then_some(unescaped)
}

/// Extracts the token from `Bearer TOKEN` (RFC 6750, section 2.1).
fn bearer_token(value: &str) -> Result<&str, MessageError> {
    let (_, token) = value
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
        .ok_or(MessageError::Auth)?;
    let token = token.trim_start_matches(' ');
    let unpadded = token.trim_end_matches('=');
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~+/".contains(&byte);
    if unpadded.is_empty() || !unpadded.bytes().all(is_valid) {
        return Err(MessageError::Token);
    }
    Ok(token)
}

fn is_extension(key: &str, value: &str) -> bool {
    !key.is_empty()
        && key.bytes().all(|byte| byte.is_ascii_alphabetic())
        && value.bytes().all(|byte| byte.is_ascii_graphic() || b" \t\r\n".contains(&byte))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    #[test]
    fn the_number_of_extensions_is_limited() {
        let parse = |count| {
            let message = format!("n,,\x01auth=Bearer t\x01{}\x01", "a=\x01".repeat(count));
            parse_client_first(message.as_bytes()).map(|first| first.extensions.len())
        };
        assert_eq!(parse(EXTENSIONS_MAX), Ok(EXTENSIONS_MAX));
        assert_eq!(parse(EXTENSIONS_MAX + 1), Err(MessageError::Extensions));
    }

    #[test]
    fn parses_the_example_of_rfc_7628() {
        let message = b"n,a=user@example.com,\x01host=server.example.com\x01port=143\x01\
            auth=Bearer vF9dft4qmTc2Nvb3RlckBhbHRhdmlzdGEuY29tCg==\x01\x01";
        let first = parse_client_first(message).unwrap();
        assert_eq!(first.authorization_id.as_deref(), Some("user@example.com"));
        assert_eq!(first.token, "vF9dft4qmTc2Nvb3RlckBhbHRhdmlzdGEuY29tCg==");
        assert_eq!(first.extensions, [("host", "server.example.com"), ("port", "143")]);
        assert!(!format!("{first:?}").contains("vF9d"));
    }

    #[test]
    fn rejects_malformed_messages() {
        let cases: [(&[u8], _); 13] = [
            (b"", MessageError::Header),
            (b"n,,\x01auth=Bearer \xff\x01\x01", MessageError::Encoding),
            (b"p=tls-unique,,\x01auth=Bearer t\x01\x01", MessageError::Header),
            (b"n,a=,\x01auth=Bearer t\x01\x01", MessageError::Header),
            (b"n,a=x=2D,\x01auth=Bearer t\x01\x01", MessageError::Header),
            (b"n,,\x01auth=Bearer t\x01", MessageError::Separator),
            (b"n,,\x01", MessageError::Separator),
            (b"n,,\x01auth=Bearer t\x01k1=v\x01\x01", MessageError::Extension),
            (b"n,,\x01key=value\x01\x01", MessageError::Auth),
            (b"n,,\x01auth=Basic t\x01\x01", MessageError::Auth),
            (b"n,,\x01auth=Bearer t\x01auth=Bearer u\x01\x01", MessageError::Auth),
            (b"n,,\x01auth=Bearer \x01\x01", MessageError::Token),
            (b"n,,\x01auth=Bearer t\n\x01\x01", MessageError::Token),
        ];
        for (message, expected) in cases {
            let error = parse_client_first(message).unwrap_err();
            assert_eq!(error, expected, "{}", message.escape_ascii());
        }
    }

    proptest! {
        #[test]
        fn returns_what_a_client_encoded(
            identity in proptest::option::of("[a-zé,=]{1,8}"),
            scheme in "[bB]earer {1,3}",
            token in "[-_.~+/a-zA-Z0-9]{1,40}={0,2}",
            extensions in vec(("[B-Zb-z]{1,8}", "[ -~]{0,12}"), 0..4),
        ) {
            let escape = |name: &String| name.replace('=', "=3D").replace(',', "=2C");
            let header = identity.as_ref().map(|name| format!("a={}", escape(name)));
            let mut message = format!("n,{},\x01auth={scheme}{token}\x01", header.unwrap_or_default());
            for (key, value) in &extensions {
                message += &format!("{key}={value}\x01");
            }
            message.push(SEPARATOR);

            let first = parse_client_first(message.as_bytes()).unwrap();
            prop_assert_eq!(first.authorization_id, identity);
            prop_assert_eq!(first.token, token.as_str());
            let expected: Vec<_> = extensions.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
            prop_assert_eq!(first.extensions, expected);
        }

        #[test]
        fn accepts_only_printable_tokens(
            message in "(n,)?(a=[=2C3Dé]{0,5})?,?\x01?(auth=Bearer [a.=é\n]{0,4}|k=v|\x01|.){0,4}\x01{0,3}",
        ) {
            if let Ok(first) = parse_client_first(message.as_bytes()) {
                prop_assert!(!first.token.is_empty());
                prop_assert!(first.token.bytes().all(|byte| byte.is_ascii_graphic()));
            }
        }
    }
}
