//! Maps Kerberos principals to user names by `sasl.kerberos.principal.to.local.rules`.

use regex::Regex;

/// The syntax of every rule but `DEFAULT`.
const RULE: &str = concat!(
    r"^RULE:\[(?<components>[0-9]+):(?<format>[^\]]*)\]",
    r"(?:\((?<filter>[^)]*)\))?",
    r"(?:s/(?<pattern>[^/]*)/(?<replacement>[^/]*)/(?<global>g)?)?",
    r"/?(?<case>[LU])?$",
);

/// A rule that cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RuleError {
    #[error(
        "the rule {rule:?} is neither DEFAULT nor RULE:[N:FORMAT](REGEX)s/PATTERN/REPLACEMENT/g/L"
    )]
    Syntax { rule: String },
    #[error("the rule {rule:?} has an unsupported regular expression: {error}")]
    Regex { rule: String, error: regex::Error },
    #[error("the rule {rule:?} has a $ that refers to no component or group")]
    Reference { rule: String },
}

/// A principal that maps to no user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NameError {
    #[error("the Kerberos principal {0:?} is neither NAME@REALM nor NAME/HOST@REALM")]
    Malformed(String),
    #[error("no rule in sasl.kerberos.principal.to.local.rules matches the principal {0:?}")]
    NoRule(String),
    #[error(
        "sasl.kerberos.principal.to.local.rules maps {principal:?} to {name:?}, which is empty or \
         contains / or @"
    )]
    NotSimple { principal: String, name: String },
}

/// An ordered list of rules. The first that matches decides.
#[derive(Debug)]
pub struct ShortNames {
    default_realm: String,
    rules: Vec<Rule>,
}

impl ShortNames {
    /// Compiles the rules. `DEFAULT` matches the principals of `default_realm`.
    pub fn new(default_realm: &str, rules: &[&str]) -> Result<Self, RuleError> {
        let syntax = Regex::new(RULE).expect("the constant is a valid regular expression");
        let parse = |rule: &&str| match *rule {
            "DEFAULT" => Ok(Rule::Default),
            _ => Rewrite::parse(&syntax, rule).map(|rewrite| Rule::Rewrite(Box::new(rewrite))),
        };
        let rules = rules.iter().map(parse).collect::<Result<_, _>>()?;
        Ok(Self { default_realm: default_realm.to_owned(), rules })
    }

    /// The user name for `NAME@REALM` or `NAME/HOST@REALM`.
    pub fn short_name(&self, principal: &str) -> Result<String, NameError> {
        let parts = split(principal).ok_or_else(|| NameError::Malformed(principal.to_owned()))?;
        let name = self.rules.iter().find_map(|rule| match rule {
            Rule::Default => (parts[0] == self.default_realm).then(|| parts[1].to_owned()),
            Rule::Rewrite(rewrite) => rewrite.apply(&parts),
        });
        let name = name.ok_or_else(|| NameError::NoRule(principal.to_owned()))?;
        if name.is_empty() || name.contains(['/', '@']) {
            return Err(NameError::NotSimple { principal: principal.to_owned(), name });
        }
        Ok(name)
    }
}

/// The realm, followed by one or two components.
fn split(principal: &str) -> Option<Vec<&str>> {
    let (name, realm) = principal.split_once('@')?;
    let parts: Vec<_> = [realm].into_iter().chain(name.split('/')).collect();
    // A backslash escapes a separator, which would make the split ambiguous.
    let is_plain = |part: &&str| !part.is_empty() && !part.contains(['/', '@', '\\']);
    (parts.len() <= 3 && parts.iter().all(is_plain)).then_some(parts)
}

#[derive(Debug)]
enum Rule {
    Default,
    Rewrite(Box<Rewrite>),
}

#[derive(Debug)]
struct Rewrite {
    components: usize,
    format: Template,
    filter: Option<Regex>,
    substitution: Option<(Regex, Template)>,
    is_global: bool,
    change_case: fn(&str) -> String,
}

impl Rewrite {
    fn parse(syntax: &Regex, rule: &str) -> Result<Self, RuleError> {
        let malformed = || RuleError::Syntax { rule: rule.to_owned() };
        let found = syntax.captures(rule).ok_or_else(malformed)?;
        let part = |name: &str| found.name(name).map(|part| part.as_str());
        let compile = |pattern: &str| {
            Regex::new(pattern).map_err(|error| RuleError::Regex { rule: rule.to_owned(), error })
        };
        let template = |text: &str, last: usize| {
            Template::parse(text, last)
                .ok_or_else(|| RuleError::Reference { rule: rule.to_owned() })
        };

        let components = found["components"].parse().map_err(|_| malformed())?;
        let substitution = match part("pattern") {
            Some(pattern) => {
                let pattern = compile(pattern)?;
                let replacement = template(&found["replacement"], pattern.captures_len() - 1)?;
                Some((pattern, replacement))
            }
            None => None,
        };
        Ok(Self {
            components,
            format: template(&found["format"], components)?,
            filter: part("filter").map(|filter| compile(&format!("^(?:{filter})$"))).transpose()?,
            substitution,
            is_global: part("global").is_some(),
            change_case: match part("case") {
                Some("L") => str::to_lowercase,
                Some(_) => str::to_uppercase,
                None => str::to_owned,
            },
        })
    }

    fn apply(&self, parts: &[&str]) -> Option<String> {
        if parts.len() - 1 != self.components {
            return None;
        }
        let mut name = self.format.expand(|index| parts.get(index).copied());
        if self.filter.as_ref().is_some_and(|filter| !filter.is_match(&name)) {
            return None;
        }
        if let Some((pattern, replacement)) = &self.substitution {
            let limit = if self.is_global { 0 } else { 1 };
            let expand = |groups: &regex::Captures<'_>| {
                replacement.expand(|index| groups.get(index).map(|group| group.as_str()))
            };
            name = pattern.replacen(&name, limit, expand).into_owned();
        }
        Some((self.change_case)(&name))
    }
}

/// Text with `$N` references and backslash escapes, as in Java's replacement strings.
#[derive(Debug)]
struct Template(Vec<Piece>);

#[derive(Debug)]
enum Piece {
    Literal(char),
    Reference(usize),
}

impl Template {
    /// Fails if a reference is incomplete or greater than `last`.
    fn parse(text: &str, last: usize) -> Option<Self> {
        let digit = |c: &char| c.to_digit(10).map(|digit| digit as usize);
        let (mut chars, mut pieces) = (text.chars().peekable(), Vec::new());
        while let Some(c) = chars.next() {
            pieces.push(match c {
                '\\' => Piece::Literal(chars.next()?),
                '$' => {
                    let mut index = digit(&chars.next()?).filter(|index| *index <= last)?;
                    // Further digits belong to the reference only while it stays in range.
                    while let Some(longer) = chars
                        .peek()
                        .and_then(|c| index.checked_mul(10)?.checked_add(digit(c)?))
                        .filter(|longer| *longer <= last)
                    {
                        index = longer;
                        chars.next();
                    }
                    Piece::Reference(index)
                }
                _ => Piece::Literal(c),
            });
        }
        Some(Self(pieces))
    }

    fn expand<'a>(&self, value: impl Fn(usize) -> Option<&'a str>) -> String {
        let mut text = String::new();
        for piece in &self.0 {
            match piece {
                Piece::Literal(c) => text.push(*c),
                Piece::Reference(index) => text.push_str(value(*index).unwrap_or_default()),
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn map(rules: &str, principal: &str) -> Result<String, NameError> {
        let rules: Vec<_> = rules.split(',').collect();
        ShortNames::new("HOME.TEST", &rules).unwrap().short_name(principal)
    }

    #[test]
    fn the_first_matching_rule_decides() {
        let cases = [
            ("DEFAULT", "alice@HOME.TEST", "alice"),
            ("DEFAULT", "kafka/node1@HOME.TEST", "kafka"),
            (r"RULE:[1:$1@$0](.*@OTHER\.TEST)s/@.*//,DEFAULT", "bob@OTHER.TEST", "bob"),
            (r"RULE:[1:$1](adm)s/.*/root/,DEFAULT", "admin@HOME.TEST", "admin"),
            (r"RULE:[1:x],RULE:[2:$2-$1],DEFAULT", "app/east@HOME.TEST", "east-app"),
            (r"RULE:[1:$1]s/svc\.(.*)/$1_0$10/", "svc.pay@HOME.TEST", "pay_0pay0"),
            (r"RULE:[1:$1]s/a/\$/", "banana@HOME.TEST", "b$nana"),
            ("RULE:[1:$1]s/a/o/g/U", "banana@HOME.TEST", "BONONO"),
            ("RULE:[2:$1](Web.*)s/App///L", "WebApp/host@OTHER.TEST", "web"),
            ("RULE:[1:$1]/L", "Alice@HOME.TEST", "alice"),
        ];
        for (rules, principal, expected) in cases {
            assert_eq!(map(rules, principal).as_deref(), Ok(expected), "{rules}");
        }
    }

    #[test]
    fn rejects_principals_without_a_simple_name() {
        assert!(matches!(map("DEFAULT", "alice@OTHER.TEST"), Err(NameError::NoRule(_))));
        for rules in ["RULE:[1:$1@$0],DEFAULT", "RULE:[1:]"] {
            assert!(matches!(map(rules, "alice@HOME.TEST"), Err(NameError::NotSimple { .. })));
        }
        for principal in ["alice", "a/b/c@HOME.TEST", r"a\/b@HOME.TEST", r"a\@b@HOME.TEST"] {
            assert!(matches!(map("DEFAULT", principal), Err(NameError::Malformed(_))));
        }
    }

    #[test]
    fn rejects_invalid_rules() {
        let error = |rule| ShortNames::new("HOME.TEST", &[rule]).unwrap_err();
        for rule in ["default", "DEFAULT/L", "RULE:[1:$1", "RULE:[:$1]", "RULE:[1:$1]s/a/b/L/g"] {
            assert!(matches!(error(rule), RuleError::Syntax { .. }), "{rule}");
        }
        for rule in ["RULE:[1:$2]", "RULE:[1:$]", "RULE:[1:$1]s/a/$1/"] {
            assert!(matches!(error(rule), RuleError::Reference { .. }), "{rule}");
        }
        assert!(matches!(error("RULE:[1:$1]([)"), RuleError::Regex { .. }));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn a_short_name_is_always_simple(
            rule in r"RULE:\[[0-3]:[$012a@\\]{0,4}\](\([a.*]{0,3}\))?(s/[a.()*]{0,4}/[$01a]{0,3}/g?)?(/[LU])?",
            principal in r"[aé\\/@]{1,3}(/a)?@[R/@]{1,2}",
        ) {
            let names = ShortNames::new("R", &[rule.as_str(), "DEFAULT"]);
            if let Ok(Ok(name)) = names.map(|names| names.short_name(&principal)) {
                prop_assert!(!name.is_empty() && !name.contains(['/', '@']));
            }
        }
    }
}
