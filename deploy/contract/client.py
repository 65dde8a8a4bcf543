"""Calls operations by name, and checks each request and response against the document."""

import copy
import json
import re
import time
from pathlib import Path
from typing import Any

import jsonschema_rs
import requests
import schemathesis
from schemathesis.specs.openapi import checks

from programs import API_URL, WAIT_TIMEOUT, until

Json = dict[str, Any]
CHECKS = [checks.status_code_conformance, checks.content_type_conformance, checks.response_schema_conformance]
# Response headers that an operation must declare if it sends them.
API_HEADERS = re.compile("cvlan-.*|idempotency-.*|x-total-count|x-request-id|etag|location")
# An access token lasts 15 minutes.
REFRESH_INTERVAL = 300


class Client:
    """A copy has its own session and path parameters, and shares `succeeded`."""

    def __init__(self, document: Path, ca_file: Path) -> None:
        self.document = json.loads(document.read_text())
        # The published responses are open to later fields. This controller must not send any.
        for schema in self.document["components"]["schemas"].values():
            schema["additionalProperties"] = False
        api = schemathesis.openapi.from_dict(self.document)
        self.operations = {
            operation["operationId"]: api[path][method]
            for path, methods in self.document["paths"].items()
            for method, operation in methods.items()
        }
        self.ca_file = ca_file
        self.http = requests.Session()
        self.succeeded: set[str] = set()
        self.session: Json = {}
        self.path_parameters: dict[str, str] = {}

    def log_in(self, name: str, password: str, tenant: str = "", **more: str) -> "Client":
        client = copy.copy(self)
        client.session = self.call("authLogin", {"name": name, "password": password, "tenant": tenant, **more})
        client.session["since"] = time.monotonic()
        return client

    def with_path(self, **parameters: str) -> "Client":
        client = copy.copy(self)
        client.path_parameters = self.path_parameters | parameters
        return client

    def access_token(self) -> str:
        if time.monotonic() - self.session["since"] > REFRESH_INTERVAL:
            self.session |= self.call("authRefresh", {"refreshToken": self.session["refreshToken"]})
            self.session["since"] = time.monotonic()
        return self.session["accessToken"]

    def call(self, name: str, body: Json | None = None, **query: object) -> Json:
        """Returns the JSON body of a successful response, or an empty object."""
        response = self.send(name, body, **query)
        assert response.ok, f"{name}: {response.status_code} {response.text}"
        return response.json() if response.headers.get("content-type") == "application/json" else {}

    def send(self, name: str, body: Json | None = None, headers: Json | None = None, **query: object) -> requests.Response:
        operation = self.operations[name]
        definition = operation.definition.raw
        if body is not None:
            schema = definition["requestBody"]["content"]["application/json"]["schema"]
            jsonschema_rs.validate(schema | {"components": self.document["components"]}, body)
        url = API_URL + operation.path.format_map(self.path_parameters)

        def attempt() -> list[requests.Response]:
            sent = {"Accept": "application/json"} | (headers or {})
            if self.session and "security" not in definition:
                sent["Authorization"] = f"Bearer {self.access_token()}"
            options = {"params": query, "json": body, "headers": sent, "verify": str(self.ca_file)}
            response = self.http.request(operation.method, url, timeout=WAIT_TIMEOUT, **options)
            return [] if "retry-after" in response.headers else [response]

        [response] = until(f"{name} is neither rate-limited nor unavailable", attempt)
        operation.Case(path_parameters=self.path_parameters).validate_response(response, checks=CHECKS)
        if 200 <= response.status_code < 300:
            declared = {header.lower() for header in definition["responses"][str(response.status_code)]["headers"]}
            missing = set(filter(API_HEADERS.fullmatch, map(str.lower, response.headers))) - declared
            assert not missing, f"{name} does not declare the response headers {missing}"
            self.succeeded.add(name)
        return response
