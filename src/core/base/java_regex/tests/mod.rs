pub(crate) mod kafka_tool;

use proptest::{prelude::*, test_runner::RngSeed};

use super::*;

/// A pattern, a text and the result of [`evaluate`].
const LINEAR: &[(&str, &str, &str)] = &[
    (r"([\w-.]+)", "app-1.eu", "true <app-1.eu|app-1.eu>"),
    (r"\w+", "jörg", "false <j>ö<rg>"),
    (r"(?U)\w+", "jörg", "true <jörg>"),
    (r"\p{Alnum}+\d", "é1٣a1", "false é1٣<a1>"),
    (r"\Qa.\E+[\Q]-\E]", "a..-", "true <a..->"),
    ("(?i)ké", "KÉ\u{212a}éKé", "false KÉ\u{212a}é<Ké>"),
    ("(?iu)éi", "ÉıÉİ", "false <Éı><Éİ>"),
    ("[[:alpha:]]", ":b", "false <:>b"),
    ("[a-z&&[^b]]+", "abc", "false <a>b<c>"),
    ("[+--~~]+", ",~", "true <,~>"),
    (r"\<a\>\b", "<a>b", "false <<a>>b"),
    ("a{2}{3}", "aa", "true <aa>"),
    (".*", "ab", "true <ab><>"),
    (".", "\r\u{85}😀", "false \r\u{85}<😀>"),
    (r"\uD83D\uDE00\cA\e\R", "😀\x01\x1b\r\n", "true <😀\x01\x1b\r\n>"),
    ("(?x) a # comment\n [b c]+", "ab c", "false <ab> c"),
    ("a|ab", "ab", "true <a>b"),
];

const BACKTRACKING: &[(&str, &str, &str)] = &[
    (r"(?!admin)\w+", "admin", "false a<dmin>"),
    (r"(?<=CN=|O=)\w", "CN=a,O=b", "false CN=<a>,O=<b>"),
    (r"(?<x>\w)\k<x>\10", "aaa0", "true <aaa0|a>"),
    ("a*+a", "aa", "false aa"),
    ("(?>a|ab)c", "abc", "false abc"),
    ("a$", "a\r\n", "false <a>\r\n"),
];

/// Whether the pattern matches the whole text, and the text with each match and first group marked.
fn evaluate(rule: &RulePattern, text: &str) -> String {
    let marks = if rule.names().len() > 1 { "<$0|$1>" } else { "<$0>" };
    let marks = Replacement::parse(marks, rule.names()).unwrap();
    format!("{} {}", rule.matches(text).unwrap(), rule.replace(text, &marks, usize::MAX).unwrap())
}

fn error(pattern: &str) -> String {
    compile(pattern, 1 << 20).expect_err(pattern).to_string()
}

#[test]
fn patterns_have_javas_meaning() {
    for (pattern, text, expected) in [LINEAR, BACKTRACKING].concat() {
        assert_eq!(evaluate(&RulePattern::new(pattern).unwrap(), text), expected, "{pattern}");
    }
    for (pattern, text, expected) in LINEAR {
        let is_whole = whole(pattern).unwrap().is_match(text);
        assert_eq!(is_whole, expected.starts_with("true"), "{pattern}");
    }
    let regex = compile("a*", 1 << 20).unwrap();
    let found: Vec<_> = find_all(&regex, "aéa").map(|it| it.get_match().range()).collect();
    assert_eq!(found, [0..1, 1..1, 3..4, 4..4]);
}

#[test]
fn syntax_that_only_rust_has_keeps_its_meaning() {
    for pattern in [r"(?P<n>\w)", r"(?<a_b>\w)", r"\p{Greek}", r"\u{3a9}", "Ω**", r"\b{start}Ω"] {
        assert!(whole(pattern).unwrap().is_match("Ω"), "{pattern}");
        assert_eq!(RulePattern::new(pattern).unwrap().matches("Ω"), Ok(true), "{pattern}");
        assert!(compile(pattern, 1 << 20).is_ok(), "{pattern}");
        assert_eq!(warning("key", pattern), None);
    }
}

#[test]
fn only_a_meaning_that_differs_from_kafkas_is_reported() {
    for pattern in ["^CN=(.*?),OU=[^,]+$", r"\w+", "(?i)é", "[[:alpha:]]", "a{2}{3}"] {
        assert_eq!(warning("key", pattern), None, "{pattern}");
    }
    assert!(warning("key", "a++").unwrap().contains("is read in Rust's syntax"));
}

#[test]
fn errors_name_the_cause_or_the_limit() {
    let nested = |depth| format!("{}a{}", "(a|b".repeat(depth), ")*".repeat(depth));
    assert!(compile(&nested(50), 1 << 20).is_ok());
    for (pattern, expected) in [
        ("(", "unclosed group"),
        ("a)|(b", "unopened group"),
        ("(?<=a)b", "look-around is not supported"),
        (r"(a)\1", "a backreference is not supported"),
        ("a++", "a possessive quantifier is not supported"),
        (r"\p{InGreek}", "a Unicode block is not supported"),
        (&nested(51), "nested more than 50 deep"),
        (&format!("[{}a]", "a&&".repeat(51)), "nested more than 50 deep"),
        (&"a".repeat(8193), "longer than 8192 bytes"),
        (&r"\pL".repeat(300), "expand to more than"),
        ("(a{1000}){1000}", "size limit"),
    ] {
        assert!(error(pattern).contains(expected), "{expected}: {}", error(pattern));
    }
    assert!(whole("a)|(b").is_err());
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_translation_is_valid_and_what_rust_accepts_loads(
        pattern in r"([aé1\[\]^&(){},|*+?$. #-]|\\[bdQExu0pZ]|\(\?[ixm]?[:)]){0,7}",
    ) {
        if let Ok(translation) = translate::translate(&pattern, Engine::Linear) {
            prop_assert!(is_rust(&translation.text), "{}", translation.text);
        }
        if is_rust(&pattern) && is_rust(&anchored(&pattern)) {
            prop_assert!(whole(&pattern).is_ok() && RulePattern::new(&pattern).is_ok());
        }
    }

    #[test]
    fn quoted_text_matches_only_itself(text in "[^E]{0,8}") {
        let regex = whole(&format!(r"(?x)\Q{text}\E")).unwrap();
        prop_assert!(regex.is_match(&text) && !regex.is_match(&(text + "a")));
    }
}
