//! Refuses the certificates that were already too old for version 0.5. [`cvlan_core::crypto::readmission`] has the rule.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use cvlan_core::State;
use cvlan_core::crypto::readmission::Applicant;

pub fn check_readmitted(state: &State, applicant: &Applicant) -> Result<(), Problem> {
    if !applicant.needs_readmission(&state.system, now_ms()) {
        return Ok(());
    }
    let detail = format!(
        "the certificate could no longer be renewed when the controllers were upgraded to 0.6; to \
         allow its renewal, a superadmin runs `cvlanctl cluster readmit {}`",
        applicant.id
    );
    Err(Problem::unauthorized("certificate_invalid", detail))
}
