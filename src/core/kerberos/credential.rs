//! Kerberos credentials from a keytab or a ticket cache.

use std::{
    ffi::{CStr, CString},
    fmt,
    hash::{DefaultHasher, Hash, Hasher},
    ptr,
};

use libgssapi::{
    credential::Cred,
    error::{Error, MajorFlags},
    name::Name,
    oid::{GSS_MECH_KRB5, GSS_NT_KRB5_PRINCIPAL},
};
use libgssapi_sys as sys;

use super::GssError;

/// A service's keys or a client's tickets.
#[derive(Clone)]
pub struct Credential(pub(super) Cred);

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").finish_non_exhaustive()
    }
}

impl Credential {
    /// The keys of a service principal. `None` selects the system's default keytab. The library
    /// reads the keytab again for each login, so new keys need no restart.
    pub fn service(principal: &str, keytab: Option<&str>) -> Result<Self, GssError> {
        let store = keytab.map(|keytab| (c"keytab", keytab));
        acquire(Some(principal), sys::GSS_C_ACCEPT, store.as_slice())
    }

    /// A client's tickets, obtained with a keytab and cached in this process's memory.
    pub fn from_keytab(principal: Option<&str>, keytab: &str) -> Result<Self, GssError> {
        let mut hasher = DefaultHasher::new();
        (principal, keytab).hash(&mut hasher);
        let cache = format!("MEMORY:ottla-{:x}", hasher.finish());
        acquire(principal, sys::GSS_C_INITIATE, &[(c"client_keytab", keytab), (c"ccache", &cache)])
    }

    /// A client's tickets from `kinit`. `None` selects the default principal or ticket cache.
    pub fn from_cache(principal: Option<&str>, cache: Option<&str>) -> Result<Self, GssError> {
        let store = cache.map(|cache| (c"ccache", cache));
        acquire(principal, sys::GSS_C_INITIATE, store.as_slice())
    }
}

/// The `default_realm` of `krb5.conf`, if it has one.
#[must_use]
pub fn default_realm() -> Option<String> {
    // The library completes a name that has no realm.
    let name = Name::new(b"name", Some(GSS_NT_KRB5_PRINCIPAL)).ok()?;
    let name = name.canonicalize(Some(GSS_MECH_KRB5)).ok()?.to_string();
    name.split_once('@').map(|(_, realm)| realm.to_owned())
}

/// Calls `gss_acquire_cred_from`. `libgssapi` does not wrap it, and the only other way to select a
/// keytab is an environment variable, which would apply to every listener and client.
#[expect(unsafe_code, reason = "no safe binding selects a keytab")]
fn acquire(
    principal: Option<&str>,
    usage: u32,
    store: &[(&CStr, &str)],
) -> Result<Credential, GssError> {
    let values: Result<Vec<_>, _> = store.iter().map(|(_, value)| CString::new(*value)).collect();
    let values = values.map_err(|_| GssError::NulInPath)?;
    let mut elements: Vec<_> = (store.iter().zip(&values))
        .map(|((key, _), value)| sys::gss_key_value_element_desc {
            key: key.as_ptr(),
            value: value.as_ptr(),
        })
        .collect();
    let set = sys::gss_key_value_set_desc {
        count: elements.len() as u32,
        elements: elements.as_mut_ptr(),
    };
    let store = if elements.is_empty() { ptr::null() } else { &raw const set };
    let mut oid = GSS_MECH_KRB5.to_vec();
    let mut mechanism =
        sys::gss_OID_desc { length: oid.len() as u32, elements: oid.as_mut_ptr().cast() };
    let mut mechanisms = sys::gss_OID_set_desc { count: 1, elements: &raw mut mechanism };
    let check = |major, minor| match major {
        sys::GSS_S_COMPLETE => Ok(()),
        _ => Err(GssError::from(Error { major: MajorFlags::from_bits_retain(major), minor })),
    };

    let (mut minor, mut name, mut handle) = (0, ptr::null_mut(), ptr::null_mut());
    if let Some(principal) = principal {
        let mut text = principal.as_bytes().to_vec();
        let mut buffer =
            sys::gss_buffer_desc { length: text.len(), value: text.as_mut_ptr().cast() };
        // SAFETY: `buffer` describes `text`, which outlives the call and which the library copies.
        // A null name type selects the mechanism's own syntax.
        let major = unsafe {
            sys::gss_import_name(&raw mut minor, &raw mut buffer, ptr::null_mut(), &raw mut name)
        };
        check(major, minor)?;
    }
    // SAFETY: `name` is null or was imported above. `mechanisms` and `store` point to locals that
    // outlive the call, and their counts match. The last two outputs are optional.
    let major = unsafe {
        sys::gss_acquire_cred_from(
            &raw mut minor,
            name,
            sys::_GSS_C_INDEFINITE,
            &raw mut mechanisms,
            usage as sys::gss_cred_usage_t,
            store,
            &raw mut handle,
            ptr::null_mut(),
            ptr::null_mut(),
        )
    };
    let outcome = check(major, minor);
    if !name.is_null() {
        // SAFETY: `name` was imported above and is not used again.
        unsafe { sys::gss_release_name(&raw mut minor, &raw mut name) };
    }
    outcome?;
    // SAFETY: the call succeeded, so `handle` is a new credential that nothing else owns.
    Ok(Credential(unsafe { Cred::from_c(handle) }))
}
