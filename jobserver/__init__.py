"""The HA Spark job server: REST service, metadata, contexts and the command line."""

# The only definition of the version. `scripts/package.py` appends the commit ID to it when packaging a development build.
__version__ = "0.6.0"
