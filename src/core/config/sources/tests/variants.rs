//! Files as editors, chat programs and people change them. Each gives the result of the clean
//! file, or a message that names the cause.

use super::*;

const PROPERTIES: &str = "# caf\u{e9}\nnode.id = 1\nlog.dirs = /my data\ncompression.type = gzip\n\
                          auto.create.topics.enable = false\nbroker.rack = eu-1\n";
const TOML: &str = "# caf\u{e9}\nnode.id = 1\nlog.dirs = \"/my data\"\ncompression.type = \"gzip\"\n\
                    auto.create.topics.enable = false\nbroker.rack = \"eu-1\"\n";
const FILES: [(&str, &str); 2] = [("a.properties", PROPERTIES), ("a.toml", TOML)];

#[track_caller]
fn assert_clean(name: &str, contents: impl AsRef<[u8]>) {
    let loaded = load(name, contents, Sources::default()).unwrap();
    let lower_case = |loaded: &Loaded| format!("{:?}", loaded.config.settings).to_lowercase();
    assert_eq!(lower_case(&loaded), lower_case(&properties(PROPERTIES).unwrap()));
    assert_eq!(loaded.warnings, [""; 0]);
}

/// Asserts that an error or a warning contains `cause`.
#[track_caller]
fn assert_reported(name: &str, contents: impl AsRef<[u8]>, cause: &str) {
    let outcome = load(name, contents, Sources::default());
    let message = outcome.map_or_else(|error| error, |loaded| loaded.warnings.join("\n"));
    assert!(message.contains(name) && message.contains(cause), "{cause}: {message}");
}

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

#[test]
fn encodings() {
    let latin1 = |text: &str| text.chars().map(|c| u8::try_from(c).unwrap()).collect::<Vec<_>>();
    for (name, text) in FILES {
        let marked = format!("\u{feff}{text}");
        assert_clean(name, &marked);
        assert_clean(name, utf16(&marked, u16::to_le_bytes));
        assert_clean(name, utf16(&marked, u16::to_be_bytes));
        assert_reported(name, utf16(text, u16::to_le_bytes), "UTF-16 without a byte order mark");
        for rack in ["\u{6771}\u{4eac}", "Z\u{fc}rich", "Zu\u{308}rich"] {
            let loaded = load(name, text.replace("eu-1", rack), Sources::default()).unwrap();
            assert_eq!(loaded.config.rack.as_deref(), Some(rack));
        }
    }
    assert_clean("a.properties", latin1(PROPERTIES));
    assert_reported("a.toml", latin1(TOML), "line 1 is not valid UTF-8");
}

#[test]
fn line_ends_and_blanks() {
    for (name, text) in FILES {
        for end in ["\r\n", "\r", "  \n", "\n   \n", "\n\n\n"] {
            assert_clean(name, text.replace('\n', end));
        }
        assert_clean(name, text.replacen('\n', "\r\n", 3));
        assert_clean(name, text.trim_end());
    }
}

#[test]
fn file_names() {
    for (name, text) in FILES {
        assert_clean(&name.to_uppercase(), text);
        assert_clean(&format!("my files (copy 2)/\u{6771}\u{4eac}/{name}"), text);
        assert_clean("node.conf", text);
    }
    assert_reported("node.conf", TOML.replace("\"gzip\"", "gzip"), "line 4: not valid TOML");
    assert_reported("a.toml", PROPERTIES, "not valid TOML");
    assert_reported("a.properties", TOML, "read as TOML");
    let mixed = TOML.replace("\"gzip\"", "gzip");
    assert_reported("a.properties", mixed, "line 3: log.dirs: the quotes would be part");
}

#[test]
fn other_spellings_of_the_same_value() {
    for (from, to) in [
        (" = ", ":"),
        (" = ", " "),
        (" = ", " =\u{a0}"),
        (" = ", "\u{a0}= "),
        ("\n", "\n\u{a0}\n"),
        ("false", "FALSE"),
        ("gzip", "gz\\\r\n    ip"),
        ("eu-1", "e\\u0075\\-1"),
    ] {
        assert_clean("a.properties", PROPERTIES.replace(from, to));
    }
    assert_clean("a.toml", TOML.replace("= 1", "= \"1\""));
    assert_clean("a.toml", TOML.replace("= 1", "= 1  # checked"));
}

#[test]
fn typing_mistakes_are_named() {
    for (name, text) in FILES {
        for (from, to, cause) in [
            ("my data", "my\u{a0}data", "line 3: log.dirs: contains a no-break space, U+00A0"),
            ("eu-1", "eu\u{2013}1", "line 6: broker.rack: contains a typographic dash"),
            ("my data", "Jo\u{2019}s", "line 3: log.dirs: contains a typographic quote"),
            ("gzip", "GZIP", "line 4: compression.type: must be one of"),
            ("gzip", "gzip.", "line 4: compression.type: must be one of"),
            ("gzip", "\u{ff47}zip", "a full-width character"),
            ("node.id", "node.id\u{200b}", "an invisible character"),
            ("node.id", "NODE.ID", "line 2: NODE.ID: unknown key; did you mean node.id?"),
            ("node.id = 1\n", "", "node.id: must be set"),
            ("= 1\n", "= 1.0\n", "line 2: node.id: not a"),
        ] {
            assert_reported(name, text.replace(from, to), cause);
        }
        assert_reported(name, format!("```toml\n{text}```\n"), "Markdown code fence");
        assert_reported(name, "", "the file has no settings");
    }
    for (from, to, cause) in [
        ("/my data", "\u{201c}/my data\u{201d}", "line 3: log.dirs: the quotes"),
        ("/my data", "/my data  # checked", "line 3: log.dirs: the comment"),
        ("/my data", "", "line 3: log.dirs: must not be empty"),
    ] {
        assert_reported("a.properties", PROPERTIES.replace(from, to), cause);
    }
    assert_reported(
        "a.toml",
        TOML.replace("\"gzip\"", "\u{201c}gzip\u{201d}"),
        "typographic quote",
    );
    assert_reported("a.toml", TOML.replace("= 1", "=\u{a0}1"), "no-break space");
}
