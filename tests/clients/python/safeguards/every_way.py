"""Tries each of the `ways` on a protected topic, and as a user who is denied it. An ordinary topic beside them shows that the
ways do remove records. Each way has its own topics, in its own namespaces."""

import re
from urllib.parse import quote

from confluent_kafka.admin import AclBinding, ConfigResource

from links.sites import http, order
from programs.waiting import PATIENCE_S, eventually, same

from . import ways

SAFEGUARDS = {"thetis.protected": "true", "thetis.undo.ms": "86400000"}
REMOVE_RECORDS = {
    *["DeleteTopics", "DeleteRecords", "AlterConfigs", "IncrementalAlterConfigs", "TRIM", "DROP", "set retention.ms"],
    *["DELETE TOPIC", "DELETE TOPIC/truncate", "POST TOPIC/retention", "POST NAMESPACE/retention"],
    *["DELETE /api/v1/topics/{topic}", "PATCH /api/v1/topics/{topic}", "POST /api/v1/topics/{topic}/trim"],
    *["POST NAMESPACE/clearBacklog", "POST NAMESPACE/unsubscribe/{subscription}", "Seek", "Unsubscribe"],
    *["DELETE TOPIC/subscription/{subscription}", "POST TOPIC/subscription/{subscription}/skip_all"],
    *["POST TOPIC/all_subscription/skip_all", "POST TOPIC/subscription/{subscription}/skip/{count}"],
    *["thetis subscription reset", "thetis subscription delete"],
    *["POST /api/v1/state", "thetis topic alter", "thetis topic trim", "thetis topic delete", "thetis apply"],
}
# These may acknowledge a backlog, which is all that keeps the records of a topic without retention.
END_BACKLOG = re.compile("messageTTL|backlogQuota|inactiveTopicPolicies|clearBacklog|[sS]ubscri|Seek|reader")
NEED_ONLY_READ = re.compile("TOPIC/subscription/|Seek|Unsubscribe|thetis subscription|reader")
NODE_DEFAULTS = {"retention": "1s", "retention_bytes": "1B", "undo": "0ms", "profile": "WAL_ONLY"}
HARMLESS_DEFAULTS = {"partitions", "partitions_total_max", "auto_create", "message_bytes_max", "min_insync_replicas"}


def api(site, method, topic, path="", body=None):
    return http(method, f"http://{site.all('admin')}/api/v1/topics/{quote(topic, safe='')}{path}", body)


def pulsar(site, method, path, body=None):
    status, response = http(method, f"http://{site.all('http')}/admin/v2/{path}", body)
    assert status < 300, (method, path, response)


def create(site, name, way, settings):
    """A topic with three records."""
    topic = name if way in ways.TEXT or way == "kafka" else f"public/{name}/t"
    if way in ways.TEXT:
        same(ways.text(site, f"REGISTER {topic}"), "OK")
    elif way == "kafka":
        site.kafka.create(topic, 1, 1)
    else:
        pulsar(site, "PUT", f"namespaces/public/{name}")
        pulsar(site, "PUT", f"persistent/{topic}")
    if END_BACKLOG.search(way):
        pulsar(site, "PUT", f"persistent/{topic}/subscription/held")
        pulsar(site, "POST", f"namespaces/public/{name}/retention", ways.NOTHING)
    record = {"value": "v"} | ({} if way in ways.TEXT else {"key": "k"})
    same(api(site, "POST", topic, "/records", {"records": [record] * 3})[0], 200)
    if settings:
        same(api(site, "PATCH", topic, "", {"settings": settings})[0], 200)
    assert is_whole(site, topic), way
    return topic


def is_whole(site, topic):
    status, response = api(site, "GET", topic, "/records")
    return status == 200 and len(response["items"]) == 3


def settings_of(site, topic):
    return {it["key"]: it["value"] for it in api(site, "GET", topic)[1]["settings"]}


def harmed(site, topics):
    found = set()
    for way, topic in topics.items():
        # The harness ends a program that is silent for long, and there are hundreds of topics.
        print(f"reading {topic}")
        if not is_whole(site, topic):
            found.add(way)
    return found


def try_all(site, all_ways, topics):
    for way, topic in topics.items():
        print(f"{way} on {topic}")
        all_ways[way](site, topic)


def create_all(site, prefix, names, settings):
    topics = {}
    for number, way in enumerate(names):
        # Hundreds of topics take longer than the harness lets a program be silent.
        print(f"creating {prefix}{number}")
        topics[way] = create(site, f"{prefix}{number}", way, settings)
    return topics


def lower_defaults(site, settings, protected, restart):
    """Those of the cluster, and then those of the node."""
    shared = {name: create(site, f"shared-{name}", name, SAFEGUARDS) for name in ["kafka", "TRIM", "pulsar"]}
    ordinary = {"kafka": create(site, "ordinary", "kafka", {})}
    for name in settings:
        print(f"the default of {name}")
        for value in reversed(ways.VALUES) if name not in SAFEGUARDS else []:
            state = {"default": [{"name": name, "value": value}]}
            if not http("POST", f"http://{site.all('admin')}/api/v1/state", {"state": state})[1]["problems"]:
                break

    listed = set(re.findall(r"^\| `topic\.(\w+)`", ways.page("reference/settings.md"), re.MULTILINE))
    same(listed, {*NODE_DEFAULTS, *HARMLESS_DEFAULTS})
    restart(*(f"--topic-{name.replace('_', '-')}={value}" for name, value in NODE_DEFAULTS.items()))
    eventually("the defaults apply", lambda: harmed(site, ordinary), {"kafka"})
    site.thetis("gc")
    site.order("kill")
    site.thetis("gc", "--data", site.nodes[0]["data"])
    site.order("start")
    same(harmed(site, shared | protected), set())


def protection(site, all_ways, settings):
    # A value is the explicit act that weakens a safeguard.
    tried = [it for it in all_ways if it.removeprefix("set ") not in SAFEGUARDS]
    protected = create_all(site, "protected", tried, SAFEGUARDS)
    expected = REMOVE_RECORDS | {f"POST {of}/{it}" for of in ["TOPIC", "NAMESPACE"] for it in ["messageTTL"]}
    ordinary = create_all(site, "ordinary", expected, {})
    try_all(site, all_ways, protected)
    try_all(site, all_ways, ordinary)
    eventually("the ordinary topics have lost their records", lambda: harmed(site, ordinary), expected)
    same(harmed(site, protected), set())
    lower_defaults(site, settings, protected, lambda *flags: order("restart", site.name, *flags))
    for way, topic in protected.items():
        found = settings_of(site, topic)
        same((way, {key: found.get(key) for key in SAFEGUARDS}), (way, SAFEGUARDS))


def through_a_link(source, site):
    """A link trims its copies as their source does."""
    copies = {name: create(source, name, "kafka", {}) for name in ["protected-copy", "brief-copy", "ordinary-copy"]}
    site.link("create", "up", "--source", source.bootstrap, "--topics", "*-copy", "--acls", "off")
    eventually("both are copied", lambda: harmed(site, copies), set())
    pulsar(source, "PUT", "persistent/public/default/brief-copy-partition-0/subscription/held", "earliest")
    pulsar(source, "POST", "persistent/public/default/brief-copy/retention", ways.NOTHING)
    eventually("the copy has the retention", lambda: settings_of(site, "brief-copy").get("retention.ms"), "0")
    for topic in ["protected-copy", "brief-copy"]:
        site.kafka.alter(topic, SAFEGUARDS)
    for topic in copies:
        source.thetis("topic", "trim", topic, "--before", "end")
    eventually("the ordinary copy follows", lambda: "ordinary-copy" in harmed(site, copies))
    site.link("promote", "up", "--wait", "120s")
    same(harmed(site, copies), {"ordinary-copy"})
    site.link("delete", "up")


def through_an_export(source, site):
    """A TTL that came after the protection, and a subscription without a backlog, are as safe on the other cluster."""
    topics = {name: create(source, name, "messageTTL", it) for name, it in [("safe", SAFEGUARDS), ("unsafe", {})]}
    pulsar(source, "POST", "namespaces/public/safe/messageTTL", 1)
    pulsar(source, "POST", "namespaces/public/unsafe/messageTTL", 1)
    own = create(source, "own-ttl", "pulsar", {})
    pulsar(source, "POST", f"persistent/{own}/messageTTL?messageTTL=3600")
    same(api(source, "PATCH", own, "", {"settings": SAFEGUARDS})[0], 200)
    exported = source.directory / "exported.toml"
    exported.write_text(source.thetis("export"))
    site.thetis("apply", exported)
    same(site.thetis("export"), exported.read_text())
    for topic in topics.values():
        pulsar(site, "PUT", f"persistent/{topic}/subscription/held")
    site.refuses("protected", "subscription", "delete", "held", "--topic", topics["safe"])
    for topic in topics.values():
        same(api(site, "POST", topic, "/records", {"records": [{"value": "v"}] * 3})[0], 200)
    eventually("the TTL applies", lambda: harmed(site, topics), {"unsafe"})


def through_a_file(site):
    """A round of retention may come between two steps, so the limits must be held before the retention is shortened."""
    topic = create(site, "later", "kafka", {})
    file = site.directory / "later.toml"
    settings = '{ "thetis.protected" = true, "retention.ms" = 1 }'
    file.write_text(f'[[topic]]\nname = "{topic}"\nsettings = {settings}\nprotected_limits.retention_ms = -1\n')
    steps = site.thetis("apply", file)
    assert steps.index("protected_limits") < steps.index("retention.ms"), steps
    site.thetis("gc")
    assert is_whole(site, topic)


def through_one_partition(site):
    """With a brief retention, no partition waits for an overdue backlog before it refuses: another may have one."""
    site.kafka.create("halves", 2, 1)
    pulsar(site, "PUT", "persistent/public/default/halves/subscription/held")
    pulsar(
        site,
        "POST",
        "persistent/public/default/halves/retention",
        {"retentionTimeInMinutes": 1, "retentionSizeInMB": -1},
    )
    site.kafka.alter("halves", SAFEGUARDS)
    same(api(site, "POST", "halves", "/records", {"records": [{"value": "v", "partition": 0}]})[0], 200)
    for method, index, act in [("DELETE", 1, ""), ("POST", 0, "/skip_all")]:
        path = f"admin/v2/persistent/public/default/halves-partition-{index}/subscription/held{act}"
        status, response = http(method, f"http://{site.all('http')}/{path}")
        assert status >= 400 and "at least a day" in str(response), (status, response)
    site.refuses("protected", "subscription", "delete", "held", "--topic=halves", "--dry-run")
    site.refuses("protected", "subscription", "reset", "held", "--topic=halves", "--to=end", "--dry-run")
    site.kafka.alter("halves", {"retention.ms": "86400000"})
    site.thetis("subscription", "delete", "held", "--topic=halves")


def denials_through_kafka(site, topic):
    """Each has its own outcome."""
    wrong = [(topic, "a/8"), (f"{topic}-partition-0", "*"), (f"public/default/{topic}", "*")]
    acls = [
        AclBinding("topic", name, "literal", "User:ann", host, "all", "deny") for name, host in [*wrong, (topic, "*")]
    ]
    outcomes = site.kafka.admin.create_acls(acls)
    same([outcomes[it].exception(PATIENCE_S) is None for it in acls], [False, False, False, True])


def denial(site, all_ways):
    denied = create_all(site, "denied", all_ways, {})
    site.thetis("user", "add", "ann", "--password-file", site.directory / "password")
    site.refuses("never apply", "acl", "add", "--deny", "--principal=ann", "--cluster", "--operation=all", "--host=a/8")
    for name in ["public/default/t", f"{denied['DeleteTopics']}-partition-0"]:
        site.refuses(name, "acl", "add", "--deny", "--principal=ann", f"--topic={name}", "--operation=all")
    file = site.directory / "partition.toml"
    acl = 'principal = "User:ann", resource = "topic", name = "new-partition-0", operations = ["all"], permission = "deny"'
    file.write_text(f'topic = [{{ name = "new" }}]\nacl = [{{ {acl} }}]\n')
    site.refuses("is a partition", "apply", file)
    denials_through_kafka(site, denied["DeleteTopics"])
    changes = [f"--operation={it}" for it in ["create", "alter", "alter-configs"]]
    for rule in [
        ["--topic", "*", "--operation", "all"],
        ["--cluster", "--operation", "all"],
        ["--deny", "--topic", "*", *changes, "--operation=write", "--operation=delete"],
        ["--deny", "--cluster", *changes, "--operation=cluster-action"],
    ]:
        site.thetis("acl", "add", "--principal", "ANONYMOUS", *rule)
    order("restart", site.name, "!--access-super-users=User:ANONYMOUS")
    before = site.thetis("export")
    try_all(site, all_ways, denied)
    gained = {it for it in harmed(site, denied) if not NEED_ONLY_READ.search(it)}
    same((gained, site.thetis("export")), (set(), before))


def run(sites):
    (sites.directory / "password").write_text("secret")
    sites.east.directory = sites.west.directory = sites.directory
    through_an_export(sites.west, sites.east)
    through_a_file(sites.west)
    through_one_partition(sites.west)
    sites.west.kafka.create("described", 1, 1)
    (described,) = sites.west.kafka.admin.describe_configs([ConfigResource("topic", "described")]).values()
    settings = sorted({*described.result(PATIENCE_S), *SAFEGUARDS})
    all_ways = ways.all_ways(settings)
    print(f"{len(all_ways)} ways")
    through_a_link(sites.west, sites.east)
    protection(sites.west, all_ways, settings)
    denial(sites.east, all_ways)
