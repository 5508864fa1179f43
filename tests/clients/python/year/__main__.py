"""The calendar of the year: `year SERVER LIBFAKETIME TABLES_PYTHON DIRECTORY MINUTES`, started by e2e/year.rs.

In each *turn* the clients do the same work, and then the clock steps ahead. All quarters have the same events. So a busy
machine makes the year longer, but does not change what is compared."""

import logging
import os
import shutil
import signal
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from confluent_kafka import Producer

from . import visitors
from .expiry import Expiry
from .health import OF_A_RESTART, Oracle
from .residents import Residents, login
from .sites import Sites, until
from .sizes import Sizes, files

MINUTES_MIN, MINUTES_DAILY = 6, 60
# A quarter has at most one turn for each day.
TURNS_MAX = 91
# The turns of a quarter in which something happens.
REPLACEMENT, FULL_DISKS, RENEWAL, LAPSE = 1, 3, 6, 7
RESTARTS = {2, 5, 8, *range(15, TURNS_MAX, 8)}
# What is free on a disk before a topic fills it.
ROOM_BYTES = 32 << 20


class Year:
    def __init__(self, sites, tables_python, minutes):
        assert minutes >= MINUTES_MIN, f"--times is {minutes}, but the events need at least {MINUTES_MIN} minutes"
        self.sites, self.tables_python, self.seconds = sites, tables_python, 60 * minutes
        self.turns = min(TURNS_MAX, TURNS_MAX * minutes // MINUTES_DAILY)
        self.pool = ThreadPoolExecutor()
        for node in sites.nodes:
            node.certify(self.day_of(LAPSE))
        list(self.pool.map(lambda it: it.start(), sites.nodes))
        sites.await_whole()
        visitors.prepare_pulsar()
        self.oracle, self.sizes = Oracle(sites), Sizes(sites)
        self.residents = Residents(sites, self.oracle)
        self.expiry = Expiry(sites, self.residents)
        visitors.arrive(sites, 0)

    def day_of(self, turn):
        return 365 * (turn + 1) // (4 * self.turns)

    def restart(self):
        self.sites.two.stop(signal.SIGTERM)
        self.sites.two.start()
        self.sizes.measure_start(self.sites.two)

    def replace(self):
        self.sites.three.stop(signal.SIGKILL)
        self.sites.three.new_disk()
        self.sites.three.start()

    def fill_disks(self):
        """The disks shrink, and a topic fills them. Deleting the topic has to make room."""
        # The link leaves out a name that begins with an underscore.
        one, topic = self.sites.one, "_flood"
        one.api("POST", "topics", {"name": topic, "partitions": 1})
        for node in self.sites.east:
            node.resize_disk(shutil.disk_usage(node.data).used + ROOM_BYTES)
        producer, errors = Producer(login(self.sites.east) | {"retries": 0}), []
        while not any(it and it.name() == "KAFKA_STORAGE_ERROR" for it in errors):
            options = {"timestamp": self.sites.now_ms(), "on_delivery": lambda error, _: errors.append(error)}
            producer.produce(topic, bytes(100_000), **options)
            producer.flush()
        until("a disk is full", lambda: any(it["code"] == "disk_full" for it in one.api("GET", "health")["problems"]))
        one.api("DELETE", f"topics/{topic}")
        try:
            self.sites.await_whole()
        except TimeoutError as error:
            self.oracle.fail("full disks", f"{error}; KiB: {[files(it.data)[1] for it in self.sites.east]}")
        for node in self.sites.east:
            node.resize_disk()

    def begin_day(self, turn):
        """Sets the clock. Certificates are renewed when their node warns, except that those of one node lapse first."""
        sites, within = self.sites, turn % self.turns
        next_lapse = self.day_of(turn - within + self.turns + LAPSE)
        if within == LAPSE:
            with self.oracle.expecting("certificate_expired", *OF_A_RESTART):
                sites.set_day(self.day_of(turn))
                sites.three.await_fault("certificate_expired")
                sites.three.certify(next_lapse)
        sites.set_day(self.day_of(turn))
        sites.await_date()
        if within == RENEWAL:
            for node in [sites.one, sites.two, sites.west]:
                node.await_fault("certificate_expiring")
                node.certify(next_lapse)

    def work_during(self, turn, event, codes):
        with self.oracle.expecting(*codes):
            running = self.pool.submit(event)
            self.residents.work(turn)
            running.result()

    def play_turn(self, turn):
        sites, within = self.sites, turn % self.turns
        self.begin_day(turn)
        steps = [(visitors.arrive, turn + 1), (visitors.use_pulsar, turn), (visitors.leave, turn + 1 - visitors.STAY)]
        steps.append((visitors.purge_copied_schema, turn - visitors.STAY))
        running = [self.pool.submit(step, sites, visitor) for step, visitor in steps if visitor >= 0]
        with self.oracle.writing():
            visitors.use_kafka(sites, turn, self.residents.unread)
        for step in running:
            step.result()
        self.sizes.measure()
        if within == REPLACEMENT:
            self.work_during(turn, self.replace, OF_A_RESTART)
        elif within == FULL_DISKS:
            self.work_during(turn, self.fill_disks, ["disk_full"])
        elif within in RESTARTS:
            self.work_during(turn, self.restart, OF_A_RESTART)
        else:
            self.residents.work(turn)
        # The step of the clock would turn a moment of lag into days.
        sites.await_copy()
        if within % 3 == 1:
            until("all nodes list what they have", self.expiry.look)

    def play(self):
        """Returns what has failed."""
        begun = time.monotonic()
        for quarter in range(4):
            self.sizes.quarter = quarter
            for turn in range(quarter * self.turns, (quarter + 1) * self.turns):
                self.play_turn(turn)
                print(f"day {self.sites.day} is over after {time.monotonic() - begun:.0f} s")
                time.sleep(max(0, begun + self.seconds * (turn + 1) / (4 * self.turns) - time.monotonic()))
            self.residents.check_table(self.tables_python)
            print(f"expired in quarter {quarter + 1}: {self.expiry.check()}")
        print(f"faults that the oracle saw: {dict(self.oracle.codes)}")
        return [f"grows: {it}" for it in self.sizes.report()] + list(self.oracle.failures.values())


def main(server, faketime, tables_python, directory, minutes):
    assert os.getpid() == 1, "the year mounts disks and uses fixed ports: run `cargo xtask experiment year`"
    shutil.rmtree(directory, ignore_errors=True)
    os.makedirs(directory)
    os.chdir(directory)
    print(f"logs and samples are in {directory}")
    logging.basicConfig(filename="clients.log", format="%(asctime)s %(message)s")
    failures = Year(Sites(server, faketime, Path(directory)), tables_python, int(minutes)).play()
    assert not failures, "\n".join(failures)


# Clients and threads may be waiting for a node. The nodes end with this process, the first of its namespace.
try:
    main(*sys.argv[1:])
except Exception:  # noqa: BLE001
    traceback.print_exc()
    os._exit(1)
os._exit(0)
