name: Prepare a Debian container
description: Installs the programs that the checks and tests need, and creates the virtual environment.
runs:
  using: composite
  steps:
    - run: make setup-debian
      shell: bash
    - uses: actions/setup-java@v4
      with:
        distribution: temurin
        java-version: "25"
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - run: make setup
      shell: bash
