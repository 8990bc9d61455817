//! Ends the process after a fatal error of the quorum, or restarts it to repair the metadata store.
//!
//! Either way there is no controlled shutdown, because what the node acknowledged may not be durable.
//! The failed task never continues. It waits only for the log, and for a bounded time.
//! A restart keeps the process ID, so it needs no supervisor and disturbs none.

use std::{
    env,
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{self, Command},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use ottla_quorum::{Fatal, FatalHook};
use tracing::error;

use super::process::in_words;

/// The environment variable that marks a restarted process.
const RESTARTED: &str = "RESTARTED_FOR_REPAIR";

static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
static MAY_RESTART: AtomicBool = AtomicBool::new(false);

/// Lets a node execute this program again, with the same arguments, to repair its metadata store.
/// Only for a process that runs one node and nothing else.
pub fn restart_for_repairs() {
    if let Ok(program) = env::current_exe() {
        PROGRAM.get_or_init(|| program);
    }
    // A restarted node must become ready first, or a lasting failure would cause a busy loop.
    allow_restart(env::var_os(RESTARTED).is_none());
}

/// A restart must not undo a request to stop.
pub(super) fn allow_restart(is_allowed: bool) {
    MAY_RESTART.store(is_allowed, Ordering::Relaxed);
}

pub(super) fn hook() -> FatalHook {
    Arc::new(|fatal: Fatal| {
        let cause = in_words(&fatal);
        if matches!(&fatal, Fatal::Store(error) if error.is_damage())
            && MAY_RESTART.load(Ordering::Relaxed)
            && let Some(program) = PROGRAM.get()
        {
            error!(cause, "the metadata store is damaged; restarting to repair it");
            ottla_logging::flush();
            // A request to stop may have arrived during the flush.
            if !MAY_RESTART.load(Ordering::Relaxed) {
                process::abort();
            }
            let error =
                Command::new(program).args(env::args_os().skip(1)).env(RESTARTED, "1").exec();
            error!(program = %program.display(), %error, "cannot restart");
        }
        let remedy = if matches!(fatal, Fatal::Store(_)) {
            "restart the node, after fixing its disk if that failed. Change no files: the node \
             repairs a damaged metadata store from the other voters when it starts, and keeps its \
             partition logs"
        } else {
            "if other nodes run a newer release, upgrade this node. Otherwise restart it, change \
             no files, and report the cause as a bug"
        };
        error!(cause, remedy, "fatal error in the metadata quorum; exiting");
        ottla_logging::flush();
        process::abort();
    })
}
