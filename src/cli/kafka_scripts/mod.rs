//! Kafka's scripts, such as `kafka-topics.sh`, for health checks and init containers.
//!
//! The program's name or its first argument selects a script. Callers parse standard output and test
//! the exit code, so both follow Apache Kafka 4.4. Standard error has Ottla's own messages. Every
//! option takes effect, causes a warning or fails the script.

mod acls;
mod cluster;
mod configs;
mod connection;
mod consumer;
mod groups;
mod offsets;
mod options;
mod producer;
mod quorum;
mod storage;
mod text;
mod topic_details;
mod topics;
mod user_configs;

use std::{
    env,
    ffi::{OsStr, OsString},
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Command, ExitCode},
};

use clap::Args;

use super::common::{
    failure::Failure,
    output::{Format, Out, printable},
};

/// On each line, a script and the `ottla` command for its tasks. The image links every name.
const NAMES: &str = include_str!("names.txt");

/// The options of a script.
trait Script: Args {
    /// The actions, of which a call has exactly one, each with the options that apply to it. An
    /// option that no action lists applies to all.
    const ACTIONS: &'static [(&'static str, &'static str)] = &[];
    /// Arguments that are replaced before parsing.
    const REPLACEMENTS: &'static [(&'static str, &'static str)] = &[];

    /// Adapts the options that the script shares with an `ottla` command.
    fn adjust(command: clap::Command) -> clap::Command {
        command
    }

    async fn run(self, out: &mut Out) -> Result<(), Failure>;
}

/// A call of a script.
pub(super) struct Call {
    name: &'static str,
    /// The `ottla` command for the same tasks.
    native: &'static str,
    arguments: Vec<OsString>,
}

impl Call {
    /// The call that started this process, if it names a script.
    pub(super) fn of_process() -> Option<Self> {
        let mut arguments = env::args_os();
        let (name, native) = arguments.by_ref().take(2).find_map(|word| find(&word))?;
        Some(Self { name, native, arguments: arguments.collect() })
    }

    /// Runs the script. As in Kafka, every failure exits with 1.
    pub(super) fn run(&self) -> ExitCode {
        let Self { name, native, arguments } = self;
        let result = match *name {
            "kafka-acls" => self.run_as::<acls::Acls>(),
            "kafka-broker-api-versions" => self.run_as::<cluster::ApiVersions>(),
            "kafka-cluster" => self.run_as::<cluster::Cluster>(),
            "kafka-configs" => self.run_as::<configs::Configs>(),
            "kafka-console-consumer" => self.run_as::<consumer::ConsoleConsumer>(),
            "kafka-console-producer" => self.run_as::<producer::ConsoleProducer>(),
            "kafka-consumer-groups" => self.run_as::<groups::Groups>(),
            "kafka-get-offsets" => self.run_as::<offsets::Offsets>(),
            "kafka-metadata-quorum" => self.run_as::<quorum::Quorum>(),
            "kafka-server-start" => exec_server(arguments),
            "kafka-storage" => self.run_as::<storage::Storage>(),
            "kafka-topics" => self.run_as::<topics::Topics>(),
            _ => Err(Failure::Script(format!(
                "Ottla does not implement {name}; use 'ottla {native}', or run Kafka's own script \
                 against this cluster"
            ))),
        };
        match result {
            Ok(()) => return ExitCode::SUCCESS,
            Err(Failure::Usage(problem)) => text::to_stderr(&format!(
                "error: {problem}\n  next: '{name} --help' lists the options that Ottla supports; \
                 for other tasks, use 'ottla {native}'"
            )),
            Err(failure) => {
                if let Some(exception) = text::exception(&failure) {
                    text::to_stderr(&printable(&exception));
                }
                super::report(&failure);
            }
        }
        ExitCode::FAILURE
    }

    fn run_as<S: Script>(&self) -> Result<(), Failure> {
        let mut out = Out::new(Format::Table);
        let Some(script) = options::parse::<S>(self, &mut out)? else { return Ok(()) };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(script.run(&mut out))
    }
}

/// The entry of [`NAMES`] for the program at `path`.
fn find(path: &OsStr) -> Option<(&'static str, &'static str)> {
    let path = path.to_str().filter(|path| !path.starts_with('-'))?;
    let file = Path::new(path).file_name()?.to_str()?;
    let name = file.strip_suffix(".sh").unwrap_or(file);
    NAMES.lines().filter_map(|line| line.split_once(' ')).find(|entry| entry.0 == name)
}

/// Replaces this process with `ottla server`, which takes Kafka's file and `--override` options.
fn exec_server(arguments: &[OsString]) -> Result<(), Failure> {
    if arguments.iter().any(|argument| argument == "-daemon") {
        return Err(Failure::usage("-daemon is not supported; end the command with & instead"));
    }
    Err(Command::new(env::current_exe()?).arg0("ottla").arg("server").args(arguments).exec().into())
}
