//! The rollback timer of one request.

use cvlan_core::Command;
use cvlan_core::change::ChangeCommand;
use cvlan_core::rules::timestamp_ms;
use cvlan_proto::v1::{ChangeEvent, Event, change_event::Kind, event::Body};
use std::sync::{Arc, OnceLock};

/// A timer that a command has started.
#[derive(Clone, Copy, Debug)]
pub struct StartedTimer {
    pub change_id: u64,
    /// Milliseconds since 1970.
    pub confirm_by_ms: u64,
}

impl StartedTimer {
    /// Finds the timer in the events of one command.
    pub fn from_events(events: &[Event]) -> Option<Self> {
        let Body::Change(ChangeEvent { kind: Some(Kind::Pending(e)) }) =
            events.last()?.body.as_ref()?
        else {
            return None;
        };
        Some(Self { change_id: e.change_id, confirm_by_ms: timestamp_ms(e.confirm_by.as_ref()?) })
    }
}

/// Clones share the started timer, so the listener learns of it whichever service wrote.
#[derive(Clone, Debug, Default)]
pub struct RollbackTimer {
    /// `?confirmWithin=`.
    pub within_s: Option<u64>,
    started: Arc<OnceLock<StartedTimer>>,
}

impl RollbackTimer {
    pub fn new(within_s: Option<u64>) -> Self {
        Self { within_s, ..Self::default() }
    }

    /// Adds the requested timer to a command.
    pub fn wrap(&self, command: Command) -> Command {
        let Some(within_s) = self.within_s else { return command };
        Command::Change(ChangeCommand::Pending { within_s, command: Box::new(command) })
    }

    pub fn record(&self, events: &[Event]) {
        if let Some(started) = StartedTimer::from_events(events) {
            self.started.get_or_init(|| started);
        }
    }

    pub fn started(&self) -> Option<StartedTimer> {
        self.started.get().copied()
    }
}
