"""The archive, `jobserver up`, and clusters on several hosts or under a scheduler."""
