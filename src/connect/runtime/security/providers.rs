//! Kafka's config providers (KIP-297, KIP-421, KIP-632, KIP-887, KIP-993).
//!
//! A value may contain references of the form `${NAME:[PATH:]KEY}`. An error names the reference,
//! never what it resolves to, and does not reveal whether a file outside the allowed paths exists.
//!
//! Differs from Kafka: `allowed.paths` and `allowlist.pattern` are required, and a reference that
//! cannot be resolved is an error rather than a literal.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _},
    ops::Range,
    path::{Path, PathBuf},
};

use ottla_connect_api::{Problem, RawConfig};
use ottla_core::{base::java_regex, config::properties, tls::FileValues};
use ottla_service::settings::ProviderError;
use regex::Regex;

use crate::settings::VARIABLE_PREFIX;

const PACKAGE: &str = "org.apache.kafka.common.config.provider.";
const FILE_MAX_BYTES: u64 = 1 << 20;
/// The most references in one config, and the most text that they may expand to.
const REFERENCES_MAX: usize = 100;
const EXPANSION_MAX_BYTES: usize = 4 << 20;
/// Names that are references even if no such provider is listed, so that the mistake is reported.
const USUAL_NAMES: [&str; 4] = ["file", "dir", "directory", "env"];
/// Responses show these values, or the names of keys that are derived from them.
const LITERAL_KEYS: [&str; 5] =
    ["name", "connector.class", "transforms", "predicates", "topic.creation.groups"];

#[derive(Debug, Clone)]
enum Provider {
    File(Vec<PathBuf>),
    Directory(Vec<PathBuf>),
    Variable(Regex),
}

/// The providers that the operator has listed.
#[derive(Clone, Default)]
pub(crate) struct Providers {
    by_name: BTreeMap<String, Provider>,
    variables: BTreeMap<String, String>,
}

/// A config whose references are replaced.
#[derive(Default)]
pub(super) struct Resolved {
    pub(super) config: RawConfig,
    /// What the references resolved to.
    pub(super) values: Vec<String>,
    /// The references that failed. They remain in `config`.
    pub(super) errors: Vec<Problem>,
}

impl Providers {
    /// `variables` is the environment of the process.
    pub(crate) fn new(
        worker: &RawConfig,
        variables: BTreeMap<String, String>,
    ) -> Result<Self, ProviderError> {
        let get = |key: &str| worker.get(key).map(|it| it.trim()).filter(|it| !it.is_empty());
        let mut by_name = BTreeMap::new();
        for name in split(get("config.providers").unwrap_or_default()) {
            let required = |parameter| {
                get(&format!("config.providers.{name}.param.{parameter}"))
                    .ok_or_else(|| ProviderError::Unrestricted { name: name.into(), parameter })
            };
            let paths = || required("allowed.paths").map(|it| split(it).map(Into::into).collect());
            let class = get(&format!("config.providers.{name}.class")).unwrap_or_default();
            let provider = match class.strip_prefix(PACKAGE).unwrap_or(class) {
                "FileConfigProvider" => Provider::File(paths()?),
                "DirectoryConfigProvider" => Provider::Directory(paths()?),
                "EnvVarConfigProvider" => {
                    let pattern = required("allowlist.pattern")?;
                    let key = format!("config.providers.{name}.param.allowlist.pattern");
                    java_regex::log_warning(&key, pattern);
                    let whole = java_regex::whole(pattern);
                    Provider::Variable(whole.map_err(|_| ProviderError::Pattern(name.into()))?)
                }
                _ => return Err(ProviderError::Class(name.into())),
            };
            by_name.insert(name.to_owned(), provider);
        }
        Ok(Self { by_name, variables })
    }

    /// Resolves the worker's own settings. The limits do not apply, so that the worker's secrets
    /// can be outside of what connectors may read.
    pub(crate) fn resolve_own(&self, worker: &mut RawConfig) -> Result<(), ProviderError> {
        let Resolved { config, errors, .. } = self.resolve_with(worker, false);
        *worker = config;
        errors.into_iter().next().map_or(Ok(()), |error| Err(ProviderError::Reference(error)))
    }

    /// The worker's own TLS settings that refer to files. `worker` is not resolved yet.
    pub(crate) fn tls_files(&self, worker: &RawConfig) -> FileValues {
        let mut values = FileValues::default();
        for (key, value) in worker.iter().filter(|(key, _)| is_renewable(key)) {
            let references = self.references(value).into_iter();
            let files = references.filter_map(|at| self.file(&value[at.start + 2..at.end - 1]));
            let (providers, setting) = (self.clone(), (key.clone(), value.clone()));
            values.insert(key, files.collect(), move || {
                let mut own = RawConfig::from([setting.clone()]);
                providers.resolve_own(&mut own).map_err(|it| io::Error::other(it.to_string()))?;
                Ok(own.into_values().collect())
            });
        }
        values
    }

    /// The file that a reference reads.
    fn file(&self, reference: &str) -> Option<PathBuf> {
        let (name, rest) = reference.split_once(':')?;
        let (path, key) = rest.split_once(':')?;
        match self.by_name.get(name)? {
            Provider::File(_) => Some(path.into()),
            Provider::Directory(_) => Some(Path::new(path).join(key)),
            Provider::Variable(_) => None,
        }
    }

    /// Resolves a connector's config. Reads small local files.
    pub(super) fn resolve(&self, config: &RawConfig) -> Resolved {
        self.resolve_with(config, true)
    }

    /// The positions of the references in a value.
    pub(super) fn references(&self, value: &str) -> Vec<Range<usize>> {
        let (mut found, mut from) = (Vec::new(), 0);
        for (end, _) in value.match_indices('}') {
            if let Some(start) = value[from..end].rfind("${").map(|start| from + start)
                && let Some((name, _)) = value[start + 2..end].split_once(':')
                && (self.by_name.contains_key(name) || USUAL_NAMES.contains(&name))
            {
                found.push(start..end + 1);
            }
            from = end + 1;
        }
        found
    }

    fn resolve_with(&self, config: &RawConfig, is_limited: bool) -> Resolved {
        let (mut resolved, mut count, mut bytes) = (Resolved::default(), 0, 0);
        for (key, value) in config {
            let (mut text, mut from) = (String::new(), 0);
            for range in self.references(value) {
                let reference = &value[range.clone()];
                count += 1;
                let found = if is_limited && LITERAL_KEYS.contains(&key.as_str()) {
                    Err("this key cannot contain a reference".to_owned())
                } else if count > REFERENCES_MAX || bytes > EXPANSION_MAX_BYTES {
                    Err(format!("a config may have {REFERENCES_MAX} references, to 4 MiB in all"))
                } else {
                    self.lookup(&reference[2..reference.len() - 1], is_limited)
                };
                match found {
                    Ok(found) => {
                        text.extend([&value[from..range.start], &found]);
                        (from, bytes) = (range.end, bytes + found.len());
                        resolved.values.push(found);
                    }
                    Err(reason) => {
                        let message = format!("cannot resolve {reference} in {key}: {reason}");
                        resolved.errors.push(Problem::new(key, message));
                        break;
                    }
                }
            }
            resolved.config.insert(key.clone(), text + &value[from..]);
        }
        resolved
    }

    fn lookup(&self, reference: &str, is_limited: bool) -> Result<String, String> {
        let (name, rest) = reference.split_once(':').unwrap_or_default();
        let (path, key) = rest.split_once(':').unwrap_or(("", rest));
        let read = |path: &Path, allowed: &[PathBuf]| {
            let real = path.canonicalize().ok().filter(|real| real.is_file()).filter(|real| {
                let mut roots = allowed.iter().filter_map(|root| root.canonicalize().ok());
                !is_limited || roots.any(|root| real.starts_with(root))
            });
            read(&real.ok_or_else(|| {
                format!("no such file is within config.providers.{name}.param.allowed.paths")
            })?)
        };
        match self.by_name.get(name) {
            None => Err(format!("the worker's config.providers does not list '{name}'")),
            Some(Provider::File(allowed)) => {
                let file = properties::parse(&read(Path::new(path), allowed)?);
                let file = file.map_err(|error| error.to_string())?;
                file.raw(key).map(str::to_owned).ok_or_else(|| "the file has no such key".into())
            }
            Some(Provider::Directory(_)) if key.contains('/') => {
                Err("the key must be the name of a file in the directory".to_owned())
            }
            Some(Provider::Directory(allowed)) => {
                let bytes = read(&Path::new(path).join(key), allowed)?;
                String::from_utf8(bytes).map_err(|_| "the file is not UTF-8".to_owned())
            }
            Some(Provider::Variable(allowed)) => {
                // The worker's own variables may hold its password and its secret key.
                let is_allowed = allowed.is_match(key) && !key.starts_with(VARIABLE_PREFIX);
                let value = self.variables.get(key).filter(|_| is_allowed || !is_limited);
                value.filter(|_| path.is_empty()).cloned().ok_or_else(|| {
                    format!(
                        "no such variable matches config.providers.{name}.param.allowlist.pattern"
                    )
                })
            }
        }
    }
}

/// Whether the key holds a private key, certificates or the password of their store.
fn is_renewable(key: &str) -> bool {
    let endings = [".key", ".chain", ".certificates", ".pem", ".password"];
    key.contains("ssl.") && endings.iter().any(|ending| key.ends_with(ending))
}

fn split(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_MAX_BYTES + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read the file: {error}"))?;
    if bytes.len() as u64 > FILE_MAX_BYTES {
        return Err("the file is larger than 1 MiB".to_owned());
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;
    use crate::security::tests::config;

    fn providers(allowed: &Path) -> Providers {
        let allowed = allowed.to_str().unwrap();
        let worker = config(&[
            ("config.providers", "file, dir,env"),
            ("config.providers.file.class", &format!("{PACKAGE}FileConfigProvider")),
            ("config.providers.file.param.allowed.paths", allowed),
            ("config.providers.dir.class", "DirectoryConfigProvider"),
            ("config.providers.dir.param.allowed.paths", allowed),
            ("config.providers.env.class", "EnvVarConfigProvider"),
            ("config.providers.env.param.allowlist.pattern", "DB_.*|OTTLA.*"),
        ]);
        let variables =
            [("DB_USER", "app"), ("MY_DB_KEY", "no"), ("OTTLA_CONNECT_SECRET_KEY", "no")];
        Providers::new(&worker, config(&variables)).unwrap()
    }

    #[test]
    fn references_resolve_only_within_the_limits() {
        let root = tempfile::tempdir().unwrap();
        let (inside, outside) = (root.path().join("in"), root.path().join("in-not"));
        for directory in [&inside, &outside] {
            fs::create_dir(directory).unwrap();
            fs::write(directory.join("db"), "password=${env:DB_USER}é").unwrap();
        }
        symlink(outside.join("db"), inside.join("link")).unwrap();
        let providers = providers(&inside);
        let resolve = |value: &str| providers.resolve(&config(&[("k", value)]));
        let (inside, outside) = (inside.display(), outside.display());

        let resolved =
            resolve(&format!("${{topic}} ${{env:DB_USER}}:${{file:{inside}/db:password}}"));
        assert_eq!(resolved.config["k"], "${topic} app:${env:DB_USER}é");
        assert_eq!((resolved.values.len(), resolved.errors.len()), (2, 0));
        assert!(resolve(&format!("${{dir:{inside}:db}}")).config["k"].starts_with("password="));

        for denied in [
            format!("${{file:{outside}/db:password}}"),
            format!("${{file:{inside}/../in-not/db:password}}"),
            format!("${{file:{inside}/link:password}}"),
            format!("${{file:{inside}/db:missing}}"),
            format!("${{dir:{inside}:../in-not/db}}"),
            format!("${{dir:{inside}:link}}"),
            "${env:MY_DB_KEY}".to_owned(),
            "${env:OTTLA_CONNECT_SECRET_KEY}".to_owned(),
            "${directory:/a:b}".to_owned(),
        ] {
            let resolved = resolve(&denied);
            assert_eq!((&resolved.config["k"], resolved.errors.len()), (&denied, 1));
        }
        assert_eq!(resolve(&"${env:DB_USER}".repeat(REFERENCES_MAX + 1)).errors.len(), 1);

        let mut own = config(&[("sasl.password", "${env:MY_DB_KEY}")]);
        providers.resolve_own(&mut own).unwrap();
        assert_eq!(own["sasl.password"], "no");
    }

    #[test]
    fn a_list_of_aliases_cannot_contain_a_reference() {
        let providers = providers(Path::new("/unused"));
        for key in ["transforms", "predicates", "topic.creation.groups"] {
            let resolved = providers.resolve(&config(&[(key, "${env:DB_USER}")]));
            assert_eq!((&*resolved.config[key], resolved.errors.len()), ("${env:DB_USER}", 1));
        }
    }

    #[test]
    fn a_provider_without_a_limit_is_rejected() {
        for (class, expected) in [
            ("FileConfigProvider", "p.param.allowed.paths must be set"),
            ("EnvVarConfigProvider", "p.param.allowlist.pattern must be set"),
            ("com.example.Vault", "p.class must be"),
        ] {
            let worker = config(&[("config.providers", "p"), ("config.providers.p.class", class)]);
            let error = Providers::new(&worker, BTreeMap::new()).err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
