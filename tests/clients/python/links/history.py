"""A generated history of a link: changes at both sites, outages that outlast every retention, a switch, and perhaps the
way back. Afterwards applications must see the same at both sites. Only what was changed at the copy may differ, or what
a source without holds has compacted, and only if the link has named it before the switch."""

import random
import time

from confluent_kafka.admin import AclBindingFilter

from programs.kafka import Kafka
from programs.waiting import PATIENCE_S, eventually, same

from . import observed, records
from .changes import Changes
from .observed import may_read, pulsar_admin, results
from .sites import Site, http

# Rounds of maintenance come every second. A history is right however many have run.
ROUND_S = 1.1


class History(Changes):
    def play(self):
        self.is_held = self.is_thetis and self.dice.random() < 0.5
        self.set_up(self.is_held)
        self.has_own = self.dice.random() < 0.3
        if self.has_own:
            self.copy.kafka.create(self.own, 1, -1)
        self.leftovers = set()
        self.follow(self.dice.randint(1, 3))
        ending = self.dice.choice([self.promote, self.promote, self.fail_over, self.lose_disks])
        print("ending:", ending.__name__)
        ending()
        if self.is_thetis and self.dice.random() < 0.4:
            print("ending: go_back")
            self.go_back(ending == self.lose_disks)

    def follow(self, periods):
        flags = ["--registry", self.source.registry] if self.is_thetis else ["--topics", f"{self.prefix}*"]
        self.copy.link("create", "up", "--source", self.source.bootstrap, "--exclude", self.own, *flags)
        self.catch_up()
        for _ in range(periods):
            if self.dice.random() < 0.6:
                self.at_copy()
            self.at_source(3)
            self.dice.choice([self.outage, self.outage, self.restart_source, self.catch_up])()
        self.end_transaction()

    def restart(self, site, *between):
        for act in ["kill", *between, "start"]:
            site.order(act)
        site.kafka = Kafka(site.bootstrap)

    def restart_source(self):
        if self.is_thetis:
            self.restart(self.source)

    def outage(self):
        is_killed = self.dice.random() < 0.7
        self.copy.order("kill") if is_killed else self.copy.link("pause", "up")
        self.at_source(6)
        for _ in range(3):
            # Neither server compacts its last record.
            self.source.kafka.send(self.table, [("tick", "tick")], 0)
            time.sleep(ROUND_S)
        self.copy.order("start") if is_killed else self.copy.link("resume", "up")
        self.copy.kafka = Kafka(self.copy.bootstrap)

    def catch_up(self):
        """Does what an operator is told to, until the link has all records and all state."""
        deadline = time.monotonic() + PATIENCE_S
        while True:
            topics, ends = self.copy.topics("up"), records.ends(self.source.kafka, *self.topics)
            partitions = [(name, it) for name, topic in topics.items() for it in topic["partitions"]]
            for name, it in partitions:
                if it["stopped"]:
                    assert it["stopped"] == "trimmed" and (name == self.log or not self.is_held), it
                    print("remedy: skip")
                    self.copy.link("resume", "up", "--skip-trimmed")
            has_all = all([it["end"] for of, it in partitions if of == name] == ends[name] for name in ends)
            synced = has_all and self.copy.command("link", "sync", "up")
            if synced and synced.returncode == 0 and not any(it["is_unchecked"] for _, it in partitions):
                return
            assert time.monotonic() < deadline, (topics, ends, synced)
            time.sleep(0.4)

    def view(self, site):
        lasting = [it for it in self.topics if it != self.queue]
        found = {
            "contents": observed.contents(site.kafka, lasting),
            "settings": observed.settings(site.kafka, self.topics),
            "offsets": {it: observed.offsets(site.kafka, it) for it in self.groups},
            "acls": {it: observed.acls(site.kafka, it) for it in self.users},
        }
        if self.is_thetis:
            found["settings"] |= {
                it: pulsar_admin(site, "GET", f"persistent/public/default/{self.queue}/{it}?applied=true") or 0
                for it in ["messageTTL", "maxConsumers"]
            }
            found |= {"backlogs": observed.backlogs(site, self.queue), "schemas": observed.schemas(site)}
        return found

    def promote(self):
        self.catch_up()
        said = self.verify()
        if f"{self.table}/0" in said:
            self.copy.refuses(f"{self.table}/0", "link", "promote", "up")
            print("remedy: copy again")
            self.copy.thetis("topic", "delete", self.table)
            self.catch_up()
            said = self.verify()
        self.copy.link("promote", "up", "--wait", "120s")
        self.judge(self.view(self.source), said)

    def verify(self):
        """What the link says of the differences."""
        done = self.copy.command("link", "verify", "up")
        assert done.returncode in (0, 3), done
        print(done.stdout)
        if f"{self.table}/0" in done.stdout:
            ours, theirs = (observed.contents(it.kafka, [self.table]) for it in [self.copy, self.source])
            assert not self.is_held and (ours != theirs or "never ends" in done.stdout), "a false alarm"
            assert self.table in self.copy.health()
        named = [line for line in done.stdout.splitlines() if ": " in line]
        same(done.returncode, 3 if named else 0)
        return "\n".join(named + self.copy.link("status", "up")["notes"])

    def fail_over(self, lose=None):
        self.catch_up()
        said, theirs = self.verify(), self.view(self.source)
        (lose or self.write_unseen)()
        self.copy.link("failover", "up")
        self.judge(theirs, said)

    def write_unseen(self):
        self.copy.link("pause", "up")
        self.append()
        if self.is_thetis:
            self.register()

    def lose_disks(self):
        def lose():
            if self.is_thetis:
                self.restart(self.source, "wipe")
            else:
                # As Apache Kafka looks after that: the same id, and nothing else.
                self.copy.order("kill")
                results(self.source.kafka.admin.delete_topics(self.topics))
                acls = [AclBindingFilter("ANY", None, "ANY", f"User:{it}", None, "ANY", "ANY") for it in self.users]
                results(self.source.kafka.admin.delete_acls(acls))
                self.copy.order("start")
            self.copy.refuses("so nothing is copied", "link", "sync", "up")
            eventually("health says so", lambda: "so nothing is copied" in self.copy.health())

        self.fail_over(lose)

    def judge(self, theirs, said):
        # Retention applies again.
        time.sleep(ROUND_S)
        self.copy.kafka = Kafka(self.copy.bootstrap)
        ours = self.view(self.copy)
        for topic, its in theirs["contents"].items():
            if not (topic == self.table and f"{topic}/0" in said):
                same((topic, ours["contents"][topic]), (topic, its))
        for name, value in theirs["settings"].items():
            is_excused = name == "maxConsumers" and self.leftovers and name in said
            assert ours["settings"][name] == value or is_excused, (name, ours["settings"][name], value)
        for group, its in theirs["offsets"].items():
            if ours["offsets"][group] != its:
                assert ours["offsets"][group][self.log, 0] <= self.committed[group], (ours["offsets"], its)
                assert group in said or not its, (ours["offsets"], its, said)
        for user, its in theirs["acls"].items():
            self.judge_rights(user, ours["acls"][user], its, said)
        if self.is_thetis:
            for name in ours["backlogs"].keys() | theirs["backlogs"].keys() | self.kept.keys():
                here, there = ours["backlogs"].get(name), theirs["backlogs"].get(name)
                if here != there:
                    assert self.kept[name] <= here and (name in said or there is None), (name, here, there, said)
            for subject in ours["schemas"].keys() | theirs["schemas"].keys():
                here, there = ours["schemas"].get(subject), theirs["schemas"].get(subject)
                assert here == there or (subject in self.leftovers and subject in said), (subject, here, there, said)

    def judge_rights(self, user, ours, theirs, said):
        granted = {it for it in self.granted.get(user, []) if it[0] == "ALLOW"}
        for topic in [*self.topics, f"{self.prefix}future"]:
            here, there = may_read(ours, topic), may_read(theirs, topic)
            if here != there:
                is_narrowed = topic not in self.topics and self.has_own
                assert user in said and (user in self.granted or is_narrowed), (topic, ours, theirs, said)
                assert there or may_read(theirs | granted, topic), f"{user} has got {topic}: {ours}"
        assert not self.has_own or not may_read(ours - granted, self.own), f"{user} has got an own topic: {ours}"

    def go_back(self, is_wiped):
        """The steps of the manual. The new source changes before the link back exists, too."""
        first, second = self.source, self.copy
        if not is_wiped:
            second.link("rescue", "up")
            for schema_id, field in self.schema_ids.items():
                assert f'"{field}"' in http("GET", f"{second.registry}/schemas/ids/{schema_id}")[1]["schema"]
        eventually("the link is deleted", lambda: second.command("link", "delete", "up").returncode, 0)
        if not is_wiped:
            results(first.kafka.admin.delete_topics(self.topics))
        self.source, self.copy, self.has_own, self.is_held = second, first, False, True
        self.committed, self.kept = {}, {}
        self.granted = {it: observed.acls(first.kafka, it) for it in self.users}
        self.leftovers = set() if is_wiped else {"a-value", "b-value"}
        first.kafka = Kafka(first.bootstrap)
        self.register()
        self.at_source(4)
        self.follow(1)
        self.promote()


def run(sites):
    source = sites.east
    if sites.apache:
        source = Site("apache", [], sites.program)
        source.bootstrap, source.kafka = sites.apache.bootstrap, sites.apache
    History(random.Random(sites.seed), f"h{sites.seed}-", source, sites.west).play()
