//! Warns about a value converter that replaces a database's nulls with the columns' defaults.

use crate::api::{Catalog, ConnectorKind, Problem, RawConfig};

const CONVERTER: &str = "value.converter";
/// Applies when a record is written and when it is read.
const REPLACE: &str = "replace.null.with.default";
/// Without [`REPLACE`] in the same converter, applies only when a record is written.
const IGNORE: &str = "ignore.default.for.nullables";

/// `config` includes the worker's default converter, and `is_inherited` is whether it applies.
#[must_use]
pub(crate) fn null_warning(
    catalog: &Catalog,
    config: &RawConfig,
    is_inherited: bool,
) -> Option<Problem> {
    let kind = catalog.connector(config.get("connector.class")?.trim())?;
    let class = config.get(CONVERTER)?.trim();
    let definition = (catalog.converter(class)?.definition)();
    let is_set = |key: &str, value: &str| {
        let set = config.get(&format!("{CONVERTER}.{key}"));
        definition.key(key).is_some() && set.is_some_and(|it| it.trim().eq_ignore_ascii_case(value))
    };
    // A sink that reads no schemas has no defaults.
    let is_schemaless = matches!(kind, ConnectorKind::Sink(_)) && is_set("schemas.enable", "false");
    let keeps_nulls = is_schemaless || is_set(REPLACE, "false") || is_set(IGNORE, "true");
    if keeps_nulls || !kind.connector().has_nullable_defaults() {
        return None;
    }
    let setting = if definition.key(REPLACE).is_some() {
        format!("{REPLACE}=false")
    } else if definition.key(IGNORE).is_some() && matches!(kind, ConnectorKind::Source(_)) {
        format!("{IGNORE}=true")
    } else {
        return None;
    };
    let place = if is_inherited {
        format!(" on the workers, or here with {CONVERTER}={class}")
    } else {
        String::new()
    };
    let message = format!(
        "the value converter replaces a NULL with its column's default, if the column has one; to \
         keep NULLs, set {CONVERTER}.{setting}{place}"
    );
    Some(Problem::new(CONVERTER, message))
}
