//! The system properties that Kafka's start scripts would pass to the JVM.

pub mod jaas_file;
pub mod jvm_stores;

use std::collections::BTreeMap;

/// The variables with JVM options, in rising precedence.
pub(super) const VARIABLES: [&str; 10] = [
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_JMX_OPTS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_OPTS",
    "EXTRA_ARGS",
    "_JAVA_OPTIONS",
];

/// A `-DNAME=VALUE` option.
#[derive(Clone)]
pub(super) struct SystemProperty {
    pub(super) value: String,
    /// The variable that sets it.
    pub(super) variable: &'static str,
}

pub(super) type SystemProperties = BTreeMap<String, SystemProperty>;

/// `lookup` returns the value of a variable. As in Kafka's scripts, blanks separate the options.
pub(super) fn system_properties(lookup: impl Fn(&str) -> Option<String>) -> SystemProperties {
    let mut properties = SystemProperties::new();
    for (name, variable) in [("user.home", "HOME"), ("user.name", "USER"), ("user.dir", "PWD")] {
        let property = lookup(variable).map(|value| SystemProperty { value, variable });
        properties.extend(property.map(|property| (name.to_owned(), property)));
    }
    for variable in VARIABLES {
        for option in lookup(variable).unwrap_or_default().split_whitespace() {
            // Stray quotes must not hide a security setting.
            let option = option.strip_prefix(['"', '\'']).map_or(option, trim_quotes);
            let Some(option) = option.strip_prefix("-D") else { continue };
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            properties.insert(name.to_owned(), SystemProperty { value: value.into(), variable });
        }
    }
    properties
}

/// A property that a JVM has without any option. Containers and services often lack `USER`.
pub(super) fn built_in(name: &str) -> Option<String> {
    let account = |field| {
        let id = rustix::process::getuid().as_raw().to_string();
        let accounts = std::fs::read_to_string("/etc/passwd").ok()?;
        let own = accounts.lines().find(|line| line.split(':').nth(2) == Some(id.as_str()))?;
        own.split(':').nth(field).map(str::to_owned)
    };
    match name {
        "/" | "file.separator" => Some("/".to_owned()),
        "java.io.tmpdir" => Some("/tmp".to_owned()),
        "user.dir" => std::env::current_dir().ok()?.into_os_string().into_string().ok(),
        "user.home" => account(5),
        "user.name" => account(0),
        _ => None,
    }
}

pub(super) fn trim_quotes(text: &str) -> &str {
    text.trim_matches(['"', '\''])
}
