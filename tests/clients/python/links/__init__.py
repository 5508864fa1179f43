"""The cases of links, and what they share."""
