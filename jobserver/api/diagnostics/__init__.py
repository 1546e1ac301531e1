"""The Spark UI and the driver logs of a context."""
