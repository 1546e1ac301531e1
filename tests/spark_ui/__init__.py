"""The Spark UI and the driver log with real Spark, in a real browser (`make spark-ui`)."""
