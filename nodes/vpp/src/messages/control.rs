//! Messages for the connection itself, VPP's version and its CLI. Every client needs them.

use crate::define::api;

api! {
    /// Messages of VPP's core that every client needs.
    "control"

    /// A ping. VPP replies after it has handled all earlier requests.
    #[derive(Copy, Default, Eq)]
    call ControlPing = control_ping "51077d14" {}
    -> #[derive(Copy, Default, Eq)]
    ControlPingReply = control_ping_reply "f6b0b8ca" {
        retval: i32,
        client_index: u32,
        /// VPP's process id.
        vpe_pid: u32,
    }

    /// A keepalive. VPP also sends it, and the client replies automatically.
    #[derive(Copy, Default, Eq)]
    call MemclntKeepalive = memclnt_keepalive "51077d14" {}

    /// Returns VPP's version.
    #[derive(Copy, Default, Eq)]
    call ShowVersion = show_version "51077d14" {}
    -> #[derive(Default, Eq)]
    ShowVersionReply = show_version_reply "c919bde1" {
        retval: i32,
        program: String [32],
        version: String [32],
        build_date: String [32],
        build_directory: String [256],
    }

    /// Runs a VPP CLI command. Its output is human-readable, and may change with any version.
    #[derive(Default, Eq)]
    call CliInband = cli_inband "f8377302" {
        cmd: String [..],
    }
    -> #[derive(Default, Eq)]
    CliInbandReply = cli_inband_reply "05879051" {
        retval: i32,
        reply: String [..],
    }
}
