"""Proves that the faster clock has its effect: things of each kind are seen, and later they are gone."""

import json
from collections import Counter

from kafka import KafkaAdminClient

from .residents import PROFILES
from .sites import PASSWORD, until

RETENTION_DAYS = 7
# Some periods follow each other, such as the age of a segment and that of its tombstones.
AGE_MAX_DAYS = 45


class Expiry:
    def __init__(self, sites, residents):
        self.sites, self.residents = sites, residents
        self.first_seen, self.kinds = {}, set()

    def days_with_records(self, topic):
        start = self.sites.one.logs(topic)[0]["start"]
        offsets = self.residents.offsets[topic]
        if early := [day for day, it in offsets.items() if it < start and self.sites.day - day < RETENTION_DAYS]:
            raise RuntimeError(f"{topic} has lost the records of the days {early}")
        return [day for day, it in offsets.items() if it >= start]

    def transactional_ids(self):
        admin = KafkaAdminClient(
            bootstrap_servers=f"{self.sites.one.host}:9092",
            security_protocol="SASL_SSL",
            ssl_context=self.sites.tls,
            sasl_mechanism="PLAIN",
            sasl_plain_username="admin",
            sasl_plain_password=PASSWORD,
        )
        with admin:
            return [it.transactional_id for listed in admin.list_transactions().values() for it in listed]

    def snapshots(self):
        folder = self.residents.table_directory() / "metadata"
        file = folder / f"v{(folder / 'version-hint.text').read_text().strip()}.metadata.json"
        return [it["snapshot-id"] for it in json.loads(file.read_text())["snapshots"]]

    def look(self):
        """Notes and returns what exists now, by kind and name."""
        accounts = self.residents.scan_accounts()
        kinds = {f"days of the topic {it}": self.days_with_records(it) for it in PROFILES} | {
            "replaced values": [it.offset() for it in accounts if it.value()],
            "tombstones": [it.offset() for it in accounts if not it.value()],
            "transactional ids": self.transactional_ids(),
            "snapshots": self.snapshots(),
        }
        for node in [self.sites.one, self.sites.west]:
            readers = [it for it in node.items("readers") if it["name"].startswith("visitor")]
            for kind in ["group", "subscription"]:
                kinds[f"{kind}s, {node.site}"] = [it["name"] for it in readers if it["kind"] == kind]
            kinds[f"deleted topics, {node.site}"] = [it["id"] for it in node.items("deleted") if it.get("deleted_ms")]
        producers = self.sites.one.items("producers")
        kinds["producers"] = [(it["id"], it["last_write_ms"]) for it in producers if it["topic"] == "local"]
        present = {(kind, name) for kind, names in kinds.items() for name in names}
        self.first_seen = dict.fromkeys(present, self.sites.day) | self.first_seen
        self.kinds = set(kinds)
        return present

    def check(self):
        """Returns how many of each kind have expired since the last check."""

        def expired():
            present = self.look()
            old = Counter(it[0] for it in present if self.sites.day - self.first_seen[it] > AGE_MAX_DAYS)
            assert not old, f"these are older than {AGE_MAX_DAYS} days: {old}"
            gone = Counter(kind for kind, _ in self.first_seen.keys() - present)
            assert set(gone) == self.kinds, f"none of these was seen to expire: {self.kinds - set(gone)}"
            self.first_seen = {it: self.first_seen[it] for it in present}
            return dict(sorted(gone.items()))

        return until("all that is old has expired", expired)
