//! Checks that configs as people write them pass validation.

use std::collections::BTreeMap;

use super::support::{environment, raw};
use crate::task::check;

#[test]
fn configs_like_those_of_public_examples_are_accepted() {
    let (catalog, mut named, mut failures) =
        (ottla_connect_plugins::catalog(), BTreeMap::new(), Vec::new());
    for block in include_str!("examples.txt").split("\n\n").skip(1) {
        let (heading, body) = block.split_once('\n').unwrap();
        if heading.starts_with('@') {
            named.insert(heading, body);
            continue;
        }
        let (rejected, pairs): (Vec<_>, Vec<_>) = (body.split_whitespace())
            .map(|word| if word.starts_with('@') { named[word] } else { word })
            .partition(|word| word.starts_with('!'));
        let config = raw(&format!("name=example {}", pairs.join(" ")));
        let errors = check(&catalog, &environment(), true, &config).validation.errors;
        if !errors.iter().map(|error| &*error.key).eq(rejected.iter().map(|key| &key[1..])) {
            failures.push(format!("{heading}: {errors:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
