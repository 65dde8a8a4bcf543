//! Calls the operations of `cvlan-operations`.

use super::send::ApiResponse;
use super::{Client, LIST_MAX, PAGE_MAX};
use crate::api::parsed::{Page, Parsed};
use crate::api::past::{Moment, explain_unresolved};
use crate::api::path::{Query, path_of, with_parameter};
use crate::failure::Failure;
use crate::output::print::print_message;
use cvlan_operations::{Access, AccountGet, Operation, TenantList};
use reqwest::Method;
use serde::Serialize;
use serde_json::{Value, json};

type Response<O> = Result<Parsed<<O as Operation>::Response>, Failure>;

impl Client {
    pub async fn call<O: Operation>(&mut self, operation: O, request: &O::Request) -> Response<O> {
        self.call_json(operation, request_body(request)).await
    }

    /// Calls an operation that has no request body.
    pub async fn fetch<O: Operation<Request = ()>>(&mut self, operation: O) -> Response<O> {
        self.call(operation, &()).await
    }

    /// Like `call`, for a document that is written back. Its message would drop unknown fields,
    /// which could widen a rule.
    pub async fn call_json<O: Operation>(&mut self, operation: O, body: Value) -> Response<O> {
        let method = O::ROUTE.method;
        let path = path_of(&operation)?;
        let body = Some(body).filter(|body| !body.is_null());

        let response = if O::ROUTE.access == Access::Public {
            match self.send_once(method, &path, body.as_ref(), "").await {
                Err(failure) => return Err(self.explain_failure(failure).await),
                Ok(response) => response,
            }
        } else if method == Method::GET {
            self.read(&path).await?
        } else {
            self.send(method.clone(), &path, body).await?
        };
        Parsed::new(response.body)
    }

    /// Sends a write to a path that the controller has supplied.
    pub async fn call_path(
        &mut self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<(), Failure> {
        self.send(method, path, body).await.map(drop)
    }

    /// Like `fetch`, but also returns the first event that a filtered page covers.
    pub async fn fetch_events<O: Operation<Request = ()>>(
        &mut self,
        operation: O,
    ) -> Result<(Parsed<O::Response>, u64), Failure> {
        let response = self.read(&path_of(&operation)?).await?;
        Ok((Parsed::new(response.body)?, response.complete_from))
    }

    /// Fetches the pages of a list, up to `limit` items.
    pub async fn list<M: Page>(
        &mut self,
        operation: impl Operation<Response = M>,
        limit: usize,
    ) -> Result<Vec<Parsed<M::Item>>, Failure> {
        let items = self.list_json(&path_of(&operation)?, limit).await?;
        items.into_iter().map(Parsed::new).collect()
    }

    /// Returns the moment of `--at`. Only the first call of a command asks the controller.
    pub async fn resolve_moment(&mut self) -> Result<Option<&'static Moment>, Failure> {
        let (Some(at), None) = (&self.at, Moment::pinned()) else { return Ok(Moment::pinned()) };
        let path = path_of(&TenantList.query("limit", "1").query("at", at.as_str()))?;
        let response = self.send(Method::GET, &path, None).await;
        let (checkpoint, time) =
            response.map_err(|e| explain_unresolved(e, &self.context.url))?.position;
        Moment::pin(&checkpoint, &time).map(Some)
    }

    /// Like `call`, without a refresh, a retry or `--at`.
    pub(super) async fn call_once<O: Operation>(
        &mut self,
        operation: O,
        request: &O::Request,
    ) -> Response<O> {
        let body = Some(request_body(request)).filter(|body| !body.is_null());
        let response =
            self.send_once(O::ROUTE.method, &path_of(&operation)?, body.as_ref(), "").await?;
        Parsed::new(response.body)
    }

    pub(in crate::api) async fn read(&mut self, path: &str) -> Result<ApiResponse, Failure> {
        // The caller's own account has no past.
        let moment =
            if path == AccountGet::ROUTE.path { None } else { self.resolve_moment().await? };
        let Some(moment) = moment else { return self.send(Method::GET, path, None).await };
        self.send(Method::GET, &with_parameter(path, "at", &moment.parameter()), None).await
    }

    pub(in crate::api) async fn list_json(
        &mut self,
        path: &str,
        limit: usize,
    ) -> Result<Vec<Value>, Failure> {
        let mut items = Vec::new();
        let mut cursor = String::new();
        loop {
            let size = (limit - items.len()).min(PAGE_MAX);
            let mut path = with_parameter(path, "limit", &size.to_string());
            if !cursor.is_empty() {
                path = with_parameter(&path, "cursor", &cursor);
            }

            let mut body = self.read(&path).await?.body;
            if let Some(Value::Array(page)) = body.get_mut("items").map(Value::take) {
                items.extend(page);
            }
            cursor = body.get("nextCursor").and_then(Value::as_str).unwrap_or_default().to_owned();
            if cursor.is_empty() || items.len() >= limit {
                break;
            }
        }

        if !cursor.is_empty() && limit == LIST_MAX {
            print_message(&format!(
                "warning: showing only the first {LIST_MAX} results; narrow the list with -q"
            ));
        }
        Ok(items)
    }
}

/// The JSON of a request, without the fields that have their default. An older controller rejects a
/// field that it does not know, whatever its value. Nested messages keep all their fields.
pub fn request_body<R: Serialize + Default>(request: &R) -> Value {
    let defaults = json!(R::default());
    let mut body = json!(request);
    if let Value::Object(fields) = &mut body {
        fields.retain(|name, value| defaults.get(name) != Some(value));
    }
    body
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_proto::v1::RouteCreateRequest;

    #[test]
    fn a_request_has_only_the_fields_that_are_set() {
        let request =
            RouteCreateRequest { via: "nas".into(), masquerade: Some(false), ..Default::default() };
        assert_eq!(request_body(&request), json!({"via": "nas", "masquerade": false}));
        assert_eq!(request_body(&()), Value::Null);
    }
}
