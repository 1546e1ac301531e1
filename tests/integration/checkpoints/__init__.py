"""Checkpoints on HDFS and S3, kept and lost checkpoints, and the data of earlier releases."""
