"""Runs a case of links. Fails by an assertion.

    run_link.py CASE SETUP

A case is a module of `links`, or the full name of one that uses the same servers. SETUP is JSON, written by `e2e/links.rs`."""

import importlib
import json
import os
import sys

from links.sites import Sites

case, setup = sys.argv[1:]
with Sites(json.loads(setup)) as sites:
    importlib.import_module(case if "." in case else f"links.{case}").run(sites)
# The native clients' threads can crash while the interpreter is torn down.
sys.stdout.flush()
os._exit(0)
