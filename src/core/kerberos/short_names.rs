//! Maps Kerberos principals to user names by `sasl.kerberos.principal.to.local.rules`.

use regex::Regex;

use crate::base::java_regex::{Replacement, RulePattern, TooComplex};

const KEY: &str = "sasl.kerberos.principal.to.local.rules";

/// The syntax of every rule but `DEFAULT`.
const RULE: &str = concat!(
    r"^RULE:\[(?<components>[0-9]+):(?<format>[^\]]*)\]",
    r"(?:\((?<filter>[^)]*)\))?",
    r"(?:s/(?<pattern>[^/]*)/(?<replacement>[^/]*)/(?<global>g)?)?",
    r"/?(?<case>[LU])?$",
);

/// A rule that cannot be used.
#[derive(Debug, thiserror::Error)]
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
    #[error("a pattern in {KEY} backtracks too much for the principal {0:?}; simplify it")]
    TooComplex(String),
}

/// An ordered list of rules. The first that matches decides.
#[derive(Debug)]
pub struct ShortNames {
    default_realm: String,
    rules: Vec<Rule>,
}

impl ShortNames {
    /// Compiles the rules and logs their warnings. `DEFAULT` matches the principals of
    /// `default_realm`.
    pub fn new(default_realm: &str, rules: &[&str]) -> Result<Self, RuleError> {
        let rules = parse_rules(rules, &mut |warning| tracing::warn!("{warning}"))?;
        Ok(Self { default_realm: default_realm.to_owned(), rules })
    }

    /// The warnings that [`Self::new`] logs.
    #[must_use]
    pub fn warnings(rules: &[&str]) -> Vec<String> {
        let mut warnings = Vec::new();
        drop(parse_rules(rules, &mut |warning| warnings.push(warning)));
        warnings
    }

    /// The user name for `NAME@REALM` or `NAME/HOST@REALM`.
    pub fn short_name(&self, principal: &str) -> Result<String, NameError> {
        let parts = split(principal).ok_or_else(|| NameError::Malformed(principal.to_owned()))?;
        let name = self.rules.iter().find_map(|rule| match rule {
            Rule::Default => (parts[0] == self.default_realm).then(|| Ok(parts[1].to_owned())),
            Rule::Rewrite(rewrite) => rewrite.apply(&parts).transpose(),
        });
        let name = name.ok_or_else(|| NameError::NoRule(principal.to_owned()))?;
        let name = name.map_err(|TooComplex| NameError::TooComplex(principal.to_owned()))?;
        if name.is_empty() || name.contains(['/', '@']) {
            return Err(NameError::NotSimple { principal: principal.to_owned(), name });
        }
        Ok(name)
    }
}

fn parse_rules(rules: &[&str], warn: &mut dyn FnMut(String)) -> Result<Vec<Rule>, RuleError> {
    let syntax = Regex::new(RULE).expect("the constant is a valid regular expression");
    let parse = |rule: &&str| {
        if *rule == "DEFAULT" {
            return Ok(Rule::Default);
        }
        let rewrite = Rewrite::parse(&syntax, rule)?;
        rewrite.warnings().for_each(&mut *warn);
        Ok(Rule::Rewrite(Box::new(rewrite)))
    };
    rules.iter().map(parse).collect()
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
    format: Replacement,
    filter: Option<RulePattern>,
    substitution: Option<(RulePattern, Replacement)>,
    is_global: bool,
    change_case: fn(&str) -> String,
}

impl Rewrite {
    fn parse(syntax: &Regex, rule: &str) -> Result<Self, RuleError> {
        let malformed = || RuleError::Syntax { rule: rule.to_owned() };
        let found = syntax.captures(rule).ok_or_else(malformed)?;
        let part = |name: &str| found.name(name).map(|part| part.as_str());
        let compile = |pattern: &str| {
            RulePattern::new(pattern)
                .map_err(|error| RuleError::Regex { rule: rule.to_owned(), error })
        };
        let bad_reference = |_| RuleError::Reference { rule: rule.to_owned() };

        let components: u16 = found["components"].parse().map_err(|_| malformed())?;
        // A format has no escapes.
        let format = found["format"].replace('\\', r"\\");
        let format = Replacement::parse(&format, (0..=components).map(|_| None::<&str>));
        let substitution = match part("pattern") {
            Some(pattern) => {
                let pattern = compile(pattern)?;
                let replacement = Replacement::parse(&found["replacement"], pattern.names());
                Some((pattern, replacement.map_err(bad_reference)?))
            }
            None => None,
        };
        Ok(Self {
            components: components.into(),
            format: format.map_err(bad_reference)?,
            filter: part("filter").map(compile).transpose()?,
            substitution,
            is_global: part("global").is_some(),
            change_case: match part("case") {
                Some("L") => str::to_lowercase,
                Some(_) => str::to_uppercase,
                None => str::to_owned,
            },
        })
    }

    fn apply(&self, parts: &[&str]) -> Result<Option<String>, TooComplex> {
        if parts.len() - 1 != self.components {
            return Ok(None);
        }
        let mut name: String = self.format.expand(|index| parts.get(index).copied()).collect();
        if let Some(filter) = &self.filter
            && !filter.matches(&name)?
        {
            return Ok(None);
        }
        if let Some((pattern, replacement)) = &self.substitution {
            let limit = if self.is_global { usize::MAX } else { 1 };
            name = pattern.replace(&name, replacement, limit)?;
        }
        Ok(Some((self.change_case)(&name)))
    }

    fn warnings(&self) -> impl Iterator<Item = String> {
        let substituted = self.substitution.as_ref().map(|(pattern, _)| pattern);
        self.filter.iter().chain(substituted).filter_map(|pattern| pattern.warning(KEY))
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

    /// A rule, a principal and its short name.
    const JAVA_EXAMPLES: &[(&str, &str, &str)] = &[
        (r"RULE:[1:$1@$0]([\w-.]+\Q@A.B\E)s/@.*//", "app-1.eu@A.B", "app-1.eu"),
        (r"RULE:[1:$1](\w+)", "jörg@R", "rejected"),
        (r"RULE:[1:$1]s/(?<=-)(?<n>\p{Digit})/${n}0/g", "a1-2-3@R", "a1-20-30"),
        ("RULE:[1:$1]s/.*/x/g", "ann@R", "xx"),
        (r"RULE:[1:CORP\$1]", "ann@R", r"CORP\ann"),
    ];

    #[test]
    fn rules_have_javas_meaning() {
        for (rule, principal, expected) in JAVA_EXAMPLES {
            assert_eq!(map(rule, principal).as_deref().unwrap_or("rejected"), *expected, "{rule}");
            assert_eq!(ShortNames::warnings(&[rule]), [""; 0]);
        }
        assert_eq!(ShortNames::warnings(&["RULE:[1:$1]s/(.*)+/$1/"]).len(), 1);
    }

    #[test]
    #[ignore = "needs Java and Kafka's jars in OTTLA_KAFKA_LIB; scripts/test runs it"]
    fn kafka_tool_gives_the_same_names() {
        crate::base::java_regex::tests::kafka_tool::check_examples("kerberos", JAVA_EXAMPLES);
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
