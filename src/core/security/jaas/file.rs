//! The sections of a JAAS file: `Name { LoginModule required name="value" …; … };`.

use std::collections::BTreeMap;

use super::{JaasEntry, JaasError, Syntax, Token, Tokens};

/// The login modules of each section. Values still contain their `${property}` references.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sections(BTreeMap<String, Vec<JaasEntry>>);

/// A syntax error in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "line {line}: expected {expected}; the form is: Section {{ LoginModule required \
     name=\"value\" …; }};"
)]
pub(crate) struct SyntaxError {
    line: usize,
    expected: &'static str,
}

impl Sections {
    pub(crate) fn parse(text: &str) -> Result<Self, SyntaxError> {
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        Self::read(&mut Tokens::new(&text, Syntax::File)).map_err(|error| SyntaxError {
            line: 1 + text[..error.position].matches('\n').count(),
            expected: error.expected,
        })
    }

    fn read(tokens: &mut Tokens<'_>) -> Result<Self, JaasError> {
        let mut sections = BTreeMap::new();
        loop {
            let name = match tokens.next()? {
                Token::End => return Ok(Self(sections)),
                Token::Word(name) if !sections.contains_key(&name) => name,
                Token::Word(_) => return Err(tokens.error("a name that no other section has")),
                _ => return Err(tokens.error("the name of a section")),
            };
            tokens.require(&Token::Open, "'{' after the section's name")?;
            let mut entries = Vec::new();
            loop {
                match tokens.next()? {
                    Token::Close => break,
                    Token::Word(module) => entries.push(JaasEntry::read(module, tokens)?),
                    _ => return Err(tokens.error("a login module or '}'")),
                }
            }
            tokens.require(&Token::Semicolon, "a semicolon after '}'")?;
            sections.insert(name, entries);
        }
    }

    /// As in Java, a section without a login module counts as absent.
    pub(crate) fn get(&self, name: &str) -> Option<&[JaasEntry]> {
        self.0.get(name).map(Vec::as_slice).filter(|entries| !entries.is_empty())
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{
        collection::{btree_map, vec},
        prelude::*,
    };

    use super::{super::format_entry, *};

    #[test]
    fn comments_and_quotes_end_where_they_do_in_java() {
        for text in [
            "S{M required a=b;};",
            "/* T { */ \"S\" {\r\nM REQUIRED a=x a=\"b\";\r\n} ; Empty {};",
            "S { M required a=b// user_x=y\r; };",
            "S { M required a=b/* user_x=y */; };",
            "S { M required a=b / user_x=y\n; };",
            "S { M required a=\"b\n; };",
        ] {
            let sections = Sections::parse(text).unwrap();
            let expected = [JaasEntry::parse("M required a=b;").unwrap()];
            assert_eq!(sections.get("S"), Some(&expected[..]), "{text}");
            assert_eq!(sections.get("Empty"), None);
        }
    }

    #[test]
    fn errors_give_the_line_and_no_secret() {
        for (text, line) in [
            ("M required a=hunter2;", 1),
            ("S {\r\nM required a=hunter2\r\n};", 3),
            ("S {\nM required a=hunter2; }", 2),
            ("S { M required; };\nS { M required; };", 2),
            ("S { M required\n# user_a=hunter2\n; };", 2),
            ("S {{", 1),
        ] {
            let error = Sections::parse(text).unwrap_err();
            assert_eq!(error.line, line, "{text}");
            assert!(!format!("{error} {error:?}").contains("hunter2"));
        }
    }

    proptest! {
        #[test]
        fn any_options_survive_a_file(
            modules in vec(btree_map("(?s).{0,6}", "(?s).{0,9}", 0..4), 1..4),
            gap in "( |\r\n|//[a{};\"]{0,4}\n|/\\*[a{};\"\n]{0,4}\\*/){0,3}",
        ) {
            let entries: Vec<_> = modules.iter().map(|it| format_entry("M", it)).collect();
            let text = format!("{gap}S{gap}{{{gap}{}{gap}}}{gap};{gap}", entries.join(&gap));
            let sections = Sections::parse(&text).unwrap();
            let options = |entry: &JaasEntry| -> BTreeMap<String, String> {
                entry.options().map(|(name, value)| (name.into(), value.into())).collect()
            };
            let parsed: Vec<_> = sections.get("S").unwrap().iter().map(options).collect();
            prop_assert_eq!(parsed, modules);
        }

        #[test]
        fn an_error_names_a_line_of_the_file(
            text in "(S \\{ M required )?[a{}=;\"'\\\\/*é0 \n]{0,24}",
        ) {
            if let Err(error) = Sections::parse(&text) {
                prop_assert!(error.line <= text.split('\n').count());
            }
        }
    }
}
