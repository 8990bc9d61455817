//! Upkeep of tables in a directory.

use std::{ops::Range, path::Path};

use super::*;
use crate::{
    catalog::TableName,
    commit::{
        fixtures::{append, assert_rows, create, directory_catalog, files, schema, source, write},
        select_merge,
    },
    spec::Literal,
};

/// Commits each record alone, with a round of upkeep after it.
async fn fill(writer: &TableWriter, offsets: Range<i64>) {
    let mut rounds = Rounds::new(writer.clone(), Policy::default());
    writer.claim(&[source(0)]).await.unwrap();
    for offset in offsets {
        append(writer, 0, offset..offset + 1).await.unwrap();
        rounds.run(&Semaphore::new(1)).await.unwrap();
    }
}

#[test]
fn merges_double_a_file_and_stay_within_the_limit() {
    let select = |sizes: &[i64]| select_merge(sizes.iter().copied(), 3, 100);
    assert_eq!([select(&[1, 1]), select(&[1, 1, 3]), select(&[1, 1, 2, 9])], [0, 0, 3]);
    assert_eq!([select(&[40, 40, 40]), select(&[10; 20]), select(&[1, 60, 60])], [2, 10, 0]);
    assert_eq!(select(&[1, 1, 1, 99]), 3);
}

#[tokio::test]
async fn only_this_connectors_unreferenced_files_are_deleted() {
    let root = tempfile::tempdir().unwrap();
    let properties = [("ottla.history.max-snapshots", "2"), ("ottla.upkeep.grace-ms", "0")];
    let mut table = create(&directory_catalog(root.path()), "db.t", &properties).await;
    let [writer, other] = ["a", "b"].map(|name| TableWriter::new(table.clone(), name, None));
    other.claim(&[source(1)]).await.unwrap();
    append(&other, 1, 0..1).await.unwrap();
    writer.claim(&[source(0)]).await.unwrap();
    let foreign = write(&other, 1, 1..2).await.unwrap().data.path;
    let abandoned = write(&writer, 0, 0..1).await.unwrap().data.path;
    fill(&writer, 0..9).await;
    let pending = write(&writer, 0, 9..10).await.unwrap();
    fill(&writer, 0..0).await;
    let mut rounds = Rounds::new(writer.clone(), Policy::default());
    for _ in 0..2 {
        rounds.run(&Semaphore::new(1)).await.unwrap();
    }
    let exists = [&foreign, &pending.data.path, &abandoned].map(|path| Path::new(path).exists());
    assert_eq!(exists, [true, true, false]);
    assert_rows(&mut table, &[9, 1]).await;
    assert_eq!((files(&mut table).await.len(), table.metadata.snapshots.len()), (3, 2));
    let stored = table.storage.list(&writer.layout(&table.metadata).data).await.unwrap().unwrap();
    assert_eq!(stored.len(), 3, "{stored:?}");
}

#[tokio::test]
async fn merges_continue_if_the_small_files_exceed_the_memory() {
    let root = tempfile::tempdir().unwrap();
    let (catalog, name) = (directory_catalog(root.path()), TableName::parse("db.t").unwrap());
    let table = catalog.create_table(&name, schema(), &["partition".into()], [].into()).await;
    let writer = TableWriter::new(table.unwrap(), "a", None);
    writer.claim(&[source(0)]).await.unwrap();
    let mut written = Vec::new();
    for offset in 0..33 {
        let mut file = write(&writer, 0, offset..offset + 1).await.unwrap();
        file.data.partition = vec![Some(Literal::Long(3 - offset % 4))];
        written.push(file);
    }
    let memory = 12 * written[0].data.memory();
    writer.commit(written, &[(source(0), 33.into())].into()).await.unwrap();
    let (groups, _) =
        compact::plan(&writer, &Policy::default(), &writer.table(), memory).await.unwrap();
    assert_eq!(Vec::from_iter(groups.iter().map(|(_, files)| files.len())), [9]);
    assert!(groups[0].1.iter().all(|it| it.partition == [Some(Literal::Long(3))]));
}

mod timed {
    use super::*;

    /// Prints the least CPU time that PyIceberg needs to load each table and plan a scan.
    const PLAN: &str = "
import sys, time
from pyiceberg.table import StaticTable
def plan(location):
    start = time.process_time()
    assert list(StaticTable.from_metadata(location).scan().plan_files())
    return time.process_time() - start
print(*map(min, zip(*([plan(location) for location in sys.argv[1:]] for _ in range(30)))))
";

    #[tokio::test]
    #[ignore = "needs PyIceberg"]
    async fn planning_after_1000_commits_takes_at_most_twice_as_long_as_after_10() {
        let root = tempfile::tempdir().unwrap();
        let mut python = std::process::Command::new(std::env::var("OTTLA_TEST_PYTHON").unwrap());
        python.args(["-c", PLAN]);
        // A reader also parses each retained snapshot, and their number is the user's choice.
        let properties = [("ottla.history.max-snapshots", "100")];
        for commits in [10, 1000] {
            let mut table =
                create(&directory_catalog(root.path()), &format!("db.t{commits}"), &properties)
                    .await;
            fill(&TableWriter::new(table.clone(), "a", None), 0..commits).await;
            assert_rows(&mut table, &[commits]).await;
            python.arg(&table.metadata.location);
        }
        let output = python.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let text = String::from_utf8(output.stdout).unwrap();
        let seconds = Vec::from_iter(text.split_whitespace().map(|it| it.parse::<f64>().unwrap()));
        println!("planning takes {seconds:?} s");
        assert!(seconds[1] <= 2.0 * seconds[0]);
    }
}
