//! Dispatches messages to their handlers.

use std::collections::BTreeMap;

use super::model::Model;
use crate::code::Code;
use crate::define::{Call, Definition, Done, Dump, Event, PageEnd};
use crate::wire::{Invalid, Malformed, Reader, Wire};

/// Objects per page. VPP's pages are larger; a small size makes tests exercise pagination.
const PAGE: usize = 2;

/// Messages to the client: the id, and the fields after the context.
pub(super) type Replies = Vec<(u16, Vec<u8>)>;

type Handler = Box<dyn Fn(&mut Model, &[u8]) -> Result<Replies, String> + Send + Sync>;

/// All messages that the fake supports, with ids like those that VPP assigns.
#[derive(Default)]
pub(super) struct Handlers {
    ids: BTreeMap<&'static str, u16>,
    handlers: BTreeMap<u16, Handler>,
}

impl Handlers {
    pub(super) fn id(&mut self, message: Definition) -> u16 {
        // VPP's first plugin messages have ids in this range.
        let next = 100 + self.ids.len() as u16;
        *self.ids.entry(message.key).or_insert(next)
    }

    pub(super) fn known_id(&self, key: &str) -> Option<u16> {
        self.ids.get(key).copied()
    }

    pub(super) fn name(&self, id: u16) -> Option<String> {
        let (key, _) = self.table().find(|(_, known)| *known == id)?;
        key.rsplit_once('_').map(|(name, _)| name.to_owned())
    }

    pub(super) fn table(&self) -> impl Iterator<Item = (&'static str, u16)> {
        self.ids.iter().map(|(key, id)| (*key, *id))
    }

    pub(super) fn event<E: Event>(&mut self) {
        self.id(E::DEFINITION);
    }

    pub(super) fn call<C: Call + 'static>(&mut self, handler_fn: fn(&mut Model, C) -> C::Reply) {
        let reply = self.id(C::REPLY);
        self.handle(C::DEFINITION, move |model, request| {
            Ok(vec![(reply, bytes(&handler_fn(model, request))?)])
        });
    }

    /// Registers a request whose reply carries only a status.
    pub(super) fn act<C: Call<Reply = Done> + 'static>(
        &mut self,
        act: fn(&mut Model, C) -> Result<(), Code>,
    ) {
        let reply = self.id(C::REPLY);
        self.handle(C::DEFINITION, move |model, request| {
            Ok(vec![(reply, bytes(&Done { retval: retval(&act(model, request)) })?)])
        });
    }

    pub(super) fn dump<D: Dump + 'static>(&mut self, list: fn(&mut Model, D) -> Vec<D::Details>) {
        let details = self.id(<D::Details as crate::define::Message>::DEFINITION);
        self.handle(D::DEFINITION, move |model, request| {
            list(model, request).iter().map(|item| Ok((details, bytes(item)?))).collect()
        });
    }

    /// Registers a paginated dump. `cursor` extracts the request's cursor.
    pub(super) fn get<D: Dump + 'static>(
        &mut self,
        cursor: fn(&D) -> Option<u32>,
        list: fn(&mut Model, D) -> Vec<D::Details>,
    ) {
        let details = self.id(<D::Details as crate::define::Message>::DEFINITION);
        let end = self.id(D::END);
        self.handle(D::DEFINITION, move |model, request: D| {
            let start = cursor(&request).unwrap_or(0) as usize;
            let items = list(model, request);
            let page = items.iter().skip(start).take(PAGE);
            let mut replies = page
                .map(|item| Ok((details, bytes(item)?)))
                .collect::<Result<Vec<_>, Invalid>>()?;
            let next = start + PAGE;
            let last = match (items.is_empty(), next < items.len()) {
                (true, _) => PageEnd { retval: Code::INVALID_VALUE.0, cursor: u32::MAX },
                (false, true) => PageEnd { retval: Code::EAGAIN.0, cursor: next as u32 },
                (false, false) => PageEnd { retval: 0, cursor: items.len() as u32 },
            };
            replies.push((end, bytes(&last)?));
            Ok(replies)
        });
    }

    pub(super) fn handle<M: Wire>(
        &mut self,
        message: Definition,
        handler_fn: impl Fn(&mut Model, M) -> Result<Replies, Invalid> + Send + Sync + 'static,
    ) {
        let id = self.id(message);
        let handler: Handler = Box::new(move |model, fields| {
            let read = || {
                let mut reader = Reader::new(fields);
                let request = M::get(&mut reader)?;
                reader.end()?;
                Ok(request)
            };
            let request = read().map_err(|Malformed(cause)| format!("{}: {cause}", message.key))?;
            handler_fn(model, request).map_err(|Invalid(cause)| format!("{}: {cause}", message.key))
        });
        self.handlers.insert(id, handler);
    }

    /// Returns the replies to a request, or why it is invalid.
    pub(super) fn respond(
        &self,
        model: &mut Model,
        id: u16,
        fields: &[u8],
    ) -> Result<Replies, String> {
        let handler = self.handlers.get(&id).ok_or_else(|| format!("{id} is not a request id"))?;
        handler(model, fields)
    }
}

/// Returns the `retval` of a reply: zero or the error code.
pub(super) fn retval<T>(result: &Result<T, Code>) -> i32 {
    result.as_ref().err().map_or(0, |code| code.0)
}

pub(super) fn bytes(value: &impl Wire) -> Result<Vec<u8>, Invalid> {
    let mut bytes = Vec::new();
    value.put(&mut bytes)?;
    Ok(bytes)
}
