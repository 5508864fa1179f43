"""Runs the unit tests of the alert rules, and then every query of the rules and of the dashboard in a real Prometheus
that scrapes three nodes under load."""

import json
import re
import sys
import urllib.parse
from pathlib import Path
from typing import Any

from clients import TOPIC, Load, subscribe
from sandbox import CHART, HOME, REPOSITORY, http, make_certificate, run, sandbox, start, until

SERVER = sys.argv[1]
FILES = CHART / "monitoring"
PROMETHEUS = "127.0.0.1:9090"
KAFKA = {"bootstrap.servers": "127.0.0.1:9200"}
ADMINS = [f"localhost:960{number}" for number in range(3)]


def start_nodes() -> None:
    """With TLS and an object store, which have metrics of their own."""
    Path("objects").mkdir()
    for number in range(3):
        flags = f"""--data node{number} --kafka 127.0.0.1:920{number} --pulsar 127.0.0.1:665{number}
            --cluster 127.0.0.1:930{number} --join 127.0.0.1:9300,127.0.0.1:9301,127.0.0.1:9302
            --admin 127.0.0.1:960{number} --admin-tls-certificate-file tls.crt --admin-tls-key-file tls.key
            --topic-profile WAL_SYNC_OBJECT --kafka-internal-partitions 1"""
        start(f"node{number}", [SERVER, "serve", *flags.split(), f"--objects=file://{HOME}/objects"])
    until("the nodes are ready", lambda: all(http(f"https://{admin}/caught-up")[0] == 200 for admin in ADMINS))


def start_prometheus() -> None:
    job = {
        "job_name": "thetis",
        "scrape_interval": "2s",
        "scheme": "https",
        "tls_config": {"ca_file": "ca.crt"},
        "static_configs": [{"targets": ADMINS}],
    }
    Path("prometheus.yml").write_text(json.dumps({"scrape_configs": [job], "rule_files": [str(FILES / "alerts.yml")]}))
    flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=series", f"--web.listen-address={PROMETHEUS}"]
    start("prometheus", ["prometheus", *flags])
    until("Prometheus is ready", lambda: http(f"http://{PROMETHEUS}/-/ready")[0] == 200)


def ask(path: str, **parameters: str) -> dict[str, Any]:
    status, text = http(f"http://{PROMETHEUS}/api/v1/{path}?{urllib.parse.urlencode(parameters)}")
    assert status == 200, (parameters, text)
    return json.loads(text)["data"]


def await_data(query: str, labels: list[str]) -> None:
    def has_data() -> bool:
        found = ask("query", query=query)["result"]
        return any(series["value"][1] != "NaN" and set(labels) <= series["metric"].keys() for series in found)

    until(f"{query} has data with the labels {labels}", has_data)


def check_alerts() -> None:
    rules = [rule for group in ask("rules")["groups"] for rule in group["rules"]]
    names = {rule["name"] for rule in rules}
    assert names == set(re.findall(r"(?m)^### (\w+)", (REPOSITORY / "docs/operations/alerts.md").read_text()))
    assert names == set(re.findall(r'alertname="(\w+)"', (FILES / "alerts.test.yml").read_text()))
    for rule in rules:
        assert rule["annotations"]["runbook"] == f"docs/operations/alerts.md#{rule['name'].lower()}"
        # No alert fires here. With `bool`, a comparison keeps the series that do not reach its threshold.
        query = re.sub(r" (<|>|==) ", r" \1 bool ", rule["query"]).removeprefix("absent")
        for alternative in query.split(" or "):
            await_data(alternative, re.findall(r"\$labels\.(\w+)", rule["annotations"]["summary"]))


def check_dashboard() -> None:
    dashboard = json.loads((FILES / "dashboard.json").read_text())
    source, job = dashboard["templating"]["list"]
    metric, label = re.findall(r"\w+", job["query"].removeprefix("label_values"))
    await_data(metric, [label])
    for panel in dashboard["panels"]:
        for target in panel.get("targets", []):
            assert panel["datasource"]["uid"] == "${" + source["name"] + "}", panel
            query = target["expr"].replace("$job", "thetis").replace("$__rate_interval", "5m")
            await_data(query, re.findall(r"{{(\w+)}}", target.get("legendFormat", "")))


def main() -> None:
    run(f"promtool test rules '{FILES}/alerts.test.yml'")
    make_certificate(["localhost"])
    start_prometheus()
    start_nodes()
    load = Load(KAFKA)
    until("records are acknowledged", lambda: load.acknowledged)
    table = {"settings": {"thetis.table": "raw"}}
    url, headers = f"https://{ADMINS[0]}/api/v1/topics/{TOPIC}", {"content-type": "application/json"}
    until("the topic has a table", lambda: http(url, "PATCH", table, headers)[0] == 200)
    start("source", [SERVER, "serve", "--data=source", "--kafka=127.0.0.1:9210", "--admin=127.0.0.1:9610"])
    link, url = {"name": "up", "source": ["127.0.0.1:9210"]}, f"https://{ADMINS[0]}/api/v1/links"
    until("there is a link", lambda: http(url, "POST", link, headers)[0] == 200)
    subscribe("pulsar://127.0.0.1:6651")
    until("a group has an offset", load.commit)
    await_data("sum(up) == 3", [])
    check_alerts()
    check_dashboard()
    load.finish()


with sandbox():
    main()
