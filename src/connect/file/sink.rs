//! `FileStreamSinkConnector`: appends each record's value to a file as a line, at least once.

use std::{
    fs::File,
    io::{self, Write},
    os::unix::fs::{FileExt, MetadataExt},
    time::Duration,
};

use futures::future::BoxFuture;
use ottla_connect_api::{
    Config, ConfigDef, Connector, Environment, Error, History, Key, KeyType, Rejected, Result,
    SinkConnector, SinkOffsets, SinkRecord, SinkTask, TaskContext, Validation,
};
use ottla_core::base::run_blocking_inline;
use ottla_data::converter::text;
use rustix::fs::{FlockOperation, flock};

use super::{confined::ConfinedPath, reader::is_same_file};

/// A task of release 0.2.0 holds the lock for as long as it runs, so the wait is limited.
const LOCK_ATTEMPTS: u32 = 50;
const LOCK_WAIT: Duration = Duration::from_millis(2);

pub(super) struct FileSink;

impl Connector for FileSink {
    fn classes(&self) -> &'static [&'static str] {
        &["org.apache.kafka.connect.file.FileStreamSinkConnector"]
    }

    fn definition(&self) -> ConfigDef {
        let doc = "The file to append to, in an allowed directory.";
        ConfigDef::default().group("File", [Key::new("file", KeyType::String, doc).required()])
    }

    fn validate<'a>(
        &'a self,
        config: &'a Config,
        environment: &'a Environment,
    ) -> BoxFuture<'a, Validation> {
        Box::pin(async {
            let errors = ConfinedPath::validate(config, &environment.sandbox);
            Validation { errors, warnings: Vec::new() }
        })
    }
}

impl SinkConnector for FileSink {
    fn start(
        &self,
        context: TaskContext,
        _: History,
    ) -> BoxFuture<'static, Result<Box<dyn SinkTask>>> {
        Box::pin(async move {
            let path = ConfinedPath::new(&context.config, &context.environment.sandbox)?;
            let file = run_blocking_inline(|| path.open_to_append())?;
            let task: Box<dyn SinkTask> = Box::new(Task { path, file, needs_sync: false });
            Ok(task)
        })
    }
}

/// Appends lines. It first terminates a line that a crash or a full disk left incomplete.
fn append(mut file: &File, lines: &str) -> io::Result<()> {
    let is_locked = (0..LOCK_ATTEMPTS).any(|attempt| {
        if attempt > 0 {
            std::thread::sleep(LOCK_WAIT);
        }
        flock(file, FlockOperation::NonBlockingLockExclusive) != Err(rustix::io::Errno::WOULDBLOCK)
    });
    // Without the lock, the last line may be one that another task is still writing.
    if is_locked && let Some(position) = file.metadata()?.len().checked_sub(1) {
        let mut last = [0];
        if file.read_at(&mut last, position)? == 1 && last != *b"\n" {
            file.write_all(b"\n")?;
        }
    }
    // One append for the batch keeps the lines of concurrent tasks apart.
    file.write_all(lines.as_bytes())?;
    // After an error, closing the file releases the lock.
    let _ = flock(file, FlockOperation::Unlock);
    Ok(())
}

struct Task {
    path: ConfinedPath,
    file: File,
    needs_sync: bool,
}

impl Task {
    /// Leaves a file that was rotated, because it may be compressed and deleted next.
    fn write(&mut self, lines: &str) -> Result<()> {
        let inspect = |file: &File| file.metadata().map_err(|it| self.path.error("inspect", &it));
        let current = self.path.open_to_read()?.as_ref().map(inspect).transpose()?;
        let own = inspect(&self.file)?;
        if !current.is_some_and(|current| is_same_file(&current, &own)) {
            self.sync()?;
            self.file = self.path.open_to_append()?;
        }
        self.needs_sync = true;
        append(&self.file, lines).map_err(|error| self.path.error("write to", &error))
    }

    /// After an error the runtime drops the task, and the records are written again.
    fn sync(&mut self) -> Result<()> {
        if self.needs_sync {
            let metadata = self.file.sync_data().and_then(|()| self.file.metadata());
            if metadata.map_err(|error| self.path.error("sync", &error))?.nlink() == 0 {
                let message = format!("{} was deleted; creating it again", self.path);
                return Err(Error::retriable(message));
            }
            self.needs_sync = false;
        }
        Ok(())
    }
}

impl SinkTask for Task {
    fn put(
        &mut self,
        records: Vec<SinkRecord>,
        tolerates_errors: bool,
    ) -> BoxFuture<'_, Result<Vec<Rejected>>> {
        Box::pin(async move {
            let (mut lines, mut rejected) = (String::new(), Vec::new());
            for SinkRecord { origin, record } in records {
                match text::to_string(record.value.schema.as_deref(), &record.value.value) {
                    Ok(line) => lines.extend([&line, "\n"]),
                    Err(error) => rejected.push(Rejected { origin, error }),
                }
                if !tolerates_errors && !rejected.is_empty() {
                    break;
                }
            }
            if !lines.is_empty() {
                run_blocking_inline(|| self.write(&lines))?;
            }
            Ok(rejected)
        })
    }

    fn pre_commit<'a>(
        &'a mut self,
        consumed: &'a SinkOffsets,
    ) -> BoxFuture<'a, Result<SinkOffsets>> {
        Box::pin(async { run_blocking_inline(|| self.sync()).map(|()| consumed.clone()) })
    }
}
