name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  gate:
    uses: ./.github/workflows/gate.yml

  build:
    needs: gate
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: "25"
      - uses: mamba-org/setup-micromamba@v2 # installs Syft for the bill of materials
        with:
          init-shell: none
      - run: make wheel package chart docs
      - run: make image SAVE=dist/jobserver-image.tar
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: dist
      - uses: actions/upload-pages-artifact@v3
        with:
          path: build/site

  # In the repository's settings, Pages must use GitHub Actions, and the environment must allow release tags.
  site:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      id-token: write
      pages: write
    environment: github-pages
    steps:
      - uses: actions/deploy-pages@v4
