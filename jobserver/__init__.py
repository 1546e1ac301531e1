"""The HA Spark job server: REST service, metadata, contexts and the command line."""

# The only definition of the version. In the archive of a development build, `scripts/package.py` appends the commit.
__version__ = "0.2.0"
