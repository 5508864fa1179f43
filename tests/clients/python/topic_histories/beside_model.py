"""Sends seeded random histories of Kafka's and Pulsar's clients to one topic of Thetis each, and checks them with a model.

docs/conformance/pulsar-histories.md describes the method."""

import secrets
from functools import partial

from history_run import Options

from . import planted
from .history import History, report, run_all, run_together
from .kafka_client import KafkaClient
from .mixed_steps import MixedSteps
from .pulsar_client import PulsarClient


def history(options: Options, seed: int, fault: type = object) -> History:
    """In a cluster, its two clients begin at different nodes. A `fault` takes the place of one of them."""
    kafka, pulsar = (fault if issubclass(fault, it) else it for it in (KafkaClient, PulsarClient))
    topic, node = f"h{seed}-{secrets.token_hex(3)}", options.thetis.node
    return MixedSteps(seed, options.without, kafka(node(seed), topic), pulsar(node(seed + 1)))


def run_wave(options: Options, seeds: list[int]) -> list[History]:
    histories = [history(options, seed) for seed in seeds]
    run_together(histories, options.thetis.prepare)
    return histories


def run(options: Options) -> bool:
    histories = run_all(options, partial(run_wave, options))
    passed = [it for it in histories if not it.failure]
    missed = planted.missed(planted.BESIDE_MODEL, passed, partial(history, options)) if options.planted else []
    return report(options, histories, missed)
