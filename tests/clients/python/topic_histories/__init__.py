"""Seeded random histories of one topic each, for `histories.py pulsar` and `histories.py mixed`."""
