//! An export omits a CVLAN's `approval`, `apps` and `selfService` while they are off, because cvlanctl 0.2 refuses them.
//! A comment makes them managed anyway, so that a plan detects their first change.

use cvlan_proto::v1::CvlanSettings;
use serde_json::{Value, json};

pub const DIRECTIVE: &str = "# cvlanctl: approval, apps and selfService are off unless listed";

/// The section `cvlans` without those values. `None` if it has none, as from an older controller.
pub fn omit_defaults(cvlans: &Value) -> Option<Value> {
    let defaults = json!({"approval": "off", "selfService": false});
    let mut short = cvlans.clone();
    for cvlan in short.as_object_mut()?.values_mut() {
        cvlan.as_object_mut()?.retain(|key, value| defaults.get(key) != Some(value));
    }
    (short != *cvlans).then_some(short)
}

pub fn has_directive(text: &str) -> bool {
    text.lines().any(|line| line.trim() == DIRECTIVE)
}

pub fn fill_defaults(cvlan: &mut CvlanSettings) {
    cvlan.approval.get_or_insert_with(|| "off".to_owned());
    cvlan.self_service.get_or_insert(false);
    cvlan.apps.get_or_insert(false);
}
