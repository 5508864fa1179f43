"""The settings that connect a Kafka client to Thetis with TLS and SCRAM."""

import os

from confluent_kafka import KafkaError, KafkaException


def on_error(error: KafkaError) -> None:
    """Raises the errors that a retry does not fix. The client logs the others, and retries."""
    if error.fatal() or error.code() == KafkaError._AUTHENTICATION:
        raise KafkaException(error)


def settings() -> dict[str, object]:
    return {
        "bootstrap.servers": os.environ["KAFKA_BROKERS"],
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": os.environ["KAFKA_CA_FILE"],
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": os.environ["KAFKA_USER"],
        "sasl.password": os.environ["KAFKA_PASSWORD"],
        "error_cb": on_error,
    }
