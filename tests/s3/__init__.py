"""Real clusters with their checkpoints on MinIO. `make s3` runs them."""
