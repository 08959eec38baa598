"""Generates the OpenAPI document from the routes and the types that validate their requests."""

from collections.abc import Sequence
from inspect import getdoc
from typing import Any, Final

import msgspec

from kvstore.gateway.http.routing import Content, Route
from kvstore.gateway.http.schema import ApiProblem
from kvstore.server.http.messages import JSON, PROBLEM_JSON

_PROBLEM: Final = "An error. `maybe_applied` says whether a write may have happened."
_REFERENCE: Final = "#/components/schemas/{name}"


class _Schemas:
    """Makes the schemas of types, and collects those of the structs that they refer to."""

    def __init__(self) -> None:
        self.named: dict[str, Any] = {}

    def of(self, kind: Any) -> dict[str, Any]:
        if kind is bytes:
            return {"type": "string", "format": "binary"}
        (schema,), named = msgspec.json.schema_components([kind], ref_template=_REFERENCE)
        self.named |= named
        return dict(schema)

    def body(self, content: Content) -> dict[str, Any]:
        types = {media_type: {"schema": self.of(kind)} for media_type, kind in content.types.items()}
        return {"description": content.description} | ({"content": types} if types else {})


def openapi_document(routes: Sequence[Route]) -> dict[str, Any]:
    schemas = _Schemas()
    paths: dict[str, dict[str, Any]] = {}
    for route in routes:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route, schemas)
    logins = {scheme: {"type": "http", "scheme": scheme} for scheme in ("basic", "bearer")}
    return {
        "openapi": "3.1.0",
        "info": {"title": "kvstore", "version": "1", "description": "Any node of a cluster serves all keys."},
        "paths": paths,
        "security": [{}, *({name: []} for name in logins)],
        "components": {"schemas": schemas.named, "securitySchemes": logins},
    }


def _operation(route: Route, schemas: _Schemas) -> dict[str, Any]:
    summary, _, description = (getdoc(route.handler) or "").partition("\n\n")
    result = route.types["return"]
    returns = route.returns or {
        route.status: Content(route.status.phrase, {} if result is type(None) else {JSON: result})
    }
    responses = {str(status.value): schemas.body(content) for status, content in returns.items()}
    problem = schemas.body(Content(_PROBLEM, {PROBLEM_JSON: route.problem or ApiProblem}))
    operation = {
        "operationId": route.handler.__name__,
        "summary": summary,
        "description": description,
        "parameters": _parameters(route, schemas),
        "responses": responses | {"4XX": problem, "5XX": problem},
    }
    if route.takes is not None:
        operation["requestBody"] = schemas.body(route.takes)
    elif "body" in route.types:
        body = route.types["body"]
        is_required = any(field.required for field in msgspec.structs.fields(body))
        operation["requestBody"] = schemas.body(Content(body.__name__, {JSON: body})) | {"required": is_required}
    return operation


def _parameters(route: Route, schemas: _Schemas) -> list[dict[str, Any]]:
    found = [
        {"name": name, "in": "path", "required": True, "schema": schemas.of(route.types[name])}
        for name in route.pattern.groupindex
    ]
    for field in msgspec.structs.fields(route.types["query"]) if "query" in route.types else ():
        schema = schemas.of(field.type)
        if field.default is None:  # a URL has no null
            schema = schema["anyOf"][0]
        elif field.default is not msgspec.UNSET:
            schema = schema | {"default": field.default}
        found.append({"name": field.name, "in": "query", "schema": schema})
    return found + [{"name": name, "in": "header", "schema": schemas.of(kind)} for name, kind in route.headers.items()]
