"""Connects a Pulsar client to Thetis with TLS and a password."""

import os

import pulsar


def connect() -> pulsar.Client:
    return pulsar.Client(
        os.environ["PULSAR_URL"],
        authentication=pulsar.AuthenticationBasic(
            os.environ["PULSAR_USER"], os.environ["PULSAR_PASSWORD"]
        ),
        tls_trust_certs_file_path=os.environ["PULSAR_CA_FILE"],
        # By default, the client does not verify the host name.
        tls_validate_hostname=True,
        # Not a logger of Python's: the client's threads would call it while the interpreter exits, and abort.
        logger=pulsar.FileLogger(pulsar.LoggerLevel.Warn, "/dev/stderr"),
    )
