//! Checks the structure of `src/` (imports between modules, file length, settings that claim an
//! effect) and checks the documents against the code.
//!
//! `ARCHITECTURE.md` says why. A change of the table below is a change of the architecture.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use ottla::{
    config::{BrokerConfig, Scope, TopicConfig, definition},
    protocol::api::{APIS, NEW_APIS},
};

/// The name of the crate in `src/link`, because core also has a module `link`.
const LINK_SERVICE: &str = "link_service";
/// The name of the crate in `src/service`, because core also has a module `service`.
const SERVICE_LAYER: &str = "service_layer";

/// Each crate of `src/`, and the others that it may depend on, also in its tests. No service is in
/// another's list.
const CRATES: &[(&str, &[&str])] = &[
    ("core", &[]),
    ("client", &["core"]),
    ("broker", &["core"]),
    ("service", &["core", "client"]),
    ("schema", &["core", "client", "service"]),
    ("data", &["core", "client", "service", "schema"]),
    ("registry", &["core", "client", "service", "schema"]),
    ("console", &["core", "client", "service", "schema"]),
    ("link", &["core", "client", "service"]),
    ("connect", &["core", "client", "service", "schema", "data"]),
    ("sql", &["core", "client", "service", "schema", "data"]),
];

/// Every module of `src/`, and what it may import besides itself. A module stands below those that
/// it imports, so the table cannot hold a cycle.
const IMPORTS: &[(&str, &[&str])] = &[
    ("base", &[]),
    ("protocol", &["base"]),
    ("security", &["protocol"]),
    ("tls", &["base", "security"]),
    ("kerberos", &["base"]),
    ("http", &["base", "security", "tls"]),
    ("service", &["base", "protocol", "security", "http"]),
    ("link", &["base", "protocol", "security"]),
    ("config", &["base", "protocol", "security", "service"]),
    ("cert", &["base", "config"]),
    ("transport", &["base", "cert", "config"]),
    ("budget", &["base", "protocol", "security", "config"]),
    ("bucket", &["base", "security", "tls", "config"]),
    ("metadata", &["budget", "base", "protocol", "link", "security", "service", "config"]),
    ("quorum", &["base", "config", "metadata"]),
    ("quota", &["security", "config"]),
    (
        "controller",
        &[
            "budget", "base", "protocol", "link", "security", "service", "config", "metadata",
            "quorum", "quota",
        ],
    ),
    ("cluster", &["base", "config", "metadata", "quorum", "controller", "transport"]),
    ("log", &["security", "budget", "base", "protocol", "link", "config"]),
    ("tier", &["base", "protocol", "config", "bucket", "log"]),
    ("coordinator", &["security", "base", "protocol", "metadata"]),
    ("share", &["base", "protocol", "metadata", "coordinator", "budget"]),
    (
        "group",
        &[
            "share",
            "security",
            "budget",
            "base",
            "protocol",
            "link",
            "config",
            "metadata",
            "coordinator",
        ],
    ),
    ("transaction", &["security", "budget", "metadata", "base", "protocol", "coordinator"]),
    ("tier_reader", &["base", "protocol", "config", "bucket", "log", "tier"]),
    (
        "replication",
        &[
            "base",
            "protocol",
            "link",
            "service",
            "config",
            "transport",
            "metadata",
            "log",
            "coordinator",
            "tier",
            "tier_reader",
        ],
    ),
    (
        "txn_channel",
        &[
            "security",
            "budget",
            "base",
            "protocol",
            "config",
            "metadata",
            "quorum",
            "cluster",
            "log",
            "coordinator",
            "group",
            "transaction",
            "replication",
        ],
    ),
    ("net", &["base", "protocol", "security", "tls", "service", "config"]),
    ("audit", &["base", "security", "config", "metadata"]),
    ("auth", &["base", "security", "tls", "kerberos", "config", "metadata"]),
    ("observability", &["base", "security", "http", "config", "net"]),
    (
        "share_channel",
        &[
            "base",
            "protocol",
            "security",
            "config",
            "metadata",
            "quorum",
            "controller",
            "cluster",
            "coordinator",
            "share",
            "replication",
            "budget",
        ],
    ),
    (
        "share_leader",
        &[
            "service",
            "base",
            "protocol",
            "config",
            "metadata",
            "cluster",
            "log",
            "replication",
            "observability",
            "budget",
            "share",
            "share_channel",
        ],
    ),
    (
        "telemetry",
        &["security", "budget", "base", "protocol", "config", "metadata", "observability"],
    ),
    (
        "backup",
        &[
            "base",
            "protocol",
            "link",
            "config",
            "bucket",
            "metadata",
            "log",
            "tier",
            "coordinator",
            "share",
            "group",
        ],
    ),
    (
        "api",
        &[
            "backup",
            "bucket",
            "share",
            "share_channel",
            "budget",
            "service",
            "transaction",
            "txn_channel",
            "observability",
            "share_leader",
            "telemetry",
            "base",
            "protocol",
            "link",
            "security",
            "quota",
            "config",
            "metadata",
            "quorum",
            "controller",
            "cluster",
            "log",
            "coordinator",
            "group",
            "replication",
            "net",
            "audit",
            "auth",
            "tier",
            "tier_reader",
        ],
    ),
    ("client", &["base", "protocol", "security", "tls", "kerberos", "service", "link"]),
    (SERVICE_LAYER, &[]),
    ("schema", &[]),
    ("data", &[]),
    ("registry", &[]),
    ("console", &[]),
    (LINK_SERVICE, &[]),
    ("connect", &[]),
    ("sql", &[]),
    (
        "tasks",
        &[
            "tier",
            "bucket",
            "share_channel",
            "budget",
            "txn_channel",
            "base",
            "protocol",
            "security",
            "tls",
            "service",
            "config",
            "metadata",
            "quorum",
            "controller",
            "log",
            "coordinator",
            "group",
            "replication",
            "net",
            "audit",
            "observability",
            "transport",
            "cluster",
        ],
    ),
    (
        "tier_writer",
        &[
            "base",
            "service",
            "config",
            "budget",
            "bucket",
            "metadata",
            "quorum",
            "controller",
            "cluster",
            "log",
            "replication",
            "observability",
            "tasks",
            "tier",
        ],
    ),
    (
        "node",
        &[
            "backup",
            "tier_writer",
            "bucket",
            "share",
            "share_channel",
            "budget",
            "service",
            "txn_channel",
            "tasks",
            "http",
            "base",
            "protocol",
            "link",
            "security",
            "config",
            "metadata",
            "quorum",
            "controller",
            "log",
            "coordinator",
            "group",
            "replication",
            "net",
            "audit",
            "auth",
            "api",
            "observability",
            "cert",
            "transport",
            "cluster",
            "tier",
            "tier_reader",
        ],
    ),
    (
        "cli",
        &[
            "service",
            "base",
            "cert",
            "protocol",
            "security",
            "config",
            "metadata",
            "quorum",
            "controller",
            "cluster",
            "log",
            "group",
            "client",
            "observability",
            "node",
        ],
    ),
];

/// Imports that only some files of a module may use: the module, what it imports, and how the names
/// of those files start.
const ONLY_IN: &[(&str, &str, &[&str])] = &[
    // Decisions are pure; one driver takes them to the quorum.
    ("controller", "quorum", &["driver"]),
];

/// The most lines of a file, its tests apart.
const MAX_LINES: usize = 700;

/// One file of `src/`.
struct Source {
    /// Relative to `src/`.
    path: PathBuf,
    text: String,
}

impl Source {
    /// The path without the directory of a crate that holds several modules.
    fn module_path(&self) -> &Path {
        let within = |directory| self.path.strip_prefix(directory).ok();
        within("core").or_else(|| within("broker")).unwrap_or(&self.path)
    }

    /// The module that the file belongs to. `None` for files at the root of such a crate.
    fn module(&self) -> Option<&str> {
        if self.path.starts_with("link") {
            return Some(LINK_SERVICE);
        }
        if self.path.starts_with("service") {
            return Some(SERVICE_LAYER);
        }
        let mut parts = self.module_path().iter();
        let (first, second) = (parts.next()?.to_str()?, parts.next()?.to_str()?);
        parts.next().or_else(|| {
            (second != "mod.rs" || IMPORTS.iter().any(|it| it.0 == first)).then(Default::default)
        })?;
        // A folder of the broker may group several modules.
        let is_module = |name| IMPORTS.iter().any(|(module, _)| *module == name);
        let is_grouped = !is_module(first) || ["telemetry", "tier_writer"].contains(&second);
        Some(if self.path.starts_with("broker") && is_grouped { second } else { first })
    }

    fn is_test(&self) -> bool {
        self.path.iter().any(|part| part == "tests" || part == "tests.rs")
    }

    /// Lines up to the tests at the end.
    fn product_lines(&self) -> usize {
        if self.is_test() {
            return 0;
        }
        let lines: Vec<&str> = self.text.lines().collect();
        let tests = lines.windows(2).position(|pair| {
            pair[0] == "#[cfg(test)]" && pair[1].starts_with("mod ") && pair[1].ends_with('{')
        });
        tests.unwrap_or(lines.len())
    }
}

fn sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (mut found, mut directories) = (Vec::new(), vec![root.clone()]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).expect("a directory that was listed") {
            let path = entry.expect("a readable entry").path();
            if path.is_dir() {
                // The console's pages have no Rust, but may have thousands of installed files.
                if !path.ends_with("console/web") {
                    directories.push(path);
                }
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).expect("a readable file");
                let path = path.strip_prefix(&root).expect("found below the root").into();
                found.push(Source { path, text });
            }
        }
    }
    assert!(found.len() > 50, "src/ was not found");
    found
}

/// The modules that a file names by paths from the crate's root.
fn imports(text: &str) -> BTreeSet<String> {
    let code: String = text
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .flat_map(|line| [line, "\n"])
        .collect();
    let is_part_of_name = |c: char| c.is_alphanumeric() || c == '_' || c == '$';
    let mut found = BTreeSet::new();
    for (at, root) in code.match_indices("crate::") {
        if code[..at].ends_with(is_part_of_name) {
            continue;
        }
        let tail = &code[at + root.len()..];
        if tail.starts_with('{') {
            found.extend(first_names(tail));
        } else {
            found.extend(leading_name(tail));
        }
    }
    found
}

fn leading_name(path: &str) -> Option<String> {
    let name: String = path.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    (!name.is_empty()).then_some(name)
}

/// What the paths between a brace and its counterpart start with.
fn first_names(tree: &str) -> Vec<String> {
    let (mut depth, mut names, mut starts) = (0, Vec::new(), true);
    for (at, c) in tree.char_indices() {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 1 => starts = true,
            _ if depth == 1 && starts && !c.is_whitespace() => {
                names.extend(leading_name(&tree[at..]));
                starts = false;
            }
            _ => {}
        }
        if depth == 0 {
            break;
        }
    }
    names
}

#[test]
fn modules_import_only_what_the_table_allows() {
    let table: BTreeMap<&str, &[&str]> = IMPORTS.iter().copied().collect();
    let mut refused = Vec::new();
    for source in sources() {
        let Some(module) = source.module() else { continue };
        let Some(allowed) = table.get(module) else {
            refused.push(format!("{module} is not in the table"));
            continue;
        };
        let path = source.path.display();
        for import in imports(&source.text) {
            // In a crate of its own, `crate::` names its submodules or those of core.
            let is_own =
                import == module || (module != "cli" && source.module_path() == source.path);
            // An item at the crate root, such as a macro, is not a module.
            if is_own || !table.contains_key(import.as_str()) {
                continue;
            }
            if !allowed.contains(&import.as_str()) {
                refused.push(format!("src/{path} imports {import}, which {module} may not"));
            }
            let within = source.path.to_str().unwrap().split_once(&format!("{module}/")).unwrap().1;
            for (of, what, files) in ONLY_IN {
                let elsewhere = !files.iter().any(|file| within.starts_with(file));
                if (*of, *what) == (module, &import) && elsewhere && !source.is_test() {
                    refused.push(format!("src/{path} imports {import}: only {files:?} may"));
                }
            }
        }
    }
    assert!(refused.is_empty(), "\n{}\n", refused.join("\n"));
}

#[test]
fn crates_depend_only_on_the_layers_below_them() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut table: BTreeMap<&str, &[&str]> = CRATES.iter().copied().collect();
    for entry in fs::read_dir(root).unwrap() {
        let entry = entry.unwrap();
        let Ok(manifest) = fs::read_to_string(entry.path().join("Cargo.toml")) else { continue };
        let manifest: toml::Table = manifest.parse().unwrap();
        let name = entry.file_name().into_string().unwrap();
        let allowed = table.remove(&*name).unwrap_or_else(|| panic!("{name} is not in the table"));
        let sections = ["dependencies", "dev-dependencies", "build-dependencies"];
        let lists = sections.into_iter().filter_map(|section| manifest.get(section)?.as_table());
        for dependency in lists.flat_map(toml::Table::keys) {
            let is_allowed = match dependency.strip_prefix("ottla") {
                Some(rest) => allowed.contains(&rest.trim_start_matches('-')),
                None => true,
            };
            assert!(is_allowed, "{name} depends on {dependency}");
        }
    }
    assert!(table.is_empty(), "these crates do not exist: {table:?}");
}

#[test]
fn no_service_depends_on_another_or_on_the_broker() {
    let services = ["registry", "console", "link", "connect", "sql"];
    for service in services {
        let tree = dependency_tree(&format!("ottla-{service}"));
        assert!(tree.contains("ottla-client"), "the lock file lacks {service}");
        for other in services.into_iter().chain(["broker"]).filter(|other| *other != service) {
            assert!(!tree.contains(&format!("ottla-{other}")), "{service} depends on {other}");
        }
    }
}

/// The packages that `root` needs, directly or not, for its build or its tests.
fn dependency_tree(root: &str) -> BTreeSet<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.lock");
    let lock: toml::Table = fs::read_to_string(path).expect("a lock file").parse().expect("TOML");
    let packages = lock["package"].as_array().expect("a list of packages");
    let (mut found, mut pending) = (BTreeSet::new(), vec![root]);
    while let Some(name) = pending.pop() {
        if found.insert(name.to_owned()) {
            let versions = packages.iter().filter(|it| it["name"].as_str() == Some(name));
            let entries = versions.filter_map(|it| it.get("dependencies")?.as_array()).flatten();
            // An entry is a name, followed by a version if there are several.
            pending.extend(entries.filter_map(|entry| entry.as_str()?.split(' ').next()));
        }
    }
    found
}

#[test]
fn the_node_builds_neither_arrow_nor_parquet_nor_datafusion() {
    let is_heavy = |name: &String| {
        ["ottla-connect", "ottla-sql"].contains(&name.as_str())
            || matches!(name.split('-').next(), Some("arrow" | "parquet" | "datafusion"))
    };
    for root in ["ottla", "chaos", "raft-tests"] {
        let heavy: Vec<_> = dependency_tree(root).into_iter().filter(is_heavy).collect();
        assert!(heavy.is_empty(), "{root} depends on {heavy:?}");
    }
    let connect = dependency_tree("ottla-connect");
    assert!(connect.contains("parquet") && !connect.contains("datafusion"));
    assert!(dependency_tree("ottla-sql").contains("datafusion"));
}

#[test]
fn the_keyed_half_of_sql_does_not_use_datafusion() {
    const KEYED: [&str; 6] =
        ["model", "encoding", "date_pattern", "format", "operators", "runtime"];
    let mut seen = BTreeSet::new();
    for source in sources() {
        let is_in = |module: &&str| source.path.starts_with(Path::new("sql").join(module));
        let Some(module) = KEYED.into_iter().find(is_in) else { continue };
        seen.insert(module);
        let path = source.path.display();
        assert!(!source.text.contains("datafusion"), "src/{path} uses DataFusion");
        // Tests may plan their queries from SQL.
        let is_server_test = source.path.iter().any(|it| it == "servers" || it == "servers.rs");
        if !source.is_test() && !is_server_test {
            for import in imports(&source.text) {
                assert!(KEYED.contains(&import.as_str()), "src/{path} imports {import}");
            }
        }
    }
    assert_eq!(seen, KEYED.into());
}

#[test]
fn the_table_has_no_cycle() {
    let mut above = BTreeSet::new();
    for (module, imports) in IMPORTS {
        for import in *imports {
            assert!(above.contains(import), "{module} imports {import}, which stands no higher");
        }
        assert!(above.insert(module), "{module} stands twice");
    }
}

#[test]
fn files_stay_short_enough_to_read() {
    let mut long = Vec::new();
    for source in sources() {
        let lines = source.product_lines();
        if lines > MAX_LINES && !source.path.ends_with("protocol/generated/messages.rs") {
            let path = source.path.display();
            long.push(format!("src/{path} has {lines} lines without its tests"));
        }
    }
    assert!(long.is_empty(), "more than {MAX_LINES} lines:\n{}\n", long.join("\n"));
}

#[test]
fn imports_are_found_in_every_form() {
    let text = "\
//! See [`crate::cli`].
use crate::base::Clock;
use crate::{
    log::{Dir, StdDir},
    metadata::MetadataImage, net,
};
fn now() -> crate::config::Value {
    $crate::node!(); other_crate::api::call(); pub(in crate::quorum) fn f() {}
}";
    let expected = ["base", "config", "log", "metadata", "net", "quorum"];
    assert_eq!(imports(text), expected.map(String::from).into());
}

#[test]
fn settings_that_claim_an_effect_are_read() {
    let read: String = sources()
        .into_iter()
        .filter(|source| source.module() != Some("config") && !source.is_test())
        .map(|source| source.text)
        .collect();
    let is_read = |key: &&&str| {
        let field = format!(".{}", key.replace('.', "_"));
        let mut uses = read.match_indices(&field).map(|(at, found)| at + found.len());
        // A field may add its unit to the key's name.
        let unit = |at: usize| read[at..].strip_prefix("_bytes").unwrap_or(&read[at..]);
        let ends = |at: usize| !unit(at).starts_with(|c: char| c == '_' || c.is_alphanumeric());
        uses.any(ends) || read.contains(&format!("\"{key}\""))
    };
    let keys = BrokerConfig::KEYS.iter().chain(TopicConfig::KEYS);
    let unread: Vec<_> = keys.filter(|key| !is_read(key)).collect();
    assert!(unread.is_empty(), "nothing reads {unread:?}: take them out of the struct");
}

/// A function that resolves the config file alone would miss dynamic changes.
#[test]
fn dynamic_settings_are_not_read_from_the_file_alone() {
    let is_dynamic = |key: &&&str| !definition(Scope::Broker, key).unwrap().is_read_only();
    let dynamic: Vec<_> = BrokerConfig::KEYS.iter().filter(is_dynamic).collect();
    let mut stale = Vec::new();
    for source in sources().iter().filter(|one| one.module() != Some("config") && !one.is_test()) {
        let is_static =
            |body: &&str| body.contains("layers(&(), &())") || body.contains(".broker()");
        for body in source.text.split("fn ").filter(is_static) {
            let is_read = |key: &&&&str| {
                body.contains(&format!(".{}", key.replace('.', "_")))
                    || body.contains(&format!("\"{key}\""))
            };
            stale.extend(dynamic.iter().filter(is_read).map(|key| (source.path.clone(), **key)));
        }
    }
    assert!(stale.is_empty(), "read these from the dynamic configuration: {stale:?}");
}

/// The rows of the tables in a section of a document, cell by cell.
fn rows(document: &str, section: &str) -> Vec<Vec<String>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(document);
    let text = fs::read_to_string(path).expect("a readable document");
    let (_, section) = text.split_once(&format!("\n## {section}\n")).expect("the section");
    let section = section.split("\n## ").next().unwrap_or(section);
    let rows = section.lines().filter_map(|line| line.strip_prefix('|')?.strip_suffix('|'));
    let cells = |row: &str| row.split('|').map(|cell| cell.trim().to_owned()).collect();
    rows.map(cells).collect()
}

#[test]
fn the_architecture_says_which_module_may_import_which() {
    let rows = rows("ARCHITECTURE.md", "Modules");
    let modules: BTreeSet<&str> = IMPORTS.iter().map(|(module, _)| *module).collect();
    for (module, imports) in IMPORTS {
        let row = rows.iter().find(|row| row[0] == format!("`{module}`"));
        let said = &row.unwrap_or_else(|| panic!("{module} has no row"))[2];
        let words = said.split(|c: char| !c.is_alphanumeric() && c != '_');
        let named: BTreeSet<&str> = words.filter(|word| modules.contains(word)).collect();
        // What stands above everything.
        if said != "all" {
            assert_eq!(named, imports.iter().copied().collect(), "{module}: {said}");
        }
    }
}

#[test]
fn the_compatibility_page_lists_the_apis_that_are_served() {
    let listed: BTreeSet<(String, String)> = rows("docs/compatibility.md", "APIs")
        .iter()
        .skip(2)
        .flat_map(|row| row.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())))
        .filter(|(name, _)| !name.is_empty())
        .collect();
    let served = APIS.iter().map(|api| {
        let mut versions = api.min.to_string();
        if api.max > api.min {
            versions += &format!("–{}", api.max);
        }
        if api.advertised_min < api.min {
            versions += &format!(" (announced from {})", api.advertised_min);
        }
        (format!("{:?}", api.key), versions)
    });
    let new = NEW_APIS.iter().map(|(key, min, max)| {
        (format!("{key:?}"), if max > min { format!("{min}–{max}") } else { min.to_string() })
    });
    assert_eq!(listed, served.chain(new).collect());
}

/// The names of metrics in a text.
fn metrics(text: &str) -> BTreeSet<&str> {
    let is_part = |c: char| c == '_' || c.is_ascii_lowercase();
    let from = text.match_indices("ottla_").map(|(at, _)| &text[at..]);
    from.map(|rest| rest.split(|c| !is_part(c)).next().unwrap_or(rest)).collect()
}

#[test]
fn the_dashboard_and_the_alerts_ask_for_metrics_that_exist() {
    let sources: Vec<_> = sources().into_iter().filter(|source| !source.is_test()).collect();
    let known: BTreeSet<&str> = sources.iter().flat_map(|source| metrics(&source.text)).collect();
    for file in ["config/dashboard.json", "config/alerts.yml"] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
        let text = fs::read_to_string(path).expect("a readable file");
        let asked = metrics(&text);
        assert!(asked.len() > 5, "{file} asks for {asked:?}");
        for name in asked {
            let exists = known.contains(name)
                || name.strip_suffix("_bucket").is_some_and(|histogram| known.contains(histogram));
            assert!(exists, "{file} asks for {name}, which no node shows");
        }
    }
}
