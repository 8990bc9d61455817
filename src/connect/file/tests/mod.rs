//! Tests of the file connectors on temporary directories.

mod encodings;
mod rotations;

use std::{
    fs,
    io::Write,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::Arc,
};

use ottla_client::Partition;
use ottla_connect_api::*;
use ottla_core::base::TokioClock;
use serde_json::json;
use tempfile::TempDir;

use super::{sink::FileSink, source::FileSource};

/// A temporary directory, of which only `allowed` is allowed.
struct Files(TempDir);

impl Files {
    fn new() -> Self {
        let files = Self(TempDir::new().unwrap());
        fs::create_dir(files.path("allowed")).unwrap();
        fs::create_dir(files.path("other")).unwrap();
        fs::write(files.path("other/f"), "private\n").unwrap();
        files
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn context(&self, connector: &dyn Connector, file: &Path) -> TaskContext {
        self.context_with(connector, file, &[])
    }

    fn context_with(
        &self,
        connector: &dyn Connector,
        file: &Path,
        more: &[(&str, &str)],
    ) -> TaskContext {
        let keys = [
            ("file", file.to_str().unwrap()),
            ("topic", "t"),
            ("batch.size", "3"),
            ("ottla.max.line.bytes", "300000"),
        ];
        let raw = keys.iter().chain(more).map(|&(key, value)| (key.into(), value.into())).collect();
        let sandbox = Sandbox { directories: vec![self.path("allowed")], ..Sandbox::default() };
        TaskContext::unstored(
            TaskId { connector: "c".into(), task: 0 },
            connector.definition().parse(raw).unwrap(),
            Environment { sandbox: sandbox.into(), clock: TokioClock::starting_at(7) },
        )
    }

    async fn source(&self, file: &Path, position: u64) -> Box<dyn SourceTask> {
        let offset = SourceOffset::from_iter([("position".into(), position.into())]);
        let offsets = [(SourcePartition::new(&json!({"filename": file})), offset)];
        FileSource
            .start(String::new(), self.context(&FileSource, file), offsets.into())
            .await
            .unwrap()
    }
}

/// A source of `allowed/app.log`, with what it has committed.
struct Tail {
    files: Files,
    log: PathBuf,
    keys: Vec<(&'static str, &'static str)>,
    task: Option<Box<dyn SourceTask>>,
    offsets: SourceOffsets,
    lines: Vec<String>,
    bad_records: Vec<BadRecord>,
    report: Report,
}

impl Tail {
    fn new() -> Self {
        let (files, (keys, task, offsets, lines, bad_records, report)) =
            (Files::new(), Default::default());
        Self {
            log: files.path("allowed/app.log"),
            files,
            keys,
            task,
            offsets,
            lines,
            bad_records,
            report,
        }
    }

    /// Starts the task if it is stopped.
    async fn poll(&mut self) -> Result<()> {
        if self.task.is_none() {
            let context = self.files.context_with(&FileSource, &self.log, &self.keys);
            self.report = context.report.clone();
            self.task = Some(FileSource.start(String::new(), context, self.offsets.clone()).await?);
        }
        let batch = self.task.as_mut().unwrap().poll().await?;
        self.lines.extend(batch.records.iter().map(|it| it.value.value.as_str().unwrap().into()));
        self.bad_records.extend(batch.bad_records);
        self.offsets.extend(batch.offsets);
        Ok(())
    }

    /// Polls for this many seconds of the paused clock, and returns the new lines joined by `|`.
    async fn read(&mut self, seconds: u64) -> String {
        for _ in 0..seconds {
            for _ in 0..3 {
                self.poll().await.unwrap();
            }
            tokio::time::advance(std::time::Duration::from_millis(700)).await;
        }
        std::mem::take(&mut self.lines).join("|")
    }

    /// Resumes as if release 0.2.0 had stopped at `position`.
    fn resume_at(&mut self, position: u64) {
        let offset = SourceOffset::from_iter([("position".into(), position.into())]);
        self.offsets = [(SourcePartition::new(&json!({"filename": self.log})), offset)].into();
        self.task = None;
    }

    fn report(&self) -> Report {
        self.report.clone()
    }

    fn problems(&self) -> String {
        self.report().problems().into_values().collect()
    }
}

fn append(path: &Path, bytes: &[u8]) {
    fs::File::options().create(true).append(true).open(path).unwrap().write_all(bytes).unwrap();
}

/// The lines of one poll joined by `|`, then `@` and the new position if there is one.
async fn poll(task: &mut Box<dyn SourceTask>) -> String {
    let batch = task.poll().await.unwrap();
    let lines: Vec<_> = batch.records.iter().map(|r| r.value.value.as_str().unwrap()).collect();
    let positions = batch.offsets.values().map(|offset| format!("@{}", offset["position"]));
    lines.join("|") + &positions.collect::<String>()
}

#[tokio::test(start_paused = true)]
async fn the_source_returns_complete_lines_and_resumes_at_a_byte_position() {
    let files = Files::new();
    let file = files.path("allowed/f");
    let mut task = files.source(&file, 0).await;
    assert_eq!(poll(&mut task).await, "");
    append(&file, b"\xc3\xa9\n\nb\r\nc\rde\npart");
    assert_eq!(poll(&mut task).await, "é||b@7");
    assert_eq!(poll(&mut task).await, "c|de@12");
    append(&file, b"ia");
    assert_eq!(poll(&mut task).await, "");
    append(&file, b"l\r");
    assert_eq!(poll(&mut task).await, "partial@20");
    append(&file, b"\n");
    assert_eq!(poll(&mut task).await, "@21");
    assert_eq!(poll(&mut files.source(&file, 7).await).await, "c|de|partial@21");
}

#[tokio::test(start_paused = true)]
async fn a_line_above_the_limit_fails_after_the_lines_before_it() {
    let files = Files::new();
    let (file, longest) = (files.path("allowed/f"), "x".repeat(300_000));
    append(&file, format!("{longest}\n{longest}y\n").as_bytes());
    let mut task = files.source(&file, 0).await;
    assert_eq!(poll(&mut task).await, longest + "@300001");
    let error = task.poll().await.unwrap_err();
    assert!(matches!(&error, Error::Fatal(text) if text.contains("position 300001")), "{error}");
}

#[tokio::test(start_paused = true)]
async fn only_regular_files_in_allowed_directories_are_accepted() {
    let files = Files::new();
    symlink(files.path("other/f"), files.path("allowed/link")).unwrap();
    symlink(files.path("other/missing"), files.path("allowed/dangling")).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, files.path("allowed/fifo"), 0o600.into()).unwrap();
    let names = ["../other/f", "link", "dangling", "fifo", "."];
    for file in names.map(|name| files.path("allowed").join(name)) {
        let context = files.context(&FileSink, &file);
        assert_eq!(FileSink.validate(&context.config, &context.environment).await.errors.len(), 1);
        assert!(
            matches!(FileSink.start(context, History::default()).await, Err(Error::Fatal(_))),
            "{file:?}"
        );
        let started = FileSource.start(
            String::new(),
            files.context(&FileSource, &file),
            SourceOffsets::new(),
        );
        assert!(matches!(started.await, Err(Error::Fatal(_))), "{file:?}");
    }
    assert_eq!(FileSink.definition().validate(&RawConfig::new()).errors[0].key, "file");
}

#[tokio::test(start_paused = true)]
async fn a_link_or_fifo_that_appears_after_the_start_is_not_read() {
    let files = Files::new();
    fs::create_dir(files.path("allowed/d")).unwrap();
    let mut tasks = Vec::new();
    for name in ["allowed/f", "allowed/d/f", "allowed/fifo"] {
        tasks.push(files.source(&files.path(name), 0).await);
    }
    symlink(files.path("other/f"), files.path("allowed/f")).unwrap();
    fs::remove_dir(files.path("allowed/d")).unwrap();
    symlink(files.path("other"), files.path("allowed/d")).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, files.path("allowed/fifo"), 0o600.into()).unwrap();
    for mut task in tasks {
        assert!(matches!(task.poll().await, Err(Error::Fatal(_))));
    }
}

#[test]
fn submitted_offsets_are_checked() {
    let check = |partition, offset: serde_json::Value| {
        FileSource.check_offset(&SourcePartition::new(&partition), offset.as_object()).is_ok()
    };
    assert!(check(json!({"filename": "f"}), json!({"position": 3})));
    assert!(check(json!({"other": 1}), json!(null)));
    assert!(!check(json!({"other": 1}), json!({"position": 3})));
    assert!(!check(json!({"filename": "f"}), json!({"position": -1})));
    assert!(!check(json!({"filename": "f"}), json!({"position": "3"})));
}

#[tokio::test]
async fn the_sink_appends_lines_follows_a_rotation_and_commits_nothing_for_a_deleted_file() {
    let files = Files::new();
    let file = files.path("allowed/f");
    append(&file, b"torn");
    let partition = Partition::new("t", 0);
    let record = |value| SinkRecord {
        origin: Origin { partition: partition.clone(), offset: 0 },
        record: Record { value, ..Record::default() },
    };
    let schema = Schema::new(Type::Struct(vec![Field::new("id", Schema::new(Type::Int32))]));
    let values = [
        Data::schemaless("é".into()),
        Data::default(),
        Data::new(Arc::new(schema), Value::Struct(vec![Value::Int32(1)])),
    ];
    let records = Vec::from(values.map(record));
    let consumed = SinkOffsets::from([(partition.clone(), 3)]);

    let mut task =
        FileSink.start(files.context(&FileSink, &file), History::default()).await.unwrap();
    assert_eq!(task.put(records.clone(), false).await, Ok(Vec::new()));
    assert_eq!(task.pre_commit(&consumed).await, Ok(consumed.clone()));
    assert_eq!(fs::read_to_string(&file).unwrap(), "torn\né\nnull\nStruct{id=1}\n");

    append(&file, b"torn by another task");
    task.put(records[..1].to_vec(), false).await.unwrap();
    fs::rename(&file, files.path("allowed/f.1")).unwrap();
    task.put(records, false).await.unwrap();
    assert!(fs::read_to_string(files.path("allowed/f.1")).unwrap().ends_with("task\né\n"));
    assert_eq!(fs::read_to_string(&file).unwrap(), "é\nnull\nStruct{id=1}\n");

    fs::remove_file(&file).unwrap();
    assert!(matches!(task.pre_commit(&consumed).await, Err(Error::Retriable(_))));
}
