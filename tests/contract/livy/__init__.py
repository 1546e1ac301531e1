"""What the clients of Apache Livy rely on, asked of servers with fake drivers."""
