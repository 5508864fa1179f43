"""team_rights.py CASE DIRECTORY: groups and user names from tokens. It asks e2e/team_rights.rs for its nodes."""

import base64
import json
import socket
import sys
import time
import uuid
from pathlib import Path
from struct import pack, unpack

import websocket
from joserfc import jwt
from joserfc.jwk import ECKey, OctKey

import pulsar_wire as pulsar
from links.sites import http
from links.stand_ins import AUTHENTICATE, FETCH, HANDSHAKE, METADATA, array, blob, string
from programs.waiting import PATIENCE_S, eventually, same

FILES = Path(sys.argv[2])
KEY = ECKey.generate_key()
# Only compared with the claim: the keys are in a file.
ISSUER = "https://accounts.google.com"
ROOT = "Basic " + base64.b64encode(b"root:secret").decode()
TOPIC = "payroll"
TOPIC_AUTHORIZATION_FAILED, FETCH_SESSION_ID_NOT_FOUND, PULSAR_DENIED = 29, 70, 4


def start(count, *flags, **access):
    (FILES / "keys").write_text(json.dumps(KEY.as_dict(private=False)))
    access |= {"token_keys_file": FILES / "keys", "token_issuer": ISSUER, "token_audience": "thetis"}
    print("start", count, *flags, *(f"--access-{key.replace('_', '-')}={it}" for key, it in access.items()), flush=True)
    return json.loads(input())


def token(**claims):
    usual = {"iss": ISSUER, "aud": "thetis", "sub": "5f1c", "exp": int(time.time()) + 3600}
    return jwt.encode({"alg": "ES256"}, usual | claims, KEY)


def get(node, path, bearer=None, listener="admin", **headers):
    headers["Authorization"] = f"Bearer {bearer}" if bearer else ROOT
    return http("GET", f"http://{node[listener]}{path}", None, headers)


def change(node, path, body, method="POST"):
    def status():
        status, response = http(method, f"http://{node['admin']}/api/v1{path}", body, {"Authorization": ROOT})
        assert status in (200, 503) or "exists" in str(response), response
        return status

    eventually(f"{path} is changed", lambda: status() != 503)


def acl(node, permission, principal, name=TOPIC):
    rule = {"resource": "topic", "pattern": "literal", "name": name, "host": "*", "operation": "all"}
    change(node, "/acls", {"acls": [rule | {"principal": principal, "permission": permission}]})


class Framed:
    def __init__(self, address, order):
        self.file, self.order = socket.create_connection(address.split(":"), PATIENCE_S).makefile("rwb"), order

    def call(self, body):
        """Empty if the node has closed the connection."""
        self.file.write(len(body).to_bytes(4, self.order) + body)
        self.file.flush()
        return self.file.read(int.from_bytes(self.file.read(4), self.order))


class Kafka(Framed):
    def __init__(self, node, bearer):
        super().__init__(node["kafka"], "big")
        self.log_in(bearer)

    def ask(self, key, version, body):
        return self.call(pack(">hhih", key, version, 0, 0) + body)[4:]

    def log_in(self, bearer):
        self.ask(HANDSHAKE, 1, string("OAUTHBEARER"))
        same(self.ask(AUTHENTICATE, 1, blob(f"n,,\1auth=Bearer {bearer}\1\1".encode()))[:2], bytes(2))

    def is_denied(self):
        return pack(">h", TOPIC_AUTHORIZATION_FAILED) + string(TOPIC) in self.ask(METADATA, 1, array(string(TOPIC)))

    def fetch(self, session=0):
        """The error and the session. Only a new session names the topic."""
        topics = [] if session else [string(TOPIC) + array(pack(">iqqi", 0, 0, 0, 1024))]
        head = pack(">iiiibii", -1, 0, 0, 1024, 0, session, bool(session))
        return unpack(">hi", self.ask(FETCH, 7, head + array(*topics) + array())[4:10])


def text(node, bearer):
    connection = Framed(node["text"], "little")
    same(connection.call(f"AUTH {bearer}".encode()), b"OK")
    return connection


def socket_status(node, bearer):
    url = f"ws://{node['web']}/ws/v2/reader/persistent/public/default/{TOPIC}-partition-0"
    try:
        websocket.create_connection(url, header=[f"Authorization: Bearer {bearer}"], http_no_proxy=["*"]).close()
    except websocket.WebSocketBadStatusException as refusal:
        return refusal.status_code
    return 200


def allowed(node, bearer):
    """What each protocol decides; None for another outcome."""
    status = {200: True, 401: False, 403: False}.get
    lookup = pulsar.outcome(pulsar.owner, node["pulsar"], f"{TOPIC}-partition-0", bearer)
    return [
        not Kafka(node, bearer).is_denied(),
        {"ok": True, PULSAR_DENIED: False}.get(lookup),
        status(pulsar.admin(node["web"], "GET", f"{TOPIC}/partitions", token=bearer)[0]),
        status(socket_status(node, bearer)),
        b"denied" not in text(node, bearer).call(f"STATE {TOPIC}".encode()),
        status(get(node, f"/api/v1/topics/{TOPIC}/records", bearer)[0]),
        {404: True, 403: False}.get(get(node, f"/subjects/{TOPIC}-value/versions", bearer, "registry")[0]),
    ]


def groups():
    claims = "groups,realm_access.roles,https://a.example/teams"
    access = {"token_groups_claim": claims, "token_omits_empty_groups": "true", "super_users": "Group:operators"}
    nodes = start(3, "--pulsar-proxy-roles=User:proxy", **access)
    node = nodes[0]
    change(node, "/topics", {"name": TOPIC, "partitions": 2})
    for permission, principals in [
        ("allow", ["Group:staff", "User:Group:old staff", "User:ann"]),
        ("deny", ["Group:contractors", "User:Group:old contractors"]),
    ]:
        for principal in principals:
            acl(node, permission, principal)
    # More than 16 KB.
    staff = token(groups=["staff", *(str(uuid.uuid4()) for _ in range(320))])
    contractor = token(groups=["staff", "contractors"])
    for each in nodes:
        eventually("the group is allowed", lambda each=each: allowed(each, staff), [True] * 7)
        same(allowed(each, contractor), [False] * 7)
    for claims, status in [
        ({}, 403),
        ({"sub": "staff"}, 403),
        ({"groups": "staff"}, 200),
        ({"groups": "old staff"}, 200),
        ({"realm_access": {"roles": ["staff"]}}, 200),
        ({"https://a.example/teams": ["staff"]}, 200),
        ({"groups": ["operators", "contractors"]}, 200),
        ({"sub": "ann", "groups": None}, 200),
        ({"sub": "ann", "groups": "old contractors"}, 403),
        ({"sub": "ann", "hasgroups": True}, 403),
        ({"sub": "ann", "_claim_names": {"groups": "src1"}}, 403),
        ({"sub": "ann", "groups": [{"name": "a"}]}, 403),
        ({"sub": "ann", "groups": list(range(1024))}, 200),
        ({"sub": "ann", "groups": list(range(1025))}, 403),
    ]:
        same((get(node, f"/api/v1/topics/{TOPIC}", token(**claims))[0], claims), (status, claims))
    operator = token(groups="operators")
    same([get(node, "/metrics", it)[0] for it in (operator, staff)], [200, 403])
    in_pulsar(node, operator)
    renewals(node, staff, contractor)


def missing_claim():
    """A token without the claim may be that of a denied group."""
    [node] = start(1)
    change(node, "/topics", {"name": TOPIC})
    acl(node, "allow", "User:ann")
    acl(node, "deny", "Group:contractors")
    for claims, status in [({}, 403), ({"groups": []}, 200), ({"scope": "openid groups"}, 200)]:
        same((get(node, f"/api/v1/topics/{TOPIC}", token(sub="ann", **claims))[0], claims), (status, claims))


def in_pulsar(node, operator):
    path, proxy = f"/admin/v2/persistent/public/default/{TOPIC}/partitions", token(sub="proxy", groups="staff")
    assert "not all known" in str(get(node, path, proxy, "web", **{"X-Original-Principal": "ann"}))
    same(get(node, path, proxy, "web", **{"X-Original-Principal": "root"})[0], 200)
    grant = "/namespaces/public/default/permissions/Group:sales"
    for method, body, status in [("POST", ["consume"], 200), ("DELETE", None, 403)]:
        same(pulsar.admin(node["web"], method, grant, body, operator)[0], 204)
        same(get(node, f"/api/v1/topics/{TOPIC}", token(groups="sales"))[0], status)


def renewals(node, staff, contractor):
    kafka = Kafka(node, staff)
    _, session = kafka.fetch()
    kafka.log_in(contractor)
    assert kafka.is_denied()
    same(kafka.fetch(session)[0], FETCH_SESSION_ID_NOT_FOUND)
    kafka.log_in(staff)
    assert not kafka.is_denied()

    connection = pulsar.Connection(node["pulsar"], staff)
    for bearer, outcome in [(staff, "ok"), (contractor, "closed")]:
        connection.tell(pulsar.RESPONSE, {2: {1: "token", 2: bearer}})
        same(pulsar.outcome(connection.owner, f"{TOPIC}-partition-0"), outcome)

    def ends_with_its_token():
        # A node accepts a token for 60 s after it has expired.
        connection = Framed(node["text"], "little")
        if connection.call(f"AUTH {token(exp=int(time.time()) - 59)}".encode()) != b"OK":
            return False
        eventually("it is closed", lambda: connection.call(b"TOPICS"), b"")
        return True

    eventually("a text connection ends", ends_with_its_token)


def user(node, **claims):
    return get(node, "/api/v1/session", token(**claims))[1].get("user")


def names():
    (FILES / "own").write_text(secret := "a long secret, for Pulsar's own tokens")
    flags = [f"--pulsar-token-secret-file={FILES / 'own'}", "--pulsar-proxy-roles=User:proxy"]
    flags.append("--access-super-users=User:role,Group:operators")
    [node] = start(1, *flags, token_user_claim="email", token_fallback_claim="azp", token_trusted_users="User:both")
    for name in ["local", "both"]:
        change(node, f"/users/{name}", {"password": "secret"}, "PUT")
    for name in ["root", "local", "proxy", "CN=a,O=b", "2.5.4.3=#0c0161", "ANONYMOUS", "*", "Group:a", "service:etl"]:
        same(user(node, email=name), None)
    print("logged add User:root to access.token_trusted_users")
    same([user(node, email="both"), user(node, azp="etl", sub="etl"), user(node)], ["both", "service:etl", None])
    same([user(node, azp="5f1c", email=""), user(node, azp="5f1c", auth_time=1)], [None, None])
    same([user(node, azp="shop", sub=it) for it in ("bob", "shop")], [None, "service:shop"])
    same([user(node, email="role"), user(node, email="role", email_verified=True)], [None, "role"])
    same([user(node, email="a", email_verified=it) for it in (True, "true", False, "false")], ["a", "a", None, None])
    same([user(node, email="a", iss=it) for it in ("accounts.google.com", "https://sts.windows.net/7/")], ["a", None])
    print(f"logged is https://sts.windows.net/7/, but this node expects {ISSUER}")
    same(get(node, "/api/v1/acls", token(email="a"))[0], 403)
    print('logged user="a" via="token"')
    proxy = jwt.encode({"alg": "HS256"}, {"sub": "proxy"}, OctKey.import_key(secret))
    assert "is the administrator" in str(
        get(node, "/admin/v2/tenants", proxy, "web", **{"X-Original-Principal": "root"})
    )
    own = jwt.encode({"alg": "HS256"}, {"sub": "root"}, OctKey.import_key(secret))
    same([pulsar.admin(node["web"], "GET", "/tenants", token=it)[0] for it in (own, token(email="root"))], [200, 401])

    [node] = start(1, token_user_prefix="sso:", token_required_claims="hd=a.example,hd=b.example")
    same([user(node, sub="root", hd=it) for it in ("b.example", "c.example", None)], ["sso:root", None, None])


def links():
    [source] = start(1)
    for name in [TOPIC, "open"]:
        change(source, "/topics", {"name": name, "partitions": 1})
    rules = [
        ("allow", "User:*", TOPIC),
        ("allow", "Group:a", "open"),
        ("deny", "Group:b", TOPIC),
        ("allow", "User:c", "open"),
    ]
    for rule in rules:
        acl(source, *rule)
    for shares, copied in [("false", rules[2:]), ("true", rules)]:
        [node] = start(1, links_share_groups=shares)
        change(node, "/links", {"name": "up", "source": [source["kafka"]], "user": "root", "password": "secret"})

        def found(node=node):
            return {(it["permission"], it["principal"], it["name"]) for it in get(node, "/api/v1/acls")[1]["items"]}

        eventually("the ACLs are copied", found, set(copied))


{"groups": groups, "names": names, "links": links, "missing_claim": missing_claim}[sys.argv[1]]()
