"""What serves the clients of JDBC and Spark Connect in a driver. Nothing of it starts before the first of them comes."""
