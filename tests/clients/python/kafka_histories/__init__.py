"""Seeded random histories of Kafka's requests, for `histories.py kafka`."""
