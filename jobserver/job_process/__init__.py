"""The code that runs in the processes of Python jobs. It communicates with the driver by messages and never imports it."""
