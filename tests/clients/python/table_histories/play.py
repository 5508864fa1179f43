"""`play.py BOOTSTRAP REGISTRY ADMIN SEED COUNT`: plays a history of schemas for each seed, in a topic with a table.

It prints `read TOPIC`, and gets the table's rows as a line of JSON. Each value is unique. It must be in exactly one column,
which has the name of its field or one that the field was renamed from. No column may have the values of two fields or two units.
"""

import copy
import itertools
import json
import re
import sys
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from random import Random

import requests
from confluent_kafka import Producer
from languages import Avro, Field, Json, Protobuf

BOOTSTRAP, REGISTRY, ADMIN, SEED, COUNT = sys.argv[1:]
VERSIONS = 8
# Histories that are played side by side.
GROUP = 15
NAMES = ["a", "b", "c", "d", "e", "f", "g", "a_string", "a_long", "b_decimal", "c_2", "user_id"]
# Protobuf refuses names that differ only in case, and only JSON has punctuation.
MORE_NAMES = {Protobuf: [], Avro: ["A", "C", "_thetis"], Json: ["A", "C", "_thetis", "user-id", "user.id", "@a", "_a"]}


class History:
    def __init__(self, seed):
        self.topic, self.dice, self.language = f"s{seed}", Random(seed), [Avro, Protobuf, Json][seed % 3]
        # Kafka Connect numbers fields by their places.
        self.is_renumbered = self.dice.random() < 0.5
        self.numbers = itertools.count(1)
        self.values = itertools.count(1000)
        self.renames = defaultdict(set)
        self.records = []
        self.counts = Counter()

    def new_field(self, siblings, depth):
        name = self.dice.choice(
            [it for it in NAMES + MORE_NAMES[self.language] if it not in {f.name for f in siblings}]
        )
        kind = self.dice.choice(list(self.language.types))
        if depth < 2 and self.dice.random() < 0.15:
            kind = []
            for _ in range(2):
                kind.append(self.new_field(kind, depth + 1))
        return Field(name, kind, next(self.numbers), is_list=self.dice.random() < 0.15)

    def change(self, fields, depth=0):
        place = self.dice.randrange(len(fields))
        chosen, new = fields[place], self.new_field(fields, depth)
        kind = self.dice.choice(
            ["add", "add", "drop", "replace", "retype", "retype", "rename", "alias", "swap", "move"]
        )
        if isinstance(chosen.type, list) and self.dice.random() < 0.7:
            self.change(chosen.type, depth + 1)
        elif kind == "add" and len(fields) < 8:
            fields.insert(place, new)
        elif kind == "drop" and len(fields) > 1:
            del fields[place]
        elif kind == "replace":
            fields[place] = Field(new.name, chosen.type, chosen.number, chosen.is_list)
        elif kind == "retype":
            chosen.type, chosen.is_list = new.type, new.is_list
        elif kind == "swap":
            chosen.name, fields[0].name = fields[0].name, chosen.name
        elif kind == "move":
            self.dice.shuffle(fields)
        elif kind in ("rename", "alias"):
            chosen.aliases = [chosen.name] if kind == "alias" and self.language is not Json else []
            chosen.name = new.name
        for number, it in enumerate(fields, 1):
            it.number = number if self.is_renumbered else it.number
            # Protobuf's reserved names stand for any field of the message.
            for alias in [a for f in (fields if self.language is Protobuf else [it]) for a in f.aliases]:
                self.renames[it.name].add(alias)
                self.renames[alias].add(it.name)

    def value(self, fields):
        def one(it):
            return (
                self.value(it.type)
                if isinstance(it.type, list)
                else self.language.types[it.type].make(next(self.values))
            )

        return {it.name: [one(it), one(it)] if it.is_list else one(it) for it in fields}

    def play(self, producer):
        http, subject = requests.Session(), f"{self.topic}-value"
        http.trust_env = False
        settings = {"thetis.table": "schema", "thetis.table.interval.ms": "100"}
        http.post(f"http://{ADMIN}/api/v1/topics", json={"name": self.topic, "partitions": 1, "settings": settings})
        level = self.dice.choice(["NONE", "NONE", "BACKWARD", "FORWARD"])
        http.put(f"http://{REGISTRY}/config/{subject}", json={"compatibility": level}).raise_for_status()
        fields, accepted = [], []
        for _ in range(4):
            fields.append(self.new_field(fields, 0))
        for _ in range(VERSIONS):
            changed = copy.deepcopy(fields)
            for _ in range(self.dice.randrange(1, 3)):
                self.change(changed)
            version = self.language(changed)
            body = {"schemaType": version.name, "schema": version.text}
            response = http.post(f"http://{REGISTRY}/subjects/{subject}/versions", json=body)
            assert response.status_code in (200, 409), (self.topic, response.text)
            self.counts["versions" if response.ok else "refused versions"] += 1
            if response.ok:
                fields = changed
                accepted.append((fields, version, response.json()["id"]))
            # Producers of older versions go on.
            for written, writer, schema_id in [accepted[-1], self.dice.choice(accepted)]:
                payload, decoded = writer.encode(schema_id, self.value(written))
                producer.produce(self.topic, payload)
                self.records.append((written, decoded))
            if self.dice.random() < 0.4:
                self.await_table(http, producer)
        self.await_table(http, producer)

    def await_table(self, http, producer):
        assert producer.flush(60) == 0
        status = f"http://{ADMIN}/api/v1/tables/{self.topic}"
        while (it := http.get(status).json())["lag_records"] or not it["contents"]:
            assert not it["faults"], it
            time.sleep(0.05)

    def leaves(self, fields, decoded, path=()):
        """For each value, the names of the fields down to it, and its unit."""
        for it in fields:
            value = decoded[it.name] if isinstance(decoded, dict) else getattr(decoded, it.name)
            for one in value if it.is_list else [value]:
                if isinstance(it.type, list):
                    yield from self.leaves(it.type, one, (*path, it.name))
                else:
                    kind = self.language.types[it.type]
                    yield kind.read(one), (*path, it.name), kind.unit

    def names_of(self, name):
        names = {name}
        while more := {other for it in names for other in self.renames[it]} - names:
            names |= more
        return names

    def judge(self, rows):
        assert len(rows) == len(self.records), f"{self.topic} has {len(rows)} rows"
        owners = {}
        for (fields, decoded), row in zip(self.records, rows, strict=True):
            where = f"{self.topic}: {fields} has {decoded}, and the table {row}"
            error = row.pop("_thetis")["error"]
            assert error is None or error.endswith("a name that no other has had"), where
            found, expected = list(cells(row)), list(self.leaves(fields, decoded))
            assert Counter(it[0] for it in found) == Counter(it[0] for it in expected), where
            for value, path, unit in expected:
                (column,) = (place for it, place in found if it == value)
                owner, owners_unit = owners.setdefault(column, (path, unit))
                assert owners_unit == unit, f"{column} mixes units in {where}"
                for depth, (name, shown, first) in enumerate(zip(path, column, owner, strict=True)):
                    names = self.names_of(name)
                    is_named = any(re.fullmatch(re.sub(r"\W", "_", it) + "(_.+)?", shown) for it in names)
                    others = {
                        other[depth] for _, other, _ in expected if other[:depth] == path[:depth] and other[depth:]
                    }
                    assert is_named and first in names and shown not in others - {name}, (
                        f"{path} is in {column} of {where}"
                    )
            self.counts["values"] += len(expected)


def cells(value, path=()):
    if isinstance(value, dict):
        for name, member in value.items():
            yield from cells(member, (*path, name))
    elif isinstance(value, list):
        for element in value:
            yield from cells(element, path)
    elif value is not None:
        yield value, path


def main():
    producer, counts = Producer({"bootstrap.servers": BOOTSTRAP, "enable.idempotence": True}), Counter()
    seeds = range(int(SEED), int(SEED) + int(COUNT))
    for start in range(0, len(seeds), GROUP):
        histories = [History(seed) for seed in seeds[start : start + GROUP]]
        with ThreadPoolExecutor(GROUP) as pool:
            list(pool.map(lambda it: it.play(producer), histories))
        for history in histories:
            print("read", history.topic)
            history.judge(json.loads(input()))
            counts += history.counts
            requests.delete(f"http://{ADMIN}/api/v1/topics/{history.topic}", proxies={"http": None})
    print(dict(counts))


if __name__ == "__main__":
    main()
