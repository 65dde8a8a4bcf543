//! The rejection for an unknown CVLAN, which the nouns that depend on CVLANs share.

use crate::rejection::Rejection;

pub fn cvlan_unknown() -> Rejection {
    Rejection::not_found(
        "cvlan_not_found",
        "CVLAN not found in this tenant; `cvlanctl cvlan list` shows the CVLANs",
    )
}
