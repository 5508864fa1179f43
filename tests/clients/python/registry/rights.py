"""What a producer and a consumer of the topic `orders` may do, and the owner of the topic `other`, at three nodes."""

import itertools
import json
import re
import sys
import time
from pathlib import Path
from typing import Any

from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.serialization import MessageField, SerializationContext
from joserfc import jwt
from joserfc.jwk import ECKey
from rest import WAIT_SECONDS, Rest, record, referring, step
from serializers import protobuf

CERTIFICATE, KEYS = sys.argv[1:]
KEY = ECKey.generate_key("P-256")
Path(KEYS).write_text(json.dumps({"keys": [KEY.as_dict(private=False)]}))
URLS = step("start").split(",")
TURNS = itertools.cycle(URLS)


class Roaming(Rest):
    """Sends each request to the next node."""

    def send(self, request: str, body: Any = None) -> tuple[int, Any]:
        self.url = next(TURNS)
        return super().send(request, body)


root, writer, reader, owner = (Roaming("", (it, "secret"), CERTIFICATE) for it in ["root", "writer", "reader", "owner"])


def await_code(user: Rest, request: str, code: int) -> None:
    """Users and ACLs reach other nodes a moment later."""
    deadline = time.monotonic() + WAIT_SECONDS
    for url in URLS:
        while (response := Rest(url, user.auth, CERTIFICATE).send(request))[0] != code:
            assert time.monotonic() < deadline, (url, request, response)
            time.sleep(0.2)


def client(user: str) -> SchemaRegistryClient:
    login = {"basic.auth.user.info": f"{user}:secret", "ssl.ca.location": CERTIFICATE}
    return SchemaRegistryClient({"url": next(TURNS), "timeout": WAIT_SECONDS, "max.retries": 10} | login)


def default_serializers_work() -> None:
    context = SerializationContext("orders", MessageField.VALUE)
    # Only the first may create the subject of the imported file.
    for user in ["root", "writer"]:
        serialize, deserialize, value = protobuf(client(user), client("reader"), {})
        assert deserialize(serialize(value, context), context) == value
    writer.add("orders-key", record())
    writer.add("shop%2Fitem.proto", record(), 40301)
    reader.add("orders-key", record(), 40301)
    reader("GET /subjects/shop%2Fitem.proto/versions", code=40301)
    writer("PUT /config/orders-key", {"compatibility": "NONE"}, 40301)
    writer("DELETE /subjects/orders-key", code=40301)


def logins_are_checked() -> None:
    Roaming("", None, CERTIFICATE)("GET /subjects", code=401)
    Roaming("", ("root", "wrong"), CERTIFICATE)("GET /subjects", code=401)
    for expiry, is_valid in [(2**32, True), (1, False)]:
        token = jwt.encode({"alg": "ES256"}, {"sub": "reader", "iss": "test", "aud": "thetis", "exp": expiry}, KEY)
        bearer = Roaming("", None, CERTIFICATE, {"authorization": f"Bearer {token}"})
        subjects = bearer("GET /subjects", code=200 if is_valid else 401)
        assert not is_valid or subjects == ["orders-key", "orders-value"]


def no_route_is_open_to_others() -> None:
    version = root("GET /subjects/orders-key/versions/1")
    page = (Path(__file__).parents[4] / "docs/reference/rights.md").read_text()
    section = page.split("## The schema registry")[1].split("##")[0]
    lines = re.findall(r"^\| `(.*?)` \| (.*?) \| (list)?", section, re.MULTILINE)
    rows = [(route, needs, is_list) for routes, needs, is_list in lines for route in routes.split("`, `")]
    assert len(rows) > 30
    for route, needs, is_list in rows:
        body = None if route.startswith("GET") else record() | {"compatibility": "BACKWARD", "mode": "READONLY"}
        response = owner(route.format(**version), body, 200 if is_list or needs == "nothing" else 40301)
        assert not is_list or response in ([], ["."]), route
    owner.add("other-value", referring("orders-key"), 40301)
    owner("PUT /config/other-value", {"compatibility": "NONE"})
    owner("PUT /config/:.other:", {"compatibility": "NONE"}, 40301)
    owner("PUT /mode/other-value", {"mode": "IMPORT"}, 40301)
    owner.add("other-value", record())
    assert owner(f"GET /schemas/ids/{version['id']}/subjects") == ["other-value"]


def a_reference_opens_one_version_while_it_exists() -> None:
    shared = root.add(":.c:wages", record(amount="int"))
    later = root.add(":.c:wages", record(amount="long"))

    def expect(version: Any, code: int) -> None:
        paths = ["schemas/ids/{id}?subject=wages", "schemas/guids/{guid}", "subjects/{subject}/versions/{version}"]
        for path, _ in itertools.product(paths, URLS):
            reader("GET /" + path.format(**version), code=code)

    expect(shared, 40301)
    writer.add(":.d:orders-value", referring(":.c:wages"), 40301)
    root.add(":.d:orders-value", referring(":.c:wages"))
    expect(shared, 200)
    expect(later, 40301)
    assert reader("GET /contexts") == [".", ".d"] and reader("GET /contexts/.c/schemas") == []
    writer.add(":.e:orders-value", referring(":.c:wages", -1), 40301)
    for is_permanent in [False, True]:
        root.send(f"DELETE /subjects/:.d:orders-value?permanent={is_permanent}")
    expect(shared, 40301)


def only_an_administrator_chooses_ids() -> None:
    root("PUT /mode/:.moved:", {"mode": "IMPORT"})
    # The context could never give out an id again.
    writer.add(":.moved:orders-value", record() | {"id": 2**31 - 1}, 40301)
    guid = root.add(":.moved:orders-value", root("GET /subjects/orders-key/versions/1") | {"id": 70})["guid"]
    for user, contexts in [(reader, [".", ".moved"]), (owner, ["."])]:
        assert [it["context"] for it in user(f"GET /schemas/guids/{guid}/ids")] == contexts


def a_right_is_revoked_at_all_nodes() -> None:
    await_code(reader, "GET /schemas/ids/1?format=serialized", 200)
    step("revoke")
    await_code(reader, "GET /schemas/ids/1?format=serialized", 40301)
    assert all(reader("GET /schemas") == [] for _ in URLS)


for member, topic in [(writer, "orders"), (reader, "orders"), (owner, "other")]:
    await_code(member, f"GET /subjects/{topic}/versions", 40401)
default_serializers_work()
no_route_is_open_to_others()
a_reference_opens_one_version_while_it_exists()
logins_are_checked()
only_an_administrator_chooses_ids()
a_right_is_revoked_at_all_nodes()
