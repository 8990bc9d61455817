//! Detects requests that a page of another origin made a browser send.
//!
//! A browser adds cached Basic credentials and client certificates to such a request. It also adds
//! `Sec-Fetch-Site` or `Origin`, which a page can neither set nor remove. Other clients send
//! neither.

use std::net::IpAddr;

use axum::http::{HeaderMap, StatusCode, header};

use super::HttpError;

const FETCH_SITE: &str = "sec-fetch-site";

/// Whether the request comes from a page that this service did not serve.
#[must_use]
pub fn is_cross_site(headers: &HeaderMap, is_encrypted: bool) -> bool {
    if let Some(site) = headers.get(FETCH_SITE) {
        // `same-site` includes other ports and sibling hosts. `none` means that the user navigated.
        return site != "same-origin" && site != "none";
    }
    let Some(origin) = headers.get(header::ORIGIN) else { return false };
    let origin = origin.as_bytes();
    // Without TLS here, a proxy may have terminated it.
    let plain = || origin.strip_prefix(b"http://").filter(|_| !is_encrypted);
    let authority = origin.strip_prefix(b"https://").or_else(plain);
    let hosts = authority.zip(headers.get(header::HOST));
    !hosts.is_some_and(|(authority, host)| authority.eq_ignore_ascii_case(host.as_bytes()))
}

/// Returns the request's host name if it is neither an IP address nor in `allowed`, where `*` allows
/// all. Rejecting such a request stops DNS rebinding, in which a site points its name at a service.
///
/// # Errors
/// Unless the request has exactly one Host header.
pub fn unlisted_host<'a>(
    headers: &'a HeaderMap,
    allowed: &[String],
) -> Result<Option<&'a str>, HttpError> {
    let mut values = headers.get_all(header::HOST).iter();
    let authority = values.next().filter(|_| values.next().is_none());
    let name = authority.and_then(|authority| {
        let authority = authority.to_str().ok()?;
        match authority.strip_prefix('[') {
            Some(bracketed) => Some(bracketed.split_once(']')?.0),
            None => authority.split(':').next(),
        }
    });
    let name = name.ok_or_else(|| {
        HttpError::new(StatusCode::BAD_REQUEST, "the request needs one Host header")
    })?;
    let matches = |entry: &String| entry == "*" || entry.eq_ignore_ascii_case(name);
    Ok((name.parse::<IpAddr>().is_err() && !allowed.iter().any(matches)).then_some(name))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn only_the_same_origin_and_clients_other_than_browsers_pass() {
        let check = |name: &'static str, value, is_encrypted| {
            let mut headers = HeaderMap::new();
            headers.insert(header::HOST, HeaderValue::from_static("node.test:9644"));
            headers.insert(name, HeaderValue::from_static(value));
            is_cross_site(&headers, is_encrypted)
        };
        assert!(!check("user-agent", "curl", true));
        assert!(!check(FETCH_SITE, "same-origin", true) && !check(FETCH_SITE, "none", true));
        assert!(check(FETCH_SITE, "same-site", true) && check(FETCH_SITE, "cross-site", true));
        assert!(!check("origin", "https://NODE.test:9644", true));
        assert!(!check("origin", "http://node.test:9644", false));
        for origin in ["null", "", "http://node.test:9644", "https://node.test", "https://a.test"] {
            assert!(check("origin", origin, true), "{origin}");
        }
    }
}
