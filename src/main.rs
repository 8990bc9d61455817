//! The `ottla` binary.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    ottla_logging::report_panics(true);
    ottla_core::base::abort_on_panic();
    ottla_cli::main()
}
