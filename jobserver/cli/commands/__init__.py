"""What each command takes. Its work is imported only when it runs: so it starts quickly, and the client needs no server."""
