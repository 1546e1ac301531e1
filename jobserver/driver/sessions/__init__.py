"""The driver's side of Livy, JDBC and Spark Connect sessions: their jobs, endpoints and saved state."""
