//! Compares the operators with Kafka Streams' `TopologyTestDriver`, update by update.

use std::{env, fs, path::Path, process::Command};

use super::cases::Case;

/// `OTTLA_STREAMS_SEED` is the first seed, and `OTTLA_STREAMS_CASES` the number of cases.
#[test]
#[ignore = "needs Java, and Kafka Streams' jars in OTTLA_STREAMS_LIB"]
fn random_cases_match_the_streams_oracle() {
    let setting = |name, default: u64| env::var(name).map_or(default, |n| n.parse().unwrap());
    let first = setting("OTTLA_STREAMS_SEED", 0);
    let seeds = first..first + setting("OTTLA_STREAMS_CASES", 320);
    let cases: Vec<Case> = seeds.clone().map(Case::random).collect();
    let directory = tempfile::tempdir().unwrap();
    let input = directory.path().join("cases.txt");
    fs::write(&input, cases.iter().map(Case::to_string).collect::<String>()).unwrap();

    let output = Command::new("java")
        .args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"])
        .arg(format!("{}/*", env::var("OTTLA_STREAMS_LIB").unwrap()))
        .arg(
            Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("../../tests/interop/sql/StreamsOracle.java"),
        )
        .arg(&input)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let output = String::from_utf8(output.stdout).unwrap();
    let results: Vec<&str> = output.split_terminator("end\n").collect();
    assert_eq!(results.len(), cases.len());

    let mut differences = Vec::new();
    for ((seed, case), expected) in seeds.zip(&cases).zip(results) {
        let (expected, actual): (Vec<_>, _) = (expected.lines().collect(), case.updates());
        if actual != expected {
            let same = actual.iter().zip(&expected).take_while(|(a, e)| a == e).count();
            differences.push(format!(
                "seed {seed}, {}: update {same} is {:?}, but Kafka Streams has {:?}",
                case.topology,
                actual.get(same),
                expected.get(same)
            ));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    let updates = output.lines().count() - cases.len();
    assert!(updates > 20 * cases.len(), "only {updates} updates were compared");
    println!("{updates} updates in {} cases are equal", cases.len());
}
