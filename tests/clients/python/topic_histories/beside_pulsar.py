"""Sends the same seeded random histories to Apache Pulsar and to Thetis, and compares what their clients observe.

docs/conformance/pulsar-histories.md describes the method."""

from history_run import Options

from . import planted
from .differences import APACHE, THETIS
from .history import ATTEMPTS, Difference, History, report, run_all, run_together
from .pulsar_client import PulsarClient
from .pulsar_steps import PulsarSteps
from .pulsar_topic import NAMESPACE

# Of the histories, those that Apache Pulsar fails each time. More than this are a failure of the comparison.
UNJUDGED_SHARE_MAX = 0.05


class Comparison:
    def __init__(self, options: Options):
        self.options = options
        # What Apache Pulsar has done, by the seed.
        self.references: dict[int, History] = {}
        for server in options.apache, options.thetis:
            client = PulsarClient(server.node(0))
            client.request("PUT", f"/namespaces/{NAMESPACE}", {"bundles": {"numBundles": 1}})
            forever = {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}
            client.admin("POST", f"/namespaces/{NAMESPACE}/retention", forever)

    def ask_apache(self, seeds: list[int]) -> None:
        without, node = self.options.without, self.options.apache.node(0)
        for _ in range(ATTEMPTS):
            histories = [PulsarSteps(seed, without, APACHE, PulsarClient(node), None) for seed in seeds]
            run_together(histories)
            self.references |= {it.seed: it for it in histories}
            seeds = [it.seed for it in histories if it.failure]
        for seed in seeds:
            self.references[seed].failure = Difference(f"on Apache Pulsar: {self.references[seed].failure}")

    def for_thetis(self, seed: int, client: type[PulsarClient] = PulsarClient) -> History:
        reference = self.references[seed]
        if reference.failure:
            return reference
        return PulsarSteps(seed, self.options.without, THETIS, client(self.options.thetis.node(seed)), reference.lines)

    def ask_thetis(self, seeds: list[int]) -> list[History]:
        histories = [self.for_thetis(seed) for seed in seeds]
        run_together(histories, self.options.thetis.prepare)
        return histories

    def run_wave(self, seeds: list[int]) -> list[History]:
        """Pulsar has races of its own. Where Thetis differs, it is asked again; if it changes its mind, so is Thetis."""
        self.ask_apache([seed for seed in seeds if seed not in self.references])
        histories = self.ask_thetis(seeds)
        differing = [
            it for it in histories if isinstance(it.failure, Difference) and it is not self.references[it.seed]
        ]
        self.ask_apache([it.seed for it in differing])
        again = [it.seed for it in differing if self.references[it.seed].lines != it.expected]
        for seed in again:
            print(f"seed {seed}: Apache Pulsar differs from itself")
        return [it for it in histories if it.seed not in again] + self.ask_thetis(again)


def run(options: Options) -> bool:
    comparison = Comparison(options)
    histories = run_all(options, comparison.run_wave)
    unjudged = [it for it in histories if it is comparison.references[it.seed]]
    if len(unjudged) <= len(histories) * UNJUDGED_SHARE_MAX:
        for history in unjudged:
            print(f"seed {history.seed} is left out: {history.failure}")
        histories = [it for it in histories if it not in unjudged]
    passed = [it for it in histories if not it.failure]
    missed = planted.missed(planted.BESIDE_PULSAR, passed, comparison.for_thetis) if options.planted else []
    return report(options, histories, missed)
