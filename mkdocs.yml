# `make docs` builds the site in build/site. It fails on a broken link or anchor, and on a page that `nav` does not list.
site_name: HA Spark job server
site_dir: build/site
strict: true
hooks: [scripts/site_hooks.py]

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false # the theme would load its fonts from another host
  features: [content.code.copy, navigation.footer, navigation.sections, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format
  - toc:
      permalink: true
      # The same anchors as on GitHub, so that links work in both places.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

nav:
  - Overview: README.md
  - Get started:
      - start/tutorial.md
      - start/concepts.md
      - start/limitations.md
      - start/versions.md
      - start/comparison.md
  - Work with data:
      - guides/loading.md
      - guides/data-sources.md
      - guides/tables.md
      - guides/file-tables.md
      - guides/live-data.md
      - guides/streaming-tables.md
      - guides/views.md
      - guides/other-contexts.md
      - guides/accelerator.md
      - guides/other-engines.md
  - Run jobs:
      - guides/jobs.md
      - guides/scala.md
      - guides/schedules.md
      - guides/retries.md
      - guides/profiles.md
      - guides/idle-contexts.md
  - Connect a client:
      - guides/clients/web-ui.md
      - guides/clients/commands.md
      - guides/clients/pandas.md
      - guides/clients/jdbc.md
      - guides/clients/connect.md
      - guides/clients/notebooks.md
      - guides/clients/airflow.md
      - guides/clients/dbt.md
      - guides/clients/iceberg.md
  - Install and upgrade:
      - operations/sizing.md
      - operations/machines.md
      - operations/deploying.md
      - operations/cluster.md
      - operations/kubernetes.md
      - operations/yarn.md
      - operations/s3.md
      - operations/upgrading.md
  - Keep it running:
      - operations/monitoring.md
      - troubleshooting.md
      - operations/limits.md
      - operations/high-availability.md
      - operations/replicas.md
      - operations/drills.md
      - operations/disaster-recovery.md
      - operations/data-loss.md
      - operations/damaged-data.md
  - Secure it:
      - operations/security.md
      - operations/login.md
      - operations/teams.md
      - operations/isolation.md
      - operations/secrets.md
      - operations/tls.md
      - operations/kerberos.md
  - Reference:
      - reference/rest-api.md
      - reference/endpoints.md
      - reference/cli.md
      - reference/python-api.md
      - reference/metrics.md
      - reference/settings.md
      - reference/server-settings.md
      - reference/tables.md
      - reference/views.md
      - reference/information-schema.md
      - reference/backups.md
      - reference/streaming-tables.md
      - reference/differences.md
      - reference/performance.md
      - reference/threat-model.md
      - reference/older-releases.md
  - Internals:
      - internals/architecture.md
      - internals/contributing.md
