//! Runs of this program, each in a process of its own, that write into a directory of this one's.

use std::{
    env, fs, io,
    process::{Child, Command, Output},
    thread,
    time::Duration,
};

use anyhow::Context as _;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, getpid, kill_process};

/// Whether chaos is shutting down, and starts none any more.
static IS_OVER: Mutex<bool> = Mutex::new(false);
/// How often to look whether they have ended, and how many times at most.
const LOOK: Duration = Duration::from_millis(20);
const LOOKS_MAX: u32 = 3_000;

/// A command for this executable. Its process receives SIGTERM when this one exits.
pub(crate) fn this_program() -> anyhow::Result<Command> {
    let program = env::current_exe().context("cannot locate the chaos executable")?;
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "TERM"]).arg(program);
    Ok(command)
}

/// Starts one, which is told to end when this program has ended, however that came about.
pub(crate) fn start(command: &mut Command) -> io::Result<Child> {
    let is_over = IS_OVER.lock();
    if *is_over { Err(ending()) } else { command.spawn() }
}

/// Waits for one. What it left says nothing where it was ended.
pub(crate) fn output(child: Child) -> io::Result<Output> {
    let output = child.wait_with_output()?;
    if *IS_OVER.lock() { Err(ending()) } else { Ok(output) }
}

fn ending() -> io::Error {
    io::Error::new(io::ErrorKind::Interrupted, "chaos is shutting down")
}

/// Ends all of them. Nothing is written to the directory then.
pub(crate) fn end() {
    *IS_OVER.lock() = true;
    let mut told = Vec::new();
    for _ in 0..LOOKS_MAX {
        let running = running();
        if running.is_empty() {
            return;
        }
        for pid in running {
            if !told.contains(&pid) {
                told.push(pid);
                // It may have ended just now.
                let _ = kill_process(pid, Signal::TERM);
            }
        }
        thread::sleep(LOOK);
    }
}

/// Those that this process has started and that have not ended.
fn running() -> Vec<Pid> {
    let processes = fs::read_dir("/proc").into_iter().flatten();
    let pids = processes.filter_map(|entry| {
        let pid = entry.ok()?.file_name().to_str()?.parse().ok()?;
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let value = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let is_ours = value("PPid:")?.parse() == Ok(getpid().as_raw_pid());
        let has_ended = value("State:")?.starts_with('Z');
        Pid::from_raw(pid).filter(|_| is_ours && !has_ended)
    });
    pids.collect()
}
