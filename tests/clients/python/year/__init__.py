"""A year of use under a faster clock: tests/README.md#a-year-in-an-hour."""
