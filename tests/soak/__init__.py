"""The soak test: `python -m tests.soak --minutes 60`. `__main__.py` describes it."""
