"""What runs in the processes of Python jobs. It imports nothing of the driver, which only sends and receives messages."""
