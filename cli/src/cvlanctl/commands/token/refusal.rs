//! Displays the machines that controllers rejected.

use crate::output::print::{Column, Noun, text, time};

/// Table layout of rejected machines.
pub const NOUN: Noun = Noun {
    name: "refusal",
    path: "refusals",
    key: "hostname",
    columns: &[
        Column { name: "time", wide: false, value: |i, _| time(i, "time") },
        Column { name: "hostname", wide: false, value: |i, _| text(i, "hostname") },
        Column { name: "source", wide: false, value: |i, _| text(i, "source") },
        Column { name: "os", wide: true, value: |i, _| text(i, "os") },
        Column { name: "agent", wide: true, value: |i, _| text(i, "agentVersion") },
        Column { name: "token", wide: true, value: |i, _| text(i, "tokenId") },
        Column { name: "trust", wide: true, value: |i, _| text(i, "trust") },
        Column { name: "member", wide: true, value: |i, _| text(i, "memberId") },
        Column { name: "code", wide: true, value: |i, _| text(i, "code") },
        Column { name: "why", wide: false, value: |i, _| text(i, "detail") },
    ],
};
