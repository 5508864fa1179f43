"""Logins from a client.properties: SCRAM and OAUTHBEARER at Thetis, and MSK's IAM and common names at a stand-in."""

import base64
import hmac
import json
import ssl
import subprocess
from hashlib import sha256
from urllib.parse import quote, urlencode

from joserfc import jwt
from joserfc.jwk import ECKey

from programs.waiting import eventually, same

from .sites import http
from .stand_ins import Broker, TokenEndpoint

# As in the environment of the node.
AWS_SECRET, AWS_TOKEN = "dummy-secret", "dummy/session+token=="


def saved(sites, text, link="up"):
    """The flags of a link whose file was saved on Windows."""
    file = sites.directory / "client.properties"
    file.write_text(text, encoding="utf-8-sig", newline="\r\n")
    return [link, "--source-login", file, "--acls", "off"]


def server_tls(certificate, key):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    return context


def with_password(sites):
    east, west, authority = sites.east, sites.west, sites.directory / "ca"
    text = f"""sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \\
    username="admin" password="root-secret";
bootstrap.servers={east.bootstrap}
security.protocol=SASL_SSL
"""
    inline = authority.read_text().strip().replace("\n", " \\\n")
    for trust in ["", f"ssl.truststore.location={authority}", f"ssl.truststore.certificates={inline}"]:
        west.link("plan", *saved(sites, text + trust))


def with_oauth(sites):
    east, west, files = sites.east, sites.west, sites.directory
    key = ECKey.import_key((files / "key").read_text())
    endpoint = TokenEndpoint(lambda it: jwt.encode({"alg": "ES256"}, it, key), server_tls(files / "ca", files / "key"))
    messages = []
    quoting = Broker(lambda _, message: messages.append(message) or f"cannot read {message[:60]}")
    said = west.refuses(
        "refuses these", "link", "plan", *saved(sites, endpoint.properties()), "--source", quoting.address
    )
    same(messages, [f"n,,\1auth=Bearer {endpoint.issued.pop()}\1logicalCluster=lkc-1\1\1"])

    text = f"bootstrap.servers={east.bootstrap}\nsecurity.protocol=SASL_SSL\n{endpoint.properties()}"
    said += west.refuses("invalid_client", "link", "plan", *saved(sites, text.replace("4711", "47110")))
    (files / "line").write_text("one\n")
    east.thetis("topic", "create", "orders", "--partitions", 1)
    east.thetis("produce", "orders", "--file", files / "line")
    said += west.thetis("link", "create", *saved(sites, text))
    west.await_copy("up", {"orders": [1]})
    # One for the plan, and one for all connections of the link.
    same(len(endpoint.issued), 2)

    endpoint.seconds = 3
    west.link("alter", "up", "--rate", "1MB")
    eventually("the token is renewed", lambda: len(endpoint.issued) > 3)
    endpoint.seconds = 3_600
    east.thetis("produce", "orders", "--file", files / "line")
    west.await_copy("up", {"orders": [2]})

    headers = {"Authorization": "Basic " + base64.b64encode(b"admin:root-secret").decode()}
    for change in [{"oauth": {"token_url": endpoint.url + "2"}}, {"mechanism": "plain"}, {"source": [quoting.address]}]:
        _, error = http("PATCH", f"http://{west.nodes[0]['admin']}/api/v1/links/up", change, headers)
        assert "no password" in str(error), error
    west.order("log")
    said += (files / "log").read_text()
    assert not any(it in said for it in ["secret/4711", *endpoint.issued])


def iam_refusal(mechanism, message):
    fields = json.loads(message)
    scope = f"{fields['x-amz-date'][:8]}/eu-west-1/kafka-cluster/aws4_request"
    query = {
        "Action": "kafka-cluster:Connect",
        "X-Amz-Algorithm": "AWS4-HMAC-SHA256",
        "X-Amz-Credential": f"dummy/{scope}",
        "X-Amz-Date": fields["x-amz-date"],
        "X-Amz-Expires": "900",
        "X-Amz-Security-Token": AWS_TOKEN,
        "X-Amz-SignedHeaders": "host",
    }
    request = f"GET\n/\n{urlencode(query, quote_via=quote)}\nhost:127.0.0.1\n\nhost\n{sha256().hexdigest()}"
    signed = f"AWS4-HMAC-SHA256\n{fields['x-amz-date']}\n{scope}\n{sha256(request.encode()).hexdigest()}"
    key = f"AWS4{AWS_SECRET}".encode()
    for part in [*scope.split("/"), signed]:
        key = hmac.digest(key, part.encode(), sha256)
    expected = {name.lower(): value for name, value in query.items()}
    expected |= {"version": "2020_10_22", "host": "127.0.0.1", "user-agent": "thetis", "x-amz-signature": key.hex()}
    return None if (mechanism, fields) == ("AWS_MSK_IAM", expected) else "Access denied"


def with_iam(sites):
    verdicts = []

    def refusal(*login):
        verdicts.append(iam_refusal(*login))
        return verdicts[-1]

    broker = Broker(refusal, server_tls(sites.directory / "ca", sites.directory / "key"))
    text = f"""bootstrap.servers={broker.address}
security.protocol=SASL_SSL
sasl.mechanism=AWS_MSK_IAM
sasl.jaas.config=software.amazon.msk.auth.iam.IAMLoginModule required;
sasl.client.callback.handler.class=software.amazon.msk.auth.iam.IAMClientCallbackHandler
"""
    sites.west.link("create", *saved(sites, text, "msk"))
    eventually("a connection logs in again", lambda: broker.renewals > 0)
    same(set(verdicts), {None})


def with_common_names(sites):
    files = sites.directory

    def certify(file, name, *flags):
        command = ["openssl", "req", "-x509", "-key", "key", "-subj", f"/CN={name}", "-out", file, *flags]
        subprocess.run(command, cwd=files, check=True, capture_output=True)

    certify("limited", "limited", "-addext", "nameConstraints=permitted;DNS:a.example")
    for name, flags, issuer, trusted, is_accepted in [
        ("127.0.0.1", [], "ca", files / "ca", True),
        ("127.0.0.1", [], "ca", "system", False),
        ("127.0.0.2", [], "ca", files / "ca", False),
        ("*.0.0.1", [], "ca", files / "ca", False),
        ("127.0.0.1", ["-addext", "subjectAltName=DNS:a.example"], "ca", files / "ca", False),
        ("127.0.0.1", [], "limited", files / "ca", False),
        ("127.0.0.1", [], "limited", files / "limited", False),
    ]:
        certify("broker", name, "-CA", issuer, "-CAkey", "key", "-addext", "basicConstraints=CA:FALSE", *flags)
        broker = Broker(tls=server_tls(files / "broker", files / "key"))
        plan = ["link", "plan", "up", "--source", broker.address, "--source-tls-ca", trusted, "--acls", "off"]
        if is_accepted:
            sites.west.thetis(*plan)
        else:
            sites.west.refuses("the server's certificate", *plan)


def run(sites):
    sites.west.flags = ["--login", sites.directory / "admin"]
    sites.east.flags = [*sites.west.flags, "--tls-ca", sites.directory / "ca"]
    with_password(sites)
    with_common_names(sites)
    with_oauth(sites)
    with_iam(sites)
