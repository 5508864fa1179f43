"""What released_protocols.py and released_pulsar.py share."""

import sys
import time

WAIT_S = 90
# Open transactions have timed out when a later release finds them, which has to abort them by itself.
OPEN_TIMEOUT_MS = 60_000
PARTITIONS = range(3)


def eventually(what, ask):
    deadline = time.monotonic() + WAIT_S
    while not (found := ask()):
        if time.monotonic() > deadline:
            sys.exit(f"waited in vain until {what}")
        time.sleep(0.1)
    return found
