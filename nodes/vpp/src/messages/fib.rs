//! FIB sources, which identify the origin of a route. Of two routes to one prefix, the source with
//! the higher priority wins.

use crate::define::{api, structure};

structure! {
    /// A source of routes.
    #[derive(Default, Eq)]
    FibSource {
        /// A lower number means a higher priority.
        priority: u8,
        /// Assigned by VPP; ignored when a source is added.
        id: u8,
        name: String [64],
    }
}

api! {
    /// VPP's core: sources of routes.
    "fib"

    /// Adds a source. Each call adds another one, even with the same name, so check
    /// [`FibSourceDump`] first.
    #[derive(Default, Eq)]
    call FibSourceAdd = fib_source_add "b3ac2aec" {
        src: FibSource,
    }
    -> #[derive(Copy, Default, Eq)]
    FibSourceAddReply = fib_source_add_reply "604fd6f1" {
        retval: i32,
        id: u8,
    }

    /// Lists the sources.
    #[derive(Copy, Default, Eq)]
    dump FibSourceDump = fib_source_dump "51077d14" {}
    -> #[derive(Default, Eq)]
    FibSourceDetails = fib_source_details "8668acdb" {
        src: FibSource,
    }
}
