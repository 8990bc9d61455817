//! A result has the headers of the record that caused it.

use ottla_client::Header;

use super::{
    cases::{Case, plan},
    fixtures::{event, text},
};
use crate::{
    model::Headers,
    operators::{Driver, Options},
};

fn traced(id: impl ToString) -> Headers {
    Headers::new(vec![Header { name: "id".into(), value: Some(id.to_string().into()) }])
}

#[test]
fn every_operator_passes_on_the_headers_of_the_cause() {
    let (mut caused, mut held) = (0, 0);
    for seed in 0..100 {
        let case = Case::random(seed);
        let (mut driver, events) =
            (Driver::new(&plan(&case.topology), Options::default()), case.events());
        for (index, (source, event)) in events.iter().cloned().enumerate() {
            for (found, result) in driver.run(&[(source, traced(index), event)], false) {
                // A stream's value ends with its record's index, and a missing side is null.
                let sides = result.row.as_deref().filter(|_| case.topology.starts_with("streams"));
                let cause = match sides.map(|row| [text(&row[0]), text(&row[1])]) {
                    Some([only, "-"] | ["-", only]) => only[1..].parse().unwrap(),
                    _ => index,
                };
                assert_eq!(found.headers, traced(cause), "record {index} of {case}");
                *(if cause == index { &mut caused } else { &mut held }) += 1;
            }
            if index % 7 == 0 {
                driver.restart();
            }
        }
    }
    assert!(caused > 1000 && held > 10, "{caused}, {held}");
}

#[test]
fn a_coalesced_update_has_the_headers_of_its_last_record() {
    for topology in ["group", "session 5 0 - changes", "tables Left"] {
        let options = Options { cache_bytes: 1 << 20, ..Options::default() };
        let mut driver = Driver::new(&plan(topology), options);
        let records = [("a 1 1", 1), ("b 2 1", 2), ("a 3 1", 3)];
        let records = records.map(|(line, id)| ("L", traced(id), event(line)));
        assert!(driver.run(&records, false).is_empty());
        let headers = driver.run(&[], true).into_iter().map(|(cause, _)| cause.headers);
        assert_eq!(Vec::from_iter(headers), [traced(2), traced(3)], "{topology}");
    }
}

#[test]
fn a_join_stores_headers_only_while_it_holds_their_row() {
    let mut driver = Driver::new(&plan("streams Full 5 5 0"), Options::default());
    let mut send = |source, line| {
        driver.run(&[(source, traced("x"), event(line))], false);
        driver.restart();
        let entries = driver.stores[0].entries.iter().filter(|(key, _)| key[1] >= 10);
        Vec::from_iter(entries.map(|(key, value)| (key[1], value.to_vec())))
    };
    // Changelogs contain these bytes.
    let stored = |space| [(space, b"\x01\x02\x07\x02id\x08\x01x".to_vec())];
    assert_eq!(send("L", "a 1 10"), stored(10));
    assert_eq!(send("R", "a 2 11"), []);
    assert_eq!(send("R", "b 3 12"), stored(11));
    assert_eq!(send("L", "c 4 99"), stored(10));
}
