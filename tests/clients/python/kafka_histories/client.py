"""The client of one history on one server: it finds leaders and coordinators, and retries as real clients do."""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from kafka.errors import for_code

from .wire import WAIT_SECONDS, Fields, Server

# After these errors the request may have taken effect, or a coordinator may have lost what it had in memory.
UNCERTAIN = {
    "COORDINATOR_NOT_AVAILABLE",
    "KAFKA_STORAGE_ERROR",
    "NETWORK_EXCEPTION",
    "NOT_COORDINATOR",
    "NOT_ENOUGH_REPLICAS_AFTER_APPEND",
    "NOT_LEADER_FOR_PARTITION",
    "REQUEST_TIMED_OUT",
}
RETRIED = UNCERTAIN | {
    "CONCURRENT_TRANSACTIONS",
    "COORDINATOR_LOAD_IN_PROGRESS",
    "LEADER_NOT_AVAILABLE",
    "NOT_CONTROLLER",
    "NOT_ENOUGH_REPLICAS",
    "OFFSET_NOT_AVAILABLE",
    "THROTTLING_QUOTA_EXCEEDED",
}
OK = "NONE"
UNKNOWN_TOPIC = "UNKNOWN_TOPIC_OR_PARTITION"

# Names of the error codes that kafka-python lacks, or spells in its own way.
ERRORS = {
    0: OK,
    6: "NOT_LEADER_FOR_PARTITION",
    7: "REQUEST_TIMED_OUT",
    13: "NETWORK_EXCEPTION",
    14: "COORDINATOR_LOAD_IN_PROGRESS",
    15: "COORDINATOR_NOT_AVAILABLE",
    16: "NOT_COORDINATOR",
}

# What a step has observed, by name. The two servers must agree on it.
Outcome = dict[str, Any]
# Where a request goes: ("any",), ("leader", topic, partition), ("group", id) or ("transaction", id).
Route = tuple[Any, ...]
ANY: Route = ("any",)
# Sends a request. A planted fault is a layer around it.
Call = Callable[[str, str, int, Fields], Any]


class Stuck(Exception):
    """A server did not reach a state that it has to reach."""


def attempts(goal: str) -> Iterator[None]:
    """Paces a loop that polls until it reaches its goal."""
    deadline = time.monotonic() + WAIT_SECONDS
    pause_seconds = 0.005
    while time.monotonic() < deadline:
        yield
        time.sleep(pause_seconds)
        pause_seconds = min(pause_seconds * 2, 0.3)
    raise Stuck(goal)


def error_name(code: int) -> str:
    return ERRORS.get(code) or for_code(code).message


@dataclass
class Client:
    """Also holds what the history's producers and consumers remember."""

    server: Server
    call: Call
    # In front of the names of its topics, groups and transactional ids.
    prefix: str
    # Timestamps of records count from here, so they are the same on both servers.
    began_ms: int
    # The timeout of transactions that are meant to reach it.
    short_timeout_ms: int
    # Why the outcomes may depend on timing. If such a history differs, it is played again.
    disturbance: str | None = None
    topics: dict[str, Any] = field(default_factory=dict)
    producers: dict[str, Any] = field(default_factory=dict)
    groups: dict[str, Any] = field(default_factory=dict)
    # The offsets that groups have accepted, in order. No two steps commit the same number.
    commits: list[int] = field(default_factory=list)
    # How often Thetis was restarted or lost a node.
    phase: int = 0
    routes: dict[Route, str] = field(default_factory=dict)

    def name(self, short: str) -> str:
        return f"{self.prefix}-{short}"

    def ask(
        self,
        route: Route,
        api: str,
        version: int,
        fields: Fields,
        part: Callable[[Any], Any] = lambda response: response,
        *,
        reads: bool = False,
        topic: str | None = None,
    ) -> tuple[str, Any]:
        """Sends a request until the response is final. Returns the error and the `part` of the response that has it.

        `reads` says that repeating the request changes nothing. A node may hear late of a `topic` that exists."""
        for _ in attempts(f"a final response to {api}"):
            try:
                found = part(self.call(self.address(route), api, version, fields))
                error = error_name(_code(found))
            except OSError:
                error = "NETWORK_EXCEPTION"
            if error not in RETRIED and not (error == UNKNOWN_TOPIC and topic in self.topics):
                break
            self.routes.pop(route, None)
            if error in UNCERTAIN and not reads:
                self.disturbance = f"{api} was repeated after {error}"
        return error, found

    def address(self, route: Route) -> str:
        for _ in attempts(f"a node for {route}"):
            if route in self.routes:
                break
            if (address := self._find(route)) in self.server.addresses:
                self.routes[route] = address
                break
        return self.routes[route]

    def _find(self, route: Route) -> str | None:
        first = self.server.addresses[0]
        match route:
            case ("leader", topic, partition) if topic in self.topics:
                response = self.metadata(first, topic)
                leaders = [it.leader_id for it in response.topics[0].partitions if it.partition_index == partition]
                return next((f"{it.host}:{it.port}" for it in response.brokers if it.node_id in leaders), None)
            case ("group" | "transaction" as kind, key):
                fields = {"key": self.name(key), "key_type": int(kind == "transaction")}
                response = self.call(first, "FindCoordinator", 3, fields)
                return None if response.error_code else f"{response.host}:{response.port}"
        return first

    def metadata(self, address: str, topic: str) -> Any:
        fields = {"topics": [{"name": self.name(topic)}], "allow_auto_topic_creation": False}
        return self.call(address, "Metadata", 12, fields)


def _code(part: Any) -> int:
    return part.partition_error_code if "partition_error_code" in type(part).fields else part.error_code
