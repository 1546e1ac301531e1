"""`make monitoring`: deploy/monitoring with a real Prometheus and a real cluster."""
