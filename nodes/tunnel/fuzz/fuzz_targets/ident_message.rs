#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| cvlan_tunnel::fuzz::ident_message(bytes));
