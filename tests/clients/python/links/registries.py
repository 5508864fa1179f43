"""A link reads all schemas of registries that differ from ours. Each is a stand-in: a proxy before the source's
registry, with one documented trait of Karapace, Redpanda or Confluent Cloud."""

import json
import re
import struct
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from programs.waiting import same

from . import observed, records
from .follows import register
from .sites import http


def karapace(path, _asked):
    """Its listing has soft-deleted versions only with deleted=false."""
    if path.startswith("/schemas?"):
        return re.sub("deleted=(true|false)", lambda it: f"deleted={json.dumps(it[1] != 'true')}", path)
    return path


def redpanda(path, _asked):
    return 404 if path.startswith("/schemas?") else path


def confluent_cloud(path, asked):
    """It refuses the first request for some settings, and has short pages."""
    is_refused = path.startswith("/config/confluent") and asked.count(path) == 1
    return 429 if is_refused else re.sub(r"limit=\d+", "limit=4", path)


def stand_in(east, trait, asked):
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            asked.append(self.path)
            path = trait(self.path, asked)
            status, answer = (path, {}) if isinstance(path, int) else http("GET", east.registry + path)
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(answer).encode())

        def log_message(self, *_):
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"


def send_with(east, west, subject, field):
    """A new schema is there before its record."""
    schema_id = register(east, subject, field)[1]["id"]
    east.kafka.send("orders", [(None, struct.pack(">bib", 0, schema_id, 2))])
    west.await_copy("up", records.ends(east.kafka, "orders"))
    assert field in http("GET", f"{west.registry}/schemas/ids/{schema_id}")[1]["schema"]


def run(sites):
    east, west = sites.east, sites.west
    east.kafka.create("orders", 1, 1)
    west.link("create", "up", "--source", east.bootstrap)
    for trait in [karapace, redpanda, confluent_cloud]:
        name, asked = trait.__name__, []
        west.link("pause", "up")
        west.link("alter", "up", "--registry", stand_in(east, trait, asked))
        ids = [register(east, name, f"{name}{it}")[1]["id"] for it in range(3)]
        http("DELETE", f"{east.registry}/subjects/{name}/versions/3")
        http("PUT", f"{east.registry}/config/{name}", {"compatibility": "FULL"})
        west.refuses(f"subject {name}: it has versions that differ", "link", "verify", "up")
        west.link("resume", "up")
        west.link("sync", "up")
        same(observed.schemas(west), observed.schemas(east))
        assert f"{name}2" in http("GET", f"{west.registry}/schemas/ids/{ids[2]}")[1]["schema"]
        asked.clear()
        send_with(east, west, f"late-{name}", f"first_{name}")
        same([it for it in asked if it.startswith(f"/subjects/{name}/versions/")], [])
        # A permanent deletion frees the number 1.
        for query in ["", "?permanent=true"]:
            http("DELETE", f"{east.registry}/subjects/late-{name}{query}")
        send_with(east, west, f"late-{name}", f"second_{name}")
