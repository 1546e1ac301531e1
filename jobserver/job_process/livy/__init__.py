"""What runs in the process of a Livy session: its cells, and the saving and restoring of what they leave."""
