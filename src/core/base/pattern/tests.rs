use proptest::prelude::*;

use super::{PatternError::*, *};

#[test]
fn matches_whole_names_by_the_rules_of_re2() {
    let cases = [
        ("orders.*", "orders-eu", "my-orders"),
        ("a|b", "b", "ab"),
        ("", "", "a"),
        (r"\Qa.b\E-\d+", "a.b-12", "axb-12"),
        (r"\Qa.b", "a.b", "axb"),
        (r"\Qab\E+", "abb", "abab"),
        (r"\Q)|(.*", ")|(.*", "a"),
        ("a{,2}", "a{,2}", "aa"),
        ("a{01}", "a{01}", "a"),
        ("a{2,3}?", "aaa", "aaaa"),
        ("[a&&b]", "&", "c"),
        ("[]a-]+", "]-a", "b"),
        ("[[a]]", "a]", "a"),
        (r"[\w-.]+", "a-b.c", "a b"),
        ("[[:^alpha:][:upper:]]+", "A1", "a"),
        ("(?i)a(?-i:b)c", "AbC", "ABC"),
        ("((?i)a)b", "Ab", "AB"),
        ("(?i)[^k]", "a", "K"),
        (r"(?i)\x{212a}", "k", "a"),
        (r"\pL\p{Lu}\PL\p{^Greek}", "aB1x", "ab1x"),
        (r"\101\x42\_\<", "AB_<", "AB_"),
        (r"(?P<x>a)(?<y>b)\b", "ab", "a"),
        ("(?m)^a$", "a", "a\nb"),
        ("a+(?i)?", "", "b"),
        ("é|a", "a", "e"),
        ("[a-z._-]{1,1000}", "a.b", ""),
    ];
    for (pattern, matching, other) in cases {
        let compiled = Pattern::new(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
        assert!(compiled.matches(matching), "{pattern} must match {matching}");
        assert!(!compiled.matches(other), "{pattern} must not match {other}");
    }
}

#[test]
fn rejects_what_re2_rejects() {
    let cases = [
        ("(a", MissingParenthesis),
        ("a)|(.*", UnexpectedParenthesis),
        ("[", MissingBracket),
        ("[]", MissingBracket),
        ("[b-a]", InvalidRange),
        ("[[:nope:]]", InvalidRange),
        (r"\p{Alpha}", InvalidRange),
        (r"(a)\1", InvalidEscape),
        (r"\u0041", InvalidEscape),
        (r"\x{110000}", InvalidEscape),
        (r"a\Z", InvalidEscape),
        ("a\\", TrailingBackslash),
        ("(?=a)", UnsupportedSyntax),
        ("(?!a)", UnsupportedSyntax),
        ("(?x)a #", UnsupportedSyntax),
        ("(?i-)", UnsupportedSyntax),
        ("(?<!a)b", InvalidGroupName),
        ("(?<x>a)(?<x>b)", DuplicateGroupName),
        ("*", MissingRepeatArgument),
        ("a|+", MissingRepeatArgument),
        ("a*+", NestedRepeat),
        ("a{2}{3}", NestedRepeat),
        ("a{1001}", InvalidRepeatCount),
        ("a{2,1}", InvalidRepeatCount),
        ("a{99999999999}", InvalidRepeatCount),
    ];
    for (pattern, error) in cases {
        assert_eq!(Pattern::new(pattern).err(), Some(error), "{pattern}");
    }
}

#[test]
fn enforces_its_limits() {
    let nested = |depth| format!("{}a{}", "(b|c".repeat(depth), ")*".repeat(depth));
    assert!(Pattern::new(&nested(MAX_NESTING)).is_ok());
    assert_eq!(Pattern::new(&nested(MAX_NESTING + 1)).err(), Some(TooDeep));
    assert!(Pattern::new(&"a".repeat(MAX_PATTERN_BYTES)).is_ok());
    assert_eq!(Pattern::new(&"a".repeat(MAX_PATTERN_BYTES + 1)).err(), Some(TooLong));
    assert_eq!(Pattern::new("((a{1000}){1000}){1000}").err(), Some(TooLarge));
    // A backtracking matcher would not finish these.
    assert!(!Pattern::new("(a*)*b").unwrap().matches(&"a".repeat(249)));
    assert!(Pattern::new(r"((((\b){1000}){1000}){1000}){1000}a").unwrap().matches("a"));
}

proptest! {
    #[test]
    fn the_translation_is_always_well_formed(pattern in r"[ab()|*+?{}\[\]^$.\\:,1QEipé-]{0,12}") {
        if let Ok(translated) = translate::translate(&pattern) {
            let built = RegexBuilder::new(&translated).unicode(false).build();
            prop_assert!(!matches!(built, Err(regex::Error::Syntax(_))), "{translated}");
        }
    }

    #[test]
    fn quoted_text_matches_only_itself(text in "[ -DF-~]{0,12}") {
        let pattern = Pattern::new(&format!(r"\Q{text}\E")).unwrap();
        let longer = format!("{text}a");
        prop_assert!(pattern.matches(&text) && !pattern.matches(&longer));
    }
}
