//! Links the functions that a running agent uses next to each other.
//!
//! Only a third of the program's code runs, but the kernel maps 64 KiB around each page fault.
//! Without this order, nearly all code would be resident. `deploy/hot-functions.sh` records the list.
//! An outdated list costs only memory.

use std::path::Path;
use std::{env, fs, io};

const LIST: &str = "hot-functions.txt";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={LIST}");
    let variable = |name: &str| env::var(name).unwrap_or_default();
    // Mold and gold lack the command INSERT, so a build that chooses its own linker keeps the default order.
    let has_own_linker = variable("CARGO_ENCODED_RUSTFLAGS").contains("link-arg");
    let is_release = variable("PROFILE") == "release" && variable("CARGO_CFG_TARGET_OS") == "linux";
    if has_own_linker || !is_release {
        return Ok(());
    }

    let list = fs::read_to_string(LIST)?;
    let sections: Vec<String> =
        list.lines().map(|name| format!(".text.{name} .text.unlikely.{name}")).collect();
    let script = format!(
        "SECTIONS {{ .text.hot : {{ *({}) }} }} INSERT BEFORE .text;\n",
        sections.join("\n")
    );
    let path = Path::new(&variable("OUT_DIR")).join("hot.ld");
    fs::write(&path, script)?;
    println!("cargo::rustc-link-arg-bin=cvlan-machine=-T{}", path.display());
    Ok(())
}
