"""Steps of consumer groups, with the classic protocol or that of KIP-848, and their committed offsets.

A rebalance is three steps, so that others can come between them: `Join` or `Leave`, then `Rejoin`, then `Sync`."""

import struct
from dataclasses import dataclass, field
from typing import Any

from .batches import first_partition
from .client import OK, RETRIED, Client, Outcome, attempts, error_name
from .topics import partition_of
from .wire import Connection

CLASSIC = "classic"
CONSUMER = "consumer"
# A group's name says which protocol its members speak.
GROUPS = (CLASSIC, CONSUMER)
# The member with an instance id.
STATIC = "s"
# The topic that members subscribe to.
SUBSCRIBED = "a"
# The longest session that both servers allow a classic member by default.
TIMEOUT_MS = 1_800_000
JOIN_VERSION = 9


@dataclass
class Member:
    id: str
    instance_id: str | None
    # Or its epoch.
    generation: int = 0
    # The one that it had before the last member came or went.
    old_generation: int = 0
    # The phase in which that was.
    old_phase: int = 0
    # Pairs of topic id and partition.
    assigned: set[tuple[Any, int]] = field(default_factory=set)
    # Where its JoinGroup waits for the other members.
    joining: Connection | None = None


@dataclass
class Group:
    name: str
    members: dict[str, Member] = field(default_factory=dict)
    # The last member of each name that has left or was replaced.
    gone: dict[str, Member] = field(default_factory=dict)
    # Of a classic group: "stable", "joining" or "syncing".
    stage: str = "stable"
    leader: str = ""
    joins: int = 0
    # Since it was last deleted.
    has_had_members: bool = False

    def note_change(self, client: Client) -> None:
        for member in self.members.values():
            member.old_phase = client.phase
            member.old_generation = member.generation


def _group(client: Client, name: str) -> Group:
    return client.groups.setdefault(name, Group(name))


def _ask(client: Client, group: Group, api: str, version: int, fields: dict[str, Any]) -> tuple[str, Any]:
    return client.ask(("group", group.name), api, version, {"group_id": client.name(group.name)} | fields)


def _join_fields(client: Client, group: Group, member: Member) -> dict[str, Any]:
    topic = client.name(SUBSCRIBED).encode()
    subscription = struct.pack(">hih", 0, 1, len(topic)) + topic + struct.pack(">i", -1)
    return {
        "group_id": client.name(group.name),
        "session_timeout_ms": TIMEOUT_MS,
        "rebalance_timeout_ms": TIMEOUT_MS,
        "member_id": member.id,
        "group_instance_id": member.instance_id,
        "protocol_type": "consumer",
        "protocols": [{"name": "range", "metadata": subscription}],
    }


def _send_join(client: Client, group: Group, member: Member) -> None:
    member.joining = Connection(client.address(("group", group.name)))
    member.joining.send("JoinGroup", JOIN_VERSION, _join_fields(client, group, member))


def _describe(client: Client, group: Group) -> Any:
    fields = {"groups": [client.name(group.name)]}
    return client.ask(("group", group.name), "DescribeGroups", 5, fields, lambda it: it.groups[0])[1]


def _heartbeat(client: Client, group: Group, member: Member, epoch: int) -> str:
    """One heartbeat of the consumer protocol. The assignor `range` leaves the server no choice."""
    fields = {"member_id": member.id, "member_epoch": epoch, "instance_id": member.instance_id}
    if epoch >= 0:
        ids = {topic_id for topic_id, _ in member.assigned}
        owned = [{"topic_id": it, "partitions": [p for of, p in member.assigned if of == it]} for it in ids]
        fields["topic_partitions"] = owned
    if epoch == 0:
        fields["subscribed_topic_names"] = [client.name(SUBSCRIBED)]
        fields |= {"rebalance_timeout_ms": TIMEOUT_MS, "server_assignor": "range"}
    error, response = _ask(client, group, "ConsumerGroupHeartbeat", 1, fields)
    if error == OK and epoch >= 0:
        member.generation = response.member_epoch
        if response.assignment is not None:
            member.assigned = {(it.topic_id, p) for it in response.assignment.topic_partitions for p in it.partitions}
    return error


def _heartbeats(client: Client, group: Group) -> Outcome:
    errors = {name: _heartbeat(client, group, it, it.generation) for name, it in group.members.items()}
    topic = client.topics.get(SUBSCRIBED)
    assigned = {
        name: sorted(str(p) if topic and of == topic.id else "deleted" for of, p in it.assigned)
        for name, it in group.members.items()
    }
    return {"error": errors, "assigned": assigned}


@dataclass(frozen=True)
class Join:
    """A new member. The static one may replace its earlier instance."""

    group: str
    member: str

    def run(self, client: Client) -> Outcome:
        group = _group(client, self.group)
        if group.stage != "stable" or self.member in group.members and self.member != STATIC:
            return {}
        group.has_had_members = True
        member = Member("", self.member if self.member == STATIC else None)
        if self.group == CONSUMER:
            return self._join_consumers(client, group, member)
        if self.member in group.members:
            return self._replace(client, group, member)
        group.note_change(client)
        if member.instance_id is None:
            error, response = _ask(client, group, "JoinGroup", JOIN_VERSION, _join_fields(client, group, member))
            if error != "MEMBER_ID_REQUIRED":
                return {"error": error}
            member.id = response.member_id
        # The JoinGroup below is not retried, so the coordinator has to be ready.
        _describe(client, group)
        _send_join(client, group, member)
        group.members[self.member] = member
        group.stage = "joining"
        for _ in attempts("a group with its new member"):
            if len(_describe(client, group).members) == len(group.members) or client.disturbance:
                break
        return {}

    def _join_consumers(self, client: Client, group: Group, member: Member) -> Outcome:
        group.joins += 1
        member.id = f"{self.member}-{group.joins}"
        if earlier := group.members.pop(self.member, None):
            _heartbeat(client, group, earlier, -2)
            group.gone[self.member] = earlier
        else:
            group.note_change(client)
        error = _heartbeat(client, group, member, 0)
        if error == OK:
            group.members[self.member] = member
        return {"error": error}

    def _replace(self, client: Client, group: Group, member: Member) -> Outcome:
        error, response = _ask(client, group, "JoinGroup", JOIN_VERSION, _join_fields(client, group, member))
        member.id = response.member_id
        member.generation = response.generation_id
        group.gone[self.member] = group.members[self.member]
        group.members[self.member] = member
        return {"error": error, "generation": member.generation}


@dataclass(frozen=True)
class Leave:
    group: str
    member: str

    def run(self, client: Client) -> Outcome:
        group = _group(client, self.group)
        if group.stage != "stable" or self.member not in group.members:
            return {}
        group.note_change(client)
        member = group.gone[self.member] = group.members.pop(self.member)
        if self.group == CONSUMER:
            return {"error": _heartbeat(client, group, member, -1)}
        fields = {"members": [{"member_id": member.id, "group_instance_id": member.instance_id}]}
        error, response = _ask(client, group, "LeaveGroup", 5, fields)
        group.stage = "joining" if group.members else "stable"
        return {"error": [error, *(error_name(it.error_code) for it in response.members)]}


@dataclass(frozen=True)
class Rejoin:
    """All members join the next generation, or send one heartbeat of the consumer protocol."""

    group: str

    def run(self, client: Client) -> Outcome:
        group = _group(client, self.group)
        if self.group == CONSUMER:
            return _heartbeats(client, group)
        if group.stage != "joining":
            return {}
        for member in group.members.values():
            if member.joining is None:
                _send_join(client, group, member)
        errors = {}
        for name, member in group.members.items():
            response = member.joining.receive("JoinGroup", JOIN_VERSION)
            member.joining.close()
            member.joining = None
            errors[name] = error_name(response.error_code)
            if errors[name] in RETRIED:
                raise ConnectionError(f"JoinGroup got {errors[name]}")
            member.id = response.member_id
            member.generation = response.generation_id
            group.leader = response.leader
        group.stage = "syncing"
        return {"error": errors, "generation": {name: it.generation for name, it in group.members.items()}}


@dataclass(frozen=True)
class Sync:
    """All members get their final assignment."""

    group: str

    def run(self, client: Client) -> Outcome:
        group = _group(client, self.group)
        if self.group == CONSUMER:
            # Members learn what to give up, say that they did, and get what is free.
            return [_heartbeats(client, group) for _ in range(3)][-1]
        if group.stage != "syncing":
            return {}
        assignments = [{"member_id": it.id, "assignment": name.encode()} for name, it in group.members.items()]
        errors = {}
        assigned = {}
        for name, member in sorted(group.members.items(), key=lambda it: it[1].id != group.leader):
            fields = {
                "generation_id": member.generation,
                "member_id": member.id,
                "group_instance_id": member.instance_id,
            }
            fields["assignments"] = assignments if member.id == group.leader else []
            errors[name], response = _ask(client, group, "SyncGroup", 4, fields)
            assigned[name] = bytes(response.assignment)
        group.stage = "stable"
        return {"error": errors, "assigned": assigned}


@dataclass(frozen=True)
class Committer:
    """Who commits: a member, or without one a tool."""

    group: str
    member: str | None = None
    # "current", "old" or "future".
    generation: str = "current"
    # The member of that name which has left or was replaced.
    gone: bool = False

    def credentials(self, client: Client) -> tuple[str, str | None, int]:
        """Member id, instance id and generation."""
        group = _group(client, self.group)
        member = (group.gone if self.gone else group.members).get(self.member)
        if member is None or member.generation == 0:
            return "", None, -1
        generations = {"current": member.generation, "old": member.old_generation, "future": member.generation + 100}
        return member.id, member.instance_id, generations[self.generation] or member.generation


def offsets_of(client: Client, topic: str, partition: int, offset: int) -> list[dict[str, Any]]:
    index = partition_of(client, topic, partition)
    committed = {"partition_index": index, "committed_offset": offset, "committed_metadata": f"m{offset}"}
    return [{"name": client.name(topic), "partitions": [committed]}]


@dataclass(frozen=True)
class Commit:
    topic: str
    partition: int
    offset: int
    by: Committer

    def run(self, client: Client) -> Outcome:
        member_id, instance_id, generation = self.by.credentials(client)
        fields = {
            "group_id": client.name(self.by.group),
            "member_id": member_id,
            "group_instance_id": instance_id,
            "generation_id_or_member_epoch": generation,
            "topics": offsets_of(client, self.topic, self.partition, self.offset),
        }
        route = ("group", self.by.group)
        error, _ = client.ask(route, "OffsetCommit", 9, fields, first_partition, topic=self.topic)
        if error == OK:
            client.commits.append(self.offset)
        return {"error": error}


@dataclass(frozen=True)
class FetchOffsets:
    """Asks for all offsets of a group, and for the stable ones of all partitions."""

    group: str

    def run(self, client: Client) -> Outcome:
        topics = client.topics.items()
        named = [{"name": client.name(name), "partition_indexes": list(range(it.partitions))} for name, it in topics]
        stable = self._fetch(client, named, stable=True)
        outcome = {f"stable_offset {self.group} {place}": it for place, it in stable.items()}
        return outcome | {f"offsets {self.group}": self._fetch(client, None, stable=False)}

    def _fetch(self, client: Client, topics: list[dict[str, Any]] | None, *, stable: bool) -> dict[str, Any]:
        fields = {"groups": [{"group_id": client.name(self.group), "topics": topics}], "require_stable": stable}
        error, group = client.ask(("group", self.group), "OffsetFetch", 9, fields, lambda it: it.groups[0], reads=True)
        if error != OK:
            return {"all": error}
        return {
            f"{topic.name.removeprefix(client.name(''))}{it.partition_index}": (
                error_name(it.error_code) if it.error_code else (it.committed_offset, it.metadata)
            )
            for topic in group.topics
            for it in topic.partitions
        }


@dataclass(frozen=True)
class DeleteOffset:
    group: str
    topic: str
    partition: int

    def run(self, client: Client) -> Outcome:
        partitions = [{"partition_index": partition_of(client, self.topic, self.partition)}]
        fields = {"topics": [{"name": client.name(self.topic), "partitions": partitions}]}
        error, response = _ask(client, _group(client, self.group), "OffsetDelete", 0, fields)
        return {"error": error_name(first_partition(response).error_code) if error == OK else error}


@dataclass(frozen=True)
class DeleteGroup:
    group: str

    def run(self, client: Client) -> Outcome:
        fields = {"groups_names": [client.name(self.group)]}
        error, _ = client.ask(("group", self.group), "DeleteGroups", 2, fields, lambda it: it.results[0])
        _group(client, self.group).has_had_members &= error != OK
        return {"error": error}
