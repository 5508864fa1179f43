"""As much of S3 as a node needs, in memory. Its token expires when the test says so."""

import re
import socket
import threading
import time
import urllib.parse
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from sandbox import IPV6

PORT = 9000
URL = f"s3://bucket/streams?endpoint=http://[{IPV6.machine}]:{PORT}&region=test"
CREDENTIALS = {"AWS_ACCESS_KEY_ID": "dummy", "AWS_SECRET_ACCESS_KEY": "dummy"}

has_expired = threading.Event()
refused_writes: Counter[str] = Counter()
objects: dict[str, bytes] = {}
lock = threading.Lock()


def listing(query: dict[str, str]) -> bytes:
    """Lists all matching objects on one page."""
    modified = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    entries = [
        f"<Contents><Key>{key}</Key><Size>{len(content)}</Size><LastModified>{modified}</LastModified></Contents>"
        for key, content in sorted(objects.items())
        if key.startswith(query.get("prefix", "")) and key > query.get("start-after", "")
    ]
    return f"<ListBucketResult>{''.join(entries)}</ListBucketResult>".encode()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def respond(self) -> None:
        content = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        headers = {"ETag": '"0"', "Last-Modified": self.date_time_string()}
        with lock:
            status, body = self.perform(content, headers)
        self.send_response(status)
        for name, value in (headers | {"Content-Length": str(len(body))}).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    do_GET = do_HEAD = do_PUT = do_DELETE = respond

    def perform(self, content: bytes, headers: dict[str, str]) -> tuple[int, bytes]:
        url = urllib.parse.urlsplit(self.path)
        key = url.path.removeprefix("/bucket").lstrip("/")
        if has_expired.is_set():
            refused_writes[key] += self.command == "PUT" and key.endswith(".tho")
            return 400, b"<Error><Code>ExpiredToken</Code><Message>The token has expired.</Message></Error>"
        if not key:
            return 200, listing(dict(urllib.parse.parse_qsl(url.query)))
        if self.command == "PUT":
            if key in objects and self.headers.get("If-None-Match") == "*":
                return 412, b""
            objects[key] = content
            return 200, b""
        if self.command == "DELETE":
            objects.pop(key, None)
            return 204, b""
        if key not in objects:
            return 404, b"<Error><Code>NoSuchKey</Code></Error>"
        if bounds := re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", "")):
            first = int(bounds[1])
            part = objects[key][first : int(bounds[2]) + 1]
            headers["Content-Range"] = f"bytes {first}-{first + len(part) - 1}/{len(objects[key])}"
            return 206, part
        return 200, objects[key]

    def log_message(self, *_arguments: object) -> None:
        pass


class Server(ThreadingHTTPServer):
    address_family = socket.AF_INET6


def serve() -> None:
    threading.Thread(target=Server((IPV6.machine, PORT), Handler).serve_forever, daemon=True).start()
