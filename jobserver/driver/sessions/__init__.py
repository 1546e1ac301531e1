"""Livy sessions as the driver sees them: a job process for each, and what is saved of them and of the catalog."""
