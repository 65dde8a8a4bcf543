//! Scaffolding shared by all daemons: logging, signals, readiness and the exit status.
//!
//! ```text
//!  main ─► init_logging ─► run ─► work ─► ready ─► … ─► shutdown_signal: SIGTERM ─► exit status
//! ```

use cvlan_base::rejection::with_causes;
use std::error::Error;
use std::future::Future;
use std::io::IsTerminal;
use std::process::ExitCode;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

pub use cvlan_notify::{feed_watchdog, is_service, ready, start_watchdog};

/// Starts logging to stderr, filtered by `CVLAN_LOG` (`info`, `debug`, `cvlan_link=debug,info`, …).
pub fn init_logging() {
    let filter = std::env::var("CVLAN_LOG").ok().filter(|text| !text.trim().is_empty());
    let filter = filter.and_then(|text| text.parse().ok());
    let default_filter = || Targets::new().with_default(Level::INFO);
    let colours = std::io::stderr().is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|no| no.is_empty());
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_ansi(colours);
    tracing_subscriber::registry().with(lines).with(filter.unwrap_or_else(default_filter)).init();
}

/// Runs a daemon's `work` to completion, and logs the cause of a failure.
pub fn run<E: AsRef<dyn Error>>(
    runtime: &mut Builder,
    work: impl Future<Output = Result<ExitCode, E>>,
) -> ExitCode {
    let runtime = match runtime.enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!("cannot start the runtime's threads: {error}");
            return ExitCode::FAILURE;
        }
    };
    let result = runtime.block_on(work);
    // Otherwise exit would wait for a pending DNS lookup, which takes 20 s if the DNS servers are
    // down.
    runtime.shutdown_background();
    result.unwrap_or_else(|error| {
        tracing::error!("{}", with_causes(error.as_ref()));
        ExitCode::FAILURE
    })
}

/// Returns when the process receives SIGTERM or SIGINT.
/// The call installs the handlers, so the future also sees a signal from before its first poll.
pub fn shutdown_signal() -> impl Future<Output = ()> {
    let terminate = listen_for(SignalKind::terminate());
    let interrupt = listen_for(SignalKind::interrupt());
    async {
        tokio::select! {
            () = terminate => {}
            () = interrupt => {}
        }
    }
}

/// The same for SIGUSR1, which means that a successor is taking over.
pub fn restart_signal() -> impl Future<Output = ()> {
    listen_for(SignalKind::user_defined1())
}

fn listen_for(kind: SignalKind) -> impl Future<Output = ()> {
    let handler = signal(kind);
    async {
        match handler {
            Ok(mut handler) => drop(handler.recv().await),
            // Without a handler, the signal terminates the process anyway.
            Err(_) => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_status_reflects_the_result_of_the_work() {
        let check = |result: Result<ExitCode, Box<dyn Error>>, expected: ExitCode| {
            let status = run(&mut Builder::new_current_thread(), async { result });
            assert_eq!(format!("{status:?}"), format!("{expected:?}"));
        };
        check(Ok(ExitCode::from(4)), ExitCode::from(4));
        check(Err("the disk is full".into()), ExitCode::FAILURE);
    }
}
