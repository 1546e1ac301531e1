# SECURITY.md explains how to review these updates, and which versions are updated by hand.
version: 2
updates:
  # Dependabot reads pyproject.toml and requirements.txt. It would ignore a lock file that is named *.lock.
  - package-ecosystem: pip
    directory: /
    schedule:
      interval: weekly
    versioning-strategy: increase-if-necessary # keeps the lower bounds in pyproject.toml
    groups:
      python:
        patterns: ["*"]
        update-types: [minor, patch]
        # pyproject.toml pins or caps these for a reason, so each gets its own pull request.
        exclude-patterns:
          - django-ace
          - duckdb
          - grpclib
          - hdfs
          - hocon-parser
          - ldap3
          - mkdocs-swagger-ui-tag
          - psycopg*
          - pyasn1
          - pyspark
          - schemathesis
    ignore:
      # pyspark and pydantic require exact versions of these.
      - dependency-name: py4j
      - dependency-name: pydantic-core

  - package-ecosystem: github-actions
    directories: [/, /.github/actions/*]
    schedule:
      interval: weekly
    groups:
      actions:
        patterns: ["*"]
