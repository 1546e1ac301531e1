"""The life cycle and settings of contexts, and where their executors run."""
