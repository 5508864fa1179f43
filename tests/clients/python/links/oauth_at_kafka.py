"""A link logs in to Apache Kafka with OAUTHBEARER, and copies while its tokens expire."""

import base64
import json

from confluent_kafka import Producer

from programs.waiting import PATIENCE_S, eventually, same

from .logins import saved
from .stand_ins import TokenEndpoint


def unsigned(claims):
    parts = [json.dumps(it).encode() for it in [{"alg": "none"}, claims]]
    return "".join(base64.urlsafe_b64encode(it).decode().rstrip("=") + "." for it in parts)


def run(sites):
    west, endpoint = sites.west, TokenEndpoint(unsigned)
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER"}
    login |= {"enable.sasl.oauthbearer.unsecure.jwt": True, "sasl.oauthbearer.config": "principal=app"}
    producer = Producer(sites.apache.settings | login)
    flags = [*saved(sites, endpoint.properties()), "--source", sites.apache.bootstrap]
    endpoint.seconds = -60
    west.refuses("invalid_token", "link", "plan", *flags)
    endpoint.seconds = 8
    west.link("create", *flags)
    for count in range(1, 4):
        eventually("the token is renewed", lambda count=count: len(endpoint.issued) > 3 + count)
        producer.produce("orders", "one")
        same(producer.flush(PATIENCE_S), 0)
        west.await_copy("up", {"orders": [count]})
    west.thetis("link", "verify", "up")
