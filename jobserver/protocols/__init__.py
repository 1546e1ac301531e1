"""The client protocols besides the REST API: Livy, JDBC and Spark Connect. The daemon registers each of them."""
