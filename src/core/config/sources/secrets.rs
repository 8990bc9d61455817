//! Values that are stored outside of the configuration: `KEY.file` for a password, and the
//! references of Kafka's config providers (KIP-297, KIP-421, KIP-887, KIP-993).

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use regex::Regex;

use super::{
    Draft, Entry, Origin, Reason, SettingError, file, is_password, typing,
    variables::unescape_credentials,
};
use crate::{
    base::{java_regex, text::decode_file},
    config::{
        ClusterSecrets,
        definition::definitions,
        properties,
        subsystems::{remote::is_access_key, tls::is_tls_key},
    },
};

definitions! {
    DEFINITIONS:
    "config.providers" as PROVIDERS: List = Some(""), List { may_be_empty: true }, Low, ClusterWide,
        "Names of config providers, which resolve values from external sources",
        differs "only Kafka's file, directory and environment providers, and only at startup";
}

pub(super) const FILE_SUFFIX: &str = ".file";

const CLASS: &str = ".class";
const ALLOWED_PATHS: &str = ".param.allowed.paths";
const ALLOWED_NAMES: &str = ".param.allowlist.pattern";

#[derive(Clone, Copy)]
enum Kind {
    /// `${file:PATH:KEY}` is a key of a properties file.
    File,
    /// `${directory:PATH:NAME}` is a whole file.
    Directory,
    /// `${env:NAME}` is a variable.
    Environment,
}

/// Each provider's alias if none is declared, and its class in Kafka.
const KINDS: [(Kind, &str, &str); 3] = [
    (Kind::File, "file", "FileConfigProvider"),
    (Kind::Directory, "directory", "DirectoryConfigProvider"),
    (Kind::Environment, "env", "EnvVarConfigProvider"),
];

struct Provider {
    kind: Kind,
    allowed_paths: Option<Vec<PathBuf>>,
    allowed_names: Option<Regex>,
}

/// Whether `name` configures a provider.
pub(super) fn is_provider_key(name: &str) -> bool {
    let Some(rest) = name.strip_prefix("config.providers.") else { return false };
    [CLASS, ALLOWED_PATHS, ALLOWED_NAMES].iter().any(|suffix| rest.ends_with(suffix))
}

/// Replaces paths and references with the values that they name. Drops the entries that fail.
pub(super) fn resolve(draft: &mut Draft, variables: &BTreeMap<OsString, OsString>) {
    let resolver = Arc::new(Resolver { providers: providers(draft), variables: variables.clone() });
    draft.applied.push(PROVIDERS);
    for (slot, mut entry) in std::mem::take(&mut draft.entries) {
        if is_provider_key(&entry.key) {
            continue;
        }
        if let Some(text) = entry.text.take() {
            // A variable that a value refers to is in use, whatever its name.
            draft.unread.retain(|unread| match &unread.origin {
                Origin::Variable(name) => !text.contains(&format!(":{name}}}")),
                _ => true,
            });
            let mut files = Vec::new();
            let resolved = check_typing(draft, &entry, &text)
                .and_then(|()| resolver.value(draft, &entry, &text, &mut files));
            match resolved {
                Ok(value) => {
                    let is_tls_secret = is_tls_key(&entry.key) && is_password(&entry.key);
                    if is_tls_secret || is_access_key(&entry.key) {
                        let (resolver, own) = (Arc::clone(&resolver), entry.clone());
                        let read = move || resolver.read_again(&own, &text);
                        draft.tls_files.insert(&entry.key, files, read);
                    }
                    entry.text = Some(value);
                }
                Err(reason) => {
                    draft.reject(&entry.origin, &entry.key, reason);
                    continue;
                }
            }
        }
        draft.entries.insert(slot, entry);
    }
}

/// What references can name.
struct Resolver {
    providers: BTreeMap<String, Provider>,
    variables: BTreeMap<OsString, OsString>,
}

impl Resolver {
    /// The value that `text` stands for. Adds each file that it reads to `files`.
    fn value(
        &self,
        draft: &mut Draft,
        entry: &Entry,
        text: &str,
        files: &mut Vec<PathBuf>,
    ) -> Result<String, Reason> {
        let mut value = substitute(text, &self.providers, &self.variables, files)?;
        if entry.is_path {
            let path = PathBuf::from(value.trim());
            value = read(&path)?;
            files.push(path);
        }
        unescape_credentials(draft, entry, value)
    }

    /// The value that a restart would give the entry.
    fn read_again(&self, entry: &Entry, text: &str) -> io::Result<String> {
        let value = self.value(&mut Draft::default(), entry, text, &mut Vec::new());
        let value = value.map_err(|reason| io::Error::other(reason.to_string()))?;
        Ok(if entry.origin.is_verbatim() { value.trim().to_owned() } else { value })
    }
}

/// A password may contain any character, so it only gets a warning.
fn check_typing(draft: &mut Draft, entry: &Entry, text: &str) -> Result<(), Reason> {
    match typing::check_verbatim(text) {
        Err(_) if !entry.origin.is_verbatim() => Ok(()),
        Err(_) if is_password(&entry.key) && !entry.is_path => {
            let text = "quotes and text after # are part of the value";
            draft.warn(&entry.origin, format!("{}: {text}", entry.key));
            Ok(())
        }
        checked => checked,
    }
}

/// The built-in and the declared providers, by alias.
fn providers(draft: &mut Draft) -> BTreeMap<String, Provider> {
    let entries = &draft.entries;
    let text = |entry: &Entry| entry.text.as_deref().unwrap_or_default().trim().to_owned();
    let declared = entries.get(PROVIDERS);
    let declared_aliases = declared.map(text).unwrap_or_default();
    let aliases = KINDS.iter().map(|(_, alias, _)| *alias).chain(declared_aliases.split(','));
    let mut aliases: Vec<_> = aliases.map(str::trim).filter(|alias| !alias.is_empty()).collect();
    aliases.sort_unstable();
    aliases.dedup();

    let (mut providers, mut warnings) = (BTreeMap::new(), Vec::new());
    for alias in aliases {
        let get =
            |suffix: &str| entries.get(&format!("{PROVIDERS}.{alias}{suffix}").to_lowercase());
        let mut reject = |entry: &Entry, reason: Reason| {
            draft.errors.push(SettingError::new(&entry.origin, Some(&entry.key), reason));
        };
        let class = get(CLASS);
        let kind = KINDS.iter().find(|(_, own_alias, own_class)| match class {
            Some(class) => {
                text(class) == format!("org.apache.kafka.common.config.provider.{own_class}")
            }
            None => *own_alias == alias,
        });
        let Some((kind, ..)) = kind else {
            // Earlier releases accepted any alias in a TOML file.
            if let Some(entry) = class.or(declared.filter(|entry| entry.origin.is_verbatim())) {
                reject(entry, Reason::ProviderClass(alias.to_owned()));
            }
            continue;
        };
        let allowed_paths = get(ALLOWED_PATHS).map(text).filter(|paths| !paths.is_empty());
        let allowed_paths = allowed_paths.map(|paths| {
            paths.split(',').filter_map(|path| Path::new(path.trim()).canonicalize().ok()).collect()
        });
        let mut allowed_names = None;
        if let Some(entry) = get(ALLOWED_NAMES) {
            let Ok(pattern) = java_regex::whole(&text(entry)) else {
                reject(entry, Reason::Pattern);
                continue;
            };
            allowed_names = Some(pattern);
            let warning = java_regex::warning(&entry.key, &text(entry));
            warnings.extend(warning.map(|warning| (entry.origin.clone(), warning)));
        }
        providers.insert(alias.to_owned(), Provider { kind: *kind, allowed_paths, allowed_names });
    }
    for (origin, warning) in warnings {
        draft.warn(&origin, warning);
    }
    providers
}

/// Replaces each `${ALIAS:…}` of a known provider. The results are not scanned again.
fn substitute(
    mut text: &str,
    providers: &BTreeMap<String, Provider>,
    variables: &BTreeMap<OsString, OsString>,
    files: &mut Vec<PathBuf>,
) -> Result<String, Reason> {
    let mut result = String::new();
    while let Some((before, after)) = text.split_once("${") {
        let Some((reference, rest)) = after.split_once('}') else { break };
        result.push_str(before);
        let known = reference
            .split_once(':')
            .and_then(|(alias, name)| Some((alias, providers.get(alias)?, name)));
        match known {
            Some((alias, provider, name)) => {
                result += &provider.get(alias, name, variables, files)?;
            }
            None => result.extend(["${", reference, "}"]),
        }
        if result.len() > properties::MAX_BYTES {
            return Err(Reason::TooLarge);
        }
        text = rest;
    }
    Ok(result + text)
}

impl Provider {
    fn get(
        &self,
        alias: &str,
        name: &str,
        variables: &BTreeMap<OsString, OsString>,
        files: &mut Vec<PathBuf>,
    ) -> Result<String, Reason> {
        // Differs from Kafka, which keeps a reference that it cannot resolve as the value.
        let missing = || Reason::NotProvided { alias: alias.to_owned(), name: name.to_owned() };
        let denied = || Reason::NotAllowed { alias: alias.to_owned(), name: name.to_owned() };
        let allow = |path: &Path| {
            let Some(allowed) = &self.allowed_paths else { return Ok(()) };
            let real = path.canonicalize().map_err(|cause| unreadable(path, cause))?;
            if allowed.iter().any(|root| real.starts_with(root)) { Ok(()) } else { Err(denied()) }
        };
        match (self.kind, name.split_once(':')) {
            (Kind::Environment, _) => {
                if self.allowed_names.as_ref().is_some_and(|pattern| !pattern.is_match(name)) {
                    return Err(denied());
                }
                let value = variables.get(OsStr::new(name)).ok_or_else(missing)?;
                value.to_str().map(str::to_owned).ok_or(Reason::NotUnicode)
            }
            (Kind::File, Some((path, key))) => {
                let path = Path::new(path);
                allow(path)?;
                files.push(path.to_owned());
                let file = properties::read(path);
                let file = file.map_err(|cause| unreadable(path, io::Error::other(cause)))?;
                file.raw(key).map(str::to_owned).ok_or_else(missing)
            }
            (Kind::Directory, Some((directory, file))) => {
                let path = Path::new(directory).join(file);
                allow(&path)?;
                files.push(path.clone());
                read(&path)
            }
            (Kind::File | Kind::Directory, None) => Err(missing()),
        }
    }
}

/// The text of a file without its final line ending.
pub(super) fn read(path: &Path) -> Result<String, Reason> {
    // The error for a missing file would print the secret.
    if path.to_string_lossy().parse::<ClusterSecrets>().is_ok() {
        return Err(Reason::SecretAsPath);
    }
    let text = file::read(path).and_then(|bytes| decode_file(&bytes));
    let text = text.map_err(|cause| unreadable(path, cause))?;
    if text.trim().is_empty() {
        return Err(unreadable(path, io::Error::other("the file is empty")));
    }
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

fn unreadable(path: &Path, cause: io::Error) -> Reason {
    Reason::Unreadable { path: path.display().to_string(), cause }
}
