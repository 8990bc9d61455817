//! The panic policy of Ottla's binaries.

use std::{panic, process};

/// Makes a panic on any thread abort the process after the current hook has reported it.
///
/// Every build profile unwinds. Without this hook a panic would end only its own task or thread
/// and leave a partly working node. Call it first in `main`.
pub fn abort_on_panic() {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        report(info);
        process::abort();
    }));
}

#[cfg(test)]
mod tests {
    use std::{env, os::unix::process::ExitStatusExt as _, process::Command, thread};

    use rustix::process::{Resource, Rlimit, Signal, setrlimit};

    const IN_CHILD: &str = "OTTLA_TEST_PANIC_CHILD";

    #[test]
    fn a_panic_on_another_thread_aborts_the_process() {
        if env::var_os(IN_CHILD).is_some() {
            setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) }).unwrap();
            super::abort_on_panic();
            drop(thread::spawn(|| panic!("a broken invariant")).join());
            return;
        }
        let child = Command::new(env::current_exe().unwrap())
            .args(["a_panic_on_another_thread_aborts_the_process", "--nocapture"])
            .env(IN_CHILD, "1")
            .output()
            .unwrap();
        assert_eq!(child.status.signal(), Some(Signal::ABORT.as_raw()));
        assert!(String::from_utf8_lossy(&child.stderr).contains("a broken invariant"));
    }
}
