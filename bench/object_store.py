"""The S3 endpoint of `bench object`: keeps objects in files, responds with the latencies of S3, and logs every request.
It checks no signature, so that it leaves the processors to the nodes."""

import contextlib
import http.server
import math
import random
import re
import statistics
import threading
import time
import urllib.parse
import uuid
from email.message import Message
from pathlib import Path
from typing import NamedTuple

from moves import HOST

# Latencies are log-normal.
MEDIAN_S, P99_S = 0.03, 0.4
SIGMA = math.log(P99_S / MEDIAN_S) / statistics.NormalDist().inv_cdf(0.99)
BYTES_PER_S = 90e6
HANG_SHARE, HANG_S = 1e-4, 60
PAGE_KEYS = 1000

Response = tuple[int, bytes, dict[str, str]]


class Request(NamedTuple):
    # The id of the access key, which differs between the nodes.
    sender: str
    kind: str
    key: str
    moved_bytes: int
    object_bytes: int


class Stored(NamedTuple):
    path: Path
    size: int
    created: str


def xml(name: str, inner: object) -> str:
    return f"<{name}>{inner}</{name}>"


def refusal(status: int, code: str) -> Response:
    return status, xml("Error", xml("Code", code)).encode(), {}


class Store(http.server.ThreadingHTTPServer):
    request_queue_size = 1024

    def __init__(self, directory: Path) -> None:
        super().__init__((HOST, 0), Handler)
        directory.mkdir()
        self.directory = directory
        self.url = f"s3://bench/cluster?endpoint=http://{HOST}:{self.server_port}&region=us-east-1"
        self.objects: dict[str, Stored] = {}
        self.log: list[Request] = []
        # Each release makes one PUT of records hang.
        self.hangs = threading.Semaphore(0)
        self.dice = random.Random(1)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def stored_bytes(self) -> int:
        return sum(it.size for it in self.objects.copy().values())

    def respond(self, kind: str, key: str, query: dict[str, str], headers: Message, body: bytes) -> Response:
        if kind == "LIST":
            return self.page(query)
        if kind == "PUT":
            return self.upload_in_parts(key, query, body) if query else self.create(key, body)
        if kind == "DELETE":
            if not query and (deleted := self.objects.pop(key, None)):
                deleted.path.unlink()
            return 204, b"", {}
        try:
            stored = self.objects[key]
            if kind == "HEAD":
                return 200, b"", {"content-length": str(stored.size)}
            first, last = map(int, re.findall(r"\d+", headers["range"]))
            with stored.path.open("rb") as file:
                file.seek(first)
                found = file.read(last + 1 - first)
        except KeyError, FileNotFoundError:
            return refusal(404, "NoSuchKey")
        if not found:
            return refusal(416, "InvalidRange")
        return 206, found, {"content-range": f"bytes {first}-{first + len(found) - 1}/{stored.size}"}

    def create(self, key: str, body: bytes) -> Response:
        stored = Stored(self.directory / uuid.uuid4().hex, len(body), time.strftime("%FT%TZ", time.gmtime()))
        stored.path.write_bytes(body)
        if self.objects.setdefault(key, stored) is not stored:
            stored.path.unlink()
            return refusal(412, "PreconditionFailed")
        return 200, xml("Result", xml("ETag", "tag")).encode(), {}

    def upload_in_parts(self, key: str, query: dict[str, str], body: bytes) -> Response:
        if "uploads" in query:
            return 200, xml("Result", xml("UploadId", uuid.uuid4())).encode(), {}
        upload = uuid.UUID(query["uploadId"])
        if "partNumber" in query:
            (self.directory / f"{upload}.{int(query['partNumber']):05}").write_bytes(body)
            return 200, b"", {}
        parts = sorted(self.directory.glob(f"{upload}.*"))
        whole = b"".join(part.read_bytes() for part in parts)
        for part in parts:
            part.unlink()
        return self.create(key, whole)

    def page(self, query: dict[str, str]) -> Response:
        after = query.get("continuation-token") or query.get("start-after", "")
        found = sorted(it for it in self.objects.copy().items() if it[0].startswith(query["prefix"]) and it[0] > after)
        page = found[: int(query.get("max-keys", PAGE_KEYS))]
        text = xml("NextContinuationToken", page[-1][0]) if len(page) < len(found) else ""
        for key, stored in page:
            text += xml("Contents", xml("Key", key) + xml("Size", stored.size) + xml("LastModified", stored.created))
        return 200, xml("ListBucketResult", text).encode(), {}


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Store

    def handle(self) -> None:
        # Nodes are killed, and give up slow requests.
        with contextlib.suppress(ConnectionError):
            super().handle()

    def serve(self) -> None:
        store, url = self.server, urllib.parse.urlsplit(self.path)
        length = int(self.headers.get("content-length", 0))
        if len(body := self.rfile.read(length)) < length:
            raise ConnectionAbortedError
        query = dict(urllib.parse.parse_qsl(url.query, keep_blank_values=True))
        kind = "LIST" if "list-type" in query else self.command.replace("POST", "PUT")
        key = urllib.parse.unquote(url.path).removeprefix("/bench/")
        sender = re.findall(r"Credential=(\w+)", self.headers["authorization"])[0]
        if store.dice.random() < HANG_SHARE or (kind == "PUT" and "/log/" in key and store.hangs.acquire(False)):
            store.log.append(Request(sender, kind, key, length, 0))
            time.sleep(HANG_S)
            raise ConnectionAbortedError
        status, response, headers = store.respond(kind, key, query, self.headers, body)
        moved, stored = len(response) if status == 206 else length, store.objects.get(key)
        store.log.append(Request(sender, kind, key, moved, stored.size if stored else 0))
        time.sleep(store.dice.lognormvariate(math.log(MEDIAN_S), SIGMA) + moved / BYTES_PER_S)
        self.send_response_only(status)
        usual = {"content-length": str(len(response)), "etag": "tag", "last-modified": self.date_time_string()}
        for name, value in (usual | headers).items():
            self.send_header(name, value)
        self.end_headers()
        if kind != "HEAD":
            self.wfile.write(response)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve
