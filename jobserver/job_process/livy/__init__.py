"""The process of a Livy session, which runs its statements and saves and restores its state."""
