//! Parses the `Authorization` header.

use axum::http::{HeaderMap, header};
use base64::{Engine as _, engine::general_purpose::STANDARD};

use crate::security::Secret;

/// The credentials in a request's `Authorization` header.
#[derive(Debug, Clone, PartialEq)]
pub enum Credentials {
    Basic { user: String, password: Secret },
    Bearer(Secret),
}

/// An unusable `Authorization` header. No variant quotes it, because any part may be a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum HeaderError {
    #[error("the request has several Authorization headers; send one")]
    Repeated,
    #[error("the Authorization header must be 'Basic CREDENTIALS' or 'Bearer TOKEN'")]
    Scheme,
    #[error("Basic credentials must be USER:PASSWORD in UTF-8, encoded as Base64")]
    Basic,
}

impl Credentials {
    /// Returns `None` if there is no such header.
    pub(super) fn from_headers(headers: &HeaderMap) -> Result<Option<Self>, HeaderError> {
        let mut values = headers.get_all(header::AUTHORIZATION).iter();
        let Some(value) = values.next() else { return Ok(None) };
        if values.next().is_some() {
            return Err(HeaderError::Repeated);
        }
        Self::parse(value.to_str().map_err(|_| HeaderError::Scheme)?).map(Some)
    }

    fn parse(value: &str) -> Result<Self, HeaderError> {
        let (scheme, rest) = value.trim().split_once(' ').ok_or(HeaderError::Scheme)?;
        let rest = rest.trim_start();
        if scheme.eq_ignore_ascii_case("Bearer") {
            return Ok(Self::Bearer(Secret::new(rest)));
        }
        if !scheme.eq_ignore_ascii_case("Basic") {
            return Err(HeaderError::Scheme);
        }
        let decoded = STANDARD.decode(rest).map_err(|_| HeaderError::Basic)?;
        let decoded = str::from_utf8(&decoded).map_err(|_| HeaderError::Basic)?;
        match decoded.split_once(':') {
            Some((user, password)) if !user.is_empty() && !user.contains(char::is_control) => {
                Ok(Self::Basic { user: user.to_owned(), password: Secret::new(password) })
            }
            _ => Err(HeaderError::Basic),
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;
    use proptest::prelude::*;

    use super::*;

    fn basic(bytes: impl AsRef<[u8]>) -> String {
        format!("Basic {}", STANDARD.encode(bytes))
    }

    #[test]
    fn schemes_ignore_case_and_malformed_headers_are_rejected() {
        let token = Credentials::Bearer(Secret::new("a.b.c"));
        assert_eq!(Credentials::parse("bEARER  a.b.c"), Ok(token));
        for value in ["", "Bearer", "Bearer ", "Digest a", "hunter2"] {
            assert_eq!(Credentials::parse(value), Err(HeaderError::Scheme), "{value}");
        }
        for value in
            ["Basic !".into(), basic("alice"), basic(":a"), basic("a\n:b"), basic(b"a:\xff")]
        {
            assert_eq!(Credentials::parse(&value), Err(HeaderError::Basic), "{value}");
        }
        let mut headers = HeaderMap::new();
        assert_eq!(Credentials::from_headers(&headers), Ok(None));
        for _ in 0..2 {
            headers.append(header::AUTHORIZATION, HeaderValue::from_static("Bearer a"));
        }
        assert_eq!(Credentials::from_headers(&headers), Err(HeaderError::Repeated));
    }

    proptest! {
        #[test]
        fn basic_credentials_round_trip(user in "[a-zé@ ]{1,12}", password in "[ -~é]{0,24}") {
            let parsed = Credentials::parse(&basic(format!("{user}:{password}")));
            prop_assert_eq!(parsed, Ok(Credentials::Basic { user, password: Secret::new(password) }));
        }

        #[test]
        fn any_bytes_give_a_printable_user_or_an_error(bytes: Vec<u8>, text in "(Basic )?.{0,24}") {
            for value in [basic(bytes), text] {
                if let Ok(Credentials::Basic { user, .. }) = Credentials::parse(&value) {
                    prop_assert!(!user.is_empty() && !user.contains(char::is_control));
                }
            }
        }
    }
}
