"""The intended differences between Apache Pulsar and Thetis: all that the comparison does or reads differently for the two.

docs/conformance/pulsar-histories.md has the same list, and the settings of Pulsar that remove further differences."""

from collections.abc import Iterable
from dataclasses import dataclass
from random import Random

from .pulsar_client import Delivery, Id


@dataclass(frozen=True)
class Broker:
    is_thetis: bool

    def count(self, deliveries: list[Delivery]) -> int:
        """What entries count for in a backlog, and for `skip`.

        Thetis counts messages, because it stores an offset for each, and Pulsar counts entries."""
        return sum(len(it.messages) for it in deliveries) if self.is_thetis else len(deliveries)

    def entry_of(self, place: Id, entries: Iterable[Id]) -> Id:
        """The entry that an id belongs to. Thetis sends what compaction leaves of a batch in parts, whose ids are offsets."""
        return max((it for it in entries if it <= place), default=place) if self.is_thetis else place

    def uncounted(self, delivery: Delivery) -> int:
        """The redeliveries that the comparison leaves out once a part of this batch is acknowledged.

        Pulsar counts those of the other messages from 0 again, and Thetis goes on counting."""
        return delivery.redeliveries if self.is_thetis else 0

    @property
    def speaks_kafka(self) -> bool:
        """A topic that a Kafka client has created on Thetis is compared with an ordinary one of Pulsar."""
        return self.is_thetis

    @property
    def trims_on_request(self) -> bool:
        """Pulsar deletes whole ledgers, every two minutes or on request. Thetis trims to the entry, in each round."""
        return not self.is_thetis

    @property
    def keeps_all_when_unloaded(self) -> bool:
        """Pulsar forgets acknowledgements within batches, and those on a terminated topic.

        So only Thetis is unloaded and restarted, and has to go on like a Pulsar whose clients have just reconnected."""
        return self.is_thetis

    @property
    def own_subscriptions(self) -> set[str]:
        """Pulsar compacts through a subscription, and lists it."""
        return set() if self.is_thetis else {"__compaction"}

    @property
    def applies_quotas_later(self) -> bool:
        """Pulsar responds to a new quota before it applies it."""
        return not self.is_thetis

    def release(self, path: str) -> tuple[str, str]:
        """The request that frees the broker of a finished history. Not compared: Pulsar takes long to delete a topic."""
        return ("DELETE", f"{path}?force=true") if self.is_thetis else ("PUT", f"{path}/unload")


THETIS, APACHE = Broker(is_thetis=True), Broker(is_thetis=False)

# In Thetis, a consumer keeps the compacted view as it was when it connected. Asked to send everything again, Pulsar uses
# the newest one. So that consumer is closed before a compaction.
CONSUMERS_FOLLOW_COMPACTIONS = False


def failover_priorities(dice: Random, consumers: int) -> list[int]:
    """All differ. Among equal ones, on a topic without partitions, Pulsar chooses by a hash and Thetis by name."""
    return dice.sample(range(consumers), consumers)


def acknowledges_singly(is_compacted: bool) -> bool:
    """Within the compacted view, Pulsar sends a message again unless all up to the end of its entry is acknowledged."""
    return not is_compacted


def are_compatible(step: str, other: str) -> bool:
    """Pairs of steps that no history has both of."""
    return (step, other) not in {
        # Asked for the id of a time, Pulsar searches the compacted view if there is one. Thetis searches the topic.
        ("find_time", "compact"),
        # Pulsar's compaction and deduplication have cursors, which count as backlog and keep messages from the retention.
        # A quota that evicts makes its compaction miss messages. In Thetis, only subscriptions have a backlog.
        ("evicting_quota", "compact"),
        ("blocking_quota", "compact"),
        ("blocking_quota", "resend"),
        ("retention", "compact"),
        # Without a sentinel, the backlog says when nothing more comes, and that has the delayed messages.
        ("terminate", "delay"),
    }


def may_seek(has_split_a_batch: bool) -> bool:
    """After a seek back, Pulsar still leaves out the acknowledged messages of a batch. Thetis sends all of it."""
    return not has_split_a_batch


def first_sequence(wanted: int, count: int, next_sequence: int) -> int:
    """The sequence numbers of a batch are all repeats or all new.

    Pulsar drops a batch that has both, with its new messages, and confirms it. Thetis stores it, with its repeats."""
    return next_sequence if wanted < next_sequence < wanted + count else wanted
