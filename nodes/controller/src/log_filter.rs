//! Reads `RUST_LOG`, in which `cvlan_api` stands for all crates of the controller.

use tracing::Level;
use tracing_subscriber::filter::Targets;

const PROGRAM: &str = "cvlan_api";
const LIBRARIES: [&str; 3] = ["cvlan_admin", "cvlan_controller", "cvlan_runtime"];

pub fn parse(text: Option<&str>) -> Targets {
    let Some(given) = text.and_then(|it| it.parse::<Targets>().ok()) else {
        return Targets::new().with_default(Level::INFO).with_target("openraft", Level::ERROR);
    };
    let own =
        given.iter().filter_map(|(target, level)| Some((target.strip_prefix(PROGRAM)?, level)));
    let implied =
        own.flat_map(|(module, level)| LIBRARIES.map(|it| (format!("{it}{module}"), level)));
    given.clone().with_targets(implied).with_targets(given.iter())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_the_program_selects_its_libraries() {
        for (text, target, is_enabled) in [
            ("cvlan_api=debug", "cvlan_admin::service", true),
            ("cvlan_api=debug", "cvlan_raft", false),
            ("cvlan_api::cluster=debug", "cvlan_runtime::cluster::join", true),
            ("cvlan_api::cluster=debug", "cvlan_runtime::http", false),
            ("cvlan_runtime=warn,cvlan_api=debug", "cvlan_runtime::http", false),
        ] {
            assert_eq!(parse(Some(text)).would_enable(target, &Level::DEBUG), is_enabled, "{text}");
        }
    }
}
