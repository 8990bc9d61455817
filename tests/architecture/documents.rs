//! Checks documents, the dashboard and the alerts against the code.

use std::{collections::BTreeSet, fs, path::Path};

use ottla_core::protocol::api::{APIS, NEW_APIS};

use crate::{
    crates::{crates_in, direct_dependencies},
    sources::{root, sources},
};

/// The rows of the tables in a section of a document, cell by cell.
fn rows(document: &str, section: &str) -> Vec<Vec<String>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(document);
    let text = fs::read_to_string(path).expect("a readable document");
    let (_, section) = text.split_once(&format!("\n## {section}\n")).expect("the section");
    let section = section.split("\n## ").next().unwrap_or(section);
    let rows = section.lines().filter_map(|line| line.strip_prefix('|')?.strip_suffix('|'));
    let cells = |row: &str| row.split('|').map(|cell| cell.trim().to_owned()).collect();
    rows.map(cells).collect()
}

#[test]
fn the_architecture_shows_the_folders_in_their_order() {
    let page = fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let (_, picture) = page.split_once("── broker/").expect("the picture of the folders");
    let lines = picture.lines().skip(1).map_while(|line| line.strip_prefix("│   "));
    let shown = lines.filter_map(|line| line.split_once("── ")?.1.split_once('/'));
    let mut below = crates_in("src/broker");
    let all = below.clone();
    for (name, _) in shown {
        assert!(below.remove(name), "{name} is not a crate, or is shown twice");
        for dependency in direct_dependencies(&format!("src/broker/{name}")).intersection(&all) {
            assert!(below.contains(dependency), "{name} is shown below {dependency}");
        }
    }
    assert!(below.is_empty(), "the picture lacks {below:?}");
}

#[test]
fn the_compatibility_page_lists_the_apis_that_are_served() {
    let listed: BTreeSet<(String, String)> = rows("docs/compatibility.md", "APIs")
        .iter()
        .skip(2)
        .flat_map(|row| row.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())))
        .filter(|(name, _)| !name.is_empty())
        .collect();
    let served = APIS.iter().map(|api| {
        let mut versions = api.min.to_string();
        if api.max > api.min {
            versions += &format!("–{}", api.max);
        }
        if api.advertised_min < api.min {
            versions += &format!(" (announced from {})", api.advertised_min);
        }
        (format!("{:?}", api.key), versions)
    });
    let new = NEW_APIS.iter().map(|(key, min, max)| {
        (format!("{key:?}"), if max > min { format!("{min}–{max}") } else { min.to_string() })
    });
    assert_eq!(listed, served.chain(new).collect());
}

/// The names of metrics in a text.
fn metrics(text: &str) -> BTreeSet<&str> {
    let is_part = |c: char| c == '_' || c.is_ascii_lowercase();
    let from = text.match_indices("ottla_").map(|(at, _)| &text[at..]);
    from.map(|rest| rest.split(|c| !is_part(c)).next().unwrap_or(rest)).collect()
}

#[test]
fn the_dashboard_the_alerts_and_kafkas_names_ask_for_metrics_that_exist() {
    let table = "src/broker/observability/kafka_names/table.rs";
    let mut sources = sources();
    sources.retain(|source| !source.is_test() && !Path::new(table).ends_with(&source.path));
    let known: BTreeSet<&str> = sources.iter().flat_map(|source| metrics(&source.text)).collect();
    for file in ["config/dashboard.json", "config/alerts.yml", table] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
        let text = fs::read_to_string(path).expect("a readable file");
        let asked = metrics(&text);
        assert!(asked.len() > 5, "{file} asks for {asked:?}");
        for name in asked {
            let exists = known.contains(name)
                || name.strip_suffix("_bucket").is_some_and(|histogram| known.contains(histogram));
            assert!(exists, "{file} asks for {name}, which no node shows");
        }
    }
}
