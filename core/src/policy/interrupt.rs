//! Lets the controller pause or stop a long analysis.
//!
//! A stop unwinds the stack, without the panic hook. A stopped analysis therefore has no result that a caller could
//! cache, or mistake for a pass.

use std::cell::RefCell;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

type Supervisor = Box<dyn FnMut() -> ControlFlow<()>>;

thread_local! {
    static SUPERVISOR: RefCell<Option<Supervisor>> = const { RefCell::new(None) };
}

/// The analysis was stopped before it had a result.
#[derive(Debug, PartialEq, Eq)]
pub struct Stopped;

/// Runs `analysis`, and calls `supervisor` at each [`yield_point`] in it. The supervisor may block.
pub fn supervise<T>(
    supervisor: impl FnMut() -> ControlFlow<()> + 'static,
    analysis: impl FnOnce() -> T,
) -> Result<T, Stopped> {
    let outer = SUPERVISOR.replace(Some(Box::new(supervisor)));
    let result = catch_unwind(AssertUnwindSafe(analysis));
    SUPERVISOR.set(outer);

    result.map_err(|payload| if payload.is::<Stopped>() { Stopped } else { resume_unwind(payload) })
}

/// Pauses or stops here if the supervisor decides so. It does nothing outside [`supervise`].
pub fn yield_point() {
    let decision = SUPERVISOR.with_borrow_mut(|it| it.as_mut().map(|supervisor| supervisor()));
    if decision == Some(ControlFlow::Break(())) {
        resume_unwind(Box::new(Stopped));
    }
}
