"""`foreign_operations.py ADMIN CATALOG SEED COUNT`: Spark does random things to the tables of topics while records arrive.

Afterwards DuckDB and Spark must find the rows of a model of the topic, or the table must show a fault with its remedy. Spark may
refuse an operation; the last line counts those that it has done.
"""

import contextlib
import json
import sys
import tempfile
import time
from collections import Counter
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from typing import Any

from engines import Row, Spark, SparkError, api, duckdb_rows, eventually
from read_table import DuckDb

PARTITIONS = 2
KEYS = 12
DAY_MS = 86_400_000
FIELDS = [{"field": "id", "type": "int32"}, {"field": "n", "type": "int32"}, {"field": "text", "type": "string"}]
PARTITION_FIELDS = ["text", "bucket(2, id)", "truncate(1, text)", "_thetis.partition", "hours(_thetis.timestamp)"]
PROPERTIES = [
    "'write.delete.mode'='merge-on-read', 'write.update.mode'='merge-on-read'",
    "'write.delete.granularity'='partition', 'write.delete.mode'='merge-on-read'",
    "'write.parquet.compression-codec'='snappy'",
    "'write.metadata.previous-versions-max'='1'",
    "'history.expire.max-snapshot-age-ms'='600000'",
    "'history.expire.max-ref-age-ms'='1'",
    "'commit.manifest.min-count-to-merge'='2'",
]
# Each of these has needed several operations to go wrong. The first sequences of a run are these.
RECIPES = [
    ["compact", "tag", "write", "expire", "back to tag", "delete row", "rename column", "branch", "write to branch"],
    ["repartition", "compact", "write", "expire", "write", "compact deletes", "format 3"],
    [
        *["keep snapshots", "write", "write", "write", "cherry-pick"],
        *["write", "pause", "roll back", "compact", "rewrite manifests", "compact", "expire", "resume", "drop key"],
    ],
]
RANDOM = [
    *["compact", "sort", "compact deletes", "rewrite manifests", "expire", "remove orphans", "statistics"],
    *["roll back", "tag", "back to tag", "branch", "write to branch", "fast-forward", "cherry-pick"],
    *["add column", "rename column", "move column", "widen column", "drop column"],
    *["repartition", "unpartition", "sort order", "properties", "delete row", "update row"],
    *["compact", "expire", "roll back", "pause", "resume", "write", "write", "write", "write"],
]


def embedded(fields: list[Row], payload: Row) -> str:
    return json.dumps({"schema": {"type": "struct", "fields": fields}, "payload": payload})


def instant(seconds_ago: float) -> str:
    return f"timestamp '{datetime.now(UTC) - timedelta(seconds=seconds_ago):%Y-%m-%d %H:%M:%S.%f}'"


class Sequence:
    def __init__(self, admin: str, spark: Spark, seed: int, is_keyed: bool) -> None:
        self.admin, self.spark, self.dice, self.is_keyed = admin, spark, Random(seed), is_keyed
        self.topic = f"s{seed}"
        self.table = f"lake.thetis.{self.topic}"
        self.written = 0
        # By the field `n`, which is unique.
        self.rows: dict[int, Row] = {}
        # Rows that Spark has deleted, and those of them that a rollback may have brought back.
        self.deleted: set[int] = set()
        self.optional: set[int] = set()
        self.text_column = "text"
        self.texts_from = 0
        self.is_paused = False
        self.fault = ""
        settings = {"thetis.table": "schema", "thetis.table.interval.ms": "100", "retention.ms": "-1"}
        settings["cleanup.policy"] = "compact" if is_keyed else "delete"
        api(admin, "POST", "/topics", {"name": self.topic, "partitions": PARTITIONS, "settings": settings})
        self.write()

    def write(self) -> None:
        records = []
        for _ in range(self.dice.randrange(3, 9)):
            self.written += 1
            row = {"id": self.dice.randrange(KEYS), "n": self.written, "text": self.dice.choice(["a", "b", None])}
            is_tombstone = self.is_keyed and self.written > 2 and self.dice.random() < 0.2
            if self.is_keyed:
                self.rows = {n: it for n, it in self.rows.items() if it["id"] != row["id"]}
            self.rows |= {} if is_tombstone else {self.written: row}
            record = {"key": embedded(FIELDS[:1], {"id": row["id"]}), "partition": row["id"] % PARTITIONS}
            record["timestamp_ms"] = int(time.time() * 1000) - self.dice.randrange(2) * DAY_MS
            records.append(record | {"value": None if is_tombstone else embedded(FIELDS, row)})
        assert "error" not in api(self.admin, "POST", f"/topics/{self.topic}/records", {"records": records})
        if not self.is_paused:
            eventually("the table has the records", self.lag)

    def status(self) -> Row:
        return api(self.admin, "GET", f"/tables/{self.topic}")

    def lag(self) -> Any:
        status = self.status()
        return None if status["contents"] and status["lag_records"] == 0 else status

    def switch(self, mode: str) -> None:
        api(self.admin, "PATCH", f"/topics/{self.topic}", {"settings": {"thetis.table": mode}})
        self.is_paused = mode == "off"

    def call(self, procedure: str, more: str = "") -> None:
        self.spark(f"call lake.system.{procedure}(table => 'thetis.{self.topic}'{more})")

    def alter(self, change: str) -> None:
        self.spark(f"alter table {self.table} {change}")

    def appends(self) -> list[int]:
        """The ancestors of the current snapshot by which Thetis has added rows, oldest first."""
        query = f"""select s.snapshot_id from {self.table}.snapshots s join {self.table}.history h using (snapshot_id)
            where is_current_ancestor and summary['thetis.progress'] is not null and operation = 'append'
            order by committed_at"""
        # The history has a snapshot again after a rollback to it.
        return list(dict.fromkeys(row["snapshot_id"] for row in self.spark(" ".join(query.split()))))

    def roll_back(self, target: str) -> None:
        self.call("set_current_snapshot", f", {target}")
        self.optional |= self.deleted

    def cherry_pick(self) -> None:
        """Leaves out one commit, and picks the next. Its remedy is another rollback."""
        if len(appends := self.appends()) < 3:
            raise SparkError("too few snapshots")
        self.switch("off")
        try:
            self.roll_back(f"snapshot_id => {appends[-3]}")
            self.call("cherrypick_snapshot", f", snapshot_id => {appends[-1]}")
        finally:
            self.switch("schema")
        eventually("the fault is shown", lambda: "cherry-picked" not in str(self.status()["faults"]))
        self.roll_back(f"snapshot_id => {appends[-3]}")

    def do(self, operation: str) -> None:
        dice, some_row = self.dice, self.dice.choice([0, *self.rows])
        match operation:
            case "write":
                self.write()
            case "pause" | "resume":
                self.switch("off" if operation == "pause" else "schema")
            case "compact":
                self.call("rewrite_data_files", ", options => map('rewrite-all', 'true')")
            case "sort":
                order = "strategy => 'sort', sort_order => 'n desc'"
                self.call("rewrite_data_files", f", {order}, options => map('rewrite-all', 'true')")
            case "compact deletes":
                self.call("rewrite_position_delete_files", ", options => map('rewrite-all', 'true')")
            case "rewrite manifests":
                self.call("rewrite_manifests")
            case "expire":
                self.call("expire_snapshots", f", older_than => {instant(0)}, clean_expired_metadata => true")
            case "remove orphans":
                self.call("remove_orphan_files", f", older_than => {instant(60)}")
            case "statistics":
                self.call(dice.choice(["compute_table_stats", "compute_partition_stats"]))
            case "roll back":
                # Going back to a cherry-pick would rightly bring its fault back.
                others = f"{self.table}.snapshots where summary['source-snapshot-id'] is null"
                snapshots = self.spark(f"select snapshot_id from {others} order by committed_at")
                self.roll_back(f"snapshot_id => {dice.choice(snapshots[-4:-1] or snapshots)['snapshot_id']}")
            case "tag" | "branch":
                self.alter(f"create or replace {operation} my_{operation} retain 1 days")
            case "back to tag":
                self.roll_back("ref => 'my_tag'")
            case "write to branch":
                self.spark(f"update {self.table}.branch_my_branch set id = id where n = {some_row}")
            case "fast-forward":
                self.call("fast_forward", ", branch => 'main', to => 'my_branch'")
            case "cherry-pick":
                self.cherry_pick()
            case "add column":
                self.alter(f"add column note{dice.randrange(9)} struct<a: string> comment 'theirs' first")
            case "rename column":
                self.alter(f"rename column {self.text_column} to renamed{self.written}")
                self.text_column = f"renamed{self.written}"
            case "move column":
                self.alter("alter column _thetis first")
            case "widen column":
                self.alter("alter column n type bigint")
            case "drop column":
                self.alter(f"drop column {self.text_column}")
                self.text_column, self.texts_from = "text", self.written
            case "repartition":
                self.alter(f"replace partition field _thetis_day with {dice.choice(PARTITION_FIELDS)}")
            case "unpartition":
                self.alter("drop partition field _thetis_day")
            case "sort order":
                self.alter("write ordered by id, n desc")
            case "properties":
                self.alter(f"set tblproperties ({dice.choice(PROPERTIES)})")
            case "keep snapshots":
                self.alter("set tblproperties ('history.expire.max-snapshot-age-ms'='600000')")
            case "delete row":
                gone = self.spark(f"select n from {self.table} where n = {some_row}")
                self.optional.add(some_row)
                self.spark(f"delete from {self.table} where n = {some_row}")
                if gone:
                    self.deleted.add(some_row)
                    self.optional.discard(some_row)
            case "update row":
                self.spark(f"update {self.table} set id = id where n = {some_row}")
            case "format 3":
                self.alter("set tblproperties ('format-version'='3')")
                self.fault = "drop it"
            case "drop key":
                self.alter("drop column _thetis.key")
                self.fault = "thetis table drop"

    def difference(self, found: list[Row]) -> Any:
        numbers = sorted(row["n"] for row in found)
        expected = sorted(n for n in self.rows if (n in numbers if n in self.optional else n not in self.deleted))
        if numbers != expected:
            return f"the rows {numbers}, not {expected}"
        for row in found:
            model = self.rows[row["n"]]
            texts = [model["text"], None] if row["n"] <= self.texts_from else [model["text"]]
            if row["id"] != model["id"] or row.get(self.text_column) not in texts or row["_thetis"]["error"]:
                return f"{row}, not {model}"
        return None

    def check(self, duckdb: DuckDb, catalog: str) -> None:
        self.switch("schema")
        self.write()
        eventually("DuckDB has the rows", lambda: self.difference(duckdb_rows(duckdb, catalog, self.topic)))
        assert not (wrong := self.difference(self.spark(f"select * from {self.table}"))), wrong
        eventually("it runs", lambda: (it := self.status())["faults"] or it["lost_records"])

    def check_fault(self) -> None:
        self.is_paused = True
        self.write()
        eventually("the fault names its remedy", lambda: self.fault not in str(self.status()["faults"]))


def main() -> None:
    admin, catalog, first, count = sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4])
    settings = ["spark.sql.catalog.lake=org.apache.iceberg.spark.SparkCatalog", "spark.sql.catalog.lake.type=rest"]
    # Without it, Spark removes no orphan that is younger than a day.
    settings += [f"spark.sql.catalog.lake.uri={catalog}", "spark.testing=true"]
    done: Counter[str] = Counter()
    with tempfile.TemporaryDirectory() as directory:
        spark, duckdb = Spark(Path(directory), settings), DuckDb()
        for seed in range(first, first + count):
            is_recipe = seed - first < len(RECIPES)
            sequence = Sequence(admin, spark, seed, is_keyed=(seed - first) % 2 == 1)
            operations = RECIPES[seed - first] if is_recipe else sequence.dice.choices(RANDOM, k=8)
            print("sequence", seed, operations, flush=True)
            for operation in operations:
                if operation in ("format 3", "drop key"):
                    sequence.check(duckdb, catalog)
                # Spark gives up if a commit of Thetis comes in between.
                for _ in range(5 if is_recipe else 1):
                    with contextlib.suppress(SparkError):
                        sequence.do(operation)
                        done[operation] += 1
                        break
            sequence.check_fault() if sequence.fault else sequence.check(duckdb, catalog)
            sequence.switch("off")
            assert api(admin, "DELETE", f"/topics/{sequence.topic}")["warning"] is None
    assert {"compact", "expire", "back to tag", "repartition", "roll back", "cherry-pick"} <= set(done), done
    print("done", json.dumps(done))


if __name__ == "__main__":
    main()
