//! The list of fields that a topic shows in a masked view. The controller validates it, and the
//! console applies it.
//!
//! ```text
//! entry = ("key" | "value") step* | "header" name
//! step  = name | ".*" | "[*]"
//! name  = "." word | "[\"" text "\"]"
//! ```
//!
//! It is the syntax of a search's fields, with two differences that keep a list from showing more
//! than its author saw: `.*` selects only in objects and `[*]` only in arrays, and there is no index.

/// The topic config that holds the list.
pub const VISIBLE_FIELDS: &str = "ottla.masking.visible.fields";

/// The string that stands for one value that cannot be decoded, so that it does not hide the others.
pub const UNDECODABLE: &str = "(undecodable)";

const LIST_BYTES: usize = 16 << 10;
const ENTRIES: usize = 256;
const STEPS: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    Member(String),
    AnyMember,
    AnyElement,
}

/// Without steps, it stands for the whole key or value.
pub type Path = Vec<Step>;

/// The default shows nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Visible {
    /// As they were written.
    pub entries: Vec<String>,
    pub key: Vec<Path>,
    pub value: Vec<Path>,
    pub headers: Vec<String>,
}

impl Visible {
    /// Parses entries that are separated by commas. The error states the cause and the next step.
    pub fn parse(list: &str) -> Result<Self, String> {
        if list.len() > LIST_BYTES || list.split(',').count() > ENTRIES {
            let kib = LIST_BYTES >> 10;
            return Err(format!("it is too long: list at most {ENTRIES} fields in {kib} KiB"));
        }
        let mut visible = Self::default();
        for entry in list.split(',').map(str::trim).filter(|_| !list.trim().is_empty()) {
            let (root, rest) = entry.split_at(entry.find(['.', '[']).unwrap_or(entry.len()));
            match (root, parse_path(rest), header_name(rest)) {
                ("key", Some(path), _) => visible.key.push(path),
                ("value", Some(path), _) => visible.value.push(path),
                ("header", _, Some(name)) => visible.headers.push(name),
                _ => {
                    return Err(format!(
                        "'{entry}' is not a field: write key, value, header.NAME or a path of up \
                         to {STEPS} steps without an index, such as value.items[*].id, \
                         value.address.* or key[\"a.b\"]"
                    ));
                }
            }
            visible.entries.push(entry.to_owned());
        }
        Ok(visible)
    }
}

/// Splits `["name"]` from the start of `text`. A name has no escapes.
fn quoted_name(text: &str) -> Option<(&str, &str)> {
    text.strip_prefix("[\"")?.split_once("\"]").filter(|(name, _)| !name.contains(['"', '\\']))
}

/// A wildcard in a word would match only itself, which its author did not mean.
fn is_word(text: &str) -> bool {
    !text.is_empty() && !text.contains(|c: char| c.is_whitespace() || "\"*[]".contains(c))
}

fn header_name(text: &str) -> Option<String> {
    let quoted = quoted_name(text).filter(|(_, rest)| rest.is_empty()).map(|(name, _)| name);
    quoted.or_else(|| text.strip_prefix('.').filter(|name| is_word(name))).map(str::to_owned)
}

fn parse_path(mut text: &str) -> Option<Path> {
    let mut path = Path::new();
    while !text.is_empty() {
        let (step, rest) = if let Some(rest) = text.strip_prefix("[*]") {
            (Step::AnyElement, rest)
        } else if let Some((name, rest)) = quoted_name(text) {
            (Step::Member(name.to_owned()), rest)
        } else {
            let text = text.strip_prefix('.')?;
            match text.split_at(text.find(['.', '[']).unwrap_or(text.len())) {
                ("*", rest) => (Step::AnyMember, rest),
                (name, rest) => (is_word(name).then(|| Step::Member(name.to_owned()))?, rest),
            }
        };
        path.push(step);
        text = rest;
    }
    (path.len() <= STEPS).then_some(path)
}

#[cfg(test)]
mod tests {
    use super::{Step::*, *};

    #[test]
    fn a_list_has_paths_and_headers() {
        let list = r#"key, value.items[*].id,value["a.b"].*, header.trace.id, header["a b"]"#;
        let visible = Visible::parse(list).unwrap();
        let member = |name: &str| Member(name.to_owned());
        assert_eq!(visible.key, [[]]);
        let items = vec![member("items"), AnyElement, member("id")];
        assert_eq!(visible.value, [items, vec![member("a.b"), AnyMember]]);
        assert_eq!(visible.headers, ["trace.id", "a b"]);
        assert_eq!(Visible::parse(" "), Ok(Visible::default()));
    }

    #[test]
    fn what_could_be_misread_is_rejected() {
        let deep = format!("value{}", ".a".repeat(STEPS + 1));
        let entries = "id values value. value..a value.a[0] value.a* value.** value[*]a header \
                       header.* header.a* key,,value value[\"a value.\"a\" value[\"\\u0061\"]";
        for entry in entries.split(' ').chain([&*deep, "value.a value.b"]) {
            assert!(Visible::parse(entry).unwrap_err().contains("is not a field"), "{entry}");
        }
        assert!(Visible::parse(&["key"; ENTRIES].join(",")).is_ok());
        assert!(Visible::parse(&["key"; ENTRIES + 1].join(",")).unwrap_err().contains("too long"));
    }
}
