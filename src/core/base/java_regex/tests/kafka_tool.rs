//! Compares patterns with `java.util.regex`. `OTTLA_PATTERNS` sets the number of random ones.

use std::process::Command;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::*;

/// The results of `PatternOracle.java` for pairs of a pattern and a text.
pub(crate) fn java(kind: &str, cases: &[(&str, &str)]) -> Vec<String> {
    let jars = std::env::var("OTTLA_KAFKA_LIB").expect("OTTLA_KAFKA_LIB names Kafka's jars");
    let hex = |text: &str| text.bytes().map(|byte| format!("{byte:02x}")).collect::<String>();
    let lines = cases.iter().map(|(pattern, text)| format!("{} {}\n", hex(pattern), hex(text)));
    let input = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&input, lines.collect::<String>()).unwrap();
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/base/java_regex/tests/PatternOracle.java");
    let mut command = Command::new("java");
    command.args(["-cp", &format!("{jars}/*"), source, kind]).arg(input.path());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let output = String::from_utf8(output.stdout).unwrap();
    let results: Vec<_> = output.split_terminator('\0').map(str::to_owned).collect();
    assert_eq!(results.len(), cases.len());
    results
}

/// Checks that a table of patterns, texts and results holds in Java.
pub(crate) fn check_examples(kind: &str, examples: &[(&str, &str, &str)]) {
    let cases: Vec<_> = examples.iter().map(|(pattern, text, _)| (*pattern, *text)).collect();
    let results = examples.iter().zip(java(kind, &cases));
    let wrong: Vec<_> = results.filter(|((.., expected), found)| expected != found).collect();
    assert!(wrong.is_empty(), "{wrong:?}");
}

/// Checks each pattern against its texts, and returns how many patterns both sides accept.
fn compare(patterns: &[(String, Vec<String>)]) -> usize {
    let cases =
        patterns.iter().flat_map(|(pattern, texts)| texts.iter().map(|it| (&**pattern, &**it)));
    let mut results = java("pattern", &cases.collect::<Vec<_>>()).into_iter();
    let (mut compared, mut wrong) = (0, Vec::new());
    for (pattern, texts) in patterns {
        let expected: Vec<_> = results.by_ref().take(texts.len()).collect();
        match (translate::translate(pattern, Engine::Backtracking), expected[0] == "rejected") {
            (Err(SyntaxError::Invalid(_)), true) | (Err(SyntaxError::Unsupported(_)), _) => {}
            (Ok(translation), false) if translation.has_empty_loop => {}
            (Ok(_), false) => match RulePattern::new(pattern) {
                Ok(rule) => {
                    compared += 1;
                    let found = texts.iter().map(|text| (text, evaluate(&rule, text)));
                    let difference = found.zip(&expected).find(|((_, ours), java)| ours != *java);
                    wrong.extend(difference.map(|it| format!("{pattern:?}: {it:?}")));
                }
                Err(error) => wrong.push(format!("{pattern:?}: {error}")),
            },
            (ours, _) => wrong.push(format!("{pattern:?}: {:?}, {:?}", ours.err(), expected[0])),
        }
    }
    assert!(wrong.is_empty(), "{} of {compared}:\n{}", wrong.len(), wrong.join("\n"));
    compared
}

#[test]
#[ignore = "needs Java and Kafka's jars in OTTLA_KAFKA_LIB; scripts/test runs it"]
fn the_examples_hold_in_java() {
    check_examples("pattern", &[LINEAR, BACKTRACKING].concat());
}

#[test]
#[ignore = "needs Java and Kafka's jars in OTTLA_KAFKA_LIB; scripts/test runs it"]
fn properties_have_the_members_that_they_have_in_java() {
    let names = "Alnum Alpha Blank Cntrl Digit Graph Lower Print Punct Space Upper XDigit ASCII L \
        Lu Ll Lt LC LD L1 Mn N Nd P Sc Zl C Cf Cs all IsL IsLatin sc=Grek gc=Lu IsAlphabetic \
        IsAssigned IsHex_Digit IsIdeographic IsJoin_Control IsLetter IsNoncharacter_Code_Point \
        IsTitlecase IsWord javaDefined javaISOControl javaSpaceChar javaWhitespace javaLowerCase";
    let text: String = ('\x01'..='\u{17f}')
        .chain("ǅΩ٣中Ａ€\u{301}\u{200d}\u{2007}\u{2028}\u{fdd0}😀".chars())
        .collect();
    let with_flags = |name| ["", "(?i)", "(?U)"].map(|flags| format!(r"{flags}\p{{{name}}}+"));
    let patterns = names.split(' ').flat_map(with_flags).map(|it| (it, vec![text.clone()]));
    let patterns: Vec<_> = patterns.collect();
    assert_eq!(compare(&patterns), patterns.len());
}

#[test]
#[ignore = "needs Java and Kafka's jars in OTTLA_KAFKA_LIB; scripts/test runs it"]
fn random_patterns_match_as_in_java() {
    let count = std::env::var("OTTLA_PATTERNS").map_or(600, |count| count.parse().unwrap());
    let mut rng = StdRng::seed_from_u64(1);
    let alphabet: Vec<_> = "aaaaabbbbAB1éÉ-.&] \n\r\u{2028}".chars().collect();
    let text = |rng: &mut StdRng| -> String {
        (0..rng.random_range(0..6)).map(|_| alphabet.choose(rng).unwrap()).collect()
    };
    let case = |_| (random_pattern(&mut rng, 2), (0..12).map(|_| text(&mut rng)).collect());
    assert!(compare(&(0..count).map(case).collect::<Vec<_>>()) > count / 3);
}

/// It has no `\b`, whose meaning depends on Java's version. No atomic part has a group, because
/// Java keeps its capture after a failed attempt.
fn random_pattern(rng: &mut StdRng, depth: usize) -> String {
    let pick = |rng: &mut StdRng, words: &'static str| {
        words.split(' ').collect::<Vec<_>>().choose(rng).unwrap().replace('␣', " ")
    };
    let characters = r"a a a b b A 1 é É - . . ␣ ] \w \W \d \s \S \h \v \. \x61 \0142 \u00e9 \n \Qa.\E \p{Lower}";
    let mut pattern = String::new();
    for _ in 0..rng.random_range(1..4) {
        pattern += &match rng.random_range(0..12) {
            0 | 1 if depth > 0 => {
                let open = pick(rng, "( ( ( ( (?: (?: (?i: (?<n>");
                format!("{open}{})", random_pattern(rng, depth - 1))
            }
            2 | 3 => {
                let operators = "- - ^ && a-z A-b [ab] [^a] ~~ :";
                let member = |_| {
                    let words = if rng.random() { characters } else { operators };
                    pick(rng, words)
                };
                format!("[{}]", (0..4).map(member).collect::<String>())
            }
            4 => pick(rng, r"^ $ $ \A \z \Z | | | } { ) \y (?=a) (?!b) (?<=a) (?<!a|bb) (?>a|ab)"),
            5 => pick(rng, "(?i) (?iu) (?-i) (?m) (?m)^ (?m)$ (?s) (?d) (?x) |"),
            _ => pick(rng, characters),
        };
        if rng.random_range(0..3) == 0 {
            pattern += &pick(rng, "* * + + ? *? +? ?? {2} {1,2} {0,2}? {1,} {2}{3}");
        } else if !pattern.ends_with(')') && rng.random_range(0..12) == 0 {
            pattern += &pick(rng, "*+ ?+");
        }
    }
    pattern
}
