"""Reads a node's metrics as monitoring does: in both text formats, with the parsers of Prometheus' Python client.
Prints for each format a line of JSON with what was read; judges nothing but the grammar."""

import json
import sys
import urllib.request

from prometheus_client import parser
from prometheus_client.openmetrics import parser as openmetrics_parser

PATIENCE = 60

# Whatever proxy the environment names, the node is on this machine.
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
for accept, families in [
    ("application/openmetrics-text;version=1.0.0,text/plain;q=0.5", openmetrics_parser.text_string_to_metric_families),
    ("*/*", parser.text_string_to_metric_families),
]:
    request = urllib.request.Request(f"http://{sys.argv[1]}/metrics", headers={"Accept": accept})
    with opener.open(request, timeout=PATIENCE) as answer:
        kind, text = answer.headers["Content-Type"], answer.read().decode()
    read = list(families(text))
    print(
        json.dumps(
            {
                "type": kind,
                "undescribed": [family.name for family in read if not family.documentation or family.type == "unknown"],
                "samples": [[sample.name, sample.labels, sample.value] for family in read for sample in family.samples],
            }
        )
    )
