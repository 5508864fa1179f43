"""Planted faults: layers between the client and Thetis that falsify a request or a response.

Each is tried on one fixed history, and must show in a certain value. So each comparison is known to be able to fail."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from kafka.record.default_records import DefaultRecordBatch

from .batches import Record, split
from .client import Call
from .consumers import LookUp, Read
from .groups import CLASSIC, CONSUMER, Commit, Committer, FetchOffsets, Join, Rejoin, Sync
from .history import History
from .producers import CommitInTransaction, End, Init, Write
from .topics import Compact, Create, DeleteRecords, Expire
from .wire import Fields

TOUR: History = (
    (
        Create("a", policy="compact,delete"),
        Write("a", 0, (Record("k", "1", 1), Record("l", "2", 2))),
        Write("a", 0, (Record("k", None, 3),)),
        LookUp("a", 0, 2),
        Init("x", v2=True),
        Write("a", 0, (Record("l", "3", 4),), "x"),
        CommitInTransaction("x", "a", 0, 1, Committer(CLASSIC)),
        FetchOffsets(CLASSIC),
        Read("a", 0),
        End("x", commit=False),
        Write("a", 0, (Record("l", "4", 5),), "x", zombie=True),
        Read("a", 0),
        Join(CLASSIC, "p"),
        Rejoin(CLASSIC),
        Sync(CLASSIC),
        Commit("a", 0, 2, Committer(CLASSIC, "p")),
        FetchOffsets(CLASSIC),
        Commit("a", 0, 3, Committer(CLASSIC, "p", "future")),
        Join(CONSUMER, "p"),
        Sync(CONSUMER),
        Compact("a"),
        DeleteRecords("a", 0, 50),
        Read("a", 0),
        Create("b"),
        Write("b", 0, (Record("k", "5", -1),)),
        Write("b", 0, (Record("k", "6", 1),)),
        Expire("b"),
    ),
)

Change = Callable[[Any], None]


@dataclass(frozen=True)
class Fault:
    description: str
    # The name of a value in the outcomes.
    shows_in: str
    api: str
    request: Change = lambda _: None
    response: Change = lambda _: None

    def layer(self, call: Call) -> Call:
        def faulty(address: str, api: str, version: int, fields: Fields) -> Any:
            if api == self.api:
                self.request(fields)
            response = call(address, api, version, fields)
            if api == self.api:
                self.response(response)
            return response

        return faulty


def _set(part: Callable[[Any], Any], name: str, value: Callable[[Any], Any]) -> Change:
    """Replaces a field in a part of a response by something computed from that part."""
    return lambda response: setattr(part(response), name, value(part(response)))


def _fetched(response: Any) -> Any:
    return response.responses[0].partitions[0]


def _produced(response: Any) -> Any:
    return response.responses[0].partition_responses[0]


def _listed(response: Any) -> Any:
    return response.topics[0].partitions[0]


def _without(is_dropped: Callable[[DefaultRecordBatch], bool]) -> Change:
    def rest(part: Any) -> bytes:
        return b"".join(it for it in split(bytes(part.records or b"")) if not is_dropped(DefaultRecordBatch(it)))

    return _set(_fetched, "records", rest)


def _is_tombstone(batch: DefaultRecordBatch) -> bool:
    return all(record.value is None for record in batch)


def _lose_commit(fields: Fields) -> None:
    fields["topics"][0]["partitions"][0]["committed_offset"] = 0


def _replace_setting(name: str, value: str) -> Change:
    def change(fields: Fields) -> None:
        for resource in fields.get("topics") or fields["resources"]:
            for config in resource["configs"]:
                if config["name"] == name:
                    config["value"] = value

    return change


def _trim_one_more(fields: Fields) -> None:
    fields["topics"][0]["partitions"][0]["offset"] += 1


FAULTS = [
    Fault("an abort is dropped", "committed", "Fetch", response=_set(_fetched, "aborted_transactions", lambda _: [])),
    Fault("an abort becomes a commit", "state", "EndTxn", request=lambda it: it.update(committed=True)),
    Fault("a marker is lost", "markers", "Fetch", response=_without(lambda it: it.is_control_batch)),
    Fault("a tombstone is lost", "uncommitted", "Fetch", response=_without(_is_tombstone)),
    Fault(
        "an offset is shifted",
        "offset",
        "Produce",
        response=_set(_produced, "base_offset", lambda it: it.base_offset + 1),
    ),
    Fault("a zombie is not told", "error", "Produce", response=_set(_produced, "error_code", lambda _: 0)),
    Fault(
        "an open transaction counts as stable",
        "stable",
        "Fetch",
        response=_set(_fetched, "last_stable_offset", lambda it: it.high_watermark),
    ),
    Fault(
        "the end is too far",
        "end",
        "Fetch",
        response=_set(_fetched, "high_watermark", lambda it: it.high_watermark + 1),
    ),
    Fault("DeleteRecords takes too much", "start", "DeleteRecords", request=_trim_one_more),
    Fault("a lookup misses", "found", "ListOffsets", response=_set(_listed, "timestamp", lambda it: it.timestamp + 1)),
    Fault("a commit is lost", "offsets", "OffsetCommit", request=_lose_commit),
    Fault(
        "a pending offset is ignored",
        "stable_offset",
        "OffsetFetch",
        request=lambda it: it.update(require_stable=False),
    ),
    Fault("a stale generation is taken", "error", "OffsetCommit", response=_set(_listed, "error_code", lambda _: 0)),
    Fault(
        "an assignment is lost",
        "assigned",
        "ConsumerGroupHeartbeat",
        response=_set(lambda it: it, "assignment", lambda _: None),
    ),
    Fault(
        "a deleted key stays", "compacted", "CreateTopics", request=_replace_setting("delete.retention.ms", "86400000")
    ),
    Fault(
        "a fresh record expires", "expired", "IncrementalAlterConfigs", request=_replace_setting("retention.ms", "1")
    ),
]
