"""The stores in which checkpoints lie: a directory, HDFS or S3. `opening` opens the one that the settings name."""
