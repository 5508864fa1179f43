"""A Flink job that copies a topic exactly once stops at Apache Kafka with a savepoint, and goes on at Thetis."""

from programs.flink import Job
from programs.waiting import same

from . import records

RECORDS = 500


def run(sites):
    apache, west, sent = sites.apache, sites.west, []
    for name in ["input", "output"]:
        apache.create(name, 3, 1)
    west.link("create", "move", "--source", apache.bootstrap)

    def copy_more(kafka):
        values = [str(number) for number in range(len(sent), len(sent) + RECORDS)]
        kafka.send("input", [(value, value) for value in values])
        sent.extend(values)
        job.checkpoint_until(f"{len(sent)} are committed", lambda: len(records.values(kafka, "output")) >= len(sent))
        same(sorted(records.values(kafka, "output"), key=int), sent)

    job = Job(sites, "copy", apache.bootstrap, "-Dtransaction.timeout.ms=600000")
    copy_more(apache)
    copy_more(apache)
    savepoint = job.process.ask("stop", "savepoint")
    job.process.kill()
    # Only the savepoint knows where the job was.
    apache.admin.delete_consumer_groups(["copy"])["copy"].exception()
    apache.send("input", [("waiting", str(len(sent)))])
    sent.append(str(len(sent)))
    west.link("promote", "move")

    job.command[job.command.index(apache.bootstrap)] = west.bootstrap
    job.last_checkpoint = [savepoint]
    job.restore()
    copy_more(west.kafka)
