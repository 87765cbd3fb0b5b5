//! The `roost` binary.
//!
//! The commands are modules of the binary rather than the library, because the compiler skips code
//! that a binary never calls. That is about half of what clap generates.

pub mod cli;
pub mod mirror;

use std::panic;
use std::process::ExitCode;
use std::thread::available_parallelism;
use std::time::Duration;

use roost_net::threads::explain_shortage;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long an idle blocking thread is kept alive. When it exits, the memory that it freed is
/// returned to the OS.
const BLOCKING_THREAD_KEEP_ALIVE: Duration = Duration::from_secs(1);

fn main() -> ExitCode {
    let args = cli::Args::from_command_line();

    // tokio panics if it cannot start a worker, and then waits forever for those that have started.
    panic::set_hook(Box::new(|panic| {
        let reason = panic.payload().downcast_ref::<String>().cloned();
        let reason = reason.unwrap_or_else(|| panic.to_string());
        eprintln!("roost: cannot start: {}", explain_shortage(reason));
        std::process::exit(1);
    }));

    // This respects both the CPU affinity and the CPU quota of a container.
    let cores = available_parallelism().map_or(1, usize::from);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(args.worker_threads(cores))
        .thread_keep_alive(BLOCKING_THREAD_KEEP_ALIVE)
        .enable_all()
        .build();
    drop(panic::take_hook());

    match runtime {
        Ok(runtime) => {
            runtime.spawn(roost_net::allocator::release_unused_memory());
            let code = runtime.block_on(cli::execute(args));
            // Do not let a thread that is still blocked on stdin keep the process alive.
            runtime.shutdown_background();
            code
        }
        Err(err) => {
            eprintln!("roost: cannot start: {err}");
            ExitCode::FAILURE
        }
    }
}
