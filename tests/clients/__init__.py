"""The real clients of Livy, JDBC and Spark Connect on one real cluster, with deaths in between: `make clients`."""
