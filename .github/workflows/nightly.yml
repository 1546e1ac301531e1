name: Release check

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  # The checkout belongs to the runner's user, but the container runs as root.
  GIT_CONFIG_COUNT: 1
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"

jobs:
  # A job may run for six hours, which is too short for all suites with their large samples.
  # `kubernetes` is left out: it needs cgroup v1, which hosted runners do not have.
  suites:
    strategy:
      fail-fast: false
      matrix:
        suites:
          - check quick test integration
          - spark extended
          - scala parity clients
          - spark35
          - matrix
          - sim reuse accelerator
          - differential views
          - deployment
          - demo drill fences
          - recovery
          - lake sources
          - s3 postgres
          - login spark-ui monitoring
          - hadoop hosts
          - isolation
          - soak
    runs-on: ubuntu-24.04
    container:
      image: python:3.14-bookworm
      options: --init --privileged # some tests create network namespaces
    timeout-minutes: 350
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # `deployment` builds the previous release
      - uses: ./.github/actions/prepare
      - run: make release-check FULL=1 SUITES="${{ matrix.suites }}"
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: ${{ matrix.suites }}
          path: |
            build/release-check
            build/broken-seeds
            build/soak

  # Fails if a locked package has a known vulnerability. It queries an outside service, so it is not a make target.
  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - run: pipx install 'pip-audit==2.*'
      # pip-audit skips pins for other platforms and Python versions, so the environment markers are removed.
      # It also rejects two versions of one package, so a second version goes into a second file.
      - name: Audit requirements.txt
        shell: bash
        run: |
          grep -o '^[^ #]\+' requirements.txt | awk -F == '{ print > (ENVIRON["RUNNER_TEMP"] "/pins-" (++seen[$1]) ".txt") }'
          status=0
          for pins in "$RUNNER_TEMP"/pins-*.txt; do
            pip-audit --strict --no-deps --disable-pip --requirement "$pins" || status=1
          done
          exit "$status"
