//! Compares every message of the crate with VPP's own definitions, field by field.
//!
//! VPP installs these as `*.api.json`, in `/usr/share/vpp/api` under `core` and `plugins`. The
//! variable `VPP_API_JSON` names one directory that contains them all; without it the test is
//! skipped.

use std::collections::{HashMap, HashSet};

use serde_json::Value;
use vpp_api_client::{ALL, Definition, Kind, Layout};

use crate::common;

#[test]
fn every_definition_matches_vpp() {
    let Some(dir) = common::variable("VPP_API_JSON", "a directory with VPP's *.api.json files")
    else {
        return;
    };
    let vpp = Vpp::read(dir.as_ref());
    let mut wrong = Vec::new();
    let mut checked = HashSet::new();
    for entry in ALL.iter().flat_map(|api| api.entries) {
        wrong.extend(entry.iter().filter_map(|message| vpp.check(message)));
        wrong.extend(vpp.check_replies(entry));
        checked.extend(entry.iter().map(|message| message.key));
    }
    assert!(wrong.is_empty(), "{} wrong definitions:\n{}", wrong.len(), wrong.join("\n"));
    println!("{} messages are as VPP defines them", checked.len());
}

/// VPP may send anything, and a program must survive it.
#[test]
fn arbitrary_bytes_decode_or_return_an_error() {
    // A small deterministic random number generator.
    let mut state = 1_u64;
    let mut random = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize
    };
    let mut read = 0;
    for message in ALL.iter().flat_map(|api| api.messages()) {
        for _ in 0..200 {
            // Mostly zeros, because with random counts almost no input would decode.
            let zeros = random() % 8;
            let length = random() % 700;
            let bytes = (0..length).map(|_| if random() % 8 < zeros { 0 } else { random() as u8 });
            let bytes: Vec<_> = bytes.collect();
            // Only check that it returns, because invalid UTF-8 changes length when re-encoded.
            let _ = (message.rewrite)(&bytes);
            let text: Vec<_> = bytes.iter().map(|byte| byte & 0x7f).collect();
            if let Ok(written) = (message.rewrite)(&text) {
                assert_eq!(written.len(), text.len(), "{}", message.key);
                read += 1;
            }
        }
        // Nothing but zeros is the shortest message; one byte more is too much.
        let zeros = |length: usize| vec![0; length];
        let shortest = (0..10_000).find(|length| (message.rewrite)(&zeros(*length)).is_ok());
        let shortest = shortest.unwrap_or_else(|| panic!("{} is too long", message.key));
        assert_eq!((message.rewrite)(&zeros(shortest)).unwrap(), zeros(shortest));
        assert!((message.rewrite)(&zeros(shortest + 1)).is_err(), "{}", message.key);
    }
    assert!(read > 0);
}

/// The definitions from VPP's JSON files.
#[derive(Default)]
struct Vpp {
    messages: HashMap<String, Value>,
    services: HashMap<String, Value>,
    /// Structures, enumerations and unions, as defined in the files.
    types: HashMap<String, (&'static str, Value)>,
}

impl Vpp {
    fn read(dir: &std::path::Path) -> Self {
        let mut vpp = Self::default();
        for file in std::fs::read_dir(dir).expect("VPP_API_JSON is a directory") {
            let path = file.unwrap().path();
            if !path.to_string_lossy().ends_with(".api.json") {
                continue;
            }
            let file: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
            let named = |list: &str| {
                let items = file[list].as_array().cloned().unwrap_or_default();
                items.into_iter().map(|item| (item[0].as_str().unwrap().to_owned(), item))
            };
            vpp.messages.extend(named("messages"));
            for kind in ["types", "enums", "enumflags", "unions"] {
                vpp.types.extend(named(kind).map(|(name, item)| (name, (kind, item))));
            }
            for (name, alias) in file["aliases"].as_object().unwrap() {
                vpp.types.insert(name.clone(), ("alias", alias.clone()));
            }
            for (name, service) in file["services"].as_object().unwrap() {
                vpp.services.insert(name.clone(), service.clone());
            }
        }
        vpp
    }

    /// Returns the first difference between the crate's definition of a message and VPP's.
    fn check(&self, message: &Definition) -> Option<String> {
        let Some(theirs) = self.messages.get(message.name()) else {
            return Some(format!("{}: VPP has no such message", message.key));
        };
        let theirs = theirs.as_array().unwrap();
        let crc = theirs.last().unwrap()["crc"].as_str().unwrap().trim_start_matches("0x");
        if message.key != format!("{}_{crc}", message.name()) {
            return Some(format!("{}: VPP's CRC is {crc}", message.key));
        }
        let mut expected = Layout::new();
        for field in &theirs[1..theirs.len() - 1] {
            self.flatten("", field, &mut expected);
        }
        let mut ours = Layout::new();
        let head: &[&str] = match message.kind {
            Kind::Request => &["client_index", "context"],
            Kind::Reply => &["context"],
            Kind::Event => &["client_index"],
        };
        ours.push(("_vl_msg_id".to_owned(), "u16".to_owned()));
        ours.extend(head.iter().map(|field| ((*field).to_owned(), "u32".to_owned())));
        (message.layout)("", &mut ours);
        if ours.len() != expected.len() {
            return Some(format!("{}: {ours:?}\n  VPP: {expected:?}", message.key));
        }
        let mut pairs = ours.iter().zip(&expected);
        let (ours, theirs) = pairs.find(|(ours, theirs)| !same_field(ours, theirs))?;
        Some(format!("{}: {ours:?} is {theirs:?} in VPP", message.key))
    }

    /// Checks that VPP replies to a request with the messages that the crate expects.
    fn check_replies(&self, entry: &[Definition]) -> Option<String> {
        let [request, response, ..] = entry else { return None };
        let service = &self.services[request.name()];
        let theirs = service.get("stream_msg").unwrap_or(&service["reply"]);
        (theirs != response.name()).then(|| format!("{}: its reply is {theirs}", request.key))
    }

    /// Appends a field, expanding a structure into its fields.
    fn flatten(&self, path: &str, field: &Value, to: &mut Layout) {
        let (of, name) = (field[0].as_str().unwrap(), field[1].as_str().unwrap());
        let mut path = if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
        match (field[2].as_u64(), field[3].as_str()) {
            (_, Some(count)) => path = format!("{path}[{count}]"),
            (Some(count), _) => path = format!("{path}[{count}]"),
            _ => {}
        }
        self.flatten_type(&path, of, to);
    }

    fn flatten_type(&self, path: &str, of: &str, to: &mut Layout) {
        let Some(name) = of.strip_prefix("vl_api_").and_then(|name| name.strip_suffix("_t")) else {
            return to.push((path.to_owned(), of.to_owned()));
        };
        let (kind, definition) = &self.types[name];
        match *kind {
            "alias" => {
                let length = definition["length"].as_u64();
                let path = length.map_or(path.to_owned(), |length| format!("{path}[{length}]"));
                self.flatten_type(&path, definition["type"].as_str().unwrap(), to);
            }
            "types" => {
                for field in &definition.as_array().unwrap()[1..] {
                    self.flatten(path, field, to);
                }
            }
            // The only union holds an address of either family.
            "unions" => to.push((format!("{path}[16]"), "u8".to_owned())),
            _ => {
                let (last, values) = definition.as_array().unwrap()[1..].split_last().unwrap();
                let values: Vec<_> = values.iter().map(|value| value[1].to_string()).collect();
                let width = last["enumtype"].as_str().unwrap();
                to.push((path.to_owned(), format!("{width} = {}", values.join(","))));
            }
        }
    }
}

/// An enumeration may be a plain number here. Flags have no value 0.
fn same_field(ours: &(String, String), theirs: &(String, String)) -> bool {
    let (width, values) = theirs.1.split_once(" = ").unwrap_or((&theirs.1, ""));
    let without_zero = format!("{width} = {}", values.trim_start_matches("0,"));
    ours.0 == theirs.0 && [theirs.1.as_str(), width, &without_zero].contains(&ours.1.as_str())
}
