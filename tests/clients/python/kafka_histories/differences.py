"""The intended differences from Apache Kafka. docs/conformance/kafka-histories.md has the same list."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .client import OK, UNKNOWN_TOPIC, Client, Outcome
from .groups import CONSUMER, Commit, DeleteGroup, DeleteOffset
from .history import Step
from .producers import OUTSIDE_TRANSACTION, CommitInTransaction, Init, Resend, Write
from .topics import partition_of

OUT_OF_ORDER = "OUT_OF_ORDER_SEQUENCE_NUMBER"
DUPLICATE = "DUPLICATE_SEQUENCE_NUMBER"
BAD_BATCH = ("INVALID_RECORD", OUT_OF_ORDER)


@dataclass(frozen=True)
class Difference:
    """One value in the outcomes of a step."""

    step: Step
    name: str
    apache: Outcome
    thetis: Outcome
    # That of Apache Kafka, after the step.
    client: Client

    @property
    def kind(self) -> str:
        """The name without the partition or group that it is about."""
        return self.name.split()[0]

    @property
    def values(self) -> tuple[Any, Any]:
        return self.apache.get(self.name), self.thetis.get(self.name)


@dataclass(frozen=True)
class Intended:
    reason: str
    matches: Callable[[Difference], bool]
    # Whether the servers are in different states afterwards. Then the rest of the history is not played.
    diverges: bool = False


def _has_fewer(it: Difference) -> bool:
    apache, thetis = it.values
    return None not in it.values and set(thetis) < set(apache)


def _is_late_repeat(it: Difference) -> bool:
    if it.thetis.get("error") != "UNKNOWN_PRODUCER_ID" or it.kind not in ("error", "offset"):
        return False
    if it.apache["error"] == OK:
        is_batch = isinstance(it.step, Resend) and it.apache.get("request") == "Produce"
        return is_batch and it.client.producers[it.step.producer].is_batch_late
    return it.apache["error"] in (*OUTSIDE_TRANSACTION, OUT_OF_ORDER)


def _has_two_mistakes(it: Difference) -> bool:
    apache, thetis = it.values
    return it.kind == "error" and str(apache) in OUTSIDE_TRANSACTION and thetis in BAD_BATCH


def _follows_stray_batch(it: Difference) -> bool:
    if it.values != (OUT_OF_ORDER, OK) or not isinstance(it.step, Write):
        return False
    producer = it.client.producers[it.step.producer]
    # A producer's first batch in a partition may have any sequence number.
    place = (it.step.topic, partition_of(it.client, it.step.topic, it.step.partition))
    is_in_order = not it.step.gap or place not in producer.current.sequences
    return is_in_order and it.step.topic in producer.strays


def _is_gap_after_stray_batch(it: Difference) -> bool:
    if it.values != (OK, OUT_OF_ORDER) or not isinstance(it.step, Write) or not it.step.gap:
        return False
    producer = it.client.producers[it.step.producer]
    return producer.current.is_v2 and it.step.topic in producer.strays


def _is_fenced_init(it: Difference) -> bool:
    is_init = isinstance(it.step, Init) or it.apache.get("request") == "InitProducerId"
    is_fenced = it.apache.get("error") == it.thetis.get("error") == "PRODUCER_FENCED"
    states = (it.apache.get("state"), it.thetis.get("state"))
    return is_init and is_fenced and states == ("CompleteAbort", "Ongoing")


def _is_refused_batch(it: Difference) -> bool:
    error = it.apache.get(it.name.replace("partitions", "error"))
    return it.kind == "partitions" and error in BAD_BATCH and _has_fewer(it)


def _is_vanished_group(it: Difference) -> bool:
    if not isinstance(it.step, DeleteGroup | DeleteOffset) or it.values[1] != "GROUP_ID_NOT_FOUND":
        return False
    return it.values[0] in (OK, UNKNOWN_TOPIC) and not it.client.groups[it.step.group].has_had_members


def _is_superseded(it: Difference) -> bool:
    if it.kind != "stable_offset" or it.values[0] != "UNSTABLE_OFFSET_COMMIT":
        return False
    place = it.name.removeprefix("stable_offset ")
    pending = [producer.pending[place] for producer in it.client.producers.values() if place in producer.pending]
    return bool(pending) and it.values[1][0] in it.client.commits[max(pending) + 1 :]


def _is_forgotten_epoch(it: Difference) -> bool:
    if not isinstance(it.step, Commit | CommitInTransaction) or it.step.by.generation != "old":
        return False
    member = it.client.groups[CONSUMER].members.get(it.step.by.member) if it.step.by.group == CONSUMER else None
    is_refused = it.values in ((OK, "STALE_MEMBER_EPOCH"), (OK, "ILLEGAL_GENERATION"))
    return is_refused and member is not None and member.old_phase < it.client.phase


def _has_fewer_aborts(it: Difference) -> bool:
    return it.kind == "aborts" and _has_fewer(it)


INTENDED = [
    Intended("a batch with the sequence numbers of an earlier transaction is refused", _is_late_repeat),
    Intended(
        "a batch older than the last five is called a duplicate", lambda it: it.values == (OUT_OF_ORDER, DUPLICATE)
    ),
    Intended("a batch is checked before its transaction, so of two mistakes the other is told", _has_two_mistakes),
    Intended("a refused batch does not add its partition to the transaction", _is_refused_batch, diverges=True),
    Intended(
        "a batch outside a transaction does not block later sequence numbers", _follows_stray_batch, diverges=True
    ),
    Intended("a batch outside a transaction does not excuse a later gap", _is_gap_after_stray_batch, diverges=True),
    Intended("a fenced producer cannot abort the transaction of its successor", _is_fenced_init, diverges=True),
    Intended("a group that has had no member ends with its last offset", _is_vanished_group),
    Intended(
        "a group that does not exist has no generation",
        lambda it: isinstance(it.step, Commit) and it.values == ("GROUP_ID_NOT_FOUND", "ILLEGAL_GENERATION"),
    ),
    Intended("an offset is stable once a later commit has superseded those in open transactions", _is_superseded),
    Intended("a coordinator that starts does not know a member's earlier epochs", _is_forgotten_epoch, diverges=True),
    Intended("compaction keeps no abort marker for the sake of a producer's last batch", _has_fewer_aborts),
]
