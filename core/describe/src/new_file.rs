//! Advice on how a device gets a new WireGuard file.
//!
//! An owner cannot replace a key that an administrator has issued, so the advice prefers the owner.

/// Where an owner gets a new file.
pub const OWNER_STEP: &str = "\"New key\" under \"My machines\" in the web UI";

/// The advice for one device.
pub fn advice(name: &str, owner_can_replace: bool) -> String {
    match owner_can_replace {
        true => format!("ask the owner of {name} to choose {OWNER_STEP}"),
        false => format!("run `cvlanctl node config {name} --new-key`"),
    }
}

/// The advice for devices whose owners are not known.
pub fn general_advice() -> String {
    format!("owners choose {OWNER_STEP}; for other devices, {}", advice("NAME", false))
}
