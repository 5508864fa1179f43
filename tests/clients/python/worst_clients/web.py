"""Requests to the HTTP listeners: the API, the catalog and the registry."""

import http.client
import json
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor

from node import WAIT_SECONDS, Node, expect
from pulsar_frames import AUTHORIZATION


def ask(node: Node, listener: str, method: str, path: str, body: object = None) -> http.client.HTTPConnection:
    """Sends a request, and reads nothing."""
    connection = http.client.HTTPConnection(*node.address(listener), timeout=WAIT_SECONDS)
    text = body if body is None or isinstance(body, bytes) else json.dumps(body, separators=(",", ":"))
    connection.request(method, path, text, {"Authorization": AUTHORIZATION, "Content-Type": "application/json"})
    return connection


def call(node: Node, listener: str, method: str, path: str, body: object = None) -> tuple[int, bytes]:
    connection = ask(node, listener, method, path, body)
    response = connection.getresponse()
    is_endless = response.getheader("content-type") == "text/event-stream"
    answer = response.status, b"" if is_endless else response.read()
    connection.close()
    return answer


def api(node: Node, method: str, path: str, body: object = None) -> dict:
    status, text = call(node, "admin", method, f"/api/v1{path}", body)
    expect(status // 100, 2, f"the status of {path}, with {text[:300]!r}")
    return json.loads(text)


def register(node: Node, subject: str, language: str, schema: object) -> bytes:
    """Returns the prefix of its values."""
    text = schema if isinstance(schema, str) else json.dumps(schema, separators=(",", ":"))
    status, body = call(
        node, "registry", "POST", f"/subjects/{subject}/versions", {"schemaType": language, "schema": text}
    )
    expect(status, 200, f"the status of a new schema, with {body[:300]!r}")
    return json.loads(body)["id"].to_bytes(5, "big") + (b"\0" if language == "PROTOBUF" else b"")


def at_once(work: Callable, items: Iterable) -> list:
    items = list(items)
    with ThreadPoolExecutor(len(items)) as threads:
        return list(threads.map(work, items))


def eventually(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + 4 * WAIT_SECONDS
    while not holds():
        expect(time.monotonic() < deadline, True, f"whether {what}")
        time.sleep(0.2)


def await_tables(node: Node) -> None:
    eventually("all tables catch up", lambda: not any(it["lag_records"] for it in api(node, "GET", "/tables")["items"]))
