"""Stand-ins for what the tests cannot start: a broker with a given log and login, and a token endpoint."""

import base64
import contextlib
import http.server
import io
import json
import socketserver
import threading
import time
from struct import calcsize, pack, unpack
from urllib.parse import parse_qsl, unquote_plus

FETCH, LIST_OFFSETS, METADATA, LIST_GROUPS, HANDSHAKE, API_VERSIONS, CONFIGS, AUTHENTICATE = 1, 2, 3, 16, 17, 18, 32, 36
VERSIONS = {FETCH: 4, LIST_OFFSETS: 1, METADATA: 2, LIST_GROUPS: 0, HANDSHAKE: 1, CONFIGS: 1, AUTHENTICATE: 1}
SASL_AUTHENTICATION_FAILED = 58
SESSION_MS = 1_000
TOPIC = "ledger"


def string(text):
    return pack(">h", len(text)) + text.encode()


def array(*items):
    return pack(">i", len(items)) + b"".join(items)


def blob(data):
    return pack(">i", len(data)) + data


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, handler, tls):
        super().__init__(("127.0.0.1", 0), handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Broker(Server):
    """Has one partition. `log` has pairs of a last offset and bytes. `refusal` says what is wrong with a login."""

    def __init__(self, refusal=None, tls=None, fetch_bytes=700):
        # By default so few that most responses end within a message.
        self.fetch_bytes = fetch_bytes
        self.log, self.refusal, self.renewals = [], refusal, 0
        super().__init__(BrokerConnection, tls)

    def end(self):
        return self.log[-1][0] + 1 if self.log else 0


class BrokerConnection(socketserver.StreamRequestHandler):
    def handle(self):
        self.mechanism = None
        with contextlib.suppress(OSError):
            while length := self.rfile.read(4):
                request = io.BytesIO(self.rfile.read(*unpack(">i", length)))
                api, _, correlation, id_bytes = unpack(">hhih", request.read(calcsize(">hhih")))
                self.wfile.write(blob(pack(">i", correlation) + self.respond(api, request.read()[id_bytes:])))

    def respond(self, api, request):
        broker, zero, end = self.server, pack(">i", 0), self.server.end()
        if api == FETCH:
            offset, _ = unpack(">qi", request[-12:])
            records = b"".join(data for last, data in broker.log if offset <= last < end)[: broker.fetch_bytes]
            time.sleep(0 if records else 0.05)
            return zero + array(string(TOPIC) + array(pack(">ihqq", 0, 0, end, end) + array() + blob(records)))
        if api == LIST_OFFSETS:
            offset = end if request.endswith(pack(">q", -1)) else 0
            return array(string(TOPIC) + array(pack(">ihqq", 0, 0, -1, offset)))
        if api == HANDSHAKE:
            broker.renewals += self.mechanism is not None
            self.mechanism = request[2:].decode()
        if api == AUTHENTICATE:
            why = broker.refusal(self.mechanism, request[4:].decode())
            response = b'{"version": "2020_10_22"}' if self.mechanism == "AWS_MSK_IAM" else b""
            code = SASL_AUTHENTICATION_FAILED if why else 0
            return pack(">h", code) + string(why or "") + blob(response) + pack(">q", SESSION_MS)
        node = zero + string("127.0.0.1") + pack(">i", broker.server_address[1]) + string("")
        topic = bytes(2) + string(TOPIC) + b"\0" + array(pack(">hii", 0, 0, 0) + array(zero) * 2)
        return {
            API_VERSIONS: bytes(2) + array(*(pack(">hhh", key, it, it) for key, it in VERSIONS.items())),
            METADATA: array(node) + string("stand-in") + zero + array(topic),
            CONFIGS: zero + array(bytes(2) + string("") + b"\2" + string(TOPIC) + array()),
            LIST_GROUPS: bytes(2) + array(),
            HANDSHAKE: bytes(2) + array(),
        }[api]


class TokenEndpoint(Server):
    """Gives the client `admin` tokens that `sign` makes of claims. Like Keycloak, it URL-decodes the secret."""

    SECRET = "token+secret/4711%"

    def __init__(self, sign, tls=None):
        self.sign, self.seconds, self.issued = sign, 3_600, []
        super().__init__(TokenRequest, tls)
        self.url = f"{'https' if tls else 'http'}://{self.address}/token"

    def properties(self):
        return f"""sasl.mechanism=OAUTHBEARER
sasl.oauthbearer.token.endpoint.url={self.url}
sasl.login.callback.handler.class=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler
sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required \\
    clientId='admin' clientSecret='{self.SECRET}' scope='read a&b' extension_logicalCluster='lkc-1';
"""


class TokenRequest(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        endpoint = self.server
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        login = unquote_plus(base64.b64decode(self.headers["Authorization"].split()[1]).decode())
        status, body = 401, {"error": "invalid_client", "error_description": login}
        if (login, form) == (f"admin:{endpoint.SECRET}", {"grant_type": "client_credentials", "scope": "read a&b"}):
            token = endpoint.sign(
                {"sub": "admin", "iss": "idp", "aud": "east", "exp": int(time.time()) + endpoint.seconds}
            )
            endpoint.issued.append(token)
            status, body = 200, {"access_token": token, "expires_in": endpoint.seconds}
        data = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, *_):
        pass
