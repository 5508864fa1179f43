"""A job of FlinkJobs.java. It takes checkpoints only when it is asked to, so a case knows what each one holds."""

from .process import compile_java, java


class Job:
    def __init__(self, cluster, name, address, *options):
        self.cluster = cluster
        # Flink loads a job's classes by name, so they cannot be run from their source.
        compile_java("flink", "FlinkJobs.java", cluster.directory)
        self.command = java(
            "flink",
            "--add-opens=java.base/java.util=ALL-UNNAMED",
            "--add-opens=java.base/java.lang=ALL-UNNAMED",
            f"-Djava.io.tmpdir={cluster.directory}",
            *options,
            "FlinkJobs",
            name,
            address,
            (cluster.directory / "checkpoints").as_uri(),
        )
        self.process = cluster.spawn("flink", self.command)
        self.last_checkpoint = []

    def checkpoint(self):
        """Whether it succeeded."""
        answer = self.process.ask("checkpoint", "checkpoint")
        if answer != "failed":
            self.last_checkpoint = [answer]
        return answer != "failed"

    def checkpoint_until(self, what, holds):
        self.process.until(what, lambda: self.checkpoint() and holds())

    def restore(self):
        """Kills the JVM, and starts another from the last checkpoint, if there is one."""
        self.process.kill()
        self.process = self.cluster.spawn("flink", [*self.command, *self.last_checkpoint])
