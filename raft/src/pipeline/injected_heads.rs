//! Supplies the wrong heads for the injected bugs `no_fence`, `lost_head` and `forgotten_once`.
//! Without these bugs it stores nothing and changes nothing.

use crate::fault_injection::{FaultInjection, is_injected};
use crate::head::Head;

pub(super) struct InjectedHeads<S> {
    faults: FaultInjection,
    /// The head of the last term that was closed.
    of_closed_term: Option<Head<S>>,
    /// Heads after entries that never became part of the log.
    of_lost_entries: Vec<Head<S>>,
    /// The correct head, while a turn has a wrong one.
    right_head: Option<Head<S>>,
}

impl<S> InjectedHeads<S> {
    pub(super) fn new(faults: FaultInjection) -> Self {
        Self { faults, of_closed_term: None, of_lost_entries: Vec::new(), right_head: None }
    }

    pub(super) fn term_closed(&mut self, head: Option<Head<S>>) {
        if is_injected(self.faults.lost_head) {
            self.of_closed_term = head.or(self.of_closed_term.take());
        }
    }

    pub(super) fn term_opened(&mut self, head: &mut Head<S>) {
        if is_injected(self.faults.lost_head)
            && let Some(wrong) = self.of_closed_term.take()
        {
            *head = wrong;
        }
        if is_injected(self.faults.forgotten_once) {
            head.sessions = Default::default();
        }
    }

    pub(super) fn entry_lost(&mut self, head: Head<S>) {
        if is_injected(self.faults.no_fence) {
            self.of_lost_entries.push(head);
        }
    }

    /// Called when a turn starts. Replaces its head with that of a lost entry with the same number,
    /// if there is one.
    pub(super) fn turn_begins(&mut self, head: &mut Head<S>) {
        if !is_injected(self.faults.no_fence) {
            return;
        }
        self.right_head = None;
        let fits = |lost: &Head<S>| lost.seq == head.seq && lost.time_ms != head.time_ms;
        if let Some(at) = self.of_lost_entries.iter().position(fits) {
            self.right_head = Some(std::mem::replace(head, self.of_lost_entries.swap_remove(at)));
        }
    }

    /// The correct head, if a turn that ended without an entry had a wrong one.
    pub(super) fn right_head(&mut self) -> Option<Head<S>> {
        if is_injected(self.faults.no_fence) { self.right_head.take() } else { None }
    }
}
