//! The commands and options that `cvlanctl -h` shows. A command that duplicates another one appears only in `--help`.

use cvlan_help::Page;

pub const PAGES: &[Page] = &[
    Page {
        path: "",
        commands: "login status why node token user group totp policy history revert cvlan route name cluster",
        options: "tenant output reason",
        notes: "\
Examples:
  cvlanctl status                               is the network all right?
  cvlanctl token create --install               the install command for a server
  cvlanctl node disable anns-laptop             cut off a lost machine
  cvlanctl policy allow group:it tag:db tcp/22  add an access rule
  cvlanctl why anns-laptop db tcp/5432          where do packets stop?

`cvlanctl COMMAND -h` describes a command.",
    },
    Page {
        path: "node",
        commands: "list get approve disable enable renew create config update tag upgrade refusals delete",
        notes: "\
Examples:
  cvlanctl node list --owner ann
  cvlanctl node approve evas-laptop
  cvlanctl node delete anns-phone --lost --end-sessions

A machine with the agent enrols itself: see `cvlanctl token create --install`.",
        ..Page::ALL
    },
    Page {
        path: "user",
        notes: "\
Examples:
  cvlanctl user invite eva --group sales
  cvlanctl user disable bob --reason 'left the company'
  cvlanctl user invite ann --reset",
        ..Page::ALL
    },
    Page {
        path: "policy",
        commands: "show allow deny update disable enable delete who explain check preview apply ssh subnet",
        notes: "\
Rules are unordered: a deny overrides every allow, and the rest is denied.
Selectors: user:ann, group:dba, tag:db, node:web-1, subnet:lab, internet, any.

Examples:
  cvlanctl policy allow group:dba tag:db tcp/5432 --for 8h
  cvlanctl policy disable contractors --reason 'audit until Friday'
  cvlanctl policy who db --by user
  cvlanctl policy explain web-1 db tcp/5432
  cvlanctl policy ssh allow group:ops tag:server deploy",
        ..Page::ALL
    },
    Page { path: "policy subnet", commands: "set get list delete", ..Page::ALL },
    Page { path: "gateway", commands: "set get list unset", ..Page::ALL },
    Page { path: "cvlan", commands: "create list get update delete", ..Page::ALL },
    Page {
        path: "cvlan update",
        options: "ipv4 ipv6 self-service approval apps flow-logs device-ranges dry-run tenant",
        ..Page::ALL
    },
    Page {
        path: "plan",
        options: "prune overwrite max-lost max-gained undo-revocations accept-machines renumber replay out tenant output",
        ..Page::ALL
    },
    Page {
        path: "apply",
        options: "prune overwrite max-lost max-gained undo-revocations accept-machines renumber yes tenant reason",
        ..Page::ALL
    },
    Page { path: "provider create", options: PROVIDER_OPTIONS, ..Page::ALL },
    Page { path: "provider update", options: PROVIDER_OPTIONS, ..Page::ALL },
];

const PROVIDER_OPTIONS: &str =
    "issuer client-id client-secret-file web-url allow-group role default-role tenant";
