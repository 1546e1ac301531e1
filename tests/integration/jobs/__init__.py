"""The life cycle of jobs: submission, limits and retries."""
